//! XNACK: giving pending entries back, so that any consumer can claim them at once.
//!
//! A released entry belongs to the consumer with the empty name, and its delivery time is 0.

use trefoil_store::stream::{Pending, StreamId};

use super::ids::{self, COUNTED_IDS};
use super::{GROUP, KEY, about, no_key_or_group, shown, unsigned_or};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::flag_sets::WRITES_FAST;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

pub(super) const XNACK: Command<DataHandler> = Command::new(
    Spec {
        name: "xnack",
        arity: -7,
        flags: WRITES_FAST,
        since: "8.8.0",
        summary: "Releases pending entries of a consumer group without acknowledging them.",
        complexity: "O(log(N)) for each id",
        args: &[
            KEY,
            GROUP,
            Arg::required(
                "mode",
                ArgKind::OneOf(&[
                    Arg::word("silent", "SILENT"),
                    Arg::word("fail", "FAIL"),
                    Arg::word("fatal", "FATAL"),
                ]),
            ),
            COUNTED_IDS,
            Arg::optional("count", "RETRYCOUNT", ArgKind::Integer),
            Arg::optional("force", "FORCE", ArgKind::PureToken),
        ],
        ..about(&[KeySpec::one(1, Access::Update)])
    },
    xnack,
);

struct Release {
    ids: Vec<StreamId>,
    /// Computes the new delivery count from the old one.
    recount: fn(u64) -> u64,
    /// Overrides `recount`.
    deliveries: Option<u64>,
    /// Also releases entries that are not pending.
    forces: bool,
}

impl Release {
    fn parse(call: &Call<'_, '_>) -> Result<Release, CommandError> {
        let recount: fn(u64) -> u64 = match () {
            () if call.is(3, "SILENT") => |count| count.saturating_sub(1),
            () if call.is(3, "FAIL") => |count| count,
            () if call.is(3, "FATAL") => |_| i64::MAX.cast_unsigned(),
            () => return Err(CommandError::Other("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let (mut listed, mut deliveries, mut forces, mut at) = (None, None, false, 4);
        while at < call.len() {
            let has_value = at + 1 < call.len();
            if has_value && call.is(at, "IDS") {
                let range = ids::counted(
                    call,
                    at + 1,
                    "ERR numids must be a positive integer",
                    "ERR number of IDs doesn't match numids",
                )?;
                at = range.end;
                listed = Some(range);
            } else if has_value && call.is(at, "RETRYCOUNT") {
                let negative = "ERR Invalid RETRYCOUNT value, must be >= 0";
                deliveries = Some(unsigned_or(call, at + 1, negative)?);
                at += 2;
            } else if call.is(at, "FORCE") {
                forces = true;
                at += 1;
            } else {
                let option = shown(call.arg(at));
                return Err(CommandError::Detailed(format!(
                    "ERR Unrecognized XNACK option '{option}'"
                )));
            }
        }
        let listed = listed.ok_or(CommandError::Other("ERR syntax error, expected IDS keyword"))?;
        let ids = listed.map(|at| ids::exact(call.arg(at))).collect::<Result<_, _>>()?;
        Ok(Release { ids, recount, deliveries, forces })
    }
}

fn xnack(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (key, group) = (call.key(1), call.arg(2));
    if call.txn.peek_stream(&key)?.and_then(|stream| stream.group(group)).is_none() {
        return Err(no_key_or_group(key.bytes(), group));
    }
    let release = Release::parse(call)?;
    call.txn.check_stream_room(release.ids.len() as u64, group.len())?;
    let mut stream = call.txn.edit_stream(&key)?;
    let mut count = 0;
    for id in release.ids {
        let before = match stream.view().group(group).and_then(|group| group.pending(id)) {
            Some(pending) => pending.deliveries,
            None if release.forces && stream.view().entry(id).is_some() => 0,
            None => continue,
        };
        let deliveries = release.deliveries.unwrap_or((release.recount)(before));
        stream.put_pending(group, Pending { id, consumer: b"", delivered_ms: 0, deliveries });
        count += 1;
    }
    call.out.integer(count);
    Ok(())
}
