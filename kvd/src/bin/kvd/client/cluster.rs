//! The cluster client: a connection to whichever member serves. It follows redirects, and turns to the
//! next member after any other transient failure.
//!
//! A method makes one attempt, unless it says otherwise. Callers repeat it with [`retry`](super::retry),
//! since only they know whether a request in doubt may be sent again. Failures do not name the node,
//! which is [`Cluster::member`] until the next attempt.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::time::Duration;

use kvd::env::stopwatch;
use kvd::outcome::{Fate, fate};
use kvd_core::resp::Reply;

use super::retry::{COPY_PATIENCE, persist};
use super::roster::Roster;
use super::{Cause, Client, Endpoint, REPLY_TIME, accepted, disconnected};
use crate::{Failed, Result};

/// A node that does not answer PING in this time is hung.
pub(crate) const PING_TIME: Duration = Duration::from_secs(3);

pub(crate) struct Cluster {
    /// The longest wait for a reply from a node that still answers PING.
    pub(crate) reply_time: Duration,
    /// Whether a member that refuses the login is tried without one.
    pub(crate) may_skip_login: bool,
    /// The first is in use. There is at least one.
    members: VecDeque<Endpoint>,
    roster: Roster,
    /// The addresses that only the roster vouches for.
    unconfirmed: Vec<String>,
    has_connected: bool,
    /// Why the next attempt goes to another member.
    left_for: Option<Cause>,
    /// The connection, and how many of `unanswered` it has been given.
    connection: Option<(Client, usize)>,
    unanswered: VecDeque<Vec<Vec<u8>>>,
}

/// The last reply to a request of [`Cluster::call_each`].
#[derive(Clone)]
pub(crate) struct Answer {
    pub(crate) reply: Reply,
    /// An earlier attempt may have been executed too.
    pub(crate) is_repeat: bool,
}

impl Cluster {
    pub(crate) fn new(first: &Endpoint, others: &[Endpoint]) -> Self {
        Cluster {
            reply_time: REPLY_TIME,
            may_skip_login: false,
            members: [first].into_iter().chain(others).cloned().collect(),
            roster: Roster::default(),
            unconfirmed: Vec::new(),
            has_connected: false,
            left_for: None,
            connection: None,
            unanswered: VecDeque::new(),
        }
    }

    /// Asks the member in use for the others, in all shards. Returns whether it presents itself as a
    /// Redis Cluster.
    pub(crate) fn discover(&mut self) -> bool {
        let roster = Roster::of_all_shards(self.member());
        let is_cluster = roster.is_ok();
        match roster {
            Ok(roster) => self.adopt(roster),
            Err(_) => self.discover_shard(),
        }
        is_cluster
    }

    /// The same for its own shard only. It finds none with TLS, or if the user may not ask.
    pub(crate) fn discover_shard(&mut self) {
        if !self.member().is_tls() {
            self.adopt(Roster::of_own_shard(self.member()).unwrap_or_default());
        }
    }

    fn adopt(&mut self, roster: Roster) {
        self.roster = roster;
        for (_, addr) in &self.roster.members {
            if self.members.iter().all(|known| known.addr() != addr) {
                self.members.push_back(self.members[0].at(addr));
                self.unconfirmed.push(addr.clone());
            }
        }
    }

    /// The member of the latest attempt.
    pub(crate) fn member(&self) -> &Endpoint {
        &self.members[0]
    }

    /// Whether no other member is known.
    pub(crate) fn is_alone(&self) -> bool {
        self.members.len() == 1
    }

