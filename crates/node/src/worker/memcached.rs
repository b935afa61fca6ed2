//! The worker's part in serving memcached items: recache tokens.

use trefoil_store::KeyHash;
use trefoil_wire::resp::ReplyBuf;
use trefoil_wire::{Args, Span};

use super::{Flow, Prepared, Worker};
use crate::session::Session;
use crate::table::{OwnedArgs, TABLE};

impl Worker {
    /// Runs an MC.GET again as the write MC.CLAIM, with a write's admission and routing. Most
    /// `mg` requests need no token, and stay reads that any replica can serve.
    #[cold]
    pub(super) fn claim_recache_token(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        hash: Option<KeyHash>,
        out: &mut ReplyBuf,
    ) -> Flow {
        // `rename-command` may have disabled it.
        let mut name = OwnedArgs::default();
        name.push(&[b"mc.claim"]);
        let (claim, last) = (TABLE.find_for(session.names, name.args()), args.len() - 1);
        let needs_write = args.get(last) != b"W";
        if needs_write && claim.is_none() {
            return self.reject(session, "ERR unknown command 'mc.claim'", out);
        }
        if needs_write || claim.is_some_and(|it| session.login.allows(it, args)) {
            return self.dispatch(
                session,
                args,
                &Prepared { entry: claim, hash, db: session.db },
                out,
            );
        }
        // A user who may only read still gets a stale item. The inert flag L replaces W.
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        for word in args.iter().take(last).chain([&b"L"[..]]) {
            spans.push(Span { start: bytes.len() as u32, len: word.len() as u32 });
            bytes.extend_from_slice(word);
        }
        let args = Args::new(&bytes, &spans);
        let prepared = self.prepare(session, args);
        self.dispatch(session, args, &prepared, out)
    }
}
