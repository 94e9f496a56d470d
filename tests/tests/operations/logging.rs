//! A node serves and exits while nobody reads its standard error.

use std::io;
use std::io::{PipeReader, PipeWriter, Write as _};

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{shared, until};

use crate::operations::settings::{Process, kvd_in};

/// A pipe on which the next write blocks.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while writer.write(&[b'\n'; 4096]).is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    (reader, writer)
}

#[test]
fn a_full_pipe_blocks_neither_an_election_nor_an_exit() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (_reader, writer) = full_pipe();
    let mut command = kvd_in(temp.path(), "node");
    let node = Process::start(command.stderr(writer));
    assert_eq!(Process::spawn(&mut command).exit_code(), Some(exit::LOCKED));
    assert_eq!(
        Process::spawn(command.arg("--nope")).exit_code(),
        Some(exit::USAGE)
    );
    assert_eq!(node.terminate(), Some(exit::OK));
}

#[test]
fn dropped_lines_are_counted_and_the_last_line_arrives() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (reader, writer) = full_pipe();
    // Each unknown variable is one warning, and together they overflow the queue.
    let unknown = (0..16_000).map(|n| (format!("KVD_{n}"), ""));
    let node = Process::start(kvd_in(temp.path(), "node").envs(unknown).stderr(writer));
    assert_ne!(node.info("log_lines_dropped"), "0");
    let log = std::thread::spawn(|| io::read_to_string(reader).unwrap());
    assert_eq!(node.terminate(), Some(exit::OK));
    let log = log.join().unwrap();
    assert!(log.contains("log lines were dropped") && log.contains("bye\n"));
}

#[test]
fn a_closed_pipe_does_not_stop_the_node() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (_, writer) = io::pipe().unwrap();
    let node = Process::start(kvd_in(temp.path(), "node").stderr(writer));
    until("lost lines are counted", || {
        node.info("log_lines_dropped") != "0"
    });
    assert_eq!(node.call("SET a 1"), Reply::Ok);
    assert_eq!(node.terminate(), Some(exit::OK));
}
