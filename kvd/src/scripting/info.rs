//! INFO in a script. Scripts use it to detect features, and to tell servers and their restarts apart.

use kvd_core::level::Redis;
use kvd_core::resp::Reply;

/// What the node's own INFO reports.
pub(crate) struct NodeInfo {
    pub(crate) run_id: String,
    pub(crate) is_primary: bool,
}

/// `node` is `None` while the node has no server. `sections` are in lower case.
pub(super) fn info_reply(sections: &[String], redis: Redis, node: Option<NodeInfo>) -> Reply {
    let mut server = format!("redis_version:{}\r\n", redis.version());
    if let Some(node) = &node {
        server.push_str(&format!("run_id:{}\r\n", node.run_id));
    }
    // Without a server, the node runs only the scripts that followers send to their leader.
    let role = if node.is_none_or(|node| node.is_primary) {
        "master"
    } else {
        "slave"
    };
    let all = [
        ("Server", server),
        ("Memory", "maxmemory_policy:noeviction\r\n".to_owned()),
        ("Replication", format!("role:{role}\r\n")),
    ];
    let is_named = |name: &str| sections.iter().any(|it| it.eq_ignore_ascii_case(name));
    let wants_all =
        sections.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    // Releases up to 0.6.0 gave the version for any section, so that one always comes.
    let wanted = all
        .iter()
        .filter(|(title, _)| wants_all || is_named(title) || *title == "Server");
    let texts: Vec<String> = wanted
        .map(|(title, fields)| format!("# {title}\r\n{fields}"))
        .collect();
    Reply::text(texts.join("\r\n"))
}
