//! The shard that gets a lost shard's slots: checks its memory, and empties and fills those slots.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use trefoil_backup::SlotSet;
use trefoil_backup::undo::OldKey;
use trefoil_cluster::memory::Memory;
use trefoil_status::text::split_address;
use trefoil_store::slot::slot_of;
use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::client::Value;

use crate::connection::{AskError, Connection};
use crate::target::Target;
use crate::view::View;

const BATCH_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the heir's leader may take to learn of its new slots.
const LEARN_TIMEOUT: Duration = Duration::from_secs(30);
const LEARN_POLL: Duration = Duration::from_millis(20);

pub(super) struct Heir<'t> {
    target: &'t Target,
    view: View,
    /// Opened late, because loading the backup may take longer than its idle timeout.
    restoring: Option<Connection>,
}

impl<'t> Heir<'t> {
    /// `view` describes the heir.
    pub(super) fn new(target: &'t Target, view: View) -> Heir<'t> {
        Heir { target, view, restoring: None }
    }

    pub(super) fn epoch(&self) -> u64 {
        self.view.epoch
    }

    pub(super) fn leader_address(&self) -> Option<String> {
        let leader = self.view.leader.as_ref()?;
        self.view
            .addresses()
            .into_iter()
            .find(|(node, _)| node == leader)
            .map(|(_, address)| address)
    }

    /// Fails if `bytes` more would take a reachable node above its `maxmemory`.
    pub(super) fn check_room(&self, bytes: u64) -> Result<()> {
        for (node, _) in self.view.addresses() {
            if self.view.shard_of(&node) != Some(self.view.shard) {
                continue;
            }
            let Ok(mut connection) = self.open(&node) else { continue };
            let info = info(&mut connection, "memory")?;
            let field = |name| info.iter().find(|it| it.0 == name).map_or("", |it| it.1.as_str());
            let evicts = field("maxmemory_policy").starts_with("allkeys")
                && field("maxmemory_derived") != "1";
            let limit = field("maxmemory").parse().ok().filter(|limit| *limit > 0 && !evicts);
            let memory = Memory { data: field("used_memory_dataset").parse().unwrap_or(0), limit };
            let name =
                format!("node {} of shard {}", self.view.names().label(&node), self.view.shard);
            if let Some(shortfall) = memory.shortfall(name, memory.data + bytes) {
                bail!("{shortfall}");
            }
        }
        Ok(())
    }

    /// Deletes what the heir has of these closed slots: copies that a migration has left behind,
    /// or the keys of an interrupted restore.
    pub(super) fn empty(&self, slots: SlotSet) -> Result<()> {
        let mut leader = self.open_leader()?;
        await_closed(&mut leader, slots)?;
        for (db, _) in info(&mut leader, "keyspace")? {
            leader.ask(&["SELECT", db.trim_start_matches("db")]).map_err(failure)?;
            let mut cursor = "0".to_owned();
            loop {
                let reply = leader.ask(&["SCAN", &cursor, "COUNT", "1000"]).map_err(failure)?;
                let Some([next, keys]) = reply.as_elements() else {
                    bail!("invalid reply to SCAN")
                };
                let keys = keys.as_elements().into_iter().flatten().filter_map(Value::as_bytes);
                let stale = keys.filter(|key| slots.has_slot(slot_of(key)));
                send(&mut leader, &stale.map(|key| vec![b"UNLINK", key]).collect::<Vec<_>>())?;
                cursor = String::from_utf8_lossy(next.as_bytes().unwrap_or(b"0")).into_owned();
                if cursor == "0" {
                    break;
                }
            }
        }
        Ok(())
    }

    pub(super) fn restore(&mut self, db: u8, keys: &[&OldKey]) -> Result<()> {
        let mut leader = self.restoring.take().map_or_else(|| self.open_leader(), Ok)?;
        leader.ask(&["SELECT", &db.to_string()]).map_err(failure)?;
        let deadlines: Vec<String> =
            keys.iter().map(|key| key.deadline.unwrap_or(0).to_string()).collect();
        let commands: Vec<Vec<&[u8]>> = (keys.iter().zip(&deadlines))
            .map(|(key, at)| {
                vec![&b"RESTORE"[..], &key.name, at.as_bytes(), &key.payload, b"ABSTTL", b"REPLACE"]
            })
            .collect();
        send(self.restoring.insert(leader), &commands)
    }

    fn open_leader(&self) -> Result<Connection> {
        let leader = self.view.leader.as_ref().context("the receiving shard has no leader")?;
        let mut connection = self.open(leader)?;
        connection.ask(&["SESSION", "ROUTING", "REDIRECT"]).map_err(failure)?;
        Ok(connection)
    }

    fn open(&self, node: &str) -> Result<Connection> {
        let address =
            self.view.addresses().into_iter().find(|it| it.0 == node).unwrap_or_default().1;
        let (host, port) = split_address(&address).context("a node has no client address")?;
        self.target.connector()?.open(host, port).map_err(failure).context(address.clone())
    }
}

fn failure(error: AskError) -> anyhow::Error {
    let (AskError::Unreachable(text) | AskError::Refused(text)) = error;
    anyhow!("the receiving shard has failed: {text}")
}

/// The fields of an INFO section.
fn info(connection: &mut Connection, section: &str) -> Result<Vec<(String, String)>> {
    let reply = connection.ask(&["INFO", section]).map_err(failure)?;
    let text = String::from_utf8_lossy(reply.as_bytes().unwrap_or_default());
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    Ok(fields.map(|(name, value)| (name.into(), value.into())).collect())
}

/// Waits until this connection's commands run under the slot map that has closed `slots`.
fn await_closed(leader: &mut Connection, slots: SlotSet) -> Result<()> {
    let mut names = (0..u64::MAX).map(|number| number.to_string());
    let key = names.find(|key| slots.has_slot(slot_of(key.as_bytes()))).unwrap_or_default();
    let deadline = Instant::now() + LEARN_TIMEOUT;
    loop {
        match leader.ask(&["EXISTS", &key]) {
            Err(AskError::Refused(text)) if Refusal::SlotRestoring.is_cause_of(&text) => {
                return Ok(());
            }
            Err(AskError::Refused(_)) if Instant::now() < deadline => {
                std::thread::sleep(LEARN_POLL);
            }
            Err(error) => return Err(failure(error)),
            Ok(_) => bail!("the slots were opened by another command"),
        }
    }
}

/// Runs commands whose first argument is a key.
fn send(leader: &mut Connection, commands: &[Vec<&[u8]>]) -> Result<()> {
    let replies = leader.pipeline(BATCH_TIMEOUT, commands).map_err(failure)?;
    for (command, reply) in commands.iter().zip(replies) {
        if let Value::Error(text) = reply {
            bail!("cannot write {}: {}", command[1].escape_ascii(), text.escape_ascii());
        }
    }
    Ok(())
}
