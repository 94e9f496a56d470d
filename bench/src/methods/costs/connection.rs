//! A RESP2 connection that keeps whole replies, which may be binary.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Context as _, Result, bail};

use crate::resp::{self, Client};

pub(super) struct Connection {
    stream: BufReader<TcpStream>,
    line: String,
}

/// A reply without errors.
pub(super) enum Reply {
    Null,
    Integer(i64),
    Bytes(Vec<u8>),
    Array(Vec<Reply>),
}

impl Connection {
    pub(super) fn open(port: u16) -> Result<Self> {
        Ok(Connection {
            stream: Client::connect(port)?.into_stream(),
            line: String::new(),
        })
    }

    pub(super) fn call(&mut self, command: &str) -> Result<Reply> {
        let mut request = Vec::new();
        resp::put(&mut request, [command.as_bytes()]);
        self.send(&request)?;
        self.receive()
    }

    pub(super) fn send(&mut self, requests: &[u8]) -> Result<()> {
        Ok(self.stream.get_mut().write_all(requests)?)
    }

    /// Fails on an error at any depth of the reply. The connection is then unusable.
    pub(super) fn receive(&mut self) -> Result<Reply> {
        self.line.clear();
        self.stream.read_line(&mut self.line)?;
        let line = self.line.trim_end();
        match line
            .split_at_checked(1)
            .context("the connection was closed")?
        {
            ("$" | "*", "-1") => Ok(Reply::Null),
            ("+", text) => Ok(Reply::Bytes(text.into())),
            (":", number) => Ok(Reply::Integer(number.parse()?)),
            ("$", length) => {
                let length = length.parse::<u32>()? as usize;
                let mut bytes = vec![0; length + 2];
                self.stream.read_exact(&mut bytes)?;
                bytes.truncate(length);
                Ok(Reply::Bytes(bytes))
            }
            ("*", length) => {
                let items = (0..length.parse::<u32>()?).map(|_| self.receive());
                Ok(Reply::Array(items.collect::<Result<_>>()?))
            }
            _ => bail!("{line}"),
        }
    }
}

impl Reply {
    /// An integer's value, 1 for a string that is not empty, and the sum over an array.
    pub(super) fn amount(&self) -> i64 {
        match self {
            Reply::Null => 0,
            Reply::Integer(number) => *number,
            Reply::Bytes(bytes) => i64::from(!bytes.is_empty()),
            Reply::Array(items) => items.iter().map(Reply::amount).fold(0, i64::saturating_add),
        }
    }

    /// Empty unless it is an array.
    pub(super) fn items(&self) -> &[Reply] {
        match self {
            Reply::Array(items) => items,
            _ => &[],
        }
    }

    /// Empty unless it is a string.
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Reply::Bytes(bytes) => bytes,
            _ => &[],
        }
    }
}
