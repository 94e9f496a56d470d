//! Workload definitions.

use std::fmt;

/// The usual size of a value.
pub(crate) const VALUE_BYTES: u32 = 100;

/// redis-benchmark's default size of a value.
pub(crate) const SHORT_VALUE_BYTES: u32 = 3;

/// The commands of redis-benchmark's `set` and `get` tests, as [templates](crate::template).
pub(crate) const SET: &str = "SET key:__rand_int__ <value>";
pub(crate) const GET: &str = "GET key:__rand_int__";

/// A workload for closed-loop clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Work {
    pub requests: Requests,
    pub effect: Effect,
    pub route: Route,
    pub clients: u32,
    pub pipeline: u32,
    pub value_bytes: u32,
    /// The workload uses the run's number of keys divided by this, and at least one.
    pub keys_divisor: u64,
    /// The data that it needs, besides the keys that its server starts with.
    pub fill: Option<Fill>,
}

/// What the clients send to a RESP server. etcd gets a put or a range, depending on the [`Effect`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Requests {
    /// A built-in test of redis-benchmark.
    Test(&'static str),
    /// A command template, sent by redis-benchmark.
    Command(&'static str),
    /// EVALSHA of this script on a random counter, sent by redis-benchmark.
    Script(&'static str),
    /// SET on random keys, from the benchmark's own generator.
    Set,
    /// SET on random keys. Each pipeline ends with `WAIT 1 0` and `WAITAOF 1 1 0`, which are not counted.
    AwaitedSet,
    /// GET or SET with equal probability, on Zipf-distributed keys.
    ZipfMix,
    /// BullMQ jobs, each added and completed.
    Jobs,
}

/// What a workload does to the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Read,
    Write,
    /// Each request removes an element of the [`Fill`], which must not run out.
    Pop,
}

/// Where kvd's or etcd's clients connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Leader,
    LeaderTls,
    Follower,
    /// A follower that serves reads without asking the leader.
    FollowerLocal,
}

/// Data that is loaded before a measurement, unless an earlier row has left it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fill {
    /// A template that is sent once per key.
    Keys(&'static str),
    /// One collection: the template that adds an element, and the command for its length.
    Elements(&'static str, &'static str),
}

impl Work {
    pub(crate) const SET: Work = Work::write(Requests::Test("set"));
    pub(crate) const GET: Work = Work::read(Requests::Test("get"));

    /// 50 clients on the leader, without pipelining.
    pub(crate) const fn write(requests: Requests) -> Self {
        Work {
            requests,
            effect: Effect::Write,
            route: Route::Leader,
            clients: 50,
            pipeline: 1,
            value_bytes: VALUE_BYTES,
            keys_divisor: 1,
            fill: None,
        }
    }

    pub(crate) const fn read(requests: Requests) -> Self {
        Work {
            effect: Effect::Read,
            ..Work::write(requests)
        }
    }

    pub(crate) const fn pop(test: &'static str, from: Fill) -> Self {
        Work {
            effect: Effect::Pop,
            ..Work::write(Requests::Test(test)).after(from)
        }
    }

    pub(crate) const fn clients(self, clients: u32) -> Self {
        Work { clients, ..self }
    }

    pub(crate) const fn pipeline(self, pipeline: u32) -> Self {
        Work { pipeline, ..self }
    }

    pub(crate) const fn values(self, value_bytes: u32) -> Self {
        Work {
            value_bytes,
            ..self
        }
    }

    pub(crate) const fn via(self, route: Route) -> Self {
        Work { route, ..self }
    }

    pub(crate) const fn after(mut self, fill: Fill) -> Self {
        self.fill = Some(fill);
        self
    }

    pub(crate) const fn tenth_of_keys(mut self) -> Self {
        self.keys_divisor = 10;
        self
    }

    pub(crate) const fn hundredth_of_keys(mut self) -> Self {
        self.keys_divisor = 100;
        self
    }

    pub(crate) const fn one_key(mut self) -> Self {
        self.keys_divisor = u64::MAX;
        self
    }

    /// How many keys it uses in a run that has `all`.
    pub(crate) fn keys(&self, all: u64) -> u64 {
        (all / self.keys_divisor).max(1)
    }

    pub(crate) fn writes(&self) -> bool {
        self.effect != Effect::Read
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |command: &str| command.split(' ').next().unwrap_or(command).to_uppercase();
        match self.requests {
            Requests::Test(command) | Requests::Command(command) => f.write_str(&name(command)),
            Requests::Script(_) => f.write_str("EVALSHA"),
            Requests::Set => f.write_str("SET"),
            Requests::AwaitedSet => f.write_str("SET+WAITAOF"),
            Requests::ZipfMix => f.write_str("GET+SET"),
            Requests::Jobs => f.write_str("jobs"),
        }?;
        write!(f, " c={}", self.clients)?;
        if self.pipeline > 1 {
            write!(f, " P={}", self.pipeline)?;
        }
        if self.route == Route::LeaderTls {
            f.write_str(" TLS")?;
        }
        Ok(())
    }
}
