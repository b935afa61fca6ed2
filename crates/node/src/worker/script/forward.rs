//! Forwards scripts to the leader, or to the node that stores their keys.
//!
//! That node may never have seen the script, so a forwarded EVALSHA carries the source directly
//! after the 40 characters of the digest. It is not rewritten to EVAL, which the client's user may
//! be denied. The forwarding node also caches every source that passes through it.
//!
//! A digest that this node does not know is forwarded as it is, until a client flushes the cache
//! here. From then on it gets NOSCRIPT: a node that missed the flush may still have the script, and
//! other forwarding nodes bring it back.

use trefoil_commands::{CommandError, Group};
use trefoil_script::Sha;
use trefoil_wire::Args;

use crate::scripting::{FlushedBy, Lookup, Retention, parse_sha};
use crate::session::Session;
use crate::table::{Entry, OwnedArgs, TABLE};
use crate::worker::script::runtime::{Runtime, Target};
use crate::worker::{NOT_DONE, Worker};

const NO_SCRIPT: CommandError =
    CommandError::Other("NOSCRIPT No matching script. Please use EVAL.");

/// How long a forwarded FCALL waits for a library that is still being replicated.
const LIBRARY_WAIT_MS: u64 = 1_000;

impl Worker {
    /// Prepares a command that returned `Flow::Forward`. Returns its replacement, if it has one.
    pub fn attach_scripts(&mut self, session: &mut Session, args: Args<'_>) -> Option<OwnedArgs> {
        let is_relay = session.is_peer() && may_attach(session);
        let forwarded = session.freshness.as_mut()?.forwarded.as_mut()?;
        if let Some(queue) = &mut forwarded.queue
            && queue
                .calls()
                .any(|call| call.entry.unwrapped(call.args).0.spec.group == Group::Scripting)
        {
            queue.rewrite(|entry, args| self.attach_script(entry, args, is_relay));
        }
        self.attach_script(TABLE.meaning(session.names, args.name())?, args, is_relay)
    }

    fn attach_script(
        &mut self,
        entry: &Entry,
        call: Args<'_>,
        is_relay: bool,
    ) -> Option<OwnedArgs> {
        let (entry, args) = entry.unwrapped(call);
        if entry.full_name == "script|flush" {
            self.node.scripting.flush(if is_relay { FlushedBy::Peer } else { FlushedBy::Client });
        }
        let (source, retention) = match entry.script_lookup() {
            _ if entry.full_name == "script|load" => (args.get(2), Retention::UntilFlush),
            _ if !entry.runs_script() => return None,
            Lookup::Source => (args.get(1), Retention::Evictable),
            Lookup::Digest => {
                return self.append_source(call, call.len() - args.len() + 1, is_relay);
            }
            Lookup::FunctionName => return None,
        };
        // The node that runs the command reports any error.
        let _ = self
            .with_runtime(|worker, runtime| runtime.add_script(&worker.node, source, retention));
        None
    }

    /// Appends a script's source to its digest, which is the argument at `digest_at`. Only a
    /// relayed command may bring a source that this node does not know, because the next node loads
    /// it.
    fn append_source(&self, args: Args<'_>, digest_at: usize, is_relay: bool) -> Option<OwnedArgs> {
        let (digest, attached) = args.get(digest_at).split_at_checked(size_of::<Sha>())?;
        let cached = self.node.scripting.cache.get(&parse_sha(digest)?);
        let parts: [&[u8]; 2] = match &cached {
            Some(cached) if attached.is_empty() || *cached.script.source == *attached => {
                cached.touch();
                [digest, &cached.script.source]
            }
            None if attached.is_empty() && !self.node.scripting.was_flushed() => return None,
            _ if is_relay && !attached.is_empty() => return None,
            // The next node answers NOSCRIPT, in the order of the other replies.
            _ => [b"", b""],
        };
        let mut command = OwnedArgs::default();
        for (at, arg) in args.iter().enumerate() {
            command.push(&if at == digest_at { parts } else { [arg, b""] });
        }
        Some(command)
    }

    /// Resolves the first argument of EVALSHA, with or without an attached source.
    pub(super) fn find_by_digest(
        &self,
        runtime: &mut Runtime,
        session: &Session,
        argument: &[u8],
    ) -> Result<(Sha, Target), CommandError> {
        let (digest, source) = argument.split_at_checked(size_of::<Sha>()).ok_or(NO_SCRIPT)?;
        let sha = parse_sha(digest).ok_or(NO_SCRIPT)?;
        match runtime.script(&self.node, &sha)? {
            Some(script) if source.is_empty() || *script.cached.script.source == *source => {
                Ok((sha, script.target))
            }
            None if may_attach(session) && trefoil_script::sha1_hex(source) == sha => {
                runtime.add_script(&self.node, source, Retention::Evictable)
            }
            _ => Err(NO_SCRIPT),
        }
    }

    /// A forwarded FCALL can overtake the replication of a library that its client just loaded.
    pub(super) fn awaits_library(&mut self, session: &Session) -> bool {
        // Libraries reach other shards asynchronously, and cluster clients call those directly.
        if !(self.executor.is_partitioned() || session.is_homed())
            || !(session.is_peer() || self.executor.slots().table.is_some())
        {
            return false;
        }
        // One timer per worker is enough: it restarts after a pause in the calls that miss.
        let now_ms = self.now_ms();
        let misses = &mut self.scripts.function_misses_ms;
        if now_ms.abs_diff(misses.end) > LIBRARY_WAIT_MS {
            misses.start = now_ms;
        }
        misses.end = now_ms;
        let waits = now_ms.abs_diff(misses.start) < LIBRARY_WAIT_MS;
        if waits {
            self.router().retry_soon();
        }
        waits
    }
}

/// A script chooses its own error code. The forwarding node would take [`NOT_DONE`] to mean that
/// neither the script nor the commands after it ran, and could send them again.
pub(super) fn escape_refusal(session: &Session, error: CommandError) -> CommandError {
    if session.is_peer() && error.text().trim_start_matches('-').starts_with(NOT_DONE) {
        return CommandError::Detailed(format!("ERR {}", error.text()));
    }
    error
}

/// Any client can claim to be a peer, so that claim alone must not let it load code.
fn may_attach(session: &Session) -> bool {
    let load = OwnedArgs::of(["script", "load", ""]);
    let entry = TABLE.find_for(session.names, load.args()).and_then(|it| it.within(load.args()));
    let may_load = entry.is_some_and(|entry| session.login.allows(entry, load.args()));
    session.is_peer() && (session.login.is_delegated || may_load)
}
