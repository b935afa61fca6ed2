//! The log of the node that the archiver runs in.

use trefoil_clock::{EpochTable, Hlc, Lsn};
use trefoil_replica::Replica;
use trefoil_replica::export::fingerprint;
use trefoil_replica::export::lost_record::LostRecord;
use trefoil_replica::storage::committed_log;

use crate::branch::{History, LogState};
use crate::error::Result;

pub(super) struct LocalHistory<'r>(pub(super) &'r Replica);

impl History for LocalHistory<'_> {
    fn state(&mut self) -> Result<LogState> {
        let replication = &self.0.replication;
        Ok(LogState {
            node: replication.identity().node.to_string(),
            epochs: EpochTable::clone(&replication.epochs()),
            end: self.0.log.appended(),
            is_leader: replication.is_leading() && committed_log::end(self.0).is_some(),
        })
    }

    fn timestamp(&mut self, lsn: Lsn) -> Result<Option<Hlc>> {
        Ok(fingerprint::timestamp(self.0, lsn))
    }

    fn is_lost_in_failover(&mut self, record: LostRecord) -> Result<bool> {
        Ok(record.is_lost_in_failover(self.0))
    }

    fn digest(&mut self, after: Lsn, last: Lsn) -> Option<u64> {
        fingerprint::of_log(self.0, after, last).map(|fingerprint| fingerprint.digest)
    }

    fn remembers(&mut self, lsn: Lsn, hlc: Hlc) -> bool {
        fingerprint::is_end_of_data(self.0, lsn, hlc)
    }
}
