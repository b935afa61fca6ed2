//! The error replies about homed keys.

use trefoil_clock::RegionId;
use trefoil_replication::multi_leader::IDS_MAX;
use trefoil_replication::multi_leader::homes::{HomeTable, VACANT};
use trefoil_wire::refusal::{ErrorReply, Refusal};

use crate::worker::executor::HomePause;

pub(super) const NOT_FORWARDABLE: &str =
    "ERR it runs in another region, but has a command that acts on this node or connection";

pub(super) const UNDECLARED_ORDERED: &str = "CROSSSLOT Script attempted an ordered command on a key \
     without a rule, but its KEYS are local; pass the key in KEYS";

fn describe(table: &HomeTable, home: Option<RegionId>) -> String {
    home.map_or("no home".into(), |home| format!("the home \"{}\"", table.name(home)))
}

pub(super) const PARTLY_MAJORITY: &str = "CROSSSLOT Keys in request don't have the same home: only some have a majority rule; see HOME \
     LIST";

pub(super) fn mixed(table: &HomeTable, one: Option<RegionId>, other: Option<RegionId>) -> String {
    if one == other {
        return PARTLY_MAJORITY.into();
    }
    let [one, other] = [one, other].map(|home| describe(table, home));
    format!(
        "CROSSSLOT Keys in request don't have the same home: one has {one}, and another has \
         {other}; see HOME OF"
    )
}

pub(super) fn undeclared(
    table: &HomeTable,
    own: Option<RegionId>,
    key: Option<RegionId>,
) -> String {
    if own == key {
        return PARTLY_MAJORITY.into();
    }
    let [own, key] = [own, key].map(|home| describe(table, home));
    format!(
        "CROSSSLOT Script attempted to access a key that has {key}, but its KEYS have {own}; see \
         HOME OF"
    )
}

pub(super) fn flush(table: &HomeTable, home: Option<RegionId>) -> String {
    format!(
        "CROSSSLOT a flush cannot run in this region together with keys that have {}; run it \
         there, or remove the rules with HOME DEL",
        describe(table, home)
    )
}

pub(super) fn paused(table: &HomeTable, pause: HomePause) -> ErrorReply {
    let cause: String = match pause {
        HomePause::Change(version) if table.is_active(version) => {
            "has been away, and is asking the other regions whether it was moved (see trefoil \
             status)"
                .into()
        }
        HomePause::Change(_) => {
            "is changing, and not all regions have accepted that (see trefoil status)".into()
        }
        HomePause::Unreachable(VACANT) => {
            "needs a majority of the regions, and this one reaches none that has it (see trefoil \
             status)"
                .into()
        }
        HomePause::Unreachable(it) if it.0 as usize >= IDS_MAX => format!(
            "is region \"{}\", which has not returned since the restore (see trefoil status)",
            table.name(it)
        ),
        HomePause::Unreachable(it) => {
            let name = table.name(it);
            format!(
                "is region \"{name}\", which is unreachable or was removed (see trefoil status)"
            )
        }
    };
    Refusal::HomeUnavailable.with(&[&cause])
}
