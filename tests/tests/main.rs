//! The process tests, in one binary.

#![allow(
    clippy::disallowed_methods,
    reason = "tests of real processes live in real time"
)]

mod cluster;
mod commands;
mod dialogue;
mod durability;
mod operations;
mod plugins;
mod preload;
mod release;
#[path = "../releases/api/mod.rs"]
mod released_api;
mod repository;
mod shards;
mod slow;
