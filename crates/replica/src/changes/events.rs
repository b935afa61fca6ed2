//! Encodes events in RESP.

use trefoil_clock::Lsn;
use trefoil_commands::changes::{Detail, Operation};
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

/// The events of one batch.
pub(super) struct Events {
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
        let mut buf = ReplyBuf::new();
        buf.allow(u64::MAX / 2);
        let protocol = if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let (tx, origin, trailer) = (format!("{log}-"), format!("shard-{log}"), Default::default());
        Events { buf, protocol, count: 0, log_len: tx.len(), tx, origin, time_ms: 0, trailer }
    }

    pub(super) fn len(&self) -> usize {
        self.buf.len()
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
        if self.trailer.1 != cause {
            self.trailer = (self.encode_trailer(cause), cause);
        }
        let optional = usize::from(key.is_some()) + usize::from(type_name.is_some());
        self.reply().map(6 + optional + details.len());
        self.after(b"$2\r\nop\r\n").bulk(op.as_bytes());
        self.after(b"$2\r\ndb\r\n").integer(db.into());
        if let Some(key) = key {
            self.after(b"$3\r\nkey\r\n").bulk(key);
        }
        if let Some(type_name) = type_name {
            self.after(b"$4\r\ntype\r\n").bulk(type_name.as_bytes());
        }
        let mut reply = self.reply();
        for (name, detail) in details {
            reply.bulk(name.as_bytes());
            match *detail {
                Detail::Bytes(bytes) => reply.bulk(bytes),
                Detail::Number(number) => reply.integer(number as i64),
                Detail::List(list) => {
                    reply.array(list.len());
                    list.iter().for_each(|bytes| reply.bulk(bytes));
                }
            }
        }
        self.buf.extend(&self.trailer.0);
        Reply::new(&mut self.buf, self.protocol).bulk(self.tx.as_bytes());
        self.count += 1;
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.buf.into_bytes()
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
