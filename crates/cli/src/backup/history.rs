//! A node's log, as REPLICATION BACKUP HISTORY, TIMESTAMP and LOST describe it.

use std::time::Duration;

use trefoil_backup::branch::{History, LogState};
use trefoil_backup::{Error, Result};
use trefoil_clock::{Epoch, EpochEntry, EpochTable, Hlc, Lsn, NodeId};
use trefoil_replica::export::lost_record::LostRecord;
use trefoil_status::record::Record;
use trefoil_wire::resp::client::Value;

use crate::target::Target;

const TIMEOUT: Duration = Duration::from_secs(60);
const HISTORY: &[&str] = &["REPLICATION", "BACKUP", "HISTORY"];

/// Connects for each request, because listing the location may outlast the node's idle timeout.
pub(super) struct RemoteHistory<'t>(&'t Target);

impl<'t> RemoteHistory<'t> {
    /// Fails unless the node describes its log.
    pub(super) fn open(target: &'t Target) -> anyhow::Result<RemoteHistory<'t>> {
        target.connect()?.ask_within(TIMEOUT, HISTORY).map_err(|error| target.explain(error))?;
        Ok(RemoteHistory(target))
    }

    fn ask(&self, words: &[&str]) -> Result<Value> {
        let ask = || self.0.connect()?.ask_within(TIMEOUT, words).map_err(|it| self.0.explain(it));
        ask().map_err(|error| Error::Source(error.to_string()))
    }
}

impl History for RemoteHistory<'_> {
    fn state(&mut self) -> Result<LogState> {
        let invalid = || Error::Source("the node sent an invalid description of its log".into());
        decode_state(Record::new(&self.ask(HISTORY)?)).ok_or_else(invalid)
    }

    fn timestamp(&mut self, lsn: Lsn) -> Result<Option<Hlc>> {
        let reply = self.ask(&["REPLICATION", "BACKUP", "TIMESTAMP", &lsn.0.to_string()])?;
        Ok(Record::new(&reply).number("hlc").map(Hlc))
    }

    fn is_lost_in_failover(&mut self, record: LostRecord) -> Result<bool> {
        let LostRecord { position, hlc, is_own } = record;
        let [epoch, lsn, hlc, is_own] =
            [position.epoch.0, position.lsn.0, hlc.0, is_own.into()].map(|it| it.to_string());
        let reply = self.ask(&["REPLICATION", "BACKUP", "LOST", &epoch, &lsn, &hlc, &is_own])?;
        Ok(Record::new(&reply).flag("failover"))
    }
}

fn decode_state(record: Record<'_>) -> Option<LogState> {
    let entry = |row: Record<'_>| {
        let (epoch, first_lsn) = (Epoch(row.number("epoch")?), Lsn(row.number("first-lsn")?));
        // Positions do not depend on an epoch's leader.
        Some(EpochEntry { epoch, leader: NodeId(0), first_lsn })
    };
    let entries = record.records("epochs").into_iter().map(entry).collect::<Option<_>>()?;
    Some(LogState {
        node: record.text("node"),
        epochs: EpochTable::from_entries(entries)?,
        end: Lsn(record.number("end")?),
        is_leader: record.flag("leader"),
    })
}
