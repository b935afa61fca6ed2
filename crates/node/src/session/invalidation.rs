//! Invalidation messages as RESP3 pushes and as RESP2 pub/sub messages.

use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

use crate::clients::Mark;
use crate::mail::Invalidation;
use crate::session::Session;

const CHANNEL: &[u8] = b"__redis__:invalidate";

impl Invalidation {
    /// Appends the messages to a connection's output, if its protocol can carry them.
    pub fn write(&self, session: &Session, out: &mut ReplyBuf) {
        let is_resp3 = session.protocol == Protocol::Resp3;
        // The Sentinel port accepts CLIENT TRACKING, but has no keys.
        if session.is_sentinel() || !is_resp3 && !session.record.is_marked(Mark::PUBSUB) {
            return;
        }
        let mut reply = Reply::new(out, session.protocol);
        let header: &[&[u8]] = if is_resp3 { &[b"invalidate"] } else { &[b"message", CHANNEL] };
        let begin = |reply: &mut Reply<'_>| {
            reply.push(header.len() + 1);
            header.iter().for_each(|word| reply.bulk(word));
        };
        match self {
            Invalidation::All => {
                begin(&mut reply);
                reply.null();
            }
            Invalidation::Keys(groups) => {
                for keys in groups {
                    begin(&mut reply);
                    reply.array(keys.len());
                    keys.iter().for_each(|key| reply.bulk(key));
                }
            }
            Invalidation::RedirectBroken(id) if is_resp3 => {
                reply.push(2);
                reply.bulk(b"tracking-redir-broken");
                reply.integer(id.cast_signed());
            }
            Invalidation::RedirectBroken(_) => {}
        }
    }
}
