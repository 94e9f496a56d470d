//! Compares Pub/Sub, client tracking and keyspace notifications with redis-server.

use kvd::resp::Reply;
use kvd_tests::{Client, Node, shared};

use crate::programs::Redis;

/// Steps of a client number, a command, and how many replies and messages that client then
/// receives. An empty command only receives; `{1}` stands for the id of client 1.
type Talk = &'static [(usize, &'static str, usize)];

const TALKS: &[Talk] = &[
    // Channels and patterns, in RESP2.
    &[
        (0, "SUBSCRIBE a b a", 3),
        (0, "PSUBSCRIBE a* z?", 2),
        (1, "PUBLISH a one", 1),
        (0, "", 2),
        (1, "PUBLISH ab two", 1),
        (0, "", 1),
        (1, "PUBSUB CHANNELS b*", 1),
        (1, "PUBSUB CHANNELS a b", 1),
        (1, "PUBSUB NUMSUB a b c", 1),
        (1, "PUBSUB NUMSUB", 1),
        (1, "PUBSUB NUMPAT", 1),
        (1, "PUBSUB NUMPAT x", 1),
        (1, "PUBSUB", 1),
        (1, "PUBSUB NOSUCH", 1),
        (1, "PUBLISH a", 1),
        (1, "SPUBLISH a one", 1),
        (0, "GET a", 1),
        (0, "CLIENT LIST", 1),
        (0, "NOSUCH", 1),
        (0, "GET", 1),
        (0, "PING", 1),
        (0, "PING hello", 1),
        (0, "PING a b", 1),
        (0, "UNSUBSCRIBE b c", 2),
        (0, "UNSUBSCRIBE", 1),
        (0, "UNSUBSCRIBE", 1),
        (0, "PUNSUBSCRIBE z? a*", 2),
        (0, "PUNSUBSCRIBE", 1),
        (0, "SUNSUBSCRIBE", 1),
        (0, "GET a", 1),
        (0, "PING", 1),
    ],
    // Shard channels, RESET, and a transaction.
    &[
        (0, "SSUBSCRIBE {x}a {x}b", 2),
        (1, "SPUBLISH {x}a one", 1),
        (0, "", 1),
        (1, "PUBLISH {x}a two", 1),
        (1, "PUBSUB SHARDCHANNELS *a", 1),
        (1, "PUBSUB SHARDNUMSUB {x}a x", 1),
        (0, "RESET", 1),
        (1, "PUBSUB SHARDCHANNELS", 1),
        (0, "MULTI", 1),
        (0, "SUBSCRIBE a", 1),
        (0, "PUBLISH b x", 1),
        (0, "EXEC", 1),
        (1, "PUBLISH a one", 1),
        (0, "", 1),
        (0, "QUIT", 1),
    ],
    // A RESP3 subscriber can run other commands.
    &[
        (0, "HELLO 3", 1),
        (0, "SUBSCRIBE a", 1),
        (0, "SET k v", 1),
        (1, "PUBLISH a one", 1),
        (0, "", 1),
        (0, "CLIENT REPLY OFF", 0),
        (0, "PSUBSCRIBE b", 1),
        (0, "GET k", 0),
        (0, "CLIENT REPLY ON", 1),
        (0, "PING", 1),
        (0, "UNSUBSCRIBE", 1),
        (0, "UNSUBSCRIBE", 1),
    ],
    // Client tracking.
    &[
        (0, "HELLO 3", 1),
        (0, "CLIENT TRACKING ON", 1),
        (0, "GET x", 1),
        (0, "MGET x y z", 1),
        (1, "SET x 1", 1),
        (0, "", 1),
        (1, "SET x 2", 1),
        (0, "SET y 1", 2),
        (0, "GET x", 1),
        (1, "DEL x", 1),
        (0, "", 1),
        (0, "EXISTS x", 1),
        (1, "FLUSHALL", 1),
        (0, "", 1),
        (0, "CLIENT TRACKINGINFO", 1),
        (0, "CLIENT GETREDIR", 1),
        (0, "CLIENT TRACKING OFF", 1),
        (0, "CLIENT TRACKINGINFO", 1),
        (0, "CLIENT GETREDIR", 1),
        (1, "SET x 1", 1),
        (0, "PING", 1),
    ],
    // Tracking by prefix.
    &[
        (0, "HELLO 3", 1),
        (0, "CLIENT TRACKING ON PREFIX a", 1),
        (0, "CLIENT TRACKING ON BCAST PREFIX ab PREFIX a", 1),
        (0, "CLIENT TRACKING ON BCAST PREFIX ab PREFIX c", 1),
        (0, "CLIENT TRACKING ON BCAST PREFIX abc", 1),
        (1, "SET ab 1", 1),
        (0, "", 1),
        (1, "SET a 1", 1),
        (0, "CLIENT TRACKING ON", 1),
        (0, "CLIENT TRACKING ON BCAST OPTIN", 1),
        (0, "CLIENT TRACKING ON BCAST OPTIN OPTOUT", 1),
        (0, "CLIENT CACHING YES", 1),
    ],
    // Tracking with CLIENT CACHING.
    &[
        (0, "CLIENT CACHING YES", 1),
        (0, "CLIENT TRACKING ON OPTIN OPTOUT", 1),
        (0, "CLIENT TRACKING ON OPTIN", 1),
        (0, "CLIENT CACHING NO", 1),
        (0, "CLIENT CACHING maybe", 1),
        (0, "CLIENT CACHING YES", 1),
        (0, "CLIENT TRACKINGINFO", 1),
        (0, "GET x", 1),
        (0, "CLIENT TRACKINGINFO", 1),
        (0, "CLIENT TRACKING ON OPTOUT", 1),
        (0, "CLIENT TRACKING ON REDIRECT 99999", 1),
        (0, "CLIENT TRACKING ON REDIRECT abc", 1),
        (0, "CLIENT TRACKING ON NOLOOP", 1),
        (0, "CLIENT TRACKINGINFO", 1),
        (0, "CLIENT TRACKING maybe", 1),
        (0, "CLIENT TRACKING ON maybe", 1),
        (0, "CLIENT TRACKING ON PREFIX", 1),
    ],
    // Invalidations redirected to a second connection, as RESP2 requires.
    &[
        (1, "SUBSCRIBE __redis__:invalidate", 1),
        (0, "CLIENT TRACKING ON REDIRECT {1}", 1),
        (0, "GET x", 1),
        (0, "SET x 1", 1),
        (1, "", 1),
        (0, "GET x", 1),
        (0, "FLUSHALL", 1),
        (1, "", 1),
        (1, "UNSUBSCRIBE", 1),
        (0, "GET x", 1),
        (0, "SET x 1", 1),
        (1, "PING", 1),
    ],
    // Keyspace notifications.
    &[
        (1, "CONFIG SET notify-keyspace-events Q", 1),
        (1, "CONFIG SET notify-keyspace-events KEA", 1),
        (1, "CONFIG GET notify-keyspace-events", 1),
        (0, "PSUBSCRIBE __key*", 1),
        (1, "SET a 1", 1),
        (0, "", 2),
        (1, "SET a 1 NX", 1),
        (1, "SET a 1 EX 100", 1),
        (0, "", 4),
        (1, "GETSET a 1", 1),
        (0, "", 2),
        (1, "SETNX a 1", 1),
        (1, "PSETEX a 100000 1", 1),
        (0, "", 4),
        (1, "GETEX a PERSIST", 1),
        (0, "", 2),
        (1, "GETEX a PERSIST", 1),
        (1, "PERSIST a", 1),
        (1, "GETEX a EX 100", 1),
        (0, "", 2),
        (1, "GETEX a PXAT 1", 1),
        (0, "", 2),
        (1, "APPEND a 1", 1),
        (0, "", 2),
        (1, "DECR a", 1),
        (0, "", 2),
        (1, "INCRBYFLOAT a 1.5", 1),
        (0, "", 2),
        (1, "SETRANGE a 0 1", 1),
        (0, "", 2),
        (1, "MSET a 1 b 2", 1),
        (0, "", 4),
        (1, "RENAME a c", 1),
        (0, "", 4),
        (1, "COPY c d", 1),
        (0, "", 2),
        (1, "EXPIRE c 100", 1),
        (0, "", 2),
        (1, "EXPIRE c 100 NX", 1),
        (1, "PERSIST c", 1),
        (0, "", 2),
        (1, "EXPIRE c -1", 1),
        (0, "", 2),
        (1, "GETDEL b", 1),
        (0, "", 2),
        (1, "DEL b d", 1),
        (0, "", 2),
        (1, "SET a 1 PX 50", 1),
        // The key expires.
        (0, "", 6),
        (1, "CONFIG SET notify-keyspace-events Ex", 1),
        (1, "SET a 1 PX 50", 1),
        (0, "", 1),
        (1, "FLUSHALL", 1),
        (1, "CONFIG SET notify-keyspace-events ''", 1),
    ],
];

