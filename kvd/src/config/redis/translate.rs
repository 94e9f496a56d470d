//! Turns directives into settings and users, one notice about the moot ones, and refusals.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::directives::{Treatment, similar, takes_several, treatment};
use super::remarks::remark;
use super::{Directive, RedisLayout, reader};
use crate::config::address::{is_off, join, split};
use crate::config::setting::Attribute;
use crate::config::sources::Assignment;
use crate::config::syntax::Form;
use crate::config::text_file::check_blanks;
use crate::config::{
    ConfigError, InertParameters, RAFT_ADDR, RaftTls, Setting, Values, is_loopback, parse_bool,
};

/// The distance of the default Raft port from the client port, which is that of Redis's cluster bus.
const RAFT_PORT_OFFSET: u16 = 10_000;

/// The most refusals that one message lists.
const REFUSALS_MAX: usize = 5;

/// What a list of directives amounts to. As in Redis, the last one of a name counts.
#[derive(Debug, Default)]
pub(in crate::config) struct Translation {
    pub(in crate::config) assignments: Vec<Assignment>,
    pub(in crate::config) users: Vec<Directive>,
    /// The directives that are no settings, by name, with their positions.
    others: BTreeMap<String, (usize, Directive)>,
    /// The lines that are unknown or malformed.
    refusals: Vec<(usize, String)>,
    /// The positions of those among them that configure a Redis module.
    of_modules: Vec<usize>,
    /// What the notice says about settings that mean something else in kvd.
    remarks: BTreeMap<&'static str, &'static str>,
}

/// Redis's defaults where they differ from kvd's, so that its file gives clients what they had.
pub(in crate::config) fn defaults() -> Vec<Assignment> {
    let assignment = |(name, value): (&str, &str)| Assignment {
        setting: Setting::find(name).expect("the setting exists"),
        items: vec![value.into()],
        origin: String::new(),
    };
    let defaults = [
        ("bind", "* -::*"),
        ("cluster-enabled", "no"),
        ("enable-debug-command", "no"),
        ("tls-auth-clients", "yes"),
    ];
    defaults.map(assignment).into()
}

impl Translation {
    /// Translates a file's directives, followed by those of the command line.
    pub(in crate::config) fn new(
        file: Vec<Directive>,
        flags: Vec<Directive>,
    ) -> Result<Self, ConfigError> {
        let mut translation = Translation::default();
        for (at, directive) in file.into_iter().chain(reader::expand(flags)?).enumerate() {
            let origin = directive.origin.clone();
            if is_of_module(&directive.name) {
                translation.of_modules.push(at);
            }
            if let Err(reason) = translation.add(at, directive) {
                translation.refusals.push((at, origin + &reason));
            }
        }
        translation.resolve_paths();
        Ok(translation)
    }

    fn add(&mut self, at: usize, directive: Directive) -> Result<(), String> {
        let name = &directive.name;
        let treatment = treatment(name).ok_or_else(|| unknown(name))?;
        let is_list =
            matches!(treatment, Treatment::Setting(row) if matches!(row.form, Form::List(_)));
        match directive.args.len() {
            0 if !matches!(&**name, "save" | "sentinel") => {
                return Err(format!("{name} needs a value"));
            }
            1 | 3.. if name == "rename-command" => {
                return Err(format!(
                    "{name} takes a command and its new name, or \"\" for none"
                ));
            }
            2.. if !is_list && !takes_several(name) => {
                return Err(format!(
                    "{name} takes one value; quote a value with spaces, and put a comment on a \
                     line of its own"
                ));
            }
            _ => {}
        }
        match treatment {
            Treatment::Setting(setting) => self.assign(setting, directive),
            Treatment::User => self.users.push(directive),
            _ => drop(self.others.insert(name.replace('_', "-"), (at, directive))),
        }
        Ok(())
    }

