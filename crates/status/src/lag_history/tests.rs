//! Sampling, recording and merging, with made-up nodes and times.

use serde_json::{Value as Json, json};
use trefoil_clock::{ClusterId, Epoch, Lsn, NodeId};
use trefoil_replica::single_leader::replication::{
    FollowerRow, FollowerState, LeaderLink, LinkState, Role,
};
use trefoil_replica::topology::Topology;
use trefoil_wire::resp::client::{Value, decode};

use super::series::Source::{self, Direct, Inferred};
use super::series::{SERIES_MAX, STEPS, Step};
use super::*;
use crate::cluster::Status;
use crate::node::{AckStatus, NodeStatus};

/// The start of a step.
const START_MS: u64 = 1_000_000_000;

fn sample(node: u128, source: Source, ms: u64, records: Option<u64>) -> Sample {
    Sample { node: NodeId(node), source, ms: Some(ms), records }
}

/// A history of node 1, with one sample for each of these seconds.
fn history(source: Source, seconds: impl IntoIterator<Item = (u64, u64)>) -> History {
    let mut history = History::default();
    for (second, ms) in seconds {
        history.record(START_MS + second * 1_000, &[sample(1, source, ms, None)]);
    }
    history
}

/// Node 1's merged lag in the last `count` steps before this second, which is in the last one.
fn merged(histories: &[&History], second: u64, count: usize) -> Json {
    let mut merged = Merged::new(START_MS + second * 1_000);
    for history in histories {
        let (message, _) = decode(&history.encode()).expect("RESP").expect("complete");
        merged.add(NodeId(9), &History::decode(&message).expect("a history"));
    }
    let all = json!(merged.finish(&Status::of([], 0)));
    all["nodes"][0]["lag-ms"].as_array().expect("a series")[STEPS - count..].into()
}

#[test]
fn a_spike_survives_and_a_gap_stays_a_gap() {
    let seconds = (0..10).chain(20..22).map(|second| (second, if second == 7 { 900 } else { 2 }));
    let history = history(Direct, seconds);
    assert_eq!(merged(&[&history], 25, 7), json!([null, 2, 900, null, null, 2, null]));
}

#[test]
fn only_the_last_hour_is_kept_and_memory_is_bounded() {
    let mut history = history(Direct, (0..8_000).map(|second| (second, second)));
    let series = history.series.values().next().expect("one series");
    assert_eq!((series.steps().count(), size_of::<Step>()), (STEPS, 12));
    assert_eq!(merged(&[&history], 7_999, STEPS)[0], 4_404);

    let crowd = |first| Vec::from_iter((first..first + 300).map(|it| sample(it, Direct, 0, None)));
    history.record(START_MS + 8_000_000, &crowd(1_000));
    assert_eq!(history.series.len(), SERIES_MAX);
    assert!(history.series.contains_key(&(NodeId(1), Direct)), "an active series is kept");
    history.record(START_MS + 8_020_000, &crowd(2_000));
    assert!(history.series.keys().all(|(node, _)| node.0 >= 2_000));
    history.record(START_MS + 12_000_000, &[]);
    assert_eq!(history, History::default());
}

#[test]
fn a_time_that_was_set_back_replaces_the_later_steps() {
    assert_eq!(
        merged(&[&history(Direct, [(0, 1), (20, 2), (6, 3)])], 20, 5),
        json!([1, 3, null, null, null])
    );
    assert_eq!(merged(&[&history(Direct, [(20, 2), (6, 3)])], 20, 4), json!([3, null, null, null]));
}

#[test]
fn inferred_lag_counts_only_where_a_node_recorded_too_little() {
    let own = history(Direct, (0..7).chain(15..16).map(|second| (second, 1)));
    let near = history(Inferred, (0..16).map(|second| (second, 100 * second)));
    let cut_off = history(Inferred, (0..16).map(|second| (second, 60_000)));
    assert_eq!(merged(&[&own, &near, &cut_off], 15, 4), json!([1, 900, 1_400, 1]));
    assert_eq!(merged(&[&cut_off, &near, &own], 15, 4), json!([1, 900, 1_400, 1]));
    let leader = history(Direct, [(2, 70)]);
    assert_eq!(merged(&[&leader, &own], 4, 1), json!([70]));
}

