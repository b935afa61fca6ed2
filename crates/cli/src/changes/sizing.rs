//! Keeps the body of a webhook request within a number of bytes.
//!
//! Only the server can make a cursor, so a reply that is too large is read again with a lower
//! COUNT. Even with COUNT 1, a reply can hold a transaction from each shard, or all keys of a hash
//! slot. If the webhook refuses such a reply, it gets it in parts, which have no position of their
//! own.

use std::time::{Duration, Instant};

use trefoil_status::record::Record;
use trefoil_wire::resp::client::Value;

use super::lines;
use super::signature::fingerprint;

/// Half of the default `client_max_body_size` of nginx.
pub(super) const BYTES_DEFAULT: u32 = 512 << 10;
/// A status 413 lowers the limit for this long, because the receiver may be reconfigured.
const LOWERED_FOR: Duration = Duration::from_secs(600);
/// No cursor contains this character.
const PART_MARK: char = '~';

/// Chooses the COUNT of each read from the size of the previous reply.
pub(super) struct Sizing {
    pub(super) count: usize,
    count_max: usize,
    bytes_max: usize,
    /// Half of the last refused body, and the time of that refusal.
    lowered: Option<(usize, Instant)>,
}

impl Sizing {
    pub(super) fn new(count_max: usize, bytes_max: usize) -> Sizing {
        Sizing { count: count_max, count_max, bytes_max, lowered: None }
    }

    /// The largest body that should be sent now.
    pub(super) fn limit(&self) -> usize {
        let lowered = self.lowered.filter(|(_, since)| since.elapsed() < LOWERED_FOR);
        lowered.map_or(self.bytes_max, |(bytes, _)| bytes)
    }

    /// Aims a tenth below the limit, so that few replies have to be read again.
    pub(super) fn on_accepted(&mut self, events: usize, bytes: usize) {
        let fitting = (self.limit() / 10 * 9).saturating_mul(events) / bytes;
        self.count = fitting.clamp(1, self.count_max);
    }

    pub(super) fn on_too_large(&mut self, bytes: usize) {
        self.lowered = Some((self.limit().min(bytes / 2), Instant::now()));
    }

    /// Lowers the count, after these events have made a body of `bytes`. Returns false if another
    /// read cannot give fewer.
    pub(super) fn shrink(&mut self, events: &[Value], mut bytes: usize) -> bool {
        if self.count == 1 || halves(events).is_none() {
            return false;
        }
        let (mut fitting, limit) = (events.len(), self.limit());
        for unit in events.chunk_by(belong_together).rev() {
            if bytes <= limit {
                break;
            }
            bytes = bytes.saturating_sub(lines::format(unit, None).len());
            fitting -= unit.len();
        }
        self.count = if fitting < self.count { fitting.max(1) } else { self.count / 2 };
        true
    }
}

/// Whether two adjacent events are of one transaction or, in a snapshot, of one key.
fn belong_together(first: &Value, second: &Value) -> bool {
    let (first, second) = (Record::new(first), Record::new(second));
    let same = |field| first.get(field) == second.get(field);
    let is_snapshot = [first, second].iter().any(|it| it.text("cause") == "snapshot");
    same("tx") && (!is_snapshot || (same("db") && same("key")))
}

/// Divides events between two transactions. Returns `None` if there is only one.
pub(super) fn halves(events: &[Value]) -> Option<(&[Value], &[Value])> {
    let units = || events.chunk_by(belong_together);
    let middle: usize = units().take(units().count() / 2).map(<[Value]>::len).sum();
    (middle > 0).then(|| events.split_at(middle))
}

/// The cursor of a part before the last, in the reply that was read from `start`. It is unique,
/// because a receiver may take a repeated cursor for a retry.
pub(super) fn part_cursor(start: &str, events: &[Value]) -> String {
    format!("{start}{PART_MARK}{}", fingerprint(&lines::format(events, None)))
}

/// The server's cursor from which to resume after a batch or a part.
pub(super) fn position(cursor: &str) -> &str {
    cursor.split_once(PART_MARK).map_or(cursor, |(start, _)| start)
}
