//! The documented paths that `kvd` 0.5.0 adds to those of 0.4.0. Its older types gain nothing. Frozen:
//! if this file stops compiling, add a re-export to the crate.

const _: () = {
    use kvd::env::SocketFile;

    let _ = SocketFile::listen;
};
