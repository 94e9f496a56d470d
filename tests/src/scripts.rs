//! Replays the command scripts against a running server.

use std::path::Path;
use std::time::Instant;

use kvd::command::script::{FOLDER, Script, Step};
use kvd::resp::Reply;

use crate::{Client, until};

/// Replays scripts on a fresh connection each; returns their number and the differences.
pub fn replay(addr: &str, skip: impl Fn(&Script) -> bool) -> (usize, Vec<String>) {
    let (mut count, mut differences) = (0, Vec::new());
    for script in Script::load(Path::new(FOLDER)) {
        if skip(&script) {
            continue;
        }
        count += 1;
        let mut client = Client::connect(addr).expect("the server accepts a connection");
        client.call(&["HELLO", "3"]);
        assert_eq!(client.call(&["FLUSHALL"]), Reply::Ok);
        let replayed = script.replay(&mut |step| match step {
            Step::Command(args) => client.try_call(args).unwrap_or_else(|error| {
                let request = args.join(&b' ');
                panic!("{}: {}: {error}", script.name, request.escape_ascii())
            }),
            Step::Advance(time) => {
                // The script needs real time to pass on the server.
                let end = Instant::now() + time;
                until("time passes", || Instant::now() >= end);
                Reply::Ok
            }
        });
        if let Err(difference) = replayed {
            differences.push(format!("{}: {difference}", script.name));
        }
    }
    (count, differences)
}
