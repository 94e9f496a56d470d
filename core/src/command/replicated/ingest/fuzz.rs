//! The fuzz target for RDB files and for the records of an import.

use super::apply;
use super::records::Writer;
use crate::command::Failure;
use crate::keyspace::{Limits, Txn};
use crate::rdb::file::{FileReader, Record};
use crate::rdb::{self, export};
use crate::resp::Reply;
use crate::storage::MemoryEngine;

const LIMITS: Limits = Limits {
    key_bytes_max: 256,
    value_bytes_max: 1024,
};

/// Imports `data` as a file, whatever its checksum, and as records. What is stored must export as a
/// readable file.
pub fn fuzz_rdb(data: &[u8]) {
    let mut records = Writer::default();
    drop(convert(data, &mut records));
    let engine = MemoryEngine::new();
    let mut txn = Txn::new(&engine, 1, 1, 0, LIMITS).expect("memory is readable");
    txn.begin_import();
    txn.stage();
    check(apply::keys(&records.bytes, &mut txn));
    check(apply::keys(data, &mut txn));
    txn.publish_staged().expect("memory is readable");
    check(apply::changes(data, 0, &mut txn));
    let mut file = Vec::new();
    export::write(&txn.view(), export::Options::default(), &[], &mut file)
        .expect("values are readable");
    convert(&file, &mut Writer::default()).expect("an exported file is valid");
}

fn convert(file: &[u8], records: &mut Writer) -> rdb::Result<()> {
    let mut reader = FileReader::open(file, LIMITS)?;
    loop {
        match reader.record()? {
            Record::Key(key, value) => {
                // A step may end after any item.
                let mut continues = false;
                value.read(|kind, item| {
                    records.key(&key, kind, std::mem::replace(&mut continues, true));
                    records.item(&item);
                    Ok(())
                })?;
            }
            Record::End { .. } => return Ok(()),
            _ => {}
        }
    }
}

fn check(result: Result<(), Failure>) {
    match result {
        Ok(()) => {}
        Err(Failure::Answer(Reply::Error(text))) if !text.ends_with("internal error") => {}
        Err(failure) => panic!("{failure:?}"),
    }
}
