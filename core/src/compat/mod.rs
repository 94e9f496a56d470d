//! Released methods that kvd itself does not use, kept so that programs compile.

mod memtable;
mod txn;
mod view;
