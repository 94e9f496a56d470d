//! A TCP proxy that adds latency. It uses threads because tokio's timers round to milliseconds.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

/// The bytes in flight in one direction, like a TCP window. It exceeds what any row sends at once.
const WINDOW_BYTES: usize = 16 << 20;

const READ_BYTES: usize = 256 << 10;

/// A port that leads to another. It accepts connections until it is dropped.
pub(crate) struct Link {
    listener: TcpListener,
    port: u16,
}

impl Link {
    /// Each direction takes half of `round_trip`. Nothing need listen on `target` yet.
    pub(crate) fn open(target: u16, round_trip: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let port = listener.local_addr()?.port();
        let accepting = listener.try_clone()?;
        thread::spawn(move || {
            while let Ok((near, _)) = accepting.accept() {
                // If the target is down, the caller sees its connection close.
                let _ = connect(&near, target, round_trip / 2);
            }
        });
        Ok(Link { listener, port })
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        // This fails the thread's `accept`.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
    }
}

fn connect(near: &TcpStream, target: u16, delay: Duration) -> io::Result<()> {
    let far = TcpStream::connect(("127.0.0.1", target))?;
    for (from, to) in [(near, &far), (&far, near)] {
        let from = from.try_clone()?;
        let to = to.try_clone()?;
        thread::spawn(move || match forward(&from, &to, delay) {
            Ok(()) => to.shutdown(Shutdown::Write),
            Err(_) => to.shutdown(Shutdown::Both),
        });
    }
    Ok(())
}

/// Writes each piece `delay` after it was read, until the stream has ended.
fn forward(mut from: &TcpStream, mut to: &TcpStream, delay: Duration) -> io::Result<()> {
    // The default slack of 50 µs is a tenth of the shortest delay.
    rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN))?;
    to.set_nodelay(true)?;
    let mut buffer = vec![0; READ_BYTES];
    let mut pieces = VecDeque::<(Instant, Vec<u8>)>::new();
    let mut held_bytes = 0;
    let mut is_open = true;
    loop {
        let left = pieces
            .front()
            .map(|(due, _)| due.saturating_duration_since(Instant::now()));
        if is_open && held_bytes < WINDOW_BYTES && left != Some(Duration::ZERO) {
            if is_readable_within(from, left)? {
                let read = from.read(&mut buffer)?;
                pieces.push_back((Instant::now() + delay, buffer[..read].to_vec()));
                held_bytes += read;
                is_open = read > 0;
            }
        } else if let Some((_, piece)) = pieces.pop_front() {
            thread::sleep(left.unwrap_or_default());
            to.write_all(&piece)?;
            held_bytes -= piece.len();
        } else {
            return Ok(());
        }
    }
}

fn is_readable_within(stream: &TcpStream, limit: Option<Duration>) -> io::Result<bool> {
    let limit = limit.map(|limit| Timespec::try_from(limit).expect("a delay is short"));
    match poll(&mut [PollFd::new(stream, PollFlags::IN)], limit.as_ref()) {
        Ok(ready) => Ok(ready > 0),
        Err(Errno::INTR) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(300);

    /// Sends the bytes to an echo server behind a link, and returns the time until all are back.
    fn echo(bytes: &[u8]) -> Duration {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let link = Link::open(server.local_addr().unwrap().port(), ROUND_TRIP).unwrap();
        let client = TcpStream::connect(("127.0.0.1", link.port())).unwrap();
        let mut echoed = Vec::new();
        let began = Instant::now();
        thread::scope(|scope| {
            scope.spawn(|| {
                let (stream, _) = server.accept().unwrap();
                io::copy(&mut &stream, &mut &stream).unwrap();
            });
            scope.spawn(|| {
                (&client).write_all(bytes).unwrap();
                client.shutdown(Shutdown::Write).unwrap();
            });
            (&client).read_to_end(&mut echoed).unwrap();
        });
        assert!(echoed == bytes);
        began.elapsed()
    }

    #[test]
    fn both_directions_are_delayed() {
        assert!(echo(b"ping") >= ROUND_TRIP);
    }

    #[test]
    fn pieces_travel_together_and_in_order() {
        let pattern: Vec<u8> = (0..251).collect();
        let bytes = pattern.repeat(2 * WINDOW_BYTES / pattern.len());
        let one_by_one = ROUND_TRIP / 2 * (bytes.len() / READ_BYTES) as u32;
        assert!(echo(&bytes) < one_by_one);
    }
}
