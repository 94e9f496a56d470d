//! What REPLCONF sets for SYNC.

use kvd_core::command::session::sync::SyncOption;
use kvd_core::rdb::export;

#[derive(Default)]
pub(crate) struct SyncSettings {
    pub(crate) rdb_only: bool,
    pub(crate) wants_summary: bool,
    pub(crate) file: export::Options,
}

impl SyncSettings {
    pub(crate) fn set(&mut self, options: &[SyncOption]) {
        for option in options {
            match *option {
                SyncOption::RdbOnly(on) => self.rdb_only = on,
                SyncOption::Summary => self.wants_summary = true,
                SyncOption::Shards => self.file.needs_all_slots = true,
                SyncOption::Valkey => self.file.dialect = export::Dialect::Valkey,
                SyncOption::ShortBacklen(on) => self.file.short_backlens = on,
                SyncOption::Filter { functions } => {
                    self.file.omit_keys = true;
                    self.file.omit_functions = !functions;
                }
            }
        }
    }
}
