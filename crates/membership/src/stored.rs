//! A node's durable membership state, and its encoding (docs/formats/members.md).

use trefoil_consensus::{Start, Write};

use crate::encode;
use crate::table::Table;

const MAGIC: &[u8] = b"TRFLMEMB";
const VERSION: u8 = 1;

/// The contents of the `members` file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stored {
    /// The newest committed table that the node knows. It can be ahead of the log.
    pub table: Table,
    /// The node's log in the Raft group that the table names.
    pub(crate) log: Start,
}

/// Why the `members` file cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoredError {
    /// The checksum or the contents are wrong.
    #[error("the file `members` is damaged; replace this node (`trefoil cluster replace`)")]
    Damaged,
    /// A newer release wrote it.
    #[error("the file `members` has format version {0}; start the newer release that wrote it")]
    Version(u8),
}

impl Stored {
    /// The state of the node that starts the table's Raft group.
    #[must_use]
    pub fn of_founder(table: Table) -> Stored {
        Stored { log: Start::founding(table.version.group.founder, encode(&table)), table }
    }

    /// The state of any other node when it enters the group.
    #[must_use]
    pub fn of_joiner(table: Table) -> Stored {
        Stored { table, log: Start::default() }
    }

    /// The file's bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [MAGIC, &[VERSION], &encode(&(&self.table, self.log.write()))].concat();
        bytes.extend(crc_fast::crc32_iscsi(&bytes).to_le_bytes());
        bytes
    }

    /// Reads the file's bytes.
    ///
    /// # Errors
    /// They are damaged or from a newer release.
    pub fn decode(bytes: &[u8]) -> Result<Stored, StoredError> {
        let (&version, body) = (bytes.split_last_chunk())
            .filter(|(sealed, crc)| crc_fast::crc32_iscsi(sealed).to_le_bytes() == **crc)
            .and_then(|(sealed, _)| sealed.strip_prefix(MAGIC)?.split_first())
            .ok_or(StoredError::Damaged)?;
        if version != VERSION {
            return Err(StoredError::Version(version));
        }
        let (table, write): (Table, Write) =
            postcard::from_bytes(body).or(Err(StoredError::Damaged))?;
        let mut stored = Stored::of_joiner(table);
        stored.log.apply(write);
        let is_valid = stored.table.is_valid() && stored.log.check().is_ok();
        is_valid.then_some(stored).ok_or(StoredError::Damaged)
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::ClusterId;

    use super::*;
    use crate::table::Mode;
    use crate::table::tests::candidate;

    #[test]
    fn every_damaged_or_truncated_file_is_refused() {
        let table = Table::found(ClusterId(1), Mode::Leaderless, Some(3), &candidate(1, "a"));
        let stored = Stored::of_founder(table.expect("a valid name"));
        let bytes = stored.encode();
        assert_eq!(Stored::decode(&bytes), Ok(stored));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(Stored::decode(&damaged), Err(StoredError::Damaged));
            assert_eq!(Stored::decode(&bytes[..at]), Err(StoredError::Damaged));
        }
    }
}
