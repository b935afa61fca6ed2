//! The connections to all nodes of one cluster, and the barrier that makes them equal.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, anyhow, ensure};
use trefoil_status::cluster::Status;
use trefoil_status::record::Record;
use trefoil_wire::refusal::Code;
use trefoil_wire::resp::client::{Value, encode_command};

use crate::all_nodes::connect_answered;
use crate::changes::nodes::is_temporary;
use crate::connection::{AskError, Connection};
use crate::target::{Target, is_login_refused, is_proxy};

/// Covers the largest values.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_PAUSE: Duration = Duration::from_millis(2);
/// With [`is_temporary`], the errors that another attempt can cure.
const CURED_BY_REPEATING: [Code; 4] = [Code::Gap, Code::LostBranch, Code::NoSlot, Code::Migrated];

/// An error after which the migration starts another attempt.
#[derive(Debug)]
pub(super) struct Temporary(pub(super) String);

impl fmt::Display for Temporary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Temporary {}

/// A node that stores data.
pub(super) struct Member {
    pub(super) id: String,
    pub(super) address: String,
    label: String,
    connection: Connection,
    timeout: Duration,
    /// Its last reply to MIGRATION STATUS.
    state: Value,
}

impl Member {
    pub(super) fn new(
        id: String,
        address: String,
        label: String,
        connection: Connection,
    ) -> Member {
        Member { id, address, label, connection, timeout: REPLY_TIMEOUT, state: Value::Null }
    }

    pub(super) fn state(&self) -> Record<'_> {
        Record::new(&self.state)
    }

    pub(super) fn leads(&self) -> bool {
        self.state().text("role") == "leader"
    }

    pub(super) fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Value> {
        self.send(&encode(words))?;
        self.receive()
    }

    /// Returns `None` if the command is renamed or forbidden.
    pub(super) fn ask_if_allowed(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Option<Value>> {
        self.send(&encode(words))?;
        self.receive_if_allowed()
    }

    pub(super) fn receive_if_allowed(&mut self) -> Result<Option<Value>> {
        match self.receive() {
            Err(error) if error.is::<Temporary>() => Err(error),
            reply => Ok(reply.ok()),
        }
    }

    pub(super) fn send(&mut self, request: &[u8]) -> Result<()> {
        self.connection.send(self.timeout, request).map_err(|error| self.explain(error))
    }

    pub(super) fn receive(&mut self) -> Result<Value> {
        self.connection.next_reply(self.timeout).map_err(|error| self.explain(error))
    }

    fn explain(&self, error: AskError) -> Error {
        let label = &self.label;
        match error {
            AskError::Unreachable(why) => Temporary(format!("cannot reach {label}: {why}")).into(),
            AskError::Refused(text) => {
                let message = format!("{label} replied: {text}");
                let is_cured = CURED_BY_REPEATING.iter().any(|code| code.begins(&text));
                let is_redirect = text.starts_with("MOVED ") || text.starts_with("ASK ");
                if is_cured || is_redirect || is_temporary(&text) {
                    Temporary(message).into()
                } else {
                    anyhow!(message)
                }
            }
        }
    }
}

fn encode(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut request = Vec::new();
    encode_command(&mut request, &Vec::from_iter(words.iter().map(AsRef::as_ref)));
    request
}

/// The ways to reach a cluster. It learns the addresses of all nodes.
pub(super) struct Seeds {
    pub(super) name: &'static str,
    pub(super) addresses: Vec<String>,
    /// The logins to try, in order.
    pub(super) logins: Vec<Target>,
    pub(super) has_answered: bool,
}

impl Seeds {
    pub(super) fn connect(&mut self) -> Result<Cluster> {
        let mut failure = None;
        for address in self.addresses.clone() {
            for login in &self.logins {
                let target = login.at(&address)?;
                let opened = target.connect().inspect(|_| self.has_answered = true);
                let error = match opened.and_then(|_| crate::status::all_answers(&target)) {
                    Ok(answers) => return self.connect_all(&target, &answers),
                    Err(error) if error.is::<crate::status::OldRelease>() => return Err(error),
                    Err(error) => error,
                };
                let is_refused = is_login_refused(&error);
                failure.get_or_insert(error);
                if !is_refused {
                    break;
                }
            }
        }
        let error = failure.expect("there is an address");
        let text = format!("the {}: {}", self.name, error.to_string().lines().next().unwrap_or(""));
        Err(match self.has_answered && !is_login_refused(&error) && !is_proxy(&error) {
            true => Temporary(text).into(),
            false => anyhow!("{text}; check --from, --to and the login options"),
        })
    }

