//! The clients, which call any node of any shard.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvd::outcome::{self, Fate};
use kvd::resp::Reply;

use super::{LEASES, Load, Network, ONCE, Router, STRINGS, TRANSACTIONS, groups, has_error};
use crate::history::{Op, PAIR, PLAIN, text};
use crate::lease::Lease;
use crate::workloads::WAITER;

const LEASE_MS_MAX: usize = 1000;

/// The part of a key's name that says that it expires soon.
pub(super) const EXPIRING: &str = "lease:";

struct Caller<'a, N: Network> {
    load: &'a Load,
    router: Router<'a, N>,
    id: usize,
    pause: Duration,
    calls: u64,
    lease: Lease,
    token: Option<String>,
}

impl Load {
    /// Runs one client until it is stopped, with pauses of up to `pause`. Client 0 only waits in
    /// blocking pops.
    pub async fn call(&self, net: &impl Network, id: usize, pause: Duration) {
        let mut caller = Caller {
            load: self,
            router: self.router(net),
            id,
            pause,
            calls: 0,
            lease: Lease::new(id),
            token: None,
        };
        while !self.stop.load(Relaxed) {
            caller.call().await;
            caller.pause().await;
        }
        self.count("redirects", caller.router.redirects);
    }
}

impl<N: Network> Caller<'_, N> {
    async fn pause(&self) {
        self.router.pause(self.pause).await;
    }

    /// A value that no other call writes.
    fn value(&self) -> String {
        format!("{}.{}", self.id, self.calls)
    }

    async fn call(&mut self) {
        let (load, groups) = (self.load, groups());
        self.calls += 1;
        if self.router.below(2) == 0 {
            self.router.wander();
        }
        let group = match (self.id, self.router.below(2)) {
            (WAITER, _) => 0,
            (_, 0) => load.focus.load(Relaxed),
            _ => self.router.below(groups.len()),
        };
        let chance = self.router.net.random();
        match (groups[group], self.router.below(4)) {
            (STRINGS, 0) => self.compare_and_set().await,
            (STRINGS, kind) => match Op::pick(chance, self.value()) {
                (key, op) if kind == 1 => self.use_undeclared(key, op).await,
                (key, op) => drop(load.operate(&mut self.router, key, op).await),
            },
            (TRANSACTIONS, kind) => self.use_pair(kind > 0).await,
            (LEASES, 0 | 1) => self.set_lease().await,
            (LEASES, 2) => self.leave_to_expire().await,
            (LEASES, _) => self.see_lease().await,
            (ONCE, kind) => self.count_once(kind == 0).await,
            _ => {
                let request = load.observed().workloads.next_of(group, self.id, chance);
                load.request(&mut self.router, &request).await;
            }
        }
    }

    /// Runs an operation in a script that declares no key, so that only the key's owner may.
    async fn use_undeclared(&mut self, key: &'static str, op: Op) {
        let (load, name) = (self.load, self.load.string_key(key));
        let script = ["EVAL", "return redis.call(unpack(ARGV))", "0"];
        let args = [&script[..], &op.command(&name)].concat();
        // This leads to the owner, which the script itself would not.
        if self.router.below(2) == 0 {
            load.operate(&mut self.router, key, Op::Get).await;
        }
        let began = load.observed().record.begin();
        let reply = self.router.send("0", &[&args]).await;
        let fate = match has_error(reply.as_ref(), "non local key") {
            true => Some(Fate::Refused),
            false => load.fate("a script", reply.as_ref()),
        };
        load.count("undeclared-keys", fate.is_none().into());
        load.observed()
            .record
            .end(key, op, began, reply.as_ref(), fate);
    }

    /// Replaces a watched value. The slot may move away and back in the meantime.
    async fn compare_and_set(&mut self) {
        let (load, key) = (self.load, PLAIN[self.router.below(PLAIN.len())]);
        let (name, new) = (load.string_key(key), self.value());
        let read = self
            .router
            .send("0", &[&["WATCH", &name], &["GET", &name]])
            .await;
        if load.fate("WATCH", read.as_ref()).is_some() {
            return;
        }
        self.pause().await;
        let began = load.observed().record.begin();
        let commands = [&["MULTI"][..], &["SET", &name, &new], &["EXEC"]];
        let reply = match self.router.send_here("0", &commands).await {
            Some(Reply::NullArray | Reply::Null) => return,
            Some(Reply::Array(mut replies)) => replies.pop(),
            other => other,
        };
        let fate = load.fate("EXEC", reply.as_ref());
        load.count("compare-and-sets", fate.is_none().into());
        let op = Op::Replace(read.as_ref().and_then(text), new);
        load.observed()
            .record
            .end(key, op, began, reply.as_ref(), fate);
    }

    /// Increments both keys of the pair in a transaction, or reads both.
    async fn use_pair(&mut self, increments: bool) {
        let load = self.load;
        let [p, q] = PAIR.map(|key| load.string_key(key));
        let began = load.observed().record.begin();
        let (op, reply) = if increments {
            let commands = [&["MULTI"][..], &["INCR", &p], &["INCR", &q], &["EXEC"]];
            (Op::Incr, self.router.send("0", &commands).await)
        } else {
            (Op::Get, self.router.send("0", &[&["MGET", &p, &q]]).await)
        };
        let fate = match &reply {
            Some(Reply::Array(both)) => both.first().and_then(outcome::fate),
            reply => load.fate("the pair", reply.as_ref()),
        };
        load.count("transactions", (increments && fate.is_none()).into());
        load.observed()
            .record
            .end_pair(op, began, reply.as_ref(), fate);
    }

    async fn set_expiring(&mut self, key: &str) -> Option<Fate> {
        let ms = (1 + self.router.below(LEASE_MS_MAX)).to_string();
        let (key, value) = (self.load.tag(LEASES) + key, self.value());
        let reply = self
            .router
            .send("0", &[&["SET", &key, &value, "PX", &ms]])
            .await;
        self.load.fate("SET", reply.as_ref())
    }

    async fn set_lease(&mut self) {
        let key = self.lease.key().to_owned();
        let fate = self.set_expiring(&key).await;
        self.lease.set(self.value(), fate);
        self.pause().await;
        self.see_lease().await;
    }

    /// Sets a key that no command uses again, so only the shard that has it then can remove it.
    async fn leave_to_expire(&mut self) {
        self.set_expiring(&format!("{EXPIRING}{}", self.value()))
            .await;
    }

    async fn see_lease(&mut self) {
        let (load, key) = (self.load, self.load.tag(LEASES) + self.lease.key());
        let reply = self.router.send("0", &[&["GET", &key]]).await;
        load.fate("GET", reply.as_ref());
        load.count("live-leases", matches!(reply, Some(Reply::Bulk(_))).into());
        if let Err(broken) = self.lease.seen(reply.as_ref()) {
            load.observed().record.broken(broken);
        }
    }

    /// Increments this client's counter with ONCE, or sends the last increment again. The reply is
    /// the sequence number in either case.
    async fn count_once(&mut self, repeats: bool) {
        let (load, key) = (self.load, format!("{}{}", self.load.tag(ONCE), self.id));
        let Some(token) = &self.token else {
            let reply = self.router.send("0", &[&["ONCE.TOKENFOR", &key]]).await;
            load.fate("ONCE.TOKENFOR", reply.as_ref());
            self.token = reply.as_ref().and_then(text);
            return;
        };
        let [mut done, sent] = *load.observed().counters.entry(key.clone()).or_default();
        let repeats = repeats && done == sent && done > 0;
        let sequence = if repeats { done } else { done + 1 };
        let number = sequence.to_string();
        let command: &[&str] = match sequence % 3 {
            0 => &["EVAL", "return redis.call('INCR', KEYS[1])", "1", &key],
            _ => &["INCR", &key],
        };
        let args = [&["ONCE", token, &number], command].concat();
        let reply = self.router.send("0", &[&args]).await;
        let fate = load.fate("ONCE", reply.as_ref());
        if reply == Some(Reply::Int(sequence as i64)) {
            done = sequence;
            load.count(
                if repeats {
                    "once-repeats"
                } else {
                    "once-increments"
                },
                1,
            );
        } else if fate.is_none() || has_error(reply.as_ref(), "token") {
            let broken = format!("increment {sequence} of {key} was answered {reply:?}");
            load.observed().record.broken(broken);
        }
        load.observed().counters.insert(key, [done, sequence]);
    }
}
