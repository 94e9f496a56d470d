//! Sends pipelines, and collects all that clients can see of them.

use std::fmt::Debug;

use kvd::resp::Reply;
use kvd_tests::{Client, Node, words};

use super::generator::{Mix, Pipeline, create_wide_hash, encode};
use crate::dialogue::{Dialogue as _, shown};

#[derive(Clone, Copy)]
pub(super) enum Pace {
    /// A pipeline is one write to the socket.
    Whole,
    /// A command is sent after the reply to the previous one.
    OneByOne,
}

/// What caused a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Publish,
    Script,
    Keyspace,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Message {
    source: Source,
    channel: String,
    text: String,
}

/// The results of one pipeline.
pub(super) struct Observed {
    pub(super) replies: Vec<Reply>,
    /// The reads of every key afterwards, with their replies.
    pub(super) data: Vec<(String, Reply)>,
    messages: Vec<Message>,
}

impl Observed {
    pub(super) fn messages_of(&self, sources: &[Source]) -> Vec<&Message> {
        let is_wanted = |message: &&Message| sources.contains(&message.source);
        self.messages.iter().filter(is_wanted).collect()
    }

    /// Relies on each message being the number of its step.
    pub(super) fn assert_no_publish_is_overtaken(&self, context: &str) {
        let mut latest = 0;
        for message in self.messages_of(&[Source::Publish, Source::Script]) {
            let step: usize = message.text.parse().unwrap();
            assert!(
                message.source == Source::Script || step >= latest,
                "message {latest} overtook PUBLISH {step}\n{context}"
            );
            latest = latest.max(step);
        }
    }
}

/// Resets the node's data, and sends the pipelines on one new connection.
pub(super) fn observe(node: &Node, mix: Mix, pipelines: &[Pipeline], pace: Pace) -> Vec<Observed> {
    let mut inspector = node.client();
    reset(&mut inspector, mix);
    let mut listener = node.client();
    for pattern in ["plain", "script", "__keyspace*"] {
        listener.call(&["PSUBSCRIBE", pattern]);
    }
    let mut client = node.client();
    let observe_one = |pipeline: &Pipeline| Observed {
        replies: match pace {
            Pace::Whole => send_whole(&mut client, pipeline),
            Pace::OneByOne => send_one_by_one(&mut client, pipeline),
        },
        messages: messages(&mut client, &mut listener),
        data: data(&mut inspector),
    };
    let observed = pipelines.iter().map(observe_one).collect();
    // The node may notice a closed connection late, and PUBLISH would count it.
    listener.run("RESET");
    observed
}

/// Fails at the first difference.
#[track_caller]
pub(super) fn assert_same<T: PartialEq + Debug>(
    what: &str,
    whole: &[T],
    one_by_one: &[T],
    context: &str,
) {
    for n in 0..whole.len().max(one_by_one.len()) {
        assert!(
            whole.get(n) == one_by_one.get(n),
            "{what} {n} differs\n     whole: {}\none by one: {}\n{context}",
            abridged(whole.get(n)),
            abridged(one_by_one.get(n)),
        );
    }
}

fn abridged(item: impl Debug) -> String {
    format!("{item:?}").chars().take(500).collect()
}

fn reset(client: &mut Client, mix: Mix) {
    client.run("FLUSHALL");
    let created = client.call(&words("FT.CREATE index PREFIX 1 {b}hash SCHEMA n NUMERIC"));
    let has_shards = matches!(&created, Reply::Error(text) if text.contains("shard"));
    assert!(created == Reply::Ok || has_shards, "{created:?}");
    if mix == Mix::Heavy {
        client.run(&create_wide_hash());
        client.run(&format!("SETRANGE {{b}}large {} x", 4 << 20));
    }
}

fn send_whole(client: &mut Client, pipeline: &[String]) -> Vec<Reply> {
    let bytes = [encode(pipeline), encode(&["ECHO end"])].concat();
    client.send_raw(&bytes).unwrap();
    std::iter::repeat_with(|| without_client_id(client.receive().unwrap()))
        .take_while(|reply| *reply != Reply::bulk("end"))
        .collect()
}

/// A command without a reply could not be waited for, so replies stay on and are dropped here.
fn send_one_by_one(client: &mut Client, pipeline: &[String]) -> Vec<Reply> {
    let mut replies = Vec::new();
    let mut silenced = 0;
    for command in pipeline {
        match command.as_str() {
            "CLIENT REPLY OFF" => silenced = usize::MAX,
            "CLIENT REPLY SKIP" => silenced = 1,
            _ => {
                client.send_raw(&encode(&[command])).unwrap();
                let reply = client.receive().expect(command);
                if silenced == 0 || command == "CLIENT REPLY ON" {
                    silenced = 0;
                    replies.push(without_client_id(reply));
                } else {
                    silenced -= 1;
                }
            }
        }
    }
    replies
}

/// Removes the connection's id from the replies of HELLO.
fn without_client_id(reply: Reply) -> Reply {
    match reply {
        Reply::Map(mut fields) => {
            fields.retain(|field| !matches!(field, (name, Reply::Int(_)) if shown(name) == "id"));
            Reply::Map(fields)
        }
        Reply::Array(mut items) => {
            if items.first() == Some(&Reply::bulk("server"))
                && let Some(at) = items.iter().position(|name| shown(name) == "id")
            {
                items.remove(at + 1);
            }
            Reply::Array(items.into_iter().map(without_client_id).collect())
        }
        other => other,
    }
}

/// The messages so far. A last one goes down each path, to show that no other is under way.
fn messages(client: &mut Client, listener: &mut Client) -> Vec<Message> {
    client.run("EVAL redis.call('PUBLISH','script','end') 0");
    client.run("PUBLISH plain end");
    let mut messages = Vec::new();
    let mut open_paths = 2;
    while open_paths > 0 {
        let Reply::Array(parts) = listener.receive().unwrap() else {
            panic!("a message is an array in RESP2");
        };
        let channel = shown(&parts[2]);
        let text = shown(&parts[3]);
        let source = match channel.as_str() {
            "plain" => Source::Publish,
            "script" => Source::Script,
            _ => Source::Keyspace,
        };
        if text == "end" {
            open_paths -= 1;
        } else {
            messages.push(Message {
                source,
                channel,
                text,
            });
        }
    }
    messages
}

/// Reads every key. A dump of a stream would have the times of its deliveries.
fn data(client: &mut Client) -> Vec<(String, Reply)> {
    let mut data = Vec::new();
    for database in 0..2 {
        client.asks(&format!("SELECT {database}"), "OK");
        let Reply::Array(keys) = client.run("KEYS *") else {
            panic!("KEYS returns an array");
        };
        let mut reads = Vec::new();
        for key in keys.iter().map(shown) {
            reads.push(format!("PEXPIRETIME {key}"));
            match key.as_str() {
                "{b}stream" => {
                    reads.extend([format!("XRANGE {key} - +"), format!("XINFO GROUPS {key}")])
                }
                "{b}json" => reads.push(format!("JSON.GET {key}")),
                "{b}large" => reads.push(format!("STRLEN {key}")),
                "{b}wide" => reads.push(format!("HGET {key} n")),
                _ => reads.push(format!("DUMP {key}")),
            }
        }
        for (read, reply) in reads.iter().zip(send_whole(client, &reads)) {
            assert!(!reply.is_error(), "{read}: {reply:?}");
            data.push((format!("{read} in database {database}"), reply));
        }
    }
    data
}
