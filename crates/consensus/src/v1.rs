//! Decodes the records of control log format 1, which release 0.1.0 wrote.
//!
//! Format 1 has no joint configurations, and its snapshots do not say which entry introduced their
//! membership. Terms, indexes and votes carry over unchanged, so every node converts its own log.

use serde::Deserialize;
use trefoil_clock::{NodeId, SortedSet};

use crate::DecodeError;
use crate::config::Config;
use crate::entry::{Entry, LogPosition, Payload, Snapshot};

#[derive(Deserialize)]
enum PayloadV1 {
    Blank,
    Command(Vec<u8>),
    Config { voters: SortedSet<NodeId>, learners: SortedSet<NodeId> },
}

/// Decodes an entry record.
///
/// # Errors
/// The bytes are malformed.
pub fn entry(bytes: &[u8]) -> Result<Entry, DecodeError> {
    let (index, term, payload) = postcard::from_bytes(bytes)?;
    let payload = match payload {
        PayloadV1::Blank => Payload::Blank,
        PayloadV1::Command(command) => Payload::Command(command),
        PayloadV1::Config { voters, learners } => Payload::Config(Config::new(voters, learners)),
    };
    Ok(Entry { index, term, payload })
}

/// Decodes a snapshot record.
///
/// # Errors
/// The bytes are malformed.
pub fn snapshot(bytes: &[u8]) -> Result<Snapshot, DecodeError> {
    let (index, term, voters, learners, data) = postcard::from_bytes(bytes)?;
    // The latest possible position: a receiver then prefers it to every membership that it covers.
    let config_at = LogPosition { term, index };
    Ok(Snapshot { index, term, config: Config::new(voters, learners), config_at, data })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{Index, Term};

    #[test]
    fn records_of_format_1_convert_to_the_pinned_bytes_of_format_2() {
        let config = Config::new([NodeId(7)].into(), [NodeId(8)].into());
        let entries: [(&[u8], Payload, &[u8]); 3] = [
            (&[5, 3, 0], Payload::Blank, &[5, 3, 0]),
            (&[5, 3, 1, 1, 9], Payload::Command(vec![9]), &[5, 3, 1, 1, 9]),
            (&[5, 3, 2, 1, 7, 1, 8], Payload::Config(config), &[5, 3, 2, 1, 7, 1, 8, 0]),
        ];
        for (old, payload, new) in entries {
            let expected = Entry { index: Index(5), term: Term(3), payload };
            assert_eq!(postcard::to_vec(&expected).as_deref(), Ok(new));
            assert_eq!(entry(old), Ok(expected));
            assert!(entry(&old[..old.len() - 1]).is_err());
        }
        let converted = snapshot(&[5, 3, 1, 7, 1, 8, 1, 9]).expect("a snapshot");
        assert_eq!(postcard::to_vec(&converted), Ok(vec![5, 3, 1, 7, 1, 8, 0, 3, 5, 1, 9]));
    }
}
