//! The public items of `kvd-core`, by name. Its other items are public only for this crate.

/// The command table and one pure function per command.
pub mod command {
    #[doc(hidden)]
    pub use kvd_core::command::fuzz_rdb;
    pub use kvd_core::command::{
        Call, Effect, Failure, Flags, Group, Keys, Kind, REPLY_BYTES_MAX, Spec, TABLE, all, find,
        lookup, panic_is_contained, reference, run_get, run_read, run_write,
        session_effect as session, too_long, validate, validate_queued,
    };
    #[doc(hidden)]
    pub use kvd_core::json::fuzz_paths as fuzz_json_paths;
    #[doc(hidden)]
    pub use kvd_core::search::fuzz_queries;

    /// What a command asks the connection or the node to do.
    pub mod effect {
        pub use kvd_core::command::session::effect::{
            Backup, Caching, Client, ClientKind, Cluster, Config, Credentials, Effect, Hello,
            KillFilter, Latency, LibraryInfo, ReplyMode, Shutdown, SlowLog, Successor, Topics,
            TrackingOptions, Unblocked,
        };
    }

    #[doc(hidden)]
    pub mod script {
        pub use kvd_core::command::golden::{FOLDER, Script, Step};
    }

    /// A row of the command table.
    pub mod spec {
        pub use kvd_core::command::table::spec::{
            Call, CheckFn, Flags, Group, Keys, Kind, REPLY_BYTES_MAX, ReadFn, SessionFn, Spec,
            WriteFn,
        };
    }
}

/// The Redis data model over an ordered byte store.
pub mod keyspace {
    pub use kvd_core::keyspace::{
        Changes, Expire, Failure, KEY_BYTES_MAX, Kind, Leftovers, Limits, Lookups, Misfit,
        RecordMeta, Savepoint, State, Txn, Version, View, What, hash48, slot, sweep,
    };

    /// The order of engine keys.
    pub mod encoding {
        pub use kvd_core::keyspace::encoding::{
            COUNT, ELEMENT, EXPIRY, KEY_BYTES_ADDED, KeyBuf, META, OF_EPOCHS, Place, RECORD,
            REMOVAL, SLOTS, STATE_KEY, SYSTEM_PREFIX, epoch_from, expiry_at, expiry_key, hash48,
            record_from, record_key, record_key_at, removal_key, slot, split_expiry, split_record,
            split_removal, system_key, tally,
        };
    }

    /// The snapshot format.
    pub mod stream {
        #[doc(hidden)]
        pub use kvd_core::keyspace::snapshot::fuzz_stream;
        pub use kvd_core::keyspace::snapshot::{Entries, Header, StreamError, verify, write};
    }
}

/// The Redis protocol, RESP2 and RESP3, without I/O.
pub mod resp {
    pub use kvd_core::resp::{
        Args, DecodeError, Limits, OutputBuffer, Parsed, Protocol, ProtocolError, Reply,
        ReplyDecoder, RequestParser, write,
    };
    #[doc(hidden)]
    pub use kvd_core::resp::{fuzz_replies, fuzz_requests};

    /// The decoder of replies.
    pub mod decode {
        #[doc(hidden)]
        pub use kvd_core::resp::decode::fuzz_replies;
        pub use kvd_core::resp::decode::{
            BLOB_LEN_MAX, DEPTH_MAX, DecodeError, ITEMS_MAX, LINE_LEN_MAX, ReplyDecoder,
        };
    }

    /// Redis's glob patterns.
    pub mod glob {
        pub use kvd_core::resp::glob::matches;
    }

    /// Numbers as Redis parses and formats them.
    pub mod number {
        pub use kvd_core::resp::number::{format_double, format_int, parse_double, parse_int};
    }

    /// The parser of requests.
    pub mod parser {
        #[doc(hidden)]
        pub use kvd_core::resp::parser::fuzz_requests;
        pub use kvd_core::resp::parser::{Args, Limits, Parsed, ProtocolError, RequestParser};
    }

    /// A reply as a value.
    pub mod reply {
        pub use kvd_core::resp::reply::Reply;
    }

    /// The encoder of replies.
    pub mod writer {
        pub use kvd_core::resp::writer::{CHAIN_LEN_MIN, Mark, OutputBuffer, Protocol, write};
    }
}

/// The write-back table over a storage engine.
pub mod storage {
    pub use kvd_core::storage::{
        Amount, CacheCounts, Call, Calls, Caps, Cost, Costs, Engine, EngineView, Error, ErrorKind,
        Feed, Flow, KEPT_BYTES_MAX, KeyCount, Latest, Limits, Mark, MemoryEngine, Memtable, Op,
        Origin, PluginEngine, READS_PER_SAMPLE, Range, Read, ReadView, Result, Stack, Stopwatch,
        Store,
    };
    #[doc(hidden)]
    pub use kvd_core::storage::{KeyCount as Tally, Memtable as Layer};
}