    /// Makes an attempt with connections of its own to [`Self::member`].
    pub(crate) fn attempt<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let result = self.choose_member().and_then(|()| run(self));
        result.inspect_err(|failed| self.note(failed))
    }

    /// Sends a request in place of any unanswered ones. An error reply is a failure.
    pub(crate) fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Reply> {
        self.forget();
        self.send(args);
        self.receive()
    }

    /// Adds an idempotent request to the pipeline.
    pub(crate) fn send(&mut self, args: &[impl AsRef<[u8]>]) {
        self.queue(args);
        if self.connection.is_some()
            && let Err(failed) = self.transmit()
        {
            self.note(&failed);
        }
    }

    /// The reply to the oldest request. After a transient failure, the next attempt sends all
    /// unanswered requests again, in their order.
    pub(crate) fn receive(&mut self) -> Result<Reply> {
        let result = (self.transmit().and_then(|()| self.read())).and_then(accepted);
        match (&result, &mut self.connection) {
            (Err(failed), _) if failed.is_transient => self.note(failed),
            (_, Some((_, sent))) => {
                self.unanswered.pop_front();
                *sent -= 1;
            }
            (_, None) => {}
        }
        result
    }

    pub(crate) fn unanswered(&self) -> usize {
        self.unanswered.len()
    }

    /// Gives up the unanswered requests. They may still take effect.
    pub(crate) fn forget(&mut self) {
        if !self.unanswered.is_empty() {
            self.unanswered.clear();
            self.connection = None;
        }
    }

    /// Sends idempotent requests on different keys of `db`, and repeats each until the node that serves
    /// its key has answered. An error that is not about the key or its slot fails the whole call.
    ///
    /// There is no map of slots. With keys in the order of their slots, the node of one is nearly always
    /// that of the next.
    pub(crate) fn call_each(&mut self, db: u8, requests: &[Vec<&[u8]>]) -> Result<Vec<Answer>> {
        let unanswered = Answer {
            reply: Reply::Null,
            is_repeat: false,
        };
        let mut answers = vec![unanswered; requests.len()];
        let mut open = Vec::from_iter(0..requests.len());
        persist(COPY_PATIENCE, |has_progressed| {
            self.call(&["SELECT", &db.to_string()])?;
            open.iter().for_each(|n| self.queue(&requests[*n]));
            let mut broken = self.transmit().err();
            let mut first_failure = None;
            for n in std::mem::take(&mut open) {
                let read = broken.clone().map_or_else(|| self.read(), Err);
                broken = read.as_ref().err().cloned();
                match read.and_then(final_reply) {
                    Ok(reply) => (answers[n].reply, *has_progressed) = (reply, true),
                    Err(failed) if failed.is_transient => {
                        answers[n].is_repeat |= failed.cause.is_in_doubt();
                        open.push(n);
                        first_failure.get_or_insert(failed);
                    }
                    Err(failed) => return Err(failed),
                }
            }
            self.unanswered.clear();
            if let Some((_, sent)) = &mut self.connection {
                *sent = 0;
            }
            first_failure
                .inspect(|failed| self.note(failed))
                .map_or(Ok(()), Err)
        })?;
        Ok(answers)
    }

    fn queue(&mut self, args: &[impl AsRef<[u8]>]) {
        let request = args.iter().map(|arg| arg.as_ref().to_vec());
        self.unanswered.push_back(request.collect());
    }

    fn note(&mut self, failed: &Failed) {
        if failed.is_transient {
            self.connection = None;
            self.left_for = Some(failed.cause.clone());
        }
    }

    fn choose_member(&mut self) -> Result {
        if let Some(cause) = self.left_for.take() {
            let left = self.member().clone();
            self.members.rotate_left(1);
            if let Cause::Redirected(addr) = cause {
                self.members.retain(|member| member.addr() != addr);
                self.members.push_front(left.at(&addr));
            }
        }
        let member = &self.members[0];
        if self.unconfirmed.iter().any(|addr| addr == member.addr()) {
            self.roster.confirm(member)?;
            self.unconfirmed.retain(|addr| addr != member.addr());
        }
        Ok(())
    }

    /// Tries each member once. The failure is the last one's, and transient if any was. So is the
    /// refusal of a login that has worked before, since a node that starts or is full refuses any.
    fn connect(&mut self) -> Result<Client> {
        let (mut tried, mut is_transient) = (0, self.has_connected);
        loop {
            let mut failed = match self.choose_member().and_then(|()| self.log_in()) {
                Ok(client) => return Ok(client),
                Err(failed) => failed,
            };
            self.left_for = Some(Cause::Disconnected);
            is_transient |= failed.is_transient;
            tried += 1;
            if tried >= self.members.len() {
                failed.is_transient = is_transient;
                return Err(failed);
            }
        }
    }

    fn log_in(&self) -> Result<Client> {
        greet(self.member()).or_else(|failed| match failed.cause {
            Cause::Login if self.may_skip_login => greet(&anonymous(self.member())).or(Err(failed)),
            _ => Err(failed),
        })
    }

    /// Connects if necessary, and writes the requests that this connection has not had.
    fn transmit(&mut self) -> Result {
        let (mut client, sent) = match self.connection.take() {
            Some(connection) => connection,
            None => (self.connect()?, 0),
        };
        self.has_connected = true;
        (self.unanswered.range(sent..))
            .try_for_each(|args| client.send(args))
            .and_then(|()| client.flush())
            .map_err(disconnected)?;
        self.connection = Some((client, self.unanswered.len()));
        Ok(())
    }

    /// The next reply on the connection that [`Self::transmit`] has left.
    fn read(&mut self) -> Result<Reply> {
        let (client, _) = self.connection.as_mut().expect("requests were sent");
        let began = stopwatch();
        loop {
            match client.receive() {
                Err(error)
                    if error.kind() == ErrorKind::TimedOut
                        && stopwatch() - began < self.reply_time
                        && is_alive(&self.members[0]) => {}
                received => return received.map_err(disconnected),
            }
        }
    }
}