    fn assign(&mut self, setting: &'static Setting, directive: Directive) {
        let value = directive.value();
        let name = &*setting.name;
        let adds = setting.is(&Attribute::Additive);
        if !adds {
            self.remarks.remove(name);
        }
        self.remarks.extend(match name {
            "maxmemory" if value != "0" => {
                Some((name, "is kvd's memory budget, and does not limit the data"))
            }
            "cluster-enabled" if parse_bool(&value) == Some(true) => Some((
                name,
                "makes this node a whole cluster with all slots, not one shard",
            )),
            "client-output-buffer-limit"
                if value.starts_with("normal") && !value.starts_with("normal 0 0") =>
            {
                Some((
                    name,
                    "closes no normal client: kvd pauses one that does not read its replies",
                ))
            }
            _ => None,
        });
        let Directive { args, origin, .. } = directive;
        let is_same = |old: &mut Assignment| !adds && old.setting.name == name;
        let old = self.assignments.extract_if(.., is_same).next();
        let items = match setting.form {
            Form::List(_) if !adds => {
                let new = args.into_iter().flat_map(|arg| setting.items_of(arg));
                old.into_iter()
                    .flat_map(|old| old.items)
                    .chain(new)
                    .collect()
            }
            // CONFIG REWRITE and templates write an unset file as "".
            Form::Path(_) if value.is_empty() && name.starts_with("tls-") => return,
            _ => vec![args.join(" ".as_ref())],
        };
        // The message of a flag starts with its name already.
        let origin = origin.trim_start_matches("--").to_owned();
        self.assignments.push(Assignment {
            setting,
            items,
            origin,
        });
    }

    /// Redis makes `dir` its working directory, so the file's other paths start there.
    fn resolve_paths(&mut self) {
        let is_dir = |one: &Assignment| matches!(&*one.setting.name, "dir" | "directory");
        let dir = self
            .assignments
            .iter()
            .find(|one| one.setting.name == "dir");
        let Some(dir) = dir.map(|dir| PathBuf::from(&dir.items[0])) else {
            return;
        };
        for one in &mut self.assignments {
            if matches!(one.setting.form, Form::Path(_)) && !is_dir(one) && !one.items[0].is_empty()
            {
                one.items[0] = dir.join(&one.items[0]).into();
            }
        }
    }

    /// For tools, which take only a part of a file. Fails at a line that is unknown or malformed, since
    /// it may have been meant for that part.
    pub(in crate::config) fn check_understood(&self) -> Result<(), ConfigError> {
        let mut refusals = self.refusals.iter();
        match refusals.find(|(at, _)| self.of_modules.binary_search(at).is_err()) {
            Some((_, text)) => Err(ConfigError(text.clone())),
            None => Ok(()),
        }
    }

    /// Fails if any directive is unknown, invalid or cannot be honoured. Otherwise returns the
    /// parameters that CONFIG reports without using them.
    pub(in crate::config) fn check(
        &self,
        warnings: &mut Vec<String>,
    ) -> Result<InertParameters, ConfigError> {
        let (mut refusals, mut inert) = (self.refusals.clone(), InertParameters::default());
        for (name, (at, directive)) in &self.others {
            let (origin, value) = (&directive.origin, directive.value());
            let refusal = match treatment(name) {
                // Other values are left out, since they may be secret.
                Some(Treatment::MootIf(accepts, text)) if !accepts(&value) => match &**name {
                    "databases" => Some(format!(
                        "{name} {:.64} {text}",
                        value.escape_debug().to_string()
                    )),
                    _ => Some(format!("{name} {text}")),
                },
                _ => match inert.accept(name, &directive.args.join(" ".as_ref()).to_string_lossy())
                {
                    // Release 0.3.0 started with any value.
                    Err(why) if name == "hz" => {
                        let place = origin.trim_start_matches("--");
                        warnings.push(format!("{place}ignoring {name}: {why}"));
                        None
                    }
                    Err(why) => Some(format!("{name}: {why}")),
                    Ok(()) => None,
                },
            };
            refusals.extend(refusal.map(|text| (*at, format!("{origin}{text}"))));
        }
        refusals.sort();
        let shown = refusals.iter().take(REFUSALS_MAX).map(|(_, text)| &**text);
        match shown.collect::<Vec<_>>().join(". Also, ") {
            message if message.is_empty() => Ok(inert),
            message => Err(ConfigError(message)),
        }
    }