/// Runs the steps and returns what the clients receive.
fn hear(addr: &str, talk: Talk) -> Vec<Vec<Reply>> {
    let mut clients = [(); 2].map(|()| Client::connect(addr).unwrap());
    let ids = [0, 1].map(|n: usize| match clients[n].call(&["CLIENT", "ID"]) {
        Reply::Int(id) => id.to_string(),
        other => panic!("{other:?} is no number"),
    });
    clients[0].call(&["FLUSHALL"]);
    let mut heard = Vec::new();
    for (who, says, count) in talk {
        let client = &mut clients[*who];
        if !says.is_empty() {
            let says = says.replace("{1}", &ids[1]);
            let words: Vec<&str> = says
                .split(' ')
                .map(|word| word.trim_matches('\''))
                .collect();
            client.send(&words).unwrap();
        }
        let replies = (0..*count).map(|_| {
            let reply = client.receive();
            reply.unwrap_or_else(|error| panic!("after {says:?}: {error}"))
        });
        let replies: Vec<Reply> = replies.collect();
        // The HELLO replies differ between the servers.
        heard.push(if says.starts_with("HELLO") {
            Vec::new()
        } else {
            replies
        });
    }
    heard
}

#[test]
fn push_messages_match_redis() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let redis = Redis::control(temp.path());
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    for talk in TALKS {
        let (ours, theirs) = (hear(&node.addr(), talk), hear(&redis.addr, talk));
        for ((step, ours), theirs) in talk.iter().zip(ours).zip(theirs) {
            assert_eq!(ours, theirs, "{step:?} of {talk:?}");
        }
    }
}
