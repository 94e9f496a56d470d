//! Decides from the settings whether a new node bootstraps a cluster or joins one.

use std::collections::BTreeMap;

use super::syntax::Invalid;
use super::{ConfigError, Values, address};

/// Fills in what a node with an empty data directory does. Returns the node's own address in
/// `initial-members`.
pub(super) fn first_start(values: &mut Values) -> Result<Option<String>, ConfigError> {
    let may_bootstrap = values.join.is_empty() && !values.no_bootstrap;
    if values.force_bootstrap && !may_bootstrap {
        let message = "force-bootstrap cannot be combined with join or no-bootstrap";
        return Err(ConfigError(message.to_owned()));
    }
    values.join_through.clone_from(&values.join);
    let mut members = BTreeMap::new();
    for (name, addr) in values
        .initial_members
        .iter()
        .filter_map(|member| member.split_once('='))
    {
        if members.insert(name, addr.to_owned()).is_some() {
            return Err(ConfigError(format!("initial-members names '{name}' twice")));
        }
    }
    // Sorting by name makes all nodes agree, whatever the order of their lists.
    let Some(&first) = members.keys().next() else {
        values.bootstrap = may_bootstrap;
        return Ok(None);
    };
    let name = values.name.as_str();
    let listed_addr = members.remove(name).ok_or_else(|| {
        ConfigError(format!(
            "initial-members does not name this node, '{name}'; set --name to one of its names"
        ))
    })?;
    if values.force_bootstrap || may_bootstrap && members.is_empty() {
        values.bootstrap = true;
    } else if may_bootstrap && first == name {
        values.bootstrap_peers.extend(members.into_values());
    } else {
        members.retain(|_, addr| !values.join.contains(addr));
        values.join_through.extend(members.into_values());
    }
    Ok(Some(listed_addr))
}

pub(super) fn parse_name(name: &str) -> Result<String, Invalid> {
    let name = name.trim();
    if name.is_empty() || name.len() > 255 || name.contains(char::is_whitespace) {
        return Err(Invalid::Other(
            "must be 1 to 255 bytes without spaces".to_owned(),
        ));
    }
    Ok(name.to_owned())
}

pub(super) fn parse_member(text: &str) -> Result<String, Invalid> {
    let (name, addr) = text.split_once('=').ok_or(Invalid::Form)?;
    Ok(format!("{}={}", name.trim(), address::parse(addr)?))
}
