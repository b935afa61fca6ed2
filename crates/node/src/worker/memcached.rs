//! The worker's part in serving memcached items: recache tokens, and a `set` that is refused.

use trefoil_commands::{Events, Traits};
use trefoil_store::KeyHash;
use trefoil_wire::resp::ReplyBuf;
use trefoil_wire::{Args, Span};

use super::dispatch::Command;
use super::executor::{Denial, Intent, Locks, Obstacle, Progress, Scope};
use super::{Flow, Prepared, Worker};
use crate::session::Session;
use crate::table::{OwnedArgs, TABLE};

impl Worker {
    /// Like [`Worker::deny`], for a data command. As in memcached, a `set` that finds no memory
    /// deletes the old item, so that clients do not keep reading an outdated value.
    #[cold]
    pub(super) fn deny_data(
        &mut self,
        session: &mut Session,
        Command { entry, args }: Command<'_>,
        denial: Denial,
        out: &mut ReplyBuf,
    ) -> Flow {
        if denial != Obstacle::OutOfMemory.into() || !entry.has(Traits::DELETES_IF_REFUSED) {
            return self.deny(entry, session, denial, out);
        }
        let admission = self.executor.admit(Intent::to_complete(entry, session.address.id));
        let permit = match admission.and_then(|it| self.executor.lock(it, Locks::Key)) {
            Ok(permit) => permit,
            Err(denial) => return self.deny(entry, session, denial, out),
        };
        session.history.has_used_data = true;
        let key = self.replica.keyspace.key(args.get(1));
        let (error, start) = (self.executor.error(Obstacle::OutOfMemory), out.position());
        let scope = Scope { session, out };
        // The transaction gets the error too, so that a forwarded command's reply is logged.
        let result =
            self.executor.transact(permit, Some(&key), scope, Events::default, |txn, _| {
                txn.delete(&key);
                Err::<Progress<()>, _>(error)
            });
        result.err().map_or(Flow::Continue, |error| self.fail(entry, session, &error, start, out))
    }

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