#[test]
fn the_encoding_is_fixed_and_damaged_series_are_skipped() {
    let row = [&[1][..], &[0; 15], &[1], &200_000u64.to_le_bytes(), &[8, 0, 0, 0, 0, 0, 0, 0, 1]];
    let (row, history) = (row.concat(), history(Inferred, [(0, 7)]));
    assert_eq!(history.encode(), [b"*1\r\n$34\r\n", &row[..], b"\r\n"].concat());
    let rows = [&row[..33], &row[..3], &[0xff; 34], &[0; 25 + 9 * (STEPS + 1)], &row[..]];
    assert_eq!(History::decode(&Value::Array(rows.map(Value::bulk).into())), Some(history));
    assert_eq!(History::decode(&Value::Integer(1)), None);
}

/// Node 1, as a follower without a leader.
fn observation(now_ms: u64) -> Observation {
    let status = NodeStatus {
        node: NodeId(1),
        cluster: ClusterId(1),
        epoch: Epoch(1),
        role: Role::Following,
        topology: Topology::default(),
        is_master: false,
        leader: None,
        followers: [].into(),
        acks: AckStatus::default(),
        merging: None,
        peers: Vec::new(),
    };
    Observation {
        now_ms,
        status,
        applied: Lsn(10),
        leader_lag_ms: Some(0),
        peer_nodes: Vec::new(),
        is_lease_expired: false,
        timeout_ms: 500,
    }
}

#[test]
fn a_follower_measures_its_backlog_and_its_leaders_silence() {
    let mut sampler = Sampler::default();
    assert_eq!(sampler.sample(&observation(500)), []);
    let mut follow = |now_ms, heard_ms, end, applied| {
        let mut seen = Observation { applied: Lsn(applied), ..observation(now_ms) };
        let (host, state, node) = ("h".into(), LinkState::Streaming, Some(NodeId(2)));
        let end = Lsn(end);
        seen.status.leader =
            Some(LeaderLink { host, port: 1, state, node, end, heard_ms, trouble: None });
        sampler.sample(&seen)
    };
    let leader = sample(2, Inferred, 0, Some(0));
    assert_eq!(follow(1_000, 950, 20, 15), [sample(1, Direct, 0, Some(5)), leader]);
    assert_eq!(follow(2_000, 1_950, 40, 35)[0], sample(1, Direct, 0, Some(5)));
    assert_eq!(follow(3_000, 2_950, 60, 36)[0], sample(1, Direct, 1_000, Some(24)));
    assert_eq!(follow(4_000, 2_950, 60, 60), [sample(1, Direct, 1_050, None)]);
    assert_eq!(sampler.sample(&observation(5_000)), [sample(1, Direct, 2_050, None)]);
}

#[test]
fn a_leader_measures_its_followers_until_its_lease_expires() {
    let mut sampler = Sampler::default();
    let mut lead = |now_ms, state, is_lease_expired| {
        let mut seen = Observation { is_lease_expired, ..observation(now_ms) };
        let row = trefoil_replica::single_leader::replication::testing::row(2);
        seen.status.followers = [FollowerRow { state, lag_ms: Some(300), ..row }].into();
        seen.status.role = Role::Leading;
        sampler.sample(&seen)
    };
    let own = sample(1, Direct, 0, Some(0));
    let (attached, detached) = (FollowerState::Streaming, FollowerState::Detached);
    assert_eq!(lead(1_000, attached, false), [own, sample(2, Direct, 300, Some(0))]);
    assert_eq!(lead(2_000, detached, false), [own, sample(2, Inferred, 1_300, Some(0))]);
    assert_eq!(lead(3_000, attached, true), [sample(1, Direct, 1_000, None)]);
}
