//! One client of the write load.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use super::Shared;
use crate::failover::ledger::{Outcome, Sample, Write};
use crate::resp::{Connection, REFUSALS, Reply};

/// How often a paused client checks whether to resume.
const PACE: Duration = Duration::from_millis(2);
/// The pause after an error, before the client tries the next node.
const AFTER_ERROR: Duration = Duration::from_millis(10);

/// Writes at a fixed rate to one node at a time, and moves to the next node after a failure.
pub(super) struct Client {
    shared: Arc<Shared>,
    number: usize,
    /// The distance from the home node to the current one.
    at: usize,
    connection: Option<Connection>,
    /// The last value that the client saw of the counter that sends clients to their home nodes.
    calls_seen: u64,
}

impl Client {
    pub(super) fn new(shared: Arc<Shared>, number: usize) -> Client {
        Client { shared, number, at: 0, connection: None, calls_seen: 0 }
    }

    /// Writes until the run ends.
    pub(super) fn run(&mut self) {
        let period = Duration::from_secs(1) / self.shared.load_config.rate.max(1);
        let mut next = Instant::now();
        while !self.is_over() {
            if self.shared.is_resting.load(Ordering::SeqCst) {
                thread::sleep(PACE);
                continue;
            }
            self.hear_calls();
            self.write_next();
            next = (next + period).max(Instant::now());
            thread::sleep(next.saturating_duration_since(Instant::now()));
        }
    }

    fn is_over(&self) -> bool {
        self.shared.is_over.load(Ordering::SeqCst)
    }

    fn hear_calls(&mut self) {
        let calls = self.shared.calls.load(Ordering::SeqCst);
        if std::mem::replace(&mut self.calls_seen, calls) != calls && self.at != 0 {
            self.at = 0;
            self.connection = None;
        }
    }

    fn node(&self) -> usize {
        (self.number + self.at) % self.shared.addresses.len()
    }

    fn move_on(&mut self) {
        self.connection = None;
        self.at = (self.at + 1) % self.shared.addresses.len();
        thread::sleep(AFTER_ERROR);
    }

    /// Makes one write, with as many retries as are configured, and records it. The write is
    /// recorded as unknown before it is first sent.
    fn write_next(&mut self) {
        let number = {
            let mut history = self.shared.history(self.number);
            history.outcomes.push(Outcome::Unknown);
            history.outcomes.len() - 1
        };
        let write = Write { client: self.number, number };
        let (key, value) = (write.key(), write.value());
        let invoked_us = self.shared.now_us();
        let retry_until_us =
            invoked_us + u64::try_from(self.shared.load_config.retry_for.as_micros()).unwrap_or(0);
        let (mut outcome, mut tries) = (Outcome::Refused, 0);
        let sample = loop {
            let node = self.node();
            let attempt_outcome = self.try_once(&key, &value);
            tries += 1;
            outcome = match (outcome, attempt_outcome) {
                (_, Outcome::Acked) => Outcome::Acked,
                // If an earlier attempt may have taken effect, the outcome stays unknown.
                (Outcome::Refused, attempt_outcome) => attempt_outcome,
                (earlier, _) => earlier,
            };
            let answered_us = self.shared.now_us();
            if outcome == Outcome::Acked || answered_us >= retry_until_us || self.is_over() {
                break Sample { write, node, invoked_us, answered_us, outcome, tries };
            }
        };
        let mut history = self.shared.history(self.number);
        history.outcomes[number] = outcome;
        history.samples.push(sample);
    }

    /// Makes one attempt. Unless it is acknowledged, the client moves to the next node.
    fn try_once(&mut self, key: &str, value: &str) -> Outcome {
        let mut connection = match self.connection.take().map_or_else(|| self.connect(), Ok) {
            Ok(connection) => connection,
            Err(error) => {
                // Nothing was sent, so the write had no effect.
                self.shared.count_error(&format!("(connect) {error}"));
                self.move_on();
                return Outcome::Refused;
            }
        };
        let attempt_outcome = match connection.call(&["SET", key, value]) {
            Ok(reply) => self.read(&reply),
            Err(error) => {
                self.shared.count_error(&format!("(connection) {error}"));
                Outcome::Unknown
            }
        };
        if attempt_outcome == Outcome::Acked {
            self.connection = Some(connection);
        } else {
            self.move_on();
        }
        attempt_outcome
    }

    fn connect(&self) -> io::Result<Connection> {
        let address = self.shared.addresses[self.node()];
        Connection::open_at(address, self.shared.load_config.timeout)
    }

    fn read(&self, reply: &Reply) -> Outcome {
        match reply {
            Reply::Status(_) => Outcome::Acked,
            Reply::Error(text) => {
                self.shared.count_error(text);
                let is_refusal = REFUSALS.iter().any(|word| text.starts_with(word));
                if is_refusal { Outcome::Refused } else { Outcome::Unknown }
            }
            other => {
                self.shared.count_error(&format!("(odd) {other:?}"));
                Outcome::Unknown
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{Ipv4Addr, SocketAddr, TcpListener};

    use super::*;
    use crate::failover::load::{Load, LoadConfig};

    /// Starts a mock node that replies to every write with `answer`, or disconnects if that is
    /// empty.
    fn node(answer: &'static str) -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = listener.local_addr().expect("bound");
        thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.expect("a connection");
                let mut request = [0; 256];
                while !answer.is_empty()
                    && stream.read(&mut request).is_ok_and(|count| count > 0)
                    && stream.write_all(answer.as_bytes()).is_ok()
                {}
            }
        });
        address
    }

    fn first_sample(nodes: Vec<SocketAddr>, retry_for: Duration) -> Sample {
        let timeout = Duration::from_secs(30);
        let load = Load::start(nodes, LoadConfig { clients: 1, rate: 100, timeout, retry_for });
        let load = load.expect("a thread");
        load.go();
        loop {
            if let Some(sample) = load.samples().first() {
                assert_eq!(load.outcomes()[0][0], sample.outcome);
                return *sample;
            }
            thread::yield_now();
        }
    }

    #[test]
    fn a_client_records_the_outcome_of_each_kind_of_reply() {
        for (answer, outcome) in [
            ("+OK\r\n", Outcome::Acked),
            ("-NOREPLICAS too few\r\n", Outcome::Refused),
            ("-ERR whatever\r\n", Outcome::Unknown),
            ("", Outcome::Unknown),
        ] {
            let sample = first_sample(vec![node(answer)], Duration::ZERO);
            assert_eq!((sample.outcome, sample.tries), (outcome, 1), "{answer:?}");
        }
    }

    #[test]
    fn a_client_that_tries_again_goes_on_to_the_next_node() {
        let nodes = vec![node("-NOREPLICAS too few\r\n"), node(""), node("+OK\r\n")];
        let sample = first_sample(nodes, Duration::from_secs(30));
        assert_eq!((sample.outcome, sample.tries, sample.node), (Outcome::Acked, 3, 2));
    }
}