    /// Fills in what follows from the directives once all settings are known. `as_redis` is whether
    /// Redis's defaults apply.
    pub(in crate::config) fn complete(
        &mut self,
        values: &mut Values,
        given: &[&str],
        as_redis: bool,
    ) {
        // Several Redis servers on one machine differ only in their ports.
        if as_redis && !given.contains(&"raft-addr") && values.raft_addr == RAFT_ADDR {
            let addrs = [Some(&values.addr), values.tls_addr.as_ref()];
            let addr = addrs.into_iter().flatten().find(|addr| !is_off(addr));
            let port = addr.and_then(|addr| split(addr).1.parse::<u16>().ok());
            if let Some(port) = port {
                let above = port.checked_add(RAFT_PORT_OFFSET);
                let port = above.unwrap_or_else(|| port - RAFT_PORT_OFFSET);
                values.raft_addr = join(split(RAFT_ADDR).0, port);
            }
        }
        if values.cache_rule().is_some() {
            self.remarks.remove("maxmemory");
        }
        // What Redis would have sent to replicas goes to the other members.
        if self.is_on("tls-replication") == Some(true)
            && !given.contains(&"tls-raft")
            && !is_loopback(&values.raft_addr)
        {
            values.tls_raft = RaftTls::Require;
            self.others.remove("tls-replication");
        }
    }

    /// The one message about everything that was accepted without its usual effect.
    pub(in crate::config) fn notice(&self) -> Option<String> {
        let mut parts = Vec::new();
        if !self.others.is_empty() {
            let names: Vec<_> = self.others.keys().map(String::as_str).collect();
            parts.push(format!(
                "these Redis directives have no effect, since kvd syncs every write to its Raft log \
                 and manages its own memory and files: {}",
                names.join(", ")
            ));
        }
        let others = self.others.iter();
        parts.extend(others.filter_map(|(name, (_, given))| remark(name, &given.value())));
        parts.extend(
            self.remarks
                .iter()
                .map(|(name, text)| format!("{name} {text}")),
        );
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    /// `has_directory` is whether any source names the data directory.
    pub(in crate::config) fn layout(&self, as_redis: bool, has_directory: bool) -> RedisLayout {
        let name = |directive: &str| {
            let (_, given) = self.others.get(directive)?;
            Some(PathBuf::from(&given.args[0]))
        };
        let default = RedisLayout::default();
        RedisLayout {
            aof_dir: name("appenddirname").unwrap_or(default.aof_dir),
            aof: name("appendfilename").unwrap_or(default.aof),
            dump: name("dbfilename").unwrap_or(default.dump),
            append_only: self.is_on("appendonly").or(as_redis.then_some(false)),
            saves: !self.is_save_off(),
            loads_truncated: self.is_on("aof-load-truncated") != Some(false),
            in_working_directory: !has_directory && (as_redis || !self.others.is_empty()),
            is_directory_stray: false,
        }
    }

    /// Leaves the directives of [`Self::layout`] out of the notice, for a node that follows them.
    pub(in crate::config) fn note_layout_in_use(&mut self) {
        self.others
            .retain(|name, _| !RedisLayout::DIRECTIVES.contains(&name.as_str()));
        if self.is_save_off() {
            self.others.remove("save");
        }
    }

    fn is_save_off(&self) -> bool {
        let save = self.others.get("save");
        save.is_some_and(|(_, given)| matches!(&*given.value(), "" | "\"\""))
    }

    fn is_on(&self, name: &str) -> Option<bool> {
        parse_bool(&self.others.get(name)?.1.value())
    }
}

fn is_of_module(name: &str) -> bool {
    let prefixes = ["search-", "bf-", "cf-", "ts-"];
    name.is_ascii() && (name.contains('.') || prefixes.iter().any(|it| name.starts_with(it)))
}

fn unknown(name: &str) -> String {
    // Such a name is several words, and may hold a password.
    if let Err(reason) = check_blanks(name) {
        return reason;
    }
    let hint = match similar(name) {
        Some(similar) => format!("did you mean `{similar}`?"),
        None if is_of_module(name) => {
            "kvd loads no Redis modules, so remove their settings".to_owned()
        }
        None => "neither Redis nor kvd has it, so remove it".to_owned(),
    };
    let name = name.escape_debug().to_string();
    format!("unknown directive `{name:.64}`; {hint}")
}
