//! Encodes events in RESP.

use trefoil_commands::changes::{Detail, Operation};
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

/// The events of one batch.
pub(super) struct Events {
    buf: ReplyBuf,
    protocol: Protocol,
    pub(super) count: usize,
    /// The `tx`, `origin` and `time` of the next events.
    pub(super) tx: Vec<u8>,
    pub(super) origin: String,
    pub(super) time_ms: u64,
}

impl Events {
    pub(super) fn new(is_resp3: bool) -> Events {
        let mut buf = ReplyBuf::new();
        buf.allow(u64::MAX / 2);
        let protocol = if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        Events { buf, protocol, count: 0, tx: Vec::new(), origin: String::new(), time_ms: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.buf.len()
    }

    pub(super) fn put(
        &mut self,
        db: u8,
        key: Option<&[u8]>,
        cause: &str,
        operation: Operation<'_>,
    ) {
        let Operation { op, type_name, details } = operation;
        let optional = [("key", key), ("type", type_name.map(str::as_bytes))];
        let optional = optional.into_iter().filter_map(|(name, text)| Some((name, text?)));
        let mut reply = Reply::new(&mut self.buf, self.protocol);
        reply.map(6 + optional.clone().count() + details.len());
        let mut put = |name: &str, detail: Detail<'_>| {
            reply.bulk(name.as_bytes());
            match detail {
                Detail::Bytes(bytes) => reply.bulk(bytes),
                Detail::Number(number) => reply.integer(number as i64),
                Detail::List(list) => {
                    reply.array(list.len());
                    list.iter().for_each(|bytes| reply.bulk(bytes));
                }
            }
        };
        put("op", Detail::Bytes(op.as_bytes()));
        put("db", Detail::Number(db.into()));
        optional.for_each(|(name, text)| put(name, Detail::Bytes(text)));
        details.iter().for_each(|(name, detail)| put(name, *detail));
        put("cause", Detail::Bytes(cause.as_bytes()));
        put("origin", Detail::Bytes(self.origin.as_bytes()));
        put("time", Detail::Number(self.time_ms));
        put("tx", Detail::Bytes(&self.tx));
        self.count += 1;
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.buf.into_bytes()
    }
}