/// A reply that is about the request's key or slot. Waiting helps neither a lost slot nor a fence.
fn final_reply(reply: Reply) -> Result<Reply> {
    match Cause::of(&reply) {
        Some(Cause::Unserved) => Ok(reply),
        Some(Cause::Fenced) => accepted(reply).map_err(Failed::refused),
        _ if fate(&reply) == Some(Fate::Refused) => Ok(reply),
        _ => accepted(reply),
    }
}

fn anonymous(member: &Endpoint) -> Endpoint {
    member.with_login_of(&Endpoint::new(member.addr()))
}

/// A refusal is a sign of life too.
fn is_alive(member: &Endpoint) -> bool {
    !greet(&anonymous(member)).is_err_and(|failed| failed.is_transient)
}

fn greet(member: &Endpoint) -> Result<Client> {
    let mut client = member.connect(PING_TIME).map_err(disconnected)?;
    // A node may stop reading while it waits for a majority.
    (client.stream.set_write_timeout(REPLY_TIME)).map_err(disconnected)?;
    match accepted(client.call(&["PING"]).map_err(disconnected)?) {
        Err(failed) if failed.cause == Cause::Login => Err(failed),
        _ => Ok(client),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::scripted;

    #[test]
    fn a_redirect_from_a_server_that_is_not_confirmed_is_not_followed() {
        let unnamed = scripted::server(String::new());
        let announced = scripted::server(format!("-MOVED 0 {unnamed}\r\n"));
        let (host, port) = announced.addr().split_once(':').unwrap();
        let slots = format!("*1\r\n*3\r\n:0\r\n:9\r\n*3\r\n+{host}\r\n:{port}\r\n+id\r\n");
        let first = scripted::server(slots);
        let mut cluster = Cluster::new(&first, &[]);
        assert!(cluster.discover());
        for _ in 0..4 {
            let lost = |_: &mut Cluster| Err::<(), _>(disconnected(ErrorKind::BrokenPipe.into()));
            cluster.attempt(lost).unwrap_err();
            assert!([first.addr(), announced.addr()].contains(&cluster.member().addr()));
        }
    }
}
