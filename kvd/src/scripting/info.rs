//! INFO in a script. Scripts use it to detect features, and to tell servers and their restarts apart.

use kvd_core::level::Redis;
use kvd_core::resp::Reply;

use crate::metrics::line;

/// What the node's own INFO reports.
pub(crate) struct NodeInfo {
    pub(crate) run_id: String,
    pub(crate) is_primary: bool,
    pub(crate) eviction_policy: String,
    /// It reads a file, so only a script that asks for the section calls it.
    pub(crate) used_memory: fn() -> u64,
}

/// `node` is `None` while the node has no server. `sections` are in lower case.
pub(super) fn info_reply(sections: &[String], redis: Redis, node: Option<NodeInfo>) -> Reply {
    let is_named = |name: &str| sections.iter().any(|section| section == name);
    let wants_all =
        sections.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    // Releases up to 0.6.0 gave the version for any section, so that one always comes.
    let mut text = format!("# Server\r\nredis_version:{}\r\n", redis.version());
    if let Some(node) = &node {
        line(&mut text, "run_id", &node.run_id);
    }
    if wants_all || is_named("memory") {
        text.push_str("\r\n# Memory\r\n");
        if let Some(node) = &node {
            line(&mut text, "used_memory", &(node.used_memory)().to_string());
        }
        let policy = node.as_ref().map(|node| node.eviction_policy.as_str());
        line(
            &mut text,
            "maxmemory_policy",
            policy.unwrap_or("noeviction"),
        );
    }
    if wants_all || is_named("replication") {
        // Without a server, the node runs only the scripts that followers send to their leader.
        let is_primary = node.is_none_or(|node| node.is_primary);
        text.push_str("\r\n# Replication\r\n");
        line(
            &mut text,
            "role",
            if is_primary { "master" } else { "slave" },
        );
    }
    Reply::text(text)
}
