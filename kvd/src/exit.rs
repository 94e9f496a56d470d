//! The exit codes of the process, and the code for each error.

pub use crate::exit_code::*;
pub use crate::node::error::{of_log, of_start};
