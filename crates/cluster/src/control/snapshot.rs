//! Encodes the replicated state for Raft's snapshots.

use crate::state::ControlState;

/// The first byte. Version 2 appends the incarnation and the slot map to the state of version 1.
const VERSION: u8 = 2;

pub(super) fn encode(state: &ControlState) -> Vec<u8> {
    postcard::to_extend(&(state, state.incarnation, &state.sharding), vec![VERSION])
        .expect("a state has nothing that cannot be encoded")
}

/// Returns `None` if the snapshot is damaged or has an unknown version.
pub(super) fn decode(bytes: &[u8]) -> Option<ControlState> {
    let (&version, rest) = bytes.split_first()?;
    let (state, rest) = postcard::take_from_bytes(rest).ok()?;
    let ((incarnation, sharding), rest) = match version {
        1 => (Default::default(), rest),
        VERSION => postcard::take_from_bytes(rest).ok()?,
        _ => return None,
    };
    rest.is_empty().then_some(ControlState { incarnation, sharding, ..state })
}

#[cfg(test)]
mod tests {
    use trefoil_clock::ClusterId;

    use super::*;
    use crate::state::{Incarnation, Sharding};

    #[test]
    fn a_state_comes_back_and_another_release_is_refused() {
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
        bytes[0] += 1;
        assert_eq!(decode(&bytes), None);
        assert_eq!(decode(&[]), None);
    }
}
