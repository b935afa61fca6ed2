//! Bounds the bytes that each link handles in one turn, and decides which links are compressed.
//!
//! A window can hold 64 MiB. Those bytes belong in the network, not in a send buffer, and reading
//! them in one turn would hold up the acknowledgements of other followers.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_log::Disk;
use trefoil_replication::single_leader::LinkId;
use trefoil_wire::peer::{FrameReader, Message};

use super::link::{Inbound, Outbound};
use super::{Part, Peers};
use crate::peers::compression::expand;

/// The records or chunks that a link gets in one turn.
const TURN_BYTES: u64 = 512 << 10;
/// The same for a compressed link, whose bytes take longer to produce.
const COMPRESSED_TURN_BYTES: u64 = 128 << 10;
/// A link gets none while this many bytes wait for its socket.
const UNSENT_MAX: usize = 512 << 10;

/// The bytes that a link may queue now. `shift` scales the limits down for a simulation.
fn allowance(out: &Outbound, shift: u8) -> u64 {
    if out.is_closing() || out.data_backlog() >= UNSENT_MAX >> (shift / 2) {
        return 0;
    }
    (if out.compresses { COMPRESSED_TURN_BYTES } else { TURN_BYTES }) >> (shift / 2)
}

impl<D: Disk> Peers<D> {
    /// Renews each follower's allowance. It runs after the turn's acknowledgements are handled.
    pub(super) fn send_backlog(&mut self) {
        let Some(sender) = self.part.sender().filter(|_| self.change.is_none()) else { return };
        let replication = &self.replica.replication;
        let rate = self.replica.settings.replication.sync_bandwidth.load(Relaxed);
        sender.core.set_sync_bandwidth(rate, replication.is_blocked());
        let (shift, mut actions) = (replication.transfer_shift.load(Relaxed), Vec::new());
        for (&link, out) in &self.outbound {
            sender.core.allow(self.now_ms, link, allowance(out, shift), &mut actions);
        }
        self.drive_sender(|_, _, out| *out = actions);
    }

    /// When [`Peers::send_backlog`] has work that no socket event will announce.
    pub(super) fn backlog_deadline(&self) -> Option<u64> {
        let core = match &self.part {
            Part::Following(following) => &following.relay.as_ref()?.sender.core,
            _ => self.leader()?,
        };
        let shift = self.replica.replication.transfer_shift.load(Relaxed);
        let writable = self.outbound.iter().filter(|(_, out)| allowance(out, shift) > 0);
        Some(writable.filter_map(|(link, _)| core.next_send_ms(*link)).min()?.max(self.now_ms))
    }

    /// Whether `repl-compression` applies to the follower on this link.
    pub(super) fn compresses_for(&self, link: &Inbound) -> bool {
        let is_in_other_zone = || {
            let view = self.replica.control_plane.view()?;
            Some(view.state.location(link.peer?)? != view.state.location(view.own)?)
        };
        !link.dialled
            && self.replica.settings.replication.compresses().or_else(is_in_other_zone)
                == Some(true)
    }

    /// Follows changes of `repl-compression` and of the members' zones.
    pub(super) fn update_compression(&mut self) {
        for (link, inbound) in &self.inbound {
            let compresses = self.compresses_for(inbound);
            self.outbound.entry(*link).and_modify(|out| out.compresses = compresses);
        }
    }

    /// Handles each link's messages, for as long as `may_handle` accepts the next one.
    pub(super) fn read_links(&mut self, may_handle: &impl Fn(&FrameReader) -> bool) {
        let links: Vec<LinkId> = self.inbound.keys().copied().collect();
        for link in links {
            self.read_link(link, may_handle);
        }
    }

    fn read_link(&mut self, link: LinkId, may_handle: &impl Fn(&FrameReader) -> bool) {
        let Some(mut inbound) = self.inbound.remove(&link) else { return };
        let mut alive = self.greet(link, &mut inbound);
        while alive && inbound.handshake.is_none() && self.change.is_none() {
            if inbound.is_compressed && self.is_full() || !may_handle(&inbound.reader) {
                break;
            }
            let next = inbound.reader.next_message();
            inbound.incomplete = matches!(next, Ok(None));
            match next {
                Ok(None) => break,
                Ok(Some((fence, Message::Compressed { len, block }))) if inbound.dialled => {
                    inbound.is_compressed = true;
                    match expand(len, block, &mut Vec::new()) {
                        Some(message) => self.on_message(link, &fence, &message),
                        None => {
                            self.on_dial_failed("it sent a corrupt compressed message".into());
                            alive = false;
                        }
                    }
                }
                Ok(Some((fence, message))) => self.on_message(link, &fence, &message),
                Err(error) => {
                    tracing::warn!("dropped a peer link: {error}");
                    alive = false;
                }
            }
            alive &= self.outbound.get(&link).is_some_and(|out| !out.is_closing());
        }
        let is_partial = alive && inbound.incomplete && !inbound.reader.unread().is_empty();
        if std::mem::take(&mut inbound.has_news) && is_partial && self.change.is_none() {
            self.on_partial_message(link);
        }
        self.inbound.insert(link, inbound);
        if !alive {
            self.drop_link(link);
        }
    }

    /// Counts a part of a long message as a sign of life from the leader or the relay.
    fn on_partial_message(&mut self, link: LinkId) {
        let Part::Following(following) = &mut self.part else { return };
        let mut actions = Vec::new();
        if following.is_dialled(link)
            && following.core.on_partial_message(self.now_ms, &mut actions)
        {
            following.heard_ms = self.now_ms;
            if following.leader_node.is_none_or(|node| Some(node) == self.agreed.leader) {
                following.source.iter_mut().for_each(|it| it.useful_ms = Some(self.now_ms));
            }
            self.follow(None, |_, _, out| *out = actions);
        }
    }
}
