//! Pub/Sub commands.

use bytes::Bytes;

use super::Answer;
use crate::command::args::{error, wrong_subcommand};
use crate::command::session::effect::{Effect, Topics};
use crate::command::table::behaviour::Channels;
use crate::command::table::container;
use crate::command::table::flag_sets::{ALWAYS, FAST, NOSCRIPT};
use crate::command::{Flags, Group, Role, Spec};
use crate::pubsub::{Family, Message};
use crate::resp::Reply;

/// Pub/Sub commands that do not change subscriptions.
const TOPICS: Flags = ALWAYS.with(Flags::PUBSUB);

const SUBSCRIPTION: Flags = ALWAYS
    .with(NOSCRIPT)
    .with(Flags::PUBSUB)
    .with(Flags::ENDS_BATCH);

pub(crate) const ROWS: &[Spec] = &Group::PubSub.rows([
    Spec::session("subscribe", -2, |args| subscribe_to(Family::Channel, args))
        .flags(Flags::SENTINEL)
        .channels(Channels::All)
        .flags(SUBSCRIPTION.with(Flags::WHILE_SUBSCRIBED))
        .complexity("O(N) with N channels")
        .about(
            "2.0.0",
            "channel [channel ...]",
            "Subscribes to channels, for messages published on any node",
        ),
    Spec::session("unsubscribe", -1, unsubscribe)
        .flags(Flags::SENTINEL)
        .flags(SUBSCRIPTION.with(Flags::WHILE_SUBSCRIBED))
        .complexity("O(N) with N channels")
        .about(
            "2.0.0",
            "[channel [channel ...]]",
            "Unsubscribes from the given channels, or from all",
        ),
    Spec::session("psubscribe", -2, |args| subscribe_to(Family::Pattern, args))
        .flags(Flags::SENTINEL)
        .channels(Channels::Patterns)
        .flags(SUBSCRIPTION.with(Flags::WHILE_SUBSCRIBED))
        .complexity("O(N) with N patterns")
        .about(
            "2.0.0",
            "pattern [pattern ...]",
            "Subscribes to channel patterns",
        ),
    Spec::session("punsubscribe", -1, punsubscribe)
        .flags(Flags::SENTINEL)
        .flags(SUBSCRIPTION.with(Flags::WHILE_SUBSCRIBED))
        .complexity("O(N) with N patterns")
        .about(
            "2.0.0",
            "[pattern [pattern ...]]",
            "Unsubscribes from the given patterns, or from all",
        ),
    Spec::session("ssubscribe", -2, |args| subscribe_to(Family::Shard, args))
        .channels(Channels::All)
        .routed(1)
        .flags(SUBSCRIPTION.with(Flags::WHILE_SUBSCRIBED))
        .complexity("O(N) with N channels")
        .about(
            "7.0.0",
            "shardchannel [shardchannel ...]",
            "Subscribes to shard channels",
        ),
    Spec::session("sunsubscribe", -1, sunsubscribe)
        .role(Role::Unsubscribe)
        .routed(1)
        .flags(SUBSCRIPTION.with(Flags::WHILE_SUBSCRIBED))
        .complexity("O(N) with N channels")
        .about(
            "7.0.0",
            "[shardchannel [shardchannel ...]]",
            "Unsubscribes from the given shard channels, or from all",
        ),
    Spec::session("publish", 3, |args| message(false, args))
        .channels(Channels::First)
        .flags(TOPICS.with(FAST).with(Flags::MAY_REPLICATE))
        .complexity("O(N+M) with N subscribers and M patterns")
        .about(
            "2.0.0",
            "channel message",
            "Publishes a message on all nodes and returns the number of local receivers",
        ),
    Spec::session("spublish", 3, |args| message(true, args))
        .channels(Channels::First)
        .routed(1)
        .flags(TOPICS.with(FAST).with(Flags::MAY_REPLICATE))
        .complexity("O(N) with N subscribers")
        .about(
            "7.0.0",
            "shardchannel message",
            "Publishes to a shard channel and returns the number of local receivers",
        ),
    container::row("pubsub", PUBSUB).about("2.8.0", "", "Commands that inspect subscriptions"),
]);

