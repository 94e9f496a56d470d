//! Tests of parsing and evaluating paths.
