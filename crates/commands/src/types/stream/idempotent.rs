//! The IDMP and IDMPAUTO options of XADD: a producer's repeated message is added only once.
//!
//! The entry's id is kept like a reply of ONCE, in a key in the stream's slot.

use trefoil_store::stream::StreamId;
use trefoil_store::txn::{Deadline, Txn};
use trefoil_store::{Key, reservation};
use trefoil_wire::Args;

use crate::call::Call;
use crate::error::CommandError;
use crate::fingerprint::Fingerprint;
use crate::spec::{Arg, ArgKind};

const PRODUCER: Arg = Arg::required("pid", ArgKind::String);

pub(super) const OPTION: Arg = Arg::optional(
    "idmp",
    "",
    ArgKind::OneOf(&[
        Arg { token: "IDMPAUTO", ..PRODUCER },
        Arg::with_token(
            "idmp",
            "IDMP",
            ArgKind::Block(&[PRODUCER, Arg::required("iid", ArgKind::String)]),
        ),
    ]),
);

/// The identity of a message.
#[derive(Clone, Copy)]
pub(super) struct Message<'a> {
    producer: &'a [u8],
    /// `None` if the fields identify it.
    id: Option<&'a [u8]>,
}

impl<'a> Message<'a> {
    /// Parses the option at `at`, if there is one. Also returns the index after it.
    pub(super) fn parse(
        call: &Call<'a, '_>,
        at: usize,
    ) -> Result<Option<(Message<'a>, usize)>, CommandError> {
        let (id, end) = match call.len() - at {
            3.. if call.is(at, "IDMP") => (Some(call.arg(at + 2)), at + 3),
            2.. if call.is(at, "IDMPAUTO") => (None, at + 2),
            _ => return Ok(None),
        };
        let producer = call.arg(at + 1);
        if producer.is_empty() || id.is_some_and(<[u8]>::is_empty) {
            return Err(CommandError::Other("ERR syntax error, the ids of IDMP must not be empty"));
        }
        Ok(Some((Message { producer, id }, end)))
    }

    /// The key that holds the id of this message's entry. The order of `fields` does not matter.
    pub(super) fn reply_key(self, stream: &[u8], fields: Args<'_>) -> Vec<u8> {
        let of_fields;
        let id = if let Some(id) = self.id {
            id
        } else {
            let pair = |at| [fields.get(2 * at), fields.get(2 * at + 1)];
            let mut pairs: Vec<_> = (0..fields.len() / 2).map(pair).collect();
            pairs.sort_unstable();
            of_fields = Fingerprint::of(pairs.into_iter().flatten()).bytes();
            &of_fields
        };
        Fingerprint::of([b"xadd", stream, self.producer, id]).reply_key(stream)
    }
}

/// The id under which a message was added before, unless that was to a stream that has since been
/// deleted.
pub fn earlier_entry(txn: &mut Txn<'_>, stream: &Key<'_>, reply_key: &[u8]) -> Option<StreamId> {
    let key = txn.key(reply_key);
    let id = StreamId::from_bytes(txn.peek_string(&key).ok()??.bytes().try_into().ok()?);
    let stream = txn.peek_stream(stream).ok()??;
    let has_lost_entries = stream.counters().added > stream.len();
    (has_lost_entries || stream.entry(id).is_some()).then_some(id)
}

pub(super) fn duration_ms(txn: &Txn<'_>) -> u64 {
    txn.keyspace().encodings().stream_idmp_seconds() * 1_000
}

pub(super) fn remember(txn: &mut Txn<'_>, reply_key: &[u8], id: StreamId) {
    let deadline = txn.now_ms() + duration_ms(txn);
    txn.put(&txn.key(reply_key), id.to_bytes()[..].into(), Deadline::At(deadline));
    reservation::release(txn, reply_key);
}
