//! A workload client, which talks to one node at a time and records each request and its outcome.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use trefoil_check::{Action, End, Operation, Reply as HistoryReply};

use super::RunState;
use crate::chaos::record::{Entry, View};
use crate::resp::{Connection, REFUSALS, Reply};

/// A client gives up on a reply after this long, and records the outcome as unknown.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// The outcome of a request.
pub(super) enum Answer {
    Replied(Reply),
    Refused,
    Unknown,
}

/// A client's connections, its current session, and the operations that it has recorded.
pub(super) struct Client {
    pub(super) run_state: Arc<RunState>,
    pub(super) rng: SmallRng,
    /// The session's number in the history.
    pub(super) number: u32,
    /// The node that the client talks to.
    pub(super) node: usize,
    term: u64,
    connection: Option<Connection>,
    /// A second connection to the same node, if the client simulates a connection pool.
    spare: Option<Connection>,
    entries: Vec<Entry>,
}

/// The setup commands for a connection whose reads must see all previously acknowledged writes.
pub(super) const LINEAR: &[&[&str]] = &[&["CONSISTENCY", "linearizable"]];

/// The start time of a request in flight, and the term and leader at that time.
pub(super) struct Asked {
    invoked_us: u64,
    term: u64,
    leader: usize,
}

impl Client {
    pub(super) fn new(run_state: Arc<RunState>, rng: SmallRng) -> Client {
        let (number, node, term) =
            (run_state.new_client(), run_state.nodes.leader(), run_state.nodes.term());
        Client {
            run_state,
            rng,
            number,
            node,
            term,
            connection: None,
            spare: None,
            entries: Vec::new(),
        }
    }

    pub(super) fn into_entries(self) -> Vec<Entry> {
        self.entries
    }

    pub(super) fn is_over(&self) -> bool {
        self.run_state.is_over()
    }

    /// Sleeps briefly, so that each key's history stays readable and all clients get a turn.
    pub(super) fn rest(&mut self) {
        let micros = self.rng.random_range(200..3_000);
        thread::sleep(Duration::from_micros(micros));
    }

    /// Switches to `node`, and closes the current connections.
    pub(super) fn go_to(&mut self, node: usize) {
        self.node = node;
        self.connection = None;
        self.spare = None;
    }

    /// Switches to the other connection to the same node.
    pub(super) fn swap(&mut self) {
        std::mem::swap(&mut self.connection, &mut self.spare);
    }

    /// Moves to a random node, and carries the session over with a token. If the client gets no
    /// token, or the new node rejects it, the session's guarantees end and a new session begins.
    pub(super) fn move_with_token(&mut self, handshake: &[&[&str]]) {
        // A token covers the client's earlier connections only after a successful read on this one.
        let has_read = matches!(self.ask(&["EXISTS", "unused"]), Answer::Replied(_));
        let token = match self.ask(&["SESSION", "TOKEN"]) {
            Answer::Replied(reply) if has_read => reply.text().map(str::to_owned),
            _ => None,
        };
        self.go_anywhere();
        let resumed = match token {
            Some(token) => {
                let resume: &[&[&str]] = &[&["SESSION", "RESUME", &token]];
                self.is_connected(&[handshake, resume].concat())
            }
            None => false,
        };
        if !resumed {
            self.number = self.run_state.new_client();
        }
    }

    /// Switches to the current leader, unless the client is already there.
    pub(super) fn go_to_leader(&mut self) {
        let leader = self.run_state.nodes.leader();
        if self.node != leader {
            self.go_to(leader);
        }
    }

    /// Switches to a random node.
    pub(super) fn go_anywhere(&mut self) {
        let node = self.rng.random_range(0..self.run_state.nodes.count());
        self.go_to(node);
    }

    /// Connects if necessary, and sends `handshake` first on a new connection. Returns false if
    /// that fails.
    pub(super) fn is_connected(&mut self, handshake: &[&[&str]]) -> bool {
        if self.connection.is_some() {
            return true;
        }
        let port = self.run_state.nodes.client_port(self.node);
        let greet = || {
            let mut connection = Connection::open(port, REPLY_TIMEOUT)?;
            for words in handshake {
                if let Reply::Error(text) = connection.call(words)? {
                    let said = words.join(" ");
                    return Err(std::io::Error::other(format!("{text} (to {said})")));
                }
            }
            Ok(connection)
        };
        match greet() {
            Ok(connection) => self.connection = Some(connection),
            Err(error) if error.get_ref().is_some() => {
                self.run_state.count_error(self.number, self.node, &error.to_string());
            }
            Err(_) => {}
        }
        if self.connection.is_none() {
            thread::sleep(Duration::from_millis(20));
        }
        self.connection.is_some()
    }

    /// Marks the start of a request. Call it before sending the request.
    pub(super) fn begin(&mut self) -> Asked {
        let term = self.run_state.nodes.term();
        if self.run_state.lossy && term != self.term {
            // Writes that the session has seen may have been lost, so start a new session.
            self.term = term;
            self.number = self.run_state.new_client();
        }
        let leader = self.run_state.nodes.leader();
        Asked { invoked_us: self.run_state.now_us(), term, leader }
    }

    /// Sends one command and waits for its outcome. Without a connection, nothing is sent and the
    /// command counts as refused.
    pub(super) fn ask(&mut self, words: &[&str]) -> Answer {
        self.ask_all(&[words]).pop().unwrap_or(Answer::Refused)
    }

