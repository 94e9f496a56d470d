//! The name of a timeline's shard, which an empty object records in its own name.

use std::io;

use super::Store;

fn folder(cluster: u128) -> String {
    format!("{cluster:032x}/shard")
}

/// The newest name. A cluster that is removed and added again may have had others.
pub(super) fn read(store: &Store, cluster: u128) -> io::Result<Option<String>> {
    let objects = store.list(&folder(cluster), "")?;
    let names = objects.iter().filter_map(|object| {
        let (index, name) = object.name.split_once('-')?;
        let is_plain = name.bytes().all(|byte| byte.is_ascii_graphic());
        Some((index.parse::<u64>().ok()?, name)).filter(|_| is_plain)
    });
    Ok(names.max().map(|(_, name)| name.to_owned()))
}

/// Records that the cluster has this name at entry `index`, unless the archive says so already.
pub(crate) fn record(store: &Store, cluster: u128, index: u64, name: &str) -> io::Result<()> {
    if read(store, cluster)?.as_deref() == Some(name) {
        return Ok(());
    }
    let path = format!("{}/{index:020}-{name}", folder(cluster));
    store.write(&path, &mut |_| Ok(()))
}
