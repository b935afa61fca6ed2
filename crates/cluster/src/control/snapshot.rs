//! Encodes the replicated state for Raft's snapshots and for proxies.

use trefoil_clock::{Epoch, ShardId, SortedMap};

use crate::state::{ControlState, LeaderPlacement, LostShards, Names, Timers};

/// The first byte. Version 2 appends the incarnation and the slot map to the state of version 1.
/// Version 3 appends an [`Appended`].
const VERSION: u8 = 3;

/// The state that version 3 appends.
type Appended = (Timers, SortedMap<ShardId, Epoch>, LeaderPlacement, LostShards, bool, Names);

/// Encodes the state in the newest version.
#[must_use]
pub fn encode(state: &ControlState) -> Vec<u8> {
    let v2 = (state, state.incarnation, &state.sharding);
    let ControlState { timers, lossless_from, placement, lost_shards, .. } = state;
    let v3: Appended = (
        *timers,
        lossless_from.clone(),
        placement.clone(),
        lost_shards.clone(),
        state.stays_managed,
        state.names.clone(),
    );
    postcard::to_vec(&(VERSION, v2, v3)).expect("a state has nothing that cannot be encoded")
}

/// Returns `None` if the snapshot is damaged or has an unknown version.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<ControlState> {
    let (&version, rest) = bytes.split_first()?;
    let (state, rest) = postcard::take_from_bytes(rest).ok()?;
    let ((incarnation, sharding), rest) = match version {
        1 => (Default::default(), rest),
        2 | VERSION => postcard::take_from_bytes(rest).ok()?,
        _ => return None,
    };
    let ((timers, lossless_from, placement, lost_shards, stays_managed, names), rest) =
        match version {
            VERSION => postcard::take_from_bytes(rest).ok()?,
            _ => (Appended::default(), rest),
        };
    let state = ControlState { incarnation, sharding, timers, lossless_from, ..state };
    rest.is_empty().then_some(ControlState {
        placement,
        lost_shards,
        stays_managed,
        names,
        ..state
    })
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{ClusterId, NodeId};

    use super::*;
    use crate::state::{Incarnation, NodeName, Sharding};

    #[test]
    fn a_snapshot_round_trips_and_one_of_another_release_is_refused() {
        let state = ControlState {
            incarnation: Incarnation { count: 1, at_ms: 9 },
            sharding: Sharding { version: 4, last_shard: 2, ..Sharding::default() },
            ..ControlState::new(ClusterId(7))
        };
        let mut bytes = encode(&state);
        assert_eq!(decode(&bytes), Some(state));
        bytes.push(0);
        assert_eq!(decode(&bytes), None);
        bytes.pop();
        bytes[0] = VERSION + 1;
        assert_eq!(decode(&bytes), None);
        assert_eq!(decode(&[]), None);
    }

    #[test]
    fn version_3_appends_to_version_2() {
        let old = ControlState::new(ClusterId(7));
        let new = ControlState {
            timers: Timers { timeout_ms: 3_000, longest_ms: 6_000, changes: 2 },
            lossless_from: [(ShardId(1), Epoch(9))].into(),
            placement: LeaderPlacement {
                leader_zones: vec!["a".into()],
                priorities: [(NodeId(5), 0)].into(),
                interim: [ShardId(1)].into(),
            },
            lost_shards: LostShards { fenced: [NodeId(6)].into(), closed: SortedMap::new() },
            stays_managed: true,
            names: Names {
                of: [(NodeId(5), NodeName { text: "n".into(), is_configured: true })].into(),
                superseded: [NodeId(5)].into(),
            },
            ..old.clone()
        };
        let v2 = postcard::to_vec(&(2_u8, &old, old.incarnation, &old.sharding));
        let v2 = v2.expect("plain data");
        assert_eq!(decode(&v2), Some(old));
        let placement = [1, 1, b'a', 1, 5, 0, 1, 1, 1, 6, 0, 1, 1, 5, 1, b'n', 1, 1, 5];
        let v3 = [&[3], &v2[1..], &[0xb8, 0x17, 0xf0, 0x2e, 2, 1, 1, 9], &placement].concat();
        assert_eq!(encode(&new), v3);
        assert_eq!(decode(&v3), Some(new));
    }
}
