//! A minimal RESP2 client, for queries and for loading data.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

use crate::template::Template;
use crate::usage::field;

/// The reply timeout. It is long because JOIN waits until the new member is caught up.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The pipeline depth for loading data.
pub(crate) const PIPELINE: u64 = 1000;

/// The longest accepted bulk string.
const BULK_BYTES_MAX: usize = 1 << 20;

/// A connection.
pub(crate) struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    /// Connects to a port of this machine.
    pub(crate) fn connect(port: u16) -> Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Client {
            stream: BufReader::new(stream),
        })
    }

    /// The socket, for a caller that parses replies itself.
    pub(crate) fn into_stream(self) -> BufReader<TcpStream> {
        self.stream
    }

    /// Sends a command and returns the text of its reply, or of an array's last element; `None` for
    /// a null or an empty array.
    pub(crate) fn call(&mut self, args: &[&str]) -> Result<Option<String>> {
        let bytes: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        self.call_bytes(&bytes).with_context(|| args.join(" "))
    }

    /// The same for arguments that need not be text.
    pub(crate) fn call_bytes(&mut self, args: &[&[u8]]) -> Result<Option<String>> {
        let mut request = Vec::new();
        put(&mut request, args.iter().copied());
        self.stream.get_mut().write_all(&request)?;
        self.answer()
    }

    /// Sends a command whose reply is a count. Spaces separate its arguments.
    pub(crate) fn number(&mut self, command: &str) -> Result<u64> {
        let reply = self.call(&command.split(' ').collect::<Vec<_>>())?;
        reply
            .and_then(|text| text.parse().ok())
            .with_context(|| format!("{command} returned no count"))
    }

    /// Sends the command once for each number, pipelined.
    pub(crate) fn fill(&mut self, command: &Template, numbers: Range<u64>) -> Result<()> {
        self.fill_with(numbers, |out, number| command.put(out, number))
    }

    /// The same for the command that `put` appends.
    pub(crate) fn fill_with(
        &mut self,
        numbers: Range<u64>,
        put: impl Fn(&mut Vec<u8>, u64),
    ) -> Result<()> {
        let mut at = numbers.start;
        let mut request = Vec::new();
        while at < numbers.end {
            let end = numbers.end.min(at + PIPELINE);
            request.clear();
            for number in at..end {
                put(&mut request, number);
            }
            self.stream.get_mut().write_all(&request)?;
            for _ in at..end {
                self.answer().context("loading data")?;
            }
            at = end;
        }
        Ok(())
    }

    /// Sends commands, `depth` at a time. Spaces separate their arguments.
    pub(crate) fn pipeline(
        &mut self,
        mut commands: impl Iterator<Item = String>,
        depth: usize,
    ) -> Result<()> {
        while !self.call_all(commands.by_ref().take(depth))?.is_empty() {}
        Ok(())
    }

    /// Sends commands in one pipeline, and returns their replies. Spaces separate their arguments.
    pub(crate) fn call_all(
        &mut self,
        commands: impl Iterator<Item = String>,
    ) -> Result<Vec<Option<String>>> {
        let mut request = Vec::new();
        let mut sent = 0;
        for command in commands {
            let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            put(&mut request, args);
            sent += 1;
        }
        self.stream.get_mut().write_all(&request)?;
        (0..sent).map(|_| self.answer()).collect()
    }

    /// A number in this section of INFO.
    pub(crate) fn info_number(&mut self, section: &str, name: &str) -> Result<u64> {
        let info = self.call(&["INFO", section])?.unwrap_or_default();
        field(&info, &format!("{name}:"))
            .and_then(|text| text.parse().ok())
            .with_context(|| format!("INFO has no number {name}"))
    }

    fn answer(&mut self) -> Result<Option<String>> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            bail!("the connection was closed");
        }
        let line = line.trim_end();
        let (kind, text) = line.split_at_checked(1).context("an empty line")?;
        match kind {
            "+" | ":" => Ok(Some(text.to_owned())),
            "-" => bail!("{text}"),
            "$" if text == "-1" => Ok(None),
            "$" => {
                let bytes: usize = text.parse()?;
                if bytes > BULK_BYTES_MAX {
                    bail!("a reply of {bytes} bytes");
                }
                let mut bulk = vec![0; bytes + 2];
                self.stream.read_exact(&mut bulk)?;
                bulk.truncate(bytes);
                Ok(Some(String::from_utf8(bulk)?))
            }
            "*" => (0..text.parse::<i64>()?).try_fold(None, |_, _| self.answer()),
            _ => bail!("unexpected reply type: {line}"),
        }
    }
}

/// The key for `number`, in redis-benchmark's format.
pub(crate) fn key(number: u64) -> String {
    format!("key:{number:012}")
}

/// Appends a command.
pub(crate) fn put<'a>(
    out: &mut Vec<u8>,
    args: impl IntoIterator<Item = &'a [u8], IntoIter: ExactSizeIterator>,
) {
    let args = args.into_iter();
    out.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args {
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    /// A mock server that reads `bytes` bytes and replies with `answer`.
    fn answering(bytes: usize, answer: &'static str) -> (Client, thread::JoinHandle<Vec<u8>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = vec![0; bytes];
            stream.read_exact(&mut request).unwrap();
            stream.write_all(answer.as_bytes()).unwrap();
            request
        });
        (Client::connect(port).unwrap(), server)
    }

    #[test]
    fn replies_are_parsed() {
        let request = "*1\r\n$4\r\nPING\r\n";
        for (answer, expected) in [
            ("+PONG\r\n", Some("PONG")),
            (":12\r\n", Some("12")),
            ("$6\r\na:1\r\nb\r\n", Some("a:1\r\nb")),
            ("*0\r\n", None),
            ("*2\r\n:1\r\n*1\r\n:2\r\n", Some("2")),
            ("$-1\r\n", None),
        ] {
            let (mut client, server) = answering(request.len(), answer);
            assert_eq!(client.call(&["PING"]).unwrap().as_deref(), expected);
            assert_eq!(server.join().unwrap(), request.as_bytes());
        }
        for (answer, why) in [
            ("-ERR no\r\n", "ERR no"),
            ("%0\r\n", "unexpected reply type"),
            ("", "closed"),
        ] {
            let (mut client, _server) = answering(request.len(), answer);
            let error = format!("{:#}", client.call(&["PING"]).unwrap_err());
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn fill_uses_redis_benchmark_key_names() {
        let set = Template::new("SET key:__rand_int__ v", 0);
        let expected = "*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000007\r\n$1\r\nv\r\n\
                        *3\r\n$3\r\nSET\r\n$16\r\nkey:000000000008\r\n$1\r\nv\r\n";
        let (mut client, server) = answering(expected.len(), "+OK\r\n+OK\r\n");
        client.fill(&set, 7..9).unwrap();
        assert_eq!(server.join().unwrap(), expected.as_bytes());
        let (mut client, _server) = answering(expected.len(), "+OK\r\n-OOM\r\n");
        assert!(client.fill(&set, 7..9).is_err());
    }
}
