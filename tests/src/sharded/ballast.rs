//! Keys that no client changes: one slot that takes several chunks to copy, and small keys with a
//! TTL all over the others.

use kvd::resp::Reply;

use super::{Network, Router};

/// The hash tag of the large slot.
pub(super) const LARGE: &str = "{large}";
const LIST: &str = "{large}list";
const LIST_ELEMENTS: usize = 550;

const SMALL_KEYS: usize = 40;

/// In the year 2100.
const EXPIRES_AT_MS: i64 = 4_102_444_800_000;

fn elements() -> impl Iterator<Item = String> {
    (0..LIST_ELEMENTS).map(|n| format!("{n:.<1000}"))
}

/// Each with its database.
fn small_keys() -> impl Iterator<Item = (&'static str, String)> {
    (0..SMALL_KEYS).map(|n| (["0", "1"][n % 2], format!("ballast:{n}")))
}

/// Creates the keys through the node at `addr`.
///
/// # Errors
///
/// The cluster does not serve.
pub async fn fill(net: &impl Network, addr: &str) -> Result<(), String> {
    let mut router = Router::new(net, vec![addr.to_owned()]);
    let push = ["RPUSH", LIST].map(str::to_owned).into_iter();
    let push = Vec::from_iter(push.chain(elements()));
    router.once("0", LIST, &push).await?;
    for (db, key) in small_keys() {
        let set = ["SET", &key, &key, "PXAT", &EXPIRES_AT_MS.to_string()];
        router.insist(db, &set).await?;
    }
    Ok(())
}

pub(super) async fn check(router: &mut Router<'_, impl Network>) -> Result<(), String> {
    let mut expect = async |db, args: &[&str], wanted: Reply| {
        let reply = router.send(db, &[args]).await;
        match reply == Some(wanted) {
            true => Ok(()),
            false => Err(format!(
                "{args:?} was answered {:.200}",
                format!("{reply:?}")
            )),
        }
    };
    let list = Reply::Array(elements().map(Reply::bulk).collect());
    expect("0", &["LRANGE", LIST, "0", "-1"], list).await?;
    for (db, key) in small_keys() {
        expect(db, &["GET", &key], Reply::bulk(key.clone())).await?;
        expect(db, &["PEXPIRETIME", &key], Reply::Int(EXPIRES_AT_MS)).await?;
    }
    Ok(())
}
