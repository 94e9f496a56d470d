//! Single-threaded microbenchmarks of each step of a command.
//!
//! ```sh
//! cargo bench -p kvd --bench micro
//! cargo bench -p kvd --bench micro -- resp
//! ```

mod apply;
mod command;
mod keyspace;
mod log;
mod plugin;
mod resp;

fn main() {
    divan::main();
}

/// A key in redis-benchmark's format.
fn key(number: u64) -> String {
    format!("key:{number:012}")
}

/// Maps consecutive numbers to scattered ones below `bound`.
fn spread(number: u64, bound: u64) -> u64 {
    number.wrapping_mul(7919) % bound
}
