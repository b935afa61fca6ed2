//! Finds the node for a key, as a Redis Cluster client does.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::bench::servers::Running;
use crate::resp::{Connection, Reply};

const SLOTS: usize = 16_384;
const TIMEOUT: Duration = Duration::from_secs(60);

/// For each hash slot, the client port of the node that CLUSTER SLOTS lists first.
pub(super) struct SlotMap(Vec<u16>);

impl SlotMap {
    /// Asks the first node. Fails unless every slot belongs to one of `nodes`.
    pub(super) fn read(nodes: &[Running]) -> Result<SlotMap> {
        let mut connection = Connection::open(nodes[0].port, TIMEOUT)?;
        // A leaderless node shows its partitions only to a connection that it redirects. Other
        // servers do not know the command.
        drop(connection.call(&["SESSION", "ROUTING", "REDIRECT"]));
        let reply = connection.call(&["CLUSTER", "SLOTS"])?;
        let mut ports = vec![0; SLOTS];
        for range in reply.elements() {
            assign(range, &mut ports).with_context(|| format!("CLUSTER SLOTS has {range:?}"))?;
        }
        let is_known = |port: &u16| nodes.iter().any(|node| node.port == *port);
        ensure!(ports.iter().all(is_known), "CLUSTER SLOTS lacks a node for some slots: {reply:?}");
        Ok(SlotMap(ports))
    }

    pub(super) fn port_of(&self, slot: usize) -> u16 {
        self.0[slot]
    }
}

fn assign(range: &Reply, ports: &mut [u16]) -> Option<()> {
    let [first, last, node, ..] = range.elements() else { return None };
    let port = u16::try_from(node.elements().get(1)?.number()?).ok()?;
    ports.get_mut(first.number()? as usize..=last.number()? as usize)?.fill(port);
    Some(())
}

/// The hash slot of a key without a hash tag, from its CRC-16/XMODEM.
pub(super) fn slot_of(key: &str) -> usize {
    let mut crc: u16 = 0;
    for byte in key.bytes() {
        crc ^= u16::from(byte) << 8;
        for _ in 0..8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
        }
    }
    usize::from(crc) % SLOTS
}
