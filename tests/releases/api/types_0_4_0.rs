//! The variants that the documented types of `kvd` 0.4.0 add to those of 0.3.0. That release documents
//! no new field or method. Frozen: a change that breaks this file breaks users' code too.

shape!(kvd::keyspace::Kind: T::Json, _);
