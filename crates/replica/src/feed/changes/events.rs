//! Encodes events in RESP.

use std::sync::Arc;

use trefoil_clock::Lsn;
use trefoil_commands::changes::{Detail, LargeDetail, Operation, Streamed};
use trefoil_wire::resp::{Piece, Protocol, Reply, ReplyBuf};

use super::Encoded;

/// A buffer of this size becomes a piece of its own, because growing would copy it.
const BUFFER_BYTES_MAX: usize = 2 << 20;

/// The events of one batch.
pub(super) struct Events {
    /// The bytes before those in `buf`.
    done: Encoded,
    buf: ReplyBuf,
    protocol: Protocol,
    pub(super) count: usize,
    /// The fields of the current transaction. `tx` starts with the log's id, of this length.
    tx: String,
    log_len: usize,
    origin: String,
    time_ms: u64,
    /// The encoded fields from `cause` to the name `tx`, which most events share with the one
    /// before, and that cause, which is empty once the others have changed.
    trailer: (Vec<u8>, &'static str),
}

impl Events {
    /// Starts a batch from the log with this id.
    pub(super) fn new(log: u32, is_resp3: bool) -> Events {
        let (done, buf) = Default::default();
        let protocol = if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let (tx, origin, trailer) = (format!("{log}-"), format!("shard-{log}"), Default::default());
        Events { done, buf, protocol, count: 0, log_len: tx.len(), tx, origin, time_ms: 0, trailer }
    }

    pub(super) fn len(&self) -> usize {
        self.done.size() + self.buf.len()
    }

    /// Starts a transaction. `member` is its origin in the merging modes.
    pub(super) fn begin_tx(&mut self, lsn: Lsn, member: Option<&str>, time_ms: u64) {
        self.tx.truncate(self.log_len);
        self.tx.push_str(itoa::Buffer::new().format(lsn.0));
        if let Some(member) = member.filter(|member| *member != self.origin) {
            member.clone_into(&mut self.origin);
            self.trailer.1 = "";
        }
        if std::mem::replace(&mut self.time_ms, time_ms) != time_ms {
            self.trailer.1 = "";
        }
    }

    pub(super) fn put(
        &mut self,
        db: u8,
        key: Option<&[u8]>,
        cause: &'static str,
        Operation { op, type_name, details }: Operation<'_>,
    ) {
        self.begin_event(db, key, cause, op, type_name, details.len());
        for (name, detail) in details {
            self.reply().bulk(name.as_bytes());
            match *detail {
                Detail::Bytes(bytes) => self.bulk(bytes),
                Detail::Number(number) => self.reply().integer(number as i64),
                Detail::List(list) => {
                    self.reply().array(list.len());
                    list.iter().for_each(|bytes| self.bulk(bytes));
                }
            }
        }
        self.end_event();
    }

    /// Like [`Events::put`], but leaves the parts to be encoded when they are sent.
    pub(super) fn put_streamed(
        &mut self,
        db: u8,
        key: &Arc<[u8]>,
        cause: &'static str,
        streamed: Streamed,
    ) {
        match streamed {
            Streamed::Large(op, kind, details) => {
                self.begin_event(db, Some(key), cause, op, Some(kind.name()), details.len());
                for (name, detail) in details {
                    self.reply().bulk(name.as_bytes());
                    self.put_large(detail);
                }
                self.end_event();
            }
            Streamed::Small(part) => {
                let (empty, key) = (self.fork(), Arc::clone(key));
                let (count, piece) = measured(move || {
                    let mut events = empty.fork();
                    part(&mut |operation| events.put(db, Some(&key), cause, operation));
                    (events.count, events.finish().into_bytes())
                });
                self.count += count;
                self.put_piece(piece);
            }
        }
    }