const PUBSUB: &[Spec] = &Group::PubSub.rows([
    Spec::session("pubsub|channels", -2, channels)
        .flags(TOPICS)
        .complexity("O(N) with N channels")
        .about(
            "2.8.0",
            "[pattern]",
            "Lists the channels that have subscribers on this node",
        ),
    Spec::session("pubsub|numsub", -2, numsub)
        .flags(TOPICS)
        .complexity("O(N) with N channels asked for")
        .about(
            "2.8.0",
            "[channel [channel ...]]",
            "Counts this node's subscribers per channel, excluding patterns",
        ),
    Spec::session("pubsub|numpat", 2, |_| Ok(Effect::Topics(Topics::Patterns)))
        .flags(TOPICS)
        .about(
            "2.8.0",
            "",
            "Counts the patterns subscribed to on this node",
        ),
    Spec::session("pubsub|shardchannels", -2, shardchannels)
        .flags(TOPICS)
        .complexity("O(N) with N channels")
        .about(
            "7.0.0",
            "[pattern]",
            "Lists the shard channels that have subscribers on this node",
        ),
    Spec::session("pubsub|shardnumsub", -2, shardnumsub)
        .flags(TOPICS)
        .complexity("O(N) with N channels asked for")
        .about(
            "7.0.0",
            "[shardchannel [shardchannel ...]]",
            "Counts this node's subscribers per shard channel",
        ),
    container::help("pubsub|help", "6.2.0"),
]);

/// Longest name of a channel, in bytes.
const CHANNEL_BYTES_MAX: usize = 64 << 10;

/// The longest pattern. Every message is matched against every pattern, in quadratic time at worst.
const PATTERN_BYTES_MAX: usize = 1024;

fn name(family: Family, arg: &[u8]) -> Result<Bytes, Reply> {
    let (what, max) = match family {
        Family::Pattern => ("pattern", PATTERN_BYTES_MAX),
        Family::Channel | Family::Shard => ("channel", CHANNEL_BYTES_MAX),
    };
    if arg.len() > max {
        return error(format!("ERR {what} is longer than {max} bytes"));
    }
    Ok(Bytes::copy_from_slice(arg))
}

fn names(family: Family, args: &[&[u8]]) -> Result<Vec<Bytes>, Reply> {
    args.iter().map(|arg| name(family, arg)).collect()
}

fn subscribe_to(family: Family, args: &[&[u8]]) -> Answer {
    let names = names(family, &args[1..])?;
    Ok(Effect::Subscribe { family, names })
}

fn unsubscribe_from(family: Family, args: &[&[u8]]) -> Answer {
    let names = names(family, &args[1..])?;
    Ok(Effect::Unsubscribe { family, names })
}

fn unsubscribe(args: &[&[u8]]) -> Answer {
    unsubscribe_from(Family::Channel, args)
}

fn punsubscribe(args: &[&[u8]]) -> Answer {
    unsubscribe_from(Family::Pattern, args)
}

fn sunsubscribe(args: &[&[u8]]) -> Answer {
    unsubscribe_from(Family::Shard, args)
}

fn message(shard: bool, args: &[&[u8]]) -> Answer {
    let message = Message {
        shard,
        channel: name(Family::Channel, args[1])?,
        payload: Bytes::copy_from_slice(args[2]),
    };
    if message.is_sentinel_event() {
        let channel = message.channel.escape_ascii();
        return error(format!(
            "ERR channel '{channel}' is reserved for Sentinel events"
        ));
    }
    Ok(Effect::Publish(message))
}

fn active_channels(family: Family, args: &[&[u8]]) -> Answer {
    let pattern = match args[2..] {
        [] => None,
        [pattern] => Some(name(Family::Pattern, pattern)?),
        _ => return Err(wrong_subcommand("PUBSUB", args[1])),
    };
    Ok(Effect::Topics(Topics::Names { family, pattern }))
}

fn channels(args: &[&[u8]]) -> Answer {
    active_channels(Family::Channel, args)
}

fn shardchannels(args: &[&[u8]]) -> Answer {
    active_channels(Family::Shard, args)
}

fn subscriber_counts(family: Family, args: &[&[u8]]) -> Answer {
    let names = names(family, &args[2..])?;
    Ok(Effect::Topics(Topics::Subscribers { family, names }))
}

fn numsub(args: &[&[u8]]) -> Answer {
    subscriber_counts(Family::Channel, args)
}

fn shardnumsub(args: &[&[u8]]) -> Answer {
    subscriber_counts(Family::Shard, args)
}
