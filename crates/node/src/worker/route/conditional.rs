//! The conditional commands: writes that test or take a value, so that racing clients expect one
//! winner. Counters and other writes that merge without loss are not among them.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::Traits;
use trefoil_wire::Args;

use crate::table::Entry;

pub(super) fn is_conditional(entry: &Entry, args: Args<'_>) -> bool {
    entry.spec.conditional.applies_to(args) && !is_planted(Defect::NoPrimary)
}

/// Whether a read is memcached's `mg`, which becomes MC.CLAIM if it wins a recache token.
pub(super) fn may_claim_token(entry: &Entry, args: Args<'_>) -> bool {
    entry.has(Traits::MAY_CLAIM_TOKEN) && args.len() > 2 && args.get(args.len() - 1) == b"W"
}
