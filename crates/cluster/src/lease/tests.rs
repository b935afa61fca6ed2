//! Unit tests of both sides of the lease.

use trefoil_clock::{Epoch, Lsn, NodeId, Position, ShardId, SortedSet};

use super::{LeaseHolder, Voter, VoterView};
use crate::message::{Renew, Renewed};
use crate::raft::{Config, Quorum};

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

fn set(nodes: &[NodeId]) -> Quorum {
    Config::new(nodes.iter().copied().collect(), SortedSet::new()).quorum()
}

fn holder() -> LeaseHolder {
    LeaseHolder::new(A, ShardId(0), 7, 50, 350)
}

fn yes(renew: &Renew) -> Renewed {
    let Renew { shard, epoch, generation, id, sent_ms, .. } = *renew;
    Renewed { shard, epoch, generation, id, sent_ms }
}

#[test]
fn a_lease_counts_from_the_newest_request_that_a_majority_granted() {
    let mut holder = holder();
    holder.lead(1_000, Some(Epoch(4)), &set(&[A, B, C]));
    let first =
        holder.due_request(1_000, Position::default()).expect("the first request is due at once");
    assert!(holder.due_request(1_049, Position::default()).is_none());
    let second = holder.due_request(1_050, Position::default()).expect("50 ms later");
    holder.on_renewed(1_051, A, &yes(&second));
    assert_eq!(holder.until_ms(), 0, "one of three");
    holder.on_renewed(1_060, B, &yes(&first));
    assert_eq!(holder.until_ms(), 1_350, "the second newest of the answers counts");
    holder.on_renewed(1_070, C, &yes(&second));
    assert_eq!(holder.until_ms(), 1_400);
    holder.on_renewed(1_080, B, &yes(&first));
    holder.on_renewed(1_080, NodeId(9), &yes(&second));
    assert_eq!(holder.until_ms(), 1_400);
}

#[test]
fn responses_for_another_start_epoch_or_time_are_ignored() {
    let mut holder = holder();
    holder.lead(1_000, Some(Epoch(4)), &set(&[A, B, C]));
    let renew = holder.due_request(1_000, Position::default()).expect("a renewal is due");
    let right = yes(&renew);
    let wrong = [
        Renewed { generation: 6, ..right },
        Renewed { epoch: Epoch(3), ..right },
        Renewed { shard: ShardId(1), ..right },
        Renewed { id: right.id + 1, ..right },
        Renewed { sent_ms: 2_000, ..right },
    ];
    for renewed in &wrong {
        holder.on_renewed(1_001, A, renewed);
        holder.on_renewed(1_001, B, renewed);
    }
    assert_eq!(holder.until_ms(), 0);
}

#[test]
fn a_sole_voter_has_an_unlimited_lease_until_voters_are_added() {
    let mut holder = holder();
    holder.lead(1_000, Some(Epoch(4)), &set(&[A]));
    assert_eq!((holder.until_ms(), holder.deadline()), (u64::MAX, None));
    holder.lead(9_000, Some(Epoch(4)), &set(&[A, B]));
    assert_eq!((holder.until_ms(), holder.deadline()), (9_350, Some(9_000)));
    let renew = holder.due_request(9_000, Position::default()).expect("a renewal is due");
    holder.on_renewed(9_001, A, &yes(&renew));
    holder.lead(9_002, Some(Epoch(4)), &set(&[A, B, C]));
    holder.on_renewed(9_003, B, &yes(&renew));
    assert_eq!(holder.until_ms(), 9_350, "the question named other voters");
}

#[test]
fn a_resigned_lease_is_not_taken_again() {
    let mut holder = holder();
    holder.lead(1_000, Some(Epoch(4)), &set(&[A]));
    holder.resign(Epoch(4));
    assert_eq!(holder.until_ms(), 0);
    holder.lead(1_001, Some(Epoch(4)), &set(&[A]));
    assert_eq!(holder.until_ms(), 0);
    holder.lead(1_002, Some(Epoch(5)), &set(&[A]));
    assert_eq!(holder.until_ms(), u64::MAX);
}

#[test]
fn a_voter_with_a_revocation_in_its_log_does_not_respond() {
    let mut holder = holder();
    let voters = set(&[A, B, C]);
    holder.lead(1_000, Some(Epoch(4)), &voters);
    let end = Position { epoch: Epoch(4), lsn: Lsn(9) };
    let renew = holder.due_request(1_000, end).expect("a renewal is due");
    let knows = VoterView { own: B, voters: &voters, epoch: Epoch(4), revoked: Some(Epoch(3)) };
    let mut voter = Voter::default();
    voter.watch(500, Epoch(4), &voters);
    assert_eq!(voter.on_renew(700, &renew, knows), Some(yes(&renew)));
    assert_eq!((voter.failed_at_ms(0), voter.leader_end()), (700, end));
    let fewer = set(&[A, B]);
    let others = set(&[A, C, NodeId(4)]);
    let silent = [
        VoterView { revoked: Some(Epoch(4)), ..knows },
        VoterView { epoch: Epoch(5), ..knows },
        VoterView { voters: &fewer, ..knows },
        VoterView { voters: &others, ..knows },
        VoterView { own: NodeId(8), ..knows },
    ];
    for view in silent {
        assert_eq!(voter.on_renew(800, &renew, view), None, "{view:?}");
    }
    assert_eq!(voter.failed_at_ms(0), 700, "only a response counts as contact");
    // A voter may lag. An epoch that it does not know yet cannot be revoked in its log.
    let behind = VoterView { epoch: Epoch(3), ..knows };
    assert!(voter.on_renew(900, &renew, behind).is_some());
}

#[test]
fn a_lease_during_joint_consensus_needs_both_majorities() {
    let heir = NodeId(4);
    let config = Config::new([A, B, heir].into(), SortedSet::new());
    let voters = Config { outgoing: [A, B, C].into(), ..config }.quorum();
    for order in [[A, heir, C], [A, C, heir]] {
        let mut holder = holder();
        holder.lead(1_000, Some(Epoch(4)), &voters);
        let renew = holder.due_request(1_000, Position::default()).expect("a renewal is due");
        let leases = order.map(|own| {
            let view = VoterView { own, voters: &voters, epoch: Epoch(4), revoked: None };
            let renewed = Voter::default().on_renew(1_000, &renew, view).expect("it votes");
            holder.on_renewed(1_001, own, &renewed);
            holder.until_ms()
        });
        assert_eq!(leases, [0, 0, 1_350]);
    }
}
