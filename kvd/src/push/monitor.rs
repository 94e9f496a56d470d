//! MONITOR: formats commands and broadcasts them to monitoring clients.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use kvd_core::keyspace::Db;
use tokio::sync::broadcast;

/// A monitor that lags by more lines is closed.
const LINES_MAX: usize = 4096;

/// Bytes of an argument that are shown.
const ARG_BYTES_MAX: usize = 1024;

/// A line is truncated after the argument that reaches this length.
const LINE_BYTES_MAX: usize = 8 << 10;

/// The broadcast channel to all monitors.
pub(crate) struct Monitors {
    lines: broadcast::Sender<String>,
    /// Checked for every command, so it avoids the channel's lock.
    count: AtomicUsize,
}

impl Default for Monitors {
    fn default() -> Self {
        Monitors {
            lines: broadcast::Sender::new(LINES_MAX),
            count: AtomicUsize::new(0),
        }
    }
}

impl Monitors {
    pub(crate) fn any(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<String> {
        self.count.fetch_add(1, Relaxed);
        self.lines.subscribe()
    }

    /// Records that a monitor has disconnected.
    pub(crate) fn left(&self) {
        self.count.fetch_sub(1, Relaxed);
    }

    pub(crate) fn show(&self, at_us: u64, db: Db, client: &str, args: &[&[u8]]) {
        // The last monitor may have just left.
        let _ = self.lines.send(line(at_us, db, client, args));
    }
}

fn line(at_us: u64, db: Db, client: &str, args: &[&[u8]]) -> String {
    let (s, us) = (at_us / 1_000_000, at_us % 1_000_000);
    let mut line = format!("{s}.{us:06} [{db} {client}]");
    for (n, arg) in args.iter().enumerate() {
        if line.len() >= LINE_BYTES_MAX {
            line.push_str(&format!(" ... ({} more arguments)", args.len() - n));
            break;
        }
        line.push_str(" \"");
        let shown = &arg[..arg.len().min(ARG_BYTES_MAX)];
        for byte in shown {
            match byte {
                b'\\' | b'"' => line.extend(['\\', char::from(*byte)]),
                b'\n' => line.push_str("\\n"),
                b'\r' => line.push_str("\\r"),
                b'\t' => line.push_str("\\t"),
                0x07 => line.push_str("\\a"),
                0x08 => line.push_str("\\b"),
                b' '..=b'~' => line.push(char::from(*byte)),
                _ => line.push_str(&format!("\\x{byte:02x}")),
            }
        }
        if shown.len() < arg.len() {
            let more = arg.len() - shown.len();
            line.push_str(&format!("... ({more} more bytes)"));
        }
        line.push('"');
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_shown_as_redis_shows_them() {
        let args = [&b"set"[..], b"a \"b\"\\", b"\r\n\t\x07\x08\0\xff"];
        assert_eq!(
            line(1_339_518_083_107_412, Db::FIRST, "127.0.0.1:60866", &args),
            "1339518083.107412 [0 127.0.0.1:60866] \"set\" \"a \\\"b\\\"\\\\\" \
             \"\\r\\n\\t\\a\\b\\x00\\xff\""
        );
    }
}