    /// Pipelines the commands, and waits for the outcome of each.
    pub(super) fn ask_all(&mut self, commands: &[&[&str]]) -> Vec<Answer> {
        let Some(mut connection) = self.connection.take() else {
            return commands.iter().map(|_| Answer::Refused).collect();
        };
        let mut alive = commands.iter().all(|words| connection.send(words).is_ok());
        let mut answers = Vec::new();
        for _ in commands {
            let reply = if alive { connection.receive().ok() } else { None };
            alive = reply.is_some();
            answers.push(reply.map_or(Answer::Unknown, |reply| self.read(reply)));
        }
        if alive {
            self.connection = Some(connection);
        }
        answers
    }

    fn read(&self, reply: Reply) -> Answer {
        let Reply::Error(text) = &reply else { return Answer::Replied(reply) };
        self.run_state.count_error(self.number, self.node, text);
        let is_refusal = REFUSALS.iter().any(|word| text.starts_with(word));
        if is_refusal { Answer::Refused } else { Answer::Unknown }
    }

    /// Records an operation in the history. `convert` maps the reply to the checker's form.
    pub(super) fn record(
        &mut self,
        view: View,
        (key, action): (String, Action),
        asked: &Asked,
        answer: &Answer,
        convert: impl Fn(&Reply) -> Option<HistoryReply>,
    ) {
        let at_leader = [asked.leader, self.run_state.nodes.leader()] == [self.node; 2];
        if view == View::Linear
            && action == Action::Get
            && !at_leader
            && self.run_state.nodes.by_hand()
        {
            // The leader changed during the read, and with manual failover the old leader is not
            // notified. No guarantee covers this read.
            return;
        }
        let end = match answer {
            Answer::Refused => End::Refused,
            Answer::Unknown => End::Unknown,
            Answer::Replied(reply) => match convert(reply) {
                Some(reply) => End::Returned { at_us: self.run_state.now_us(), reply },
                None => End::Unknown,
            },
        };
        // A request that spans the end of a term belongs to neither the old session nor the new
        // one.
        let torn = self.run_state.lossy && asked.term != self.run_state.nodes.term();
        let client = if torn { self.run_state.new_client() } else { self.number };
        let node = u32::try_from(self.node).expect("few nodes");
        let invoked_us = asked.invoked_us;
        let operation = Operation { client, node, key, action, invoked_us, end };
        self.entries.push(Entry { view, transaction: None, operation });
    }

    /// Whether the last operation got a definite reply.
    pub(super) fn was_answered(&self) -> bool {
        self.entries.last().is_some_and(|entry| entry.operation.reply().is_some())
    }

    /// Marks the last `count` recorded operations as one transaction.
    pub(super) fn join_last(&mut self, count: usize) {
        let transaction = Some(self.run_state.new_transaction());
        for entry in self.entries.iter_mut().rev().take(count) {
            entry.transaction = transaction;
        }
    }

    /// Runs a command, and records it as the linearizable operation `what`.
    pub(super) fn request(
        &mut self,
        words: &[&str],
        what: (String, Action),
        convert: impl Fn(&Reply) -> Option<HistoryReply>,
    ) {
        self.request_as(View::Linear, words, what, convert);
    }

    fn request_as(
        &mut self,
        view: View,
        words: &[&str],
        what: (String, Action),
        convert: impl Fn(&Reply) -> Option<HistoryReply>,
    ) {
        let asked = self.begin();
        let answer = self.ask(words);
        self.record(view, what, &asked, &answer, convert);
    }

    /// Runs and records a SET.
    pub(super) fn set(&mut self, view: View, key: &str, value: String) {
        let words = ["SET", key, &value];
        self.request_as(view, &words, (key.to_owned(), Action::Set(value.clone())), done);
    }

    /// Runs and records a GET.
    pub(super) fn get(&mut self, view: View, key: &str) {
        self.request_as(view, &["GET", key], (key.to_owned(), Action::Get), value);
    }

    /// Runs and records an INCR.
    pub(super) fn increment(&mut self, view: View, key: &str) {
        self.request_as(view, &["INCR", key], (key.to_owned(), Action::Add(1)), number);
    }

    /// Runs and records a DEL.
    pub(super) fn delete(&mut self, view: View, key: &str) {
        self.request_as(view, &["DEL", key], (key.to_owned(), Action::Delete), number);
    }
}

impl Asked {
    /// Returns a copy whose start time is later by `micros`.
    pub(super) fn later_by_us(&self, micros: u64) -> Asked {
        Asked { invoked_us: self.invoked_us + micros, ..*self }
    }
}

/// Converts the OK reply of a write.
pub(super) fn done(reply: &Reply) -> Option<HistoryReply> {
    (reply.text() == Some("OK")).then_some(HistoryReply::Done)
}

/// Converts the reply of a write that counts new elements. Any count means success.
pub(super) fn written(reply: &Reply) -> Option<HistoryReply> {
    reply.number().map(|_| HistoryReply::Done)
}

pub(super) fn value(reply: &Reply) -> Option<HistoryReply> {
    match reply {
        Reply::Text(value) => Some(HistoryReply::Value(value.clone())),
        _ => None,
    }
}

pub(super) fn number(reply: &Reply) -> Option<HistoryReply> {
    reply.number().map(HistoryReply::Number)
}
