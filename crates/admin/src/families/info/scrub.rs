//! The `scrub_*` fields of INFO persistence.

use trefoil_replica::Replica;
use trefoil_status::report::{Scrub, ScrubCheck};

use super::text::Lines;

pub(super) fn write(replica: &Replica, now_ms: u64, lines: &mut Lines) {
    for row in Scrub::of(replica, now_ms).active() {
        let ScrubCheck { check, state, found, repaired, .. } = row;
        let age_ms = row.verified_age_ms.map_or(-1, u64::cast_signed);
        let (percent, faults) = (row.percent(), row.faults.len());
        lines.field(
            &format!("scrub_{check}"),
            format_args!(
                "state={state},verified_age_ms={age_ms},percent={percent},faults={faults},\
                 found={found},repaired={repaired}"
            ),
        );
    }
}
