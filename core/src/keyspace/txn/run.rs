//! Keeps a collection open across a run of consecutive commands on its key.
//!
//! Each command of a run still opens and saves the collection, but a save only parks the edit, and
//! the next open resumes it. That spares copying the record and the path to a leaf for every command.
//! The result equals that of separate commands byte for byte, so members need not agree on runs.
//!
//! A command that drops a resumed collection loses the earlier edits with it. The run then rolls
//! back as a whole, and its commands must be executed separately.

use std::sync::Mutex;

use super::Txn;
use crate::keyspace::Failure;
use crate::keyspace::collection::Edit;
use crate::lock::Locked as _;

/// The state of a run.
pub(in crate::keyspace) struct Run {
    key: Box<[u8]>,
    /// A view takes it through a shared reference.
    parked: Mutex<Option<Edit>>,
    /// The collection has changes that the transaction lacks.
    is_pending: bool,
}

impl Run {
    /// The edit that the previous command left for `key`.
    pub(in crate::keyspace) fn resume(&self, key: &[u8]) -> Option<Edit> {
        (*self.key == *key).then(|| self.parked.locked().take())?
    }
}

/// What a step of a run did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Succeeded,
    Failed,
    /// No command was left for the run.
    End,
}

impl Txn<'_> {
    /// Calls `step` for each command of a run on `key`. A command may use the key only through one
    /// open and one save, and no other key. Returns `false` if the run was rolled back.
    #[doc(hidden)]
    pub fn run_on<E: From<Failure>>(
        &mut self,
        key: &[u8],
        mut step: impl FnMut(&mut Self) -> Result<Step, E>,
    ) -> Result<bool, E> {
        let (start, version, room) = (self.savepoint(), self.version, self.room);
        self.pages.run = Some(Run {
            key: key.into(),
            parked: Mutex::default(),
            is_pending: false,
        });
        let is_whole = loop {
            let step = step(self)?;
            let run = self.pages.run.as_ref().expect("set above");
            if step == Step::Failed || run.is_pending && run.parked.locked().is_none() {
                break false;
            }
            if step == Step::End {
                break true;
            }
        };
        let run = self.pages.run.take().expect("set above");
        if !is_whole {
            self.rollback(start);
            self.version = version;
            self.room = room;
        } else if run.is_pending {
            let mut edit = run.resume(key).expect("checked after each step");
            edit.changed = true;
            // The last parked save has taken this record's ordinal.
            self.version.ordinal -= 1;
            self.save(key, edit, &[])?;
        }
        Ok(is_whole)
    }

    /// Parks an edit of the run's key, or returns one that has to be written now.
    pub(super) fn park(&mut self, key: &[u8], edit: Edit, events: &[&'static str]) -> Option<Edit> {
        let Some(run) = self.pages.run.as_mut().filter(|run| *run.key == *key) else {
            return Some(edit);
        };
        if !changes_only_contents(&edit) {
            run.is_pending &= !edit.changed;
            return Some(edit);
        }
        let changed = edit.changed;
        run.is_pending |= changed;
        *run.parked.locked() = Some(edit);
        if changed {
            self.version.ordinal += 1;
            events.iter().for_each(|event| self.tell(event, key));
        }
        None
    }
}

/// Whether a save would leave the key's existence, its page owner and its expiry row as they are.
fn changes_only_contents(edit: &Edit) -> bool {
    edit.origin.is_some_and(|origin| {
        !edit.is_empty
            && edit.layout.pages == origin.layout.pages
            && edit.has_pages == origin.layout.pages.is_some()
            && edit.layout.fields.or(origin.layout.fields).is_none()
            && origin.row().map(|row| row.at_ms) == origin.meta.expires_at_ms
    })
}
