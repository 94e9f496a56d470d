//! The name of a timeline's shard, which an empty object records in its own name.

use std::io;

use super::{Folder, Store};

fn path_in(folder: Folder) -> String {
    format!("{folder}/shard")
}

/// The newest name. A cluster that is removed and added again may have had others.
pub(super) fn read(store: &Store, folder: Folder) -> io::Result<Option<String>> {
    let objects = store.list(&path_in(folder), "")?;
    let names = objects.iter().filter_map(|object| {
        let (index, name) = object.name.split_once('-')?;
        let is_plain = name.bytes().all(|byte| byte.is_ascii_graphic());
        is_plain.then_some((index.parse::<u64>().ok()?, name))
    });
    Ok(names.max().map(|(_, name)| name.to_owned()))
}

/// Records that the cluster has this name at entry `index`, unless the archive says so already.
pub(crate) fn record(store: &Store, folder: Folder, index: u64, name: &str) -> io::Result<()> {
    if read(store, folder)?.as_deref() == Some(name) {
        return Ok(());
    }
    let path = format!("{}/{index:020}-{name}", path_in(folder));
    store.write(&path, &mut |_| Ok(()))
}
