//! The routing decisions that hold for all commands that were read together.
//!
//! Each is made for the first command that needs it, and so after all of them have arrived, as a
//! lease check requires. All are dropped when a term ends, and when another thread may have held
//! the exclusive gate. Other changes can overtake them, because a reply still waits for its quorum,
//! its term and its lease.

use trefoil_clock::{SHARDS, Shards};
use trefoil_config::settings::Quorums;
use trefoil_replica::Replica;
use trefoil_replication::leaderless::{PrimaryRoute, Term, Unavailable, Watermarks};
use trefoil_store::crdt::Terms;

use super::conditional::Ordered;

/// The decisions for the current batch of commands. Outside a batch, none is kept.
pub(in crate::worker) struct Clearance {
    is_open: bool,
    /// The worker's entries into the gate and the node's step-downs, when it made the decisions.
    made_at: (u32, u64),
    decided: Decided,
    /// By partition, the term of [`Decided::led`], and whether it was for a client's own command.
    terms: [Option<(Term, bool)>; SHARDS as usize + 1],
}

#[derive(Default)]
struct Decided {
    /// Whether the node serves reads, and writes.
    serves: [Option<bool>; 2],
    /// The writes that need a primary.
    ordered: Option<Ordered>,
    /// The lease clock.
    steady_ms: Option<u64>,
    /// For reads and for writes: quorums, and partitions in which they can be formed.
    reachable: [Option<(Quorums, Shards)>; 2],
    /// The partitions on which leases are no longer granted.
    written: Shards,
    /// A read quorum, the partitions that have leases for it, and those that may lack one.
    leases: (u8, Shards, Shards),
    /// A read quorum, and the newest barrier that it has answered in some partitions.
    answered: (u8, Shards, u64),
    /// The lowest partition of each set of which this node is the primary.
    led: Shards,
    won: Option<Terms>,
}

impl Default for Clearance {
    fn default() -> Clearance {
        Clearance { is_open: false, made_at: (0, 0), decided: Decided::default(), terms: [None; _] }
    }
}

impl Clearance {
    /// Begins or ends a batch.
    pub(in crate::worker) fn set_open(&mut self, is_open: bool) {
        self.is_open = is_open;
        self.forget();
    }

    /// Drops the decisions, after a command that may have changed their inputs.
    pub(in crate::worker) fn forget(&mut self) {
        self.decided = Decided::default();
    }

    /// Drops the decisions if either count has changed. It is called before a command is routed.
    #[inline]
    pub(in crate::worker) fn revalidate(&mut self, gate_entries: u32, step_downs: u64) {
        let now = (gate_entries, step_downs);
        if std::mem::replace(&mut self.made_at, now) != now {
            self.forget();
        }
    }

    #[inline]
    fn decided(&mut self) -> &mut Decided {
        if !self.is_open {
            self.forget();
        }
        &mut self.decided
    }

    /// Whether the node has no reason to refuse or delay a command.
    #[inline]
    pub(super) fn serves(&mut self, replica: &Replica, is_write: bool) -> bool {
        *self.decided().serves[usize::from(is_write)].get_or_insert_with(|| {
            !replica.vitals.is_decommissioned()
                && !replica.merging.may_refuse(replica, is_write)
                && replica.control_plane.lease.expired_for_ms().is_none()
                && !replica.replication.is_blocked()
        })
    }

    /// The writes that need a primary, if their session has majority quorums.
    #[inline]
    pub(super) fn ordered(&mut self, replica: &Replica) -> Ordered {
        *self.decided().ordered.get_or_insert_with(|| {
            if replica.merging.orders_all_writes(replica) {
                Ordered::All
            } else {
                Ordered::Conditional
            }
        })
    }

