use super::*;
use crate::raft::fixtures::group;

#[test]
fn requests_survive_the_round_trip() {
    let mut group = group(&["INCR", "a"]);
    (group.origin, group.sequence) = (3, 4);
    for request in [
        Request::Forward {
            term: 7,
            groups: vec![group.clone(), group.clone()],
            may_wait: false,
        },
        Request::Forward {
            term: 7,
            groups: vec![group],
            may_wait: true,
        },
        Request::ClientGone {
            sequence: 4,
            is_cancelled: true,
        },
        Request::Barrier { term: 3 },
        Request::Stand { term: 4 },
        Request::Promise { term: 5 },
        Request::Status,
        Request::Fitness,
        Request::Hang(None),
        Request::Report(Box::default()),
        Request::Probe("padding".into()),
        Request::Join(JoinRequest {
            name: "node1".to_owned(),
            raft_addr: "h:1".to_owned(),
            voter: false,
        }),
        Request::Leave {
            id: 7,
            name: "node1".to_owned(),
        },
        Request::Adopt {
            cluster: u128::MAX - 5,
            name: "node1".to_owned(),
        },
        Request::Limits,
        Request::Ticket(Chore::Compaction),
        Request::Ticket(Chore::Checkpoint),
        Request::Shard("call".into()),
        Request::KillScript { function: true },
        Request::Removed,
        Request::Absent,
        Request::Greet { member: true },
        Request::Transfer { to: 7 },
        Request::Digest { index: 12 },
        Request::Publish {
            messages: vec![Message {
                shard: true,
                channel: "news".into(),
                payload: Bytes::new(),
            }],
        },
        Request::Announce {
            raft_addr: "h:1".to_owned(),
            client_addr: "h:2".to_owned(),
        },
        Request::Replicas {
            index: 9,
            wanted: 2,
            patience_ms: 1000,
        },
    ] {
        assert_eq!(Request::decode(request.encode()), Ok(request));
    }
}

#[test]
fn responses_survive_the_round_trip() {
    let replies = vec![
        Reply::Ok,
        Reply::Int(-3),
        Reply::Null,
        Reply::error("ERR no"),
    ];
    for response in [
        Response::Done(vec![
            BatchResult::untimed(9, replies),
            BatchResult::untimed(10, vec![Reply::NullArray]),
            BatchResult::untimed(11, vec![]),
        ]),
        Response::Done(vec![BatchResult::untimed(0, vec![]), timed_result()]),
        Response::Refused,
        Response::Unknown,
        Response::Stands,
        Response::Promised,
        Response::Absent(vec![3, 8]),
        Response::Barrier {
            index: 4,
            time_ms: 5,
        },
        Response::Reply(Reply::bulk("value")),
        Response::Adopted {
            id: 3,
            member: Member::default(),
            level: 1,
            was_member: true,
        },
        Response::Limits(Limits {
            key_bytes_max: 1,
            value_bytes_max: 2,
            batch_bytes_max: u64::MAX,
        }),
        Response::Removed,
        Response::Published,
        Response::Greeting { wall_ms: 7 },
        Response::MemberAddrs(vec![(7, "h:1".to_owned()), (8, "h:2".to_owned())]),
    ] {
        assert_eq!(Response::decode(response.encode()), Ok(response));
    }
}

fn timed_result() -> BatchResult {
    BatchResult {
        index: 9,
        replies: vec![Reply::Ok, Reply::bulk("v")],
        times: vec![700, u64::MAX].into(),
    }
}

#[test]
fn results_without_times_keep_their_released_form() {
    let response = Response::Done(vec![BatchResult::untimed(9, vec![Reply::Ok])]);
    let released = [1, 1, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0];
    assert_eq!(response.encode()[..], released);
}

#[test]
fn truncated_messages_are_refused() {
    let request = Request::Join(JoinRequest {
        name: "n".to_owned(),
        raft_addr: "h:1".to_owned(),
        voter: true,
    })
    .encode();
    let response = Response::Done(vec![timed_result()]).encode();
    for len in 0..request.len() {
        assert!(Request::decode(request.slice(..len)).is_err());
    }
    for len in 0..response.len() {
        assert!(Response::decode(response.slice(..len)).is_err());
    }
}
