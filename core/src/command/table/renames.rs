//! The names under which a node offers its commands, after Redis's `rename-command`.
//!
//! They apply where a client or a script names a command. What runs, and what enters the log, has the
//! table's own names.

use super::{find, introspect};
use crate::command::replicated::acl;
use crate::command::{Action, Effect, Role, Spec, args};
use crate::resp::Reply;

/// The position of the command's name in `ONCE token sequence command ...`.
const WRAPPED_AT: usize = 3;

/// The names that differ from the table's, each with the command that it now stands for, if any.
#[derive(Debug, Clone, Default)]
pub struct Renames(Vec<(String, Option<&'static str>)>);

impl Renames {
    /// Whether every command has its own name.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Gives the command `old` the name `new`, or none if that is empty. The error does not show `new`,
    /// which may be a secret.
    pub fn rename(&mut self, old: &str, new: &str) -> Result<(), String> {
        let own = find(old.as_bytes()).map(|spec| spec.name);
        let taken = self.find(new.as_bytes()).map(|spec| spec.name);
        let Some(spec) = self.find(old.as_bytes()) else {
            // A file and a flag may say the same.
            let is_repeated = own.is_some_and(|own| match new {
                "" => !self.offers(own),
                _ => taken == Some(own),
            });
            if is_repeated || own.is_none() && acl::is_only_in_redis(old) {
                return Ok(());
            }
            return Err(match own {
                Some(own) => format!("{own} is renamed already"),
                None => format!("there is no command '{}'", acl::quoted(old.as_bytes())),
            });
        };
        if taken.is_some_and(|taken| taken != spec.name) {
            return Err(format!(
                "the new name of {} is that of another command",
                spec.name
            ));
        }
        self.set(old, None);
        if !new.is_empty() {
            self.set(new, Some(spec.name));
        }
        Ok(())
    }

    fn set(&mut self, name: &str, command: Option<&'static str>) {
        self.0
            .retain(|(known, _)| !known.eq_ignore_ascii_case(name));
        self.0.push((name.to_owned(), command));
    }

    /// What `name` stands for, if that differs from the table.
    fn changed(&self, name: &[u8]) -> Option<Option<&'static str>> {
        let mut names = self.0.iter();
        let found = names.find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name));
        found.map(|(_, command)| *command)
    }

    /// The row that a client gets under this name.
    pub fn find(&self, name: &[u8]) -> Option<&'static Spec> {
        match self.changed(name) {
            Some(command) => find(command?.as_bytes()),
            None => find(name),
        }
    }

    /// Whether the command with this name in the table has any name.
    pub(super) fn offers(&self, own: &str) -> bool {
        self.changed(own.as_bytes()).is_none() || self.0.iter().any(|(_, it)| *it == Some(own))
    }

    /// The commands that have lost their own names.
    pub fn hidden(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().filter_map(|(name, command)| {
            let own = find(name.as_bytes())?.name;
            (*command != Some(own)).then_some(own)
        })
    }

    /// The request with the table's names, also inside ONCE; `None` if it has them already. A name that
    /// was taken away gets the error of an unknown command.
    pub fn restore<'a>(&self, request: &[&'a [u8]]) -> Result<Option<Vec<&'a [u8]>>, Reply> {
        if self.is_empty() {
            return Ok(None);
        }
        let wraps = self
            .find(request[0])
            .is_some_and(|spec| spec.is(Role::Once));
        let wrapped = (wraps && request.len() > WRAPPED_AT).then_some(WRAPPED_AT);
        let mut restored: Option<Vec<&[u8]>> = None;
        for at in std::iter::once(0).chain(wrapped) {
            if let Some(command) = self.changed(request[at]) {
                let own = command.ok_or_else(|| args::unknown_command(&request[at..]))?;
                restored.get_or_insert_with(|| request.to_vec())[at] = own.as_bytes();
            }
        }
        Ok(restored)
    }

    /// As [`action`](crate::command::action), with a COMMAND that knows these names.
    pub fn action(&self, spec: &Spec, request: &[&[u8]]) -> Option<Action> {
        if !self.is_empty()
            && let Some(answer) = introspect::answer(spec, request, self)
        {
            return Some(Action::Effect(answer.unwrap_or_else(Effect::Reply)));
        }
        crate::command::action(spec, request)
    }
}
