//! Tests of reading, writing and changing values.
