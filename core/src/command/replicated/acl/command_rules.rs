//! The command permissions of a selector: a list of rules, of which the last matching one decides.
//!
//! Changing the list never consults the command table, which differs between versions of kvd. The
//! node that receives a rule checks its name instead.

use super::category::Categories;
use super::denial::RuleError;
use crate::command::table::{find, find_subcommand};
use crate::command::{self, Flags, Spec};
use crate::level::Redis;

/// Commands and categories of Redis and Valkey that kvd lacks. Rules may name them, so that a user can
/// be copied from there.
const ABSENT: &str = "@array @bloom @cms @cuckoo @tdigest @timeseries @topk \
    @vectorset arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen \
    armget armset arnext arop arring arscan arseek arset client|import-source clusterscan \
    cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|cancelslotmigrations \
    cluster|count-failure-reports cluster|delslots cluster|delslotsrange cluster|flushslot \
    cluster|flushslots cluster|forget cluster|getslotmigrations cluster|meet cluster|migrateslots \
    cluster|migration cluster|replicate cluster|reset cluster|saveconfig cluster|set-config-epoch \
    cluster|setslot cluster|slot-stats cluster|syncslots commandlog commandlog|get commandlog|help \
    commandlog|len commandlog|reset host: hotkeys hotkeys|get hotkeys|help hotkeys|reset \
    hotkeys|start hotkeys|stop latency|graph post script|show stralgo \
    trimslots vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem \
    vsetattr vsim";

/// Whether a name that kvd lacks is a command of Redis, of Valkey or of a module.
pub(crate) fn is_only_in_redis(name: &str) -> bool {
    let is_absent = ABSENT
        .split(' ')
        .any(|known| known.eq_ignore_ascii_case(name));
    (is_absent || name.contains('.')) && !name.contains(['@', '|'])
}

#[derive(Debug, Clone, Default)]
pub(super) struct CommandRules {
    /// The outcome if no rule matches.
    all: bool,
    rules: Vec<Rule>,
}

#[derive(Debug, Clone)]
struct Rule {
    allows: bool,
    /// A command or `@category`, in lower case.
    name: Vec<u8>,
    category: Option<Categories>,
    /// A subcommand or another first argument, in lower case.
    argument: Option<Vec<u8>>,
}

impl CommandRules {
    /// Adds the rule `+target` or `-target`, and drops those that it overrides by name.
    pub(super) fn add(&mut self, allows: bool, target: &[u8]) {
        let target = target.to_ascii_lowercase();
        if target == b"@all" {
            (self.all, self.rules) = (allows, Vec::new());
            return;
        }
        let mut parts = target.splitn(2, |byte| *byte == b'|').map(<[u8]>::to_vec);
        let (name, argument) = (parts.next().unwrap_or_default(), parts.next());
        self.rules
            .retain(|old| old.name != name || argument.is_some() && old.argument != argument);
        self.rules.push(Rule {
            allows,
            category: name.strip_prefix(b"@").and_then(Categories::find),
            name,
            argument,
        });
    }

    pub(super) fn allows_all(&self) -> bool {
        self.all && self.rules.is_empty()
    }

    pub(super) fn allows(&self, spec: &Spec, first_argument: Option<&[u8]>) -> bool {
        self.allows_row(&Row::new(spec, first_argument))
    }

    /// The same for a request that an option makes `@dangerous`.
    pub(super) fn allows_if_dangerous(&self, spec: &Spec, first_argument: &[u8]) -> bool {
        let row = Row::new(spec, Some(first_argument));
        self.allows_row(&Row {
            categories: row.categories.and_dangerous(),
            ..row
        })
    }

    fn allows_row(&self, row: &Row<'_>) -> bool {
        let last = self.rules.iter().rfind(|rule| rule.matches(row));
        last.map_or(self.all, |rule| rule.allows)
    }

    /// The rules for display. Redis 7.0 leaves out those that change nothing in this version.
    pub(super) fn shown(&self, redis: Redis) -> Self {
        if redis >= Redis::V7_4 {
            return self.clone();
        }
        let mut rows: Vec<_> = command::all()
            .map(|spec| {
                let subcommand = spec.name.split_once('|').map(|(_, name)| name.as_bytes());
                (Row::new(spec, subcommand), self.all)
            })
            .collect();
        // A first argument that a rule names is a row of its own.
        rows.extend(self.rules.iter().filter_map(|rule| {
            let (spec, argument) = (find(&rule.name)?, rule.argument.as_deref()?);
            let is_new = find_subcommand(spec, argument).is_none();
            is_new.then(|| (Row::new(spec, Some(argument)), self.all))
        }));
        let mut simplified = self.clone();
        simplified.rules.retain(|rule| {
            let (mut matched, mut changed) = (false, false);
            for (_, allowed) in rows.iter_mut().filter(|(row, _)| rule.matches(row)) {
                matched = true;
                changed |= std::mem::replace(allowed, rule.allows) != rule.allows;
            }
            changed || !matched
        });
        simplified
    }

    pub(super) fn words(&self) -> Vec<Vec<u8>> {
        let sign = |allows| if allows { &b"+"[..] } else { b"-" };
        let mut words = vec![[sign(self.all), b"@all"].concat()];
        words.extend(self.rules.iter().map(|rule| match &rule.argument {
            Some(argument) => [sign(rule.allows), &rule.name, b"|", argument].concat(),
            None => [sign(rule.allows), &rule.name].concat(),
        }));
        words
    }
}

/// What rules are matched against.
struct Row<'a> {
    /// The container's name for a subcommand.
    name: &'a [u8],
    categories: Categories,
    argument: Option<&'a [u8]>,
}

impl<'a> Row<'a> {
    fn new(spec: &Spec, argument: Option<&'a [u8]>) -> Self {
        Row {
            name: spec.top_name().as_bytes(),
            categories: Categories::of(spec),
            argument,
        }
    }
}

impl Rule {
    fn matches(&self, row: &Row<'_>) -> bool {
        let is_given = |wanted: &Vec<u8>| {
            row.argument
                .is_some_and(|given| given.eq_ignore_ascii_case(wanted))
        };
        match self.category {
            Some(category) => row.categories.has(category),
            None => self.name == row.name && self.argument.as_ref().is_none_or(is_given),
        }
    }
}

/// Checks that a command rule names something that exists. Other rules pass.
pub(super) fn check_name(rule: &[u8]) -> Result<(), RuleError> {
    let [sign @ (b'+' | b'-'), target @ ..] = &*rule.to_ascii_lowercase() else {
        return Ok(());
    };
    let parts: Vec<&[u8]> = target.splitn(4, |byte| *byte == b'|').collect();
    let is_known = match (find(parts[0]), &parts[1..], *sign == b'+') {
        (None, [], _) if target.starts_with(b"@") => {
            target == b"@all" || Categories::find(&target[1..]).is_some()
        }
        (Some(_), [], _) => true,
        (Some(_), [b""], true) => return Err(RuleError::Syntax),
        // Redis's DEBUG is a single command.
        (Some(spec), [_], true) if spec.subcommands.is_empty() || spec.has(Flags::DEBUG) => true,
        (Some(spec), [name], _) => find_subcommand(spec, name).is_some(),
        (Some(spec), [name, _], true) if find_subcommand(spec, name).is_some() => {
            return Err(RuleError::SubcommandArgument);
        }
        _ => false,
    };
    let is_absent = || ABSENT.split(' ').any(|name| name.as_bytes() == target);
    (is_known || is_absent())
        .then_some(())
        .ok_or(RuleError::UnknownName)
}