    /// Whether the node at an address has been opened by the migration `id`.
    pub(super) fn is_opened_at(&self, address: &str, id: &str) -> bool {
        let ask = |login: &Target| {
            login.at(address).ok()?.connect().ok()?.ask(&["MIGRATION", "STATUS"]).ok()
        };
        let reply = self.logins.iter().find_map(ask);
        reply
            .as_ref()
            .map(Record::new)
            .is_some_and(|it| it.flag("opened") && it.text("import-id") == id)
    }

    fn connect_all(
        &mut self,
        target: &Target,
        answers: &[trefoil_status::Answer],
    ) -> Result<Cluster> {
        let (mut members, mut missing, mut region) = (Vec::new(), Vec::new(), String::new());
        let mut missing_addresses = Vec::new();
        for node in connect_answered(answers, &[target.connector()?], &self.addresses) {
            let label = format!("node {} of the {}", node.label(), self.name);
            let connection = match node.connection {
                Ok(connection) => connection,
                Err(why) => {
                    missing.push(format!("{label}: {why}"));
                    missing_addresses.extend(Some(node.address).filter(|it| !it.is_empty()));
                    continue;
                }
            };
            let mut member = Member::new(node.id, node.address, label, connection);
            if !self.addresses.contains(&member.address) {
                self.addresses.push(member.address.clone());
            }
            member.state = match member.ask(&["MIGRATION", "STATUS"]) {
                Err(error) if error.is::<Temporary>() => {
                    missing.push(error.to_string());
                    missing_addresses.push(member.address);
                    continue;
                }
                state => state?,
            };
            if node.is_target {
                region = member.state().text("region");
            }
            if member.state().text("role") != "witness" {
                members.push(member);
            }
        }
        members.sort_by_key(|it| (!it.leads(), it.state().text("region") != region));
        let no_leader = || format!("the {} has no leader", self.name);
        ensure!(
            members.first().is_some_and(Member::leads),
            Temporary(missing.pop().unwrap_or_else(no_leader))
        );
        Ok(Cluster {
            name: self.name,
            members,
            missing,
            missing_addresses,
            status: Status::of(answers, 0),
        })
    }
}

/// A cluster as one attempt sees it.
pub(super) struct Cluster {
    name: &'static str,
    /// The first is the leader through which keys are read and written.
    pub(super) members: Vec<Member>,
    /// A message for each node that cannot be reached.
    pub(super) missing: Vec<String>,
    pub(super) missing_addresses: Vec<String>,
    pub(super) status: Status,
}

impl Cluster {
    pub(super) fn entry(&mut self) -> &mut Member {
        &mut self.members[0]
    }