    fn put_large(&mut self, detail: LargeDetail) {
        match detail {
            LargeDetail::Number(number) => self.reply().integer(number as i64),
            LargeDetail::Bytes(bytes) => {
                self.buf.extend(format!("${}\r\n", bytes.len()).as_bytes());
                self.put_piece(Piece::shared(bytes));
                self.buf.extend(b"\r\n");
            }
            LargeDetail::List(parts) => {
                let protocol = self.protocol;
                let parts = parts.into_iter().map(|part| {
                    measured(move || {
                        let (mut count, mut buf) = (0, ReplyBuf::new());
                        part(&mut |word| {
                            Reply::new(&mut buf, protocol).bulk(word);
                            count += 1;
                        });
                        (count, buf.into_bytes())
                    })
                });
                let parts: Vec<_> = parts.collect();
                self.reply().array(parts.iter().map(|(count, _)| count).sum());
                parts.into_iter().for_each(|(_, piece)| self.put_piece(piece));
            }
        }
    }

    /// Encodes the fields that precede an operation's own, whose number is `details`.
    fn begin_event(
        &mut self,
        db: u8,
        key: Option<&[u8]>,
        cause: &'static str,
        op: &str,
        type_name: Option<&str>,
        details: usize,
    ) {
        if self.trailer.1 != cause {
            self.trailer = (self.encode_trailer(cause), cause);
        }
        let optional = usize::from(key.is_some()) + usize::from(type_name.is_some());
        self.reply().map(6 + optional + details);
        self.after(b"$2\r\nop\r\n").bulk(op.as_bytes());
        self.after(b"$2\r\ndb\r\n").integer(db.into());
        if let Some(key) = key {
            self.after(b"$3\r\nkey\r\n").bulk(key);
        }
        if let Some(type_name) = type_name {
            self.after(b"$4\r\ntype\r\n").bulk(type_name.as_bytes());
        }
    }

    fn end_event(&mut self) {
        self.buf.extend(&self.trailer.0);
        Reply::new(&mut self.buf, self.protocol).bulk(self.tx.as_bytes());
        self.count += 1;
    }

    fn bulk(&mut self, bytes: &[u8]) {
        self.reply().bulk(bytes);
        if self.buf.len() >= BUFFER_BYTES_MAX {
            self.end_buffer();
        }
    }

    fn put_piece(&mut self, piece: Piece) {
        self.end_buffer();
        self.done.push(piece);
    }

    fn end_buffer(&mut self) {
        if !self.buf.is_empty() {
            self.done.push(Piece::shared(Arc::new(std::mem::take(&mut self.buf).into_bytes())));
        }
    }

    /// An empty batch in the same transaction.
    fn fork(&self) -> Events {
        let (done, buf, trailer) = Default::default();
        let (tx, origin) = (self.tx.clone(), self.origin.clone());
        Events { done, buf, count: 0, tx, origin, trailer, ..*self }
    }

    pub(super) fn finish(mut self) -> Encoded {
        self.end_buffer();
        self.done
    }

    fn reply(&mut self) -> Reply<'_> {
        Reply::new(&mut self.buf, self.protocol)
    }

    /// Appends a field's encoded name.
    #[inline]
    fn after(&mut self, name: &[u8]) -> Reply<'_> {
        self.buf.extend(name);
        self.reply()
    }

    fn encode_trailer(&self, cause: &str) -> Vec<u8> {
        let mut buf = ReplyBuf::new();
        let mut reply = Reply::new(&mut buf, self.protocol);
        for text in ["cause", cause, "origin", &self.origin, "time"] {
            reply.bulk(text.as_bytes());
        }
        reply.integer(self.time_ms as i64);
        reply.bulk(b"tx");
        buf.into_bytes()
    }
}

/// Runs `encode` for its number of items and its length, which RESP needs in advance. Returns that
/// number, and a piece that runs it again.
fn measured(encode: impl Fn() -> (usize, Vec<u8>) + Send + 'static) -> (usize, Piece) {
    let (count, bytes) = encode();
    (count, Piece::lazy(bytes.len(), move || encode().1))
}
