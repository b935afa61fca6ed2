//! The benchmark's control connection, which returns replies as text.

use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::resp::{self, Reply};

/// Long enough for a SAVE of ten million keys on a slow disk.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A control connection to one server.
pub(super) struct Connection(resp::Connection);

impl Connection {
    /// Connects to a port on loopback.
    pub(super) fn open(port: u16) -> Result<Connection> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        Ok(Connection(resp::Connection::new(stream, TIMEOUT)?))
    }

    /// Sends one command and returns its reply. An error reply is returned as an error.
    pub(super) fn call(&mut self, words: &[&str]) -> Result<String> {
        let context = || format!("reply to {}", words.join(" "));
        to_text(self.0.call(words).with_context(context)?).with_context(context)
    }

    /// Reads a numeric field from a section of INFO.
    pub(super) fn info_number(&mut self, section: &str, field: &str) -> Result<f64> {
        self.info_number_of(&["INFO", section], field)
    }

    /// Reads a numeric field from the reply to a command that has the format of INFO.
    pub(super) fn info_number_of(&mut self, words: &[&str], field: &str) -> Result<f64> {
        let text = self.call(words)?;
        let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        let value = value.with_context(|| format!("{} has no {field}", words.join(" ")))?;
        value.trim().parse().with_context(|| format!("{field} is {value:?}"))
    }
}

/// Converts a reply to text, with one line for each element of an array.
fn to_text(reply: Reply) -> Result<String> {
    Ok(match reply {
        Reply::Error(text) => bail!("{text}"),
        Reply::Number(number) => number.to_string(),
        Reply::Many(all) => all.into_iter().map(to_text).collect::<Result<Vec<_>>>()?.join("\n"),
        Reply::Status(_) | Reply::Text(_) => reply.text().unwrap_or_default().to_owned(),
    })
}