    /// The state of the entry node.
    pub(super) fn state(&self) -> Record<'_> {
        self.members[0].state()
    }

    /// A field that any node has reported.
    pub(super) fn reported(&self, field: &str) -> Option<String> {
        self.members.iter().find_map(|it| it.state().said(field))
    }

    /// The rest of the mark that begins with `prefix`, on any node.
    pub(super) fn mark(&self, prefix: &str) -> Option<String> {
        let mut marks = self.members.iter().flat_map(|it| it.state().texts("marks"));
        marks.find_map(|mark| mark.strip_prefix(prefix).map(str::to_owned))
    }

    pub(super) fn databases(&self) -> u64 {
        self.state().number("databases").unwrap_or(1)
    }

    pub(super) fn is_opened(&self) -> bool {
        self.members.iter().any(|it| it.state().flag("opened"))
    }

    /// Limits the time for each reply and each wait.
    pub(super) fn set_timeout(&mut self, timeout: Duration) {
        self.members.iter_mut().for_each(|member| member.timeout = timeout);
    }

    /// Lets the entry node reach all keys. With `is_exact`, commands use every replica.
    pub(super) fn reach_all_keys(&mut self, is_exact: bool) -> Result<()> {
        let entry = self.entry();
        entry.connection.forward_to_shards(REPLY_TIMEOUT).map_err(|error| entry.explain(error))?;
        if entry.state().flag("leaderless") {
            entry.ask(&["CONSISTENCY", if is_exact { "ALL" } else { "QUORUM" }])?;
        }
        Ok(())
    }

    /// Fails unless every node takes part. One that does not could have writes, or accept some.
    pub(super) fn require_all(&self) -> Result<()> {
        if let Some(missing) = self.missing.first() {
            let text = format!("all nodes are needed, so start or remove this one: {missing}");
            return Err(Temporary(text).into());
        }
        let leaders = self.members.iter().filter(|it| it.leads()).count() as u64;
        let is_settled = |member: &Member| match member.leads() {
            true => member.state().number("leaders") == Some(leaders),
            false => member.state().text("role") == "follower",
        };
        let text = || format!("the {} is changing its leaders or members", self.name);
        ensure!(self.members.iter().all(is_settled), Temporary(text()));
        Ok(())
    }

    /// Sends a command to all nodes at once.
    pub(super) fn ask_all(&mut self, words: &[&str]) -> Result<Vec<Value>> {
        self.members.iter_mut().try_for_each(|member| member.send(&encode(words)))?;
        self.members.iter_mut().map(Member::receive).collect()
    }

    /// Reads every node's state. It fails after a failover or a change of members, which may have
    /// undone or bypassed the work of this attempt.
    pub(super) fn refresh(&mut self) -> Result<()> {
        let states = self.ask_all(&["MIGRATION", "STATUS"])?;
        for (member, state) in self.members.iter_mut().zip(states) {
            let is_same = Record::new(&state).text("layout") == member.state().text("layout");
            ensure!(is_same, Temporary(format!("{} has a new role, leader or peer", member.label)));
            member.state = state;
        }
        Ok(())
    }

    /// Fails if a later attempt has taken this target over.
    pub(super) fn confirm_ownership(&mut self, token: &str) -> Result<()> {
        self.refresh()?;
        let is_owner = self.state().text("import-token") == token;
        ensure!(is_owner, Temporary("the target has a newer claim".into()));
        Ok(())
    }

    /// Waits until this target is open for good, on every node.
    pub(super) fn await_opened(&mut self) -> Result<()> {
        self.await_all(|_, state| state.flag("opened"))?;
        self.await_durable()
    }

    /// Waits until the state of each node, which is passed with its index, meets a condition.
    pub(super) fn await_all(&mut self, is_done: impl Fn(usize, Record<'_>) -> bool) -> Result<()> {
        let begun = Instant::now();
        loop {
            self.refresh()?;
            let late = self.members.iter().enumerate().find(|(at, it)| !is_done(*at, it.state()));
            let Some((_, late)) = late else { return Ok(()) };
            ensure!(
                begun.elapsed() < late.timeout,
                Temporary(format!("{} does not catch up", late.label))
            );
            std::thread::sleep(POLL_PAUSE.max(begun.elapsed() / 20));
        }
    }

    /// Returns once every node has, on its disk, all that any leader had written before the call.
    pub(super) fn barrier(&mut self) -> Result<()> {
        self.require_all()?;
        let mark = format!("{:016x}", rand::random::<u64>());
        let mut leaders = Vec::from_iter(self.members.iter_mut().filter(|it| it.leads()));
        leaders.sort_by(|a, b| a.id.cmp(&b.id));
        for (at, leader) in leaders.iter_mut().enumerate() {
            leader.send(&encode(&["MIGRATION", "MARK", &at.to_string(), &mark]))?;
        }
        leaders.iter_mut().try_for_each(|leader| leader.receive().map(drop))?;
        let count = leaders.len();
        self.await_all(|_, it| {
            it.texts("marks").iter().filter(|it| **it == mark).count() == count
        })?;
        self.await_durable()
    }

    /// Waits until each node has synced the state that it has last reported.
    pub(super) fn await_durable(&mut self) -> Result<()> {
        let ends = Vec::from_iter(self.members.iter().map(|it| it.state().number("last")));
        self.await_all(|at, state| state.number("durable") >= ends[at])
    }
}