    /// [`Watermarks::unavailable`]. The second miss decides for all partitions at once.
    #[inline]
    pub(super) fn unavailable(
        &mut self,
        marks: &Watermarks,
        (needed, is_write): (Quorums, bool),
        partitions: Shards,
    ) -> Option<Unavailable> {
        let slot = &mut self.decided().reachable[usize::from(is_write)];
        let known = slot.filter(|(quorums, _)| *quorums == needed).map(|(_, known)| known);
        if known.is_some_and(|known| known.includes(partitions)) {
            return None;
        }
        let all = marks.served().with(partitions);
        if known.is_some_and(|known| known.len() == 1) && marks.unavailable(needed, all).is_none() {
            *slot = Some((needed, all));
            return None;
        }
        let lack = marks.unavailable(needed, partitions);
        if lack.is_none() {
            *slot = Some((needed, known.unwrap_or_default().with(partitions)));
        }
        lack
    }

    #[inline]
    fn steady_ms(&mut self, replica: &Replica) -> u64 {
        *self.decided().steady_ms.get_or_insert_with(|| replica.control_plane.lease.now_ms())
    }

    /// [`Watermarks::on_write`].
    #[inline]
    pub(super) fn on_write(&mut self, replica: &Replica, partitions: Shards) {
        if !self.decided().written.includes(partitions) {
            replica.merging.quorum_marks().on_write(partitions, self.steady_ms(replica));
            self.decided.written = self.decided.written.with(partitions);
        }
    }

    /// Whether leases spare a read its barrier. `renew` is called if they are about to expire.
    #[inline]
    pub(super) fn is_leased(
        &mut self,
        replica: &Replica,
        (reads, partitions): (u8, Shards),
        renew: impl FnOnce(),
    ) -> bool {
        let (known, mut leased, mut unleased) = self.decided().leases;
        if known != reads {
            leased = Shards::NONE;
            unleased = Shards::NONE;
        } else if !partitions.is_empty() && leased.includes(partitions) {
            return true;
        } else if !unleased.among(partitions).is_empty() {
            return false;
        }
        let (marks, steady_ms) = (replica.merging.quorum_marks(), self.steady_ms(replica));
        let is_leased = marks.is_leased(reads.into(), partitions, steady_ms);
        if is_leased {
            leased = leased.with(partitions);
            marks.is_lease_expiring(partitions, steady_ms).then(renew);
        } else {
            unleased = unleased.with(partitions);
        }
        self.decided.leases = (reads, leased, unleased);
        is_leased
    }

    /// Whether a read quorum has answered `barrier` in `partitions`, which are within its `scope`.
    #[inline]
    pub(super) fn has_answer(
        &mut self,
        marks: &Watermarks,
        (reads, partitions): (u8, Shards),
        (barrier, scope): (u64, Shards),
    ) -> bool {
        let known = &mut self.decided().answered;
        if known.0 != reads || !known.1.includes(partitions) {
            *known = (reads, scope, marks.answered(reads.into(), scope));
        }
        known.2 >= barrier || marks.answered(reads.into(), partitions) >= barrier
    }

    /// The term in which this node has run a command of this batch on `partitions`. `is_first` says
    /// that no other member has routed the current one.
    #[inline]
    pub(super) fn term(&mut self, partitions: Shards, is_first: bool) -> Option<Term> {
        let lowest = partitions.iter().next().filter(|it| self.decided().led.has(*it))?;
        let (term, was_first) = self.terms[lowest.0 as usize]?;
        (term.shards == partitions && (was_first || !is_first)).then_some(term)
    }

    /// Finds the node that runs conditional commands on `partitions`.
    #[inline]
    pub(in crate::worker::route) fn route_conditional(
        &mut self,
        replica: &Replica,
        partitions: Shards,
        is_first: bool,
    ) -> PrimaryRoute {
        if let Some(term) = self.term(partitions, is_first) {
            return PrimaryRoute::Local(term);
        }
        let route = replica.merging.route_conditional(replica, partitions, is_first);
        if let (PrimaryRoute::Local(term), Some(lowest)) = (route, partitions.iter().next()) {
            self.terms[lowest.0 as usize] = Some((term, is_first));
            self.decided.led = self.decided.led.with(lowest.into());
            self.decided.won = None;
        }
        route
    }

    /// The terms that the writes of a conditional command carry.
    #[inline]
    pub(super) fn won_terms(&mut self, replica: &Replica) -> Terms {
        self.decided().won.get_or_insert_with(|| replica.merging.won_terms()).clone()
    }
}
