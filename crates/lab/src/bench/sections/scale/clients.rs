//! Sends pipelined SETs to many nodes at once, which `trefoil bench` cannot do.
//!
//! The requests are encoded in advance and the replies are compared as bytes, so that an
//! unoptimized build of this program keeps up with the servers.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::slots::slot_of;
use crate::bench::sections::modes::{connect, scatter, value};
use crate::wait::rest;

const CONNECTIONS_PER_NODE: usize = 16;
const PIPELINE: usize = 16;
/// The batches in flight on a connection while the keys are loaded, which is faster with more.
const LOADING_BATCHES: usize = 8;
const VALUE_BYTES: usize = 64;
const OK: &[u8] = b"+OK\r\n";

/// An encoded SET, and the hash slot of its key.
pub(super) struct Set {
    pub(super) slot: usize,
    request: String,
}

impl Set {
    /// One SET for each key, in no useful order.
    pub(super) fn for_keys(keys: u64) -> Vec<Set> {
        let set = |number| {
            let key = format!("key:{:012}", scatter(number, keys));
            let (length, value) = (key.len(), value(number, VALUE_BYTES));
            let request =
                format!("*3\r\n$3\r\nSET\r\n${length}\r\n{key}\r\n${VALUE_BYTES}\r\n{value}\r\n");
            Set { slot: slot_of(&key), request }
        };
        (0..keys).map(set).collect()
    }
}

/// The connections to one node, which take turns.
struct Pool {
    connections: Vec<Pipeline>,
    turn: usize,
}

/// A connection to a node.
struct Pipeline {
    reader: BufReader<TcpStream>,
    batches_in_flight: usize,
}

/// A closed loop over a fixed cycle of batches, so each node gets its share of the keys however
/// fast it is.
pub(super) struct Clients {
    pools: Vec<Pool>,
    /// The pool and the bytes of each batch.
    batches: Vec<(usize, Vec<u8>)>,
    /// The number of batches sent so far.
    sent: usize,
    expected_replies: Vec<u8>,
}

impl Clients {
    /// `route` returns the port for a SET, given also its position. Only whole batches are sent, so
    /// up to 15 keys are left out for each node.
    pub(super) fn connect(sets: &[Set], route: impl Fn(usize, &Set) -> u16) -> Result<Clients> {
        let (mut pools, mut batches) = (Vec::new(), Vec::new());
        let mut unfinished: BTreeMap<u16, (usize, Vec<&str>)> = BTreeMap::new();
        for (at, set) in sets.iter().enumerate() {
            let port = route(at, set);
            let (pool, requests) = unfinished.entry(port).or_insert((pools.len(), Vec::new()));
            if *pool == pools.len() {
                pools.push(Pool::connect(port)?);
            }
            requests.push(&set.request);
            if requests.len() == PIPELINE {
                batches.push((*pool, requests.concat().into_bytes()));
                requests.clear();
            }
        }
        Ok(Clients { pools, batches, sent: 0, expected_replies: OK.repeat(PIPELINE) })
    }

    /// Sends every batch once, and waits for all replies.
    pub(super) fn send_all(&mut self) -> Result<()> {
        (0..self.batches.len()).try_for_each(|_| self.send_next(LOADING_BATCHES))?;
        self.await_replies()
    }

    /// Sends for `time` with one batch in flight on each connection. Waits for all replies, and
    /// returns their number.
    pub(super) fn send_for(&mut self, time: Duration) -> Result<usize> {
        let (end, first) = (Instant::now() + time, self.sent);
        while Instant::now() < end {
            self.send_next(1)?;
        }
        self.await_replies()?;
        Ok((self.sent - first) * PIPELINE)
    }

    fn send_next(&mut self, in_flight_max: usize) -> Result<()> {
        let (pool, bytes) = &self.batches[self.sent % self.batches.len()];
        let pool = &mut self.pools[*pool];
        pool.turn = (pool.turn + 1) % CONNECTIONS_PER_NODE;
        let connection = &mut pool.connections[pool.turn];
        if connection.batches_in_flight == in_flight_max {
            connection.expect(&self.expected_replies)?;
        }
        connection.reader.get_mut().write_all(bytes)?;
        connection.batches_in_flight += 1;
        self.sent += 1;
        Ok(())
    }

    fn await_replies(&mut self) -> Result<()> {
        for connection in self.pools.iter_mut().flat_map(|pool| &mut pool.connections) {
            while connection.batches_in_flight > 0 {
                connection.expect(&self.expected_replies)?;
            }
        }
        rest(Duration::ZERO)
    }
}

impl Pool {
    fn connect(port: u16) -> Result<Pool> {
        let open = |_| Ok(Pipeline { reader: connect(port)?, batches_in_flight: 0 });
        let connections = (0..CONNECTIONS_PER_NODE).map(open).collect::<Result<_>>()?;
        Ok(Pool { connections, turn: 0 })
    }
}

impl Pipeline {
    /// Reads the replies to the oldest batch in flight. An error reply is longer than `OK`, so it
    /// cannot leave the read waiting.
    fn expect(&mut self, expected: &[u8]) -> Result<()> {
        self.batches_in_flight -= 1;
        let mut replies = [0; OK.len() * PIPELINE];
        self.reader.read_exact(&mut replies).context("no reply to SET")?;
        if replies != expected {
            let mut lines = replies.chain(&mut self.reader).lines().map_while(Result::ok);
            bail!("the reply to SET was {:?}", lines.find(|it| it != "+OK").unwrap_or_default());
        }
        Ok(())
    }
}
