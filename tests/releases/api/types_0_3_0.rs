//! The fields that the documented types of `kvd` 0.3.0 add to those of 0.2.0. That release documents
//! no new path, variant or method. Frozen: a change that breaks this file breaks users' code too.

#![expect(unused_variables, reason = "the patterns only have to compile")]

shape!(kvd::config::Tuning: T { maxmemory, recovery_target, .. });
