//! The process tests of the README's promises, and the checks of the repository and the released
//! APIs. `long.rs` has all other files of these folders.

#![allow(
    clippy::disallowed_methods,
    reason = "tests of real processes live in real time"
)]

mod cluster {
    mod basics;
}
mod durability {
    mod crash;
}
mod operations {
    mod backups;
}
#[path = "../releases/api/mod.rs"]
mod released_api;
mod repository;
