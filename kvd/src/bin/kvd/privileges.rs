//! Gives up root for an entry point that wants kvd to hand over its files first.
//!
//! Only kvd can tell which files its configuration names. It becomes the user at once, and reads the
//! configuration as that user. Until [`give_up_root`], it can be root again for single calls.

use std::io;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use kvd::exit;
use rustix::process::{DumpableBehavior, Uid, geteuid, set_dumpable_behavior};

use crate::{Failed, Result};

/// The id of the user, which is also that of the group.
const VARIABLE: &str = "KVD_HAND_OVER_TO";

const ROOT: u32 = 0;

/// The user while the process can return to root, and otherwise root.
static USER: AtomicU32 = AtomicU32::new(ROOT);

/// Becomes the user that the entry point names, if this is root.
#[expect(unsafe_code, reason = "only the C library changes all threads")]
pub(crate) fn become_user() -> Result {
    let Some(value) = std::env::var_os(VARIABLE).filter(|_| geteuid().is_root()) else {
        return Ok(());
    };
    let user = value.to_str().and_then(|text| text.parse().ok());
    let user = user.filter(|user| *user != u32::MAX);
    let user = user.ok_or(Failed::new(
        exit::USAGE,
        format!("{VARIABLE} is not a user's number"),
    ))?;
    // An empty list is not read, and the other calls take only numbers.
    check(unsafe { libc::setgroups(0, std::ptr::null()) })?;
    check(unsafe { libc::setresgid(user, user, user) })?;
    set_users(user, user, ROOT)?;
    USER.store(user, Relaxed);
    Ok(())
}

/// The user, until root is given up.
pub(crate) fn user() -> Option<Uid> {
    let user = USER.load(Relaxed);
    (user != ROOT).then(|| Uid::from_raw(user))
}

/// Makes a call as root if that is still possible, and otherwise as the present user.
pub(crate) fn as_root<T>(call: impl FnOnce() -> T) -> T {
    let user = USER.load(Relaxed);
    if user == ROOT || set_users(user, ROOT, ROOT).is_err() {
        return call();
    }
    let result = call();
    set_users(user, user, ROOT).expect("a process may take its real user");
    result
}

/// From now on there is no way back.
pub(crate) fn give_up_root() -> Result {
    let user = USER.swap(ROOT, Relaxed);
    if user == ROOT {
        return Ok(());
    }
    set_users(user, user, user)?;
    // A change of user has made the process's files in /proc root's.
    set_dumpable_behavior(DumpableBehavior::Dumpable).map_err(|error| failed(&error.into()))
}

#[expect(unsafe_code, reason = "only the C library changes all threads")]
fn set_users(real: u32, effective: u32, saved: u32) -> Result {
    // It takes only numbers.
    check(unsafe { libc::setresuid(real, effective, saved) })
}

fn check(status: libc::c_int) -> Result {
    if status == 0 {
        return Ok(());
    }
    Err(failed(&io::Error::last_os_error()))
}

fn failed(error: &io::Error) -> Failed {
    Failed::new(exit::CONFIG, format!("cannot give up root: {error}"))
}
