//! The encoding of the file `node.addresses` (docs/formats/peer.md).

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::sightings::News;

const VERSION: u8 = 1;

/// The addresses that a node knows for host names.
#[derive(Serialize, Deserialize)]
pub(super) struct Saved {
    pub(super) answers: BTreeMap<String, Vec<IpAddr>>,
    pub(super) sightings: News,
}

impl Saved {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::to_vec(&(VERSION, self)).expect("it is plain data");
        bytes.extend(crc_fast::crc32_iscsi(&bytes).to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Saved> {
        let (body, checksum) = bytes.split_last_chunk::<4>()?;
        let is_sound = crc_fast::crc32_iscsi(body).to_le_bytes() == *checksum;
        postcard::from_bytes(body.strip_prefix(&[VERSION]).filter(|_| is_sound)?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_pinned_and_damage_is_detected() {
        let mut bytes =
            b"\x01\x01\x02db\x01\0\x0a\0\0\x01\x01\x02db\x07\x09\x01\0\x0a\0\0\x02\0".to_vec();
        bytes.extend(crc_fast::crc32_iscsi(&bytes).to_le_bytes());
        let saved = Saved::decode(&bytes).expect("it is valid");
        assert_eq!(saved.answers["db"], [IpAddr::from([10, 0, 0, 1])]);
        assert_eq!(saved.sightings[0].0, ("db".to_owned(), 7));
        assert_eq!(saved.encode(), bytes);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(Saved::decode(&damaged).or(Saved::decode(&bytes[..at])).is_none());
        }
    }
}
