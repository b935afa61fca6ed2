//! A fixed sequence of commands, which `trefoil bench` cannot generate because they share keys.
//!
//! The requests are encoded in advance and the replies are only skimmed, so that an unoptimized
//! build of this program keeps up with a server.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::wait::rest;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Pipelined batches of commands. Batch `n` goes to connection `n % connections`, which has one
/// batch in flight at a time.
pub(super) struct Traffic {
    connections: usize,
    /// The bytes of each batch, and its number of commands.
    batches: Vec<(Vec<u8>, usize)>,
}

impl Traffic {
    /// Puts `per_batch` of the `steps` into each batch. A step has one command on each line, with
    /// spaces between its words. Each character stands for one byte, as in Latin-1.
    pub(super) fn new(
        connections: usize,
        per_batch: usize,
        steps: impl IntoIterator<Item = String>,
    ) -> Traffic {
        let steps: Vec<String> = steps.into_iter().collect();
        Traffic { connections, batches: steps.chunks(per_batch).map(encode).collect() }
    }

    pub(super) fn commands(&self) -> usize {
        self.batches.iter().map(|(_, commands)| commands).sum()
    }

    /// The steps that a [`LockStep`] takes to send it all.
    pub(super) fn lock_steps(&self) -> usize {
        self.batches.len().div_ceil(self.connections)
    }

    /// Sends everything to a port on loopback. An error or a null reply fails the run, because the
    /// server would have done less than the others.
    pub(super) fn send(&self, port: u16) -> Result<()> {
        self.spread_over(&[port])
    }

    /// Like [`Traffic::send`], with the connections assigned to `ports` in turn.
    pub(super) fn spread_over(&self, ports: &[u16]) -> Result<()> {
        let mut connections = Vec::new();
        for at in 0..self.connections {
            connections.push((connect(ports[at % ports.len()])?, 0));
        }
        for (at, (bytes, commands)) in self.batches.iter().enumerate() {
            let (reader, pending) = &mut connections[at % self.connections];
            skim(reader, std::mem::replace(pending, *commands))?;
            reader.get_mut().write_all(bytes)?;
            rest(Duration::ZERO)?;
        }
        connections.iter_mut().try_for_each(|(reader, pending)| skim(reader, *pending))
    }
}

/// Clients that each send a batch, and then all wait for all replies. A server then finds the same
/// work in each turn of its event loop, however slow it is.
pub(super) struct LockStep<'a> {
    connections: Vec<BufReader<TcpStream>>,
    unsent: &'a [(Vec<u8>, usize)],
}

impl<'a> LockStep<'a> {
    pub(super) fn connect(traffic: &'a Traffic, port: u16) -> Result<LockStep<'a>> {
        let connections = (0..traffic.connections).map(|_| connect(port));
        Ok(LockStep { connections: connections.collect::<Result<_>>()?, unsent: &traffic.batches })
    }

    /// Sends the next batch of each connection, and returns their number of commands.
    pub(super) fn step(&mut self) -> Result<usize> {
        rest(Duration::ZERO)?;
        let (batches, later) = self.unsent.split_at(self.connections.len().min(self.unsent.len()));
        self.unsent = later;
        for (reader, (bytes, _)) in self.connections.iter_mut().zip(batches) {
            reader.get_mut().write_all(bytes)?;
        }
        for (reader, (_, commands)) in self.connections.iter_mut().zip(batches) {
            skim(reader, *commands)?;
        }
        Ok(batches.iter().map(|(_, commands)| commands).sum())
    }
}

pub(in crate::bench::sections) fn connect(port: u16) -> Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(BufReader::with_capacity(1 << 16, stream))
}

fn latin1(text: String) -> Vec<u8> {
    if text.is_ascii() {
        return text.into_bytes();
    }
    text.chars().map(|it| u8::try_from(it).expect("a step has only Latin-1 characters")).collect()
}

/// It avoids iterators, which are slow in an unoptimized build.
fn encode(steps: &[String]) -> (Vec<u8>, usize) {
    let text = latin1(steps.join("\n") + "\n");
    let text = text.as_slice();
    let (mut batch, mut command) = (Vec::new(), Vec::new());
    let (mut commands, mut words, mut start) = (0, 0, 0);
    while start < text.len() {
        let mut end = start;
        while text[end] != b' ' && text[end] != b'\n' {
            end += 1;
        }
        write!(command, "${}\r\n", end - start).expect("it is written to memory");
        command.extend_from_slice(&text[start..end]);
        command.extend_from_slice(b"\r\n");
        words += 1;
        if text[end] == b'\n' {
            write!(batch, "*{words}\r\n").expect("it is written to memory");
            batch.append(&mut command);
            (commands, words) = (commands + 1, 0);
        }
        start = end + 1;
    }
    (batch, commands)
}

/// Reads and discards RESP2 replies.
fn skim(reader: &mut impl BufRead, mut replies: usize) -> Result<()> {
    let (mut line, mut bulk) = (Vec::new(), Vec::new());
    let number = |digits: &[u8]| -> Result<usize> { Ok(str::from_utf8(digits)?.parse()?) };
    while replies > 0 {
        replies -= 1;
        line.clear();
        reader.read_until(b'\n', &mut line).context("no reply")?;
        match line.as_slice() {
            [b'+' | b':', .., b'\n'] => {}
            [b'$' | b'*', b'-', ..] => bail!("a reply was null"),
            [b'*', digits @ .., b'\r', b'\n'] => replies += number(digits)?,
            [b'$', digits @ .., b'\r', b'\n'] => {
                let length = number(digits)? + 2;
                if bulk.len() < length {
                    bulk = vec![0; length];
                }
                reader.read_exact(&mut bulk[..length])?;
            }
            [] => bail!("the server closed the connection"),
            other => bail!("the server replied {:?}", String::from_utf8_lossy(other).trim_end()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_holds_whole_steps() {
        let traffic = Traffic::new(1, 2, ["A\nB", "C", "GET k\u{e9}y"].map(str::to_owned));
        assert_eq!(traffic.commands(), 4);
        assert_eq!(traffic.batches[1], (b"*2\r\n$3\r\nGET\r\n$3\r\nk\xe9y\r\n".to_vec(), 1));
    }

    #[test]
    fn nested_errors_nulls_and_truncated_replies_fail() {
        let mut replies = "*2\r\n$3\r\n\n-a\r\n:-1\r\n+OK\r\nrest".as_bytes();
        skim(&mut replies, 2).expect("they are well formed");
        assert_eq!(replies, b"rest");
        for wrong in ["*1\r\n-ERR no\r\n", "*-1\r\n", "$-1\r\n", "$5\r\nab", "*2\r\n:1\r\n"] {
            assert!(skim(&mut wrong.as_bytes(), 1).is_err(), "{wrong:?}");
        }
    }
}
