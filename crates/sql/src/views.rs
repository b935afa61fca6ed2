//! The views: their columns, and their rows for one sample of the node.

use rusqlite::types::Value;
use trefoil_replica::feed::change_slots::SlotState;

use crate::backend::{LogicalSlot, Replica, ReplicaState, Slot, Status, SyncState};
use crate::types::Type::{self, Bool, Int, Interval, Lsn, Text, Timestamp};

const DATABASE: &str = "trefoil";

/// Everything that one statement can see.
pub(crate) struct Sample {
    pub(crate) status: Status,
    /// The node's and the session's settings.
    pub(crate) settings: Vec<(&'static str, String)>,
}

pub(crate) struct View {
    pub(crate) name: &'static str,
    pub(crate) columns: &'static [(&'static str, Type)],
    pub(crate) rows: fn(&Sample) -> Vec<Vec<Value>>,
}

pub(crate) const VIEWS: [View; 4] = [STAT_REPLICATION, SLOTS, WAL_RECEIVER, SETTINGS];

const STAT_REPLICATION: View = View {
    name: "pg_stat_replication",
    columns: &[
        ("pid", Int),
        ("usesysid", Int),
        ("usename", Text),
        ("application_name", Text),
        ("client_addr", Text),
        ("client_hostname", Text),
        ("client_port", Int),
        ("backend_start", Timestamp),
        ("backend_xmin", Int),
        ("state", Text),
        ("sent_lsn", Lsn),
        ("write_lsn", Lsn),
        ("flush_lsn", Lsn),
        ("replay_lsn", Lsn),
        ("write_lag", Interval),
        ("flush_lag", Interval),
        ("replay_lag", Interval),
        ("sync_priority", Int),
        ("sync_state", Text),
        ("reply_time", Timestamp),
        ("lag_bytes", Int),
    ],
    rows: |sample| sample.status.replicas.iter().filter_map(sender_row).collect(),
};

fn sender_row(replica: &Replica) -> Option<Vec<Value>> {
    let state = match replica.state? {
        ReplicaState::Backup => "backup",
        ReplicaState::Catchup => "catchup",
        ReplicaState::Streaming => "streaming",
    };
    let (priority, sync_state) = match replica.sync_state {
        SyncState::Async => (0, "async"),
        SyncState::Quorum => (1, "quorum"),
        SyncState::Sync => (1, "sync"),
    };
    let (host, port) = replica.address.clone().unzip();
    Some(vec![
        replica.id.into(),
        Value::Null,
        Value::Null,
        text(&replica.name),
        host.into(),
        Value::Null,
        port.into(),
        Value::Null,
        Value::Null,
        text(state),
        number(replica.sent),
        number(replica.written),
        number(replica.flushed),
        number(replica.applied),
        seconds(replica.write_lag_ms),
        seconds(replica.flush_lag_ms),
        seconds(replica.replay_lag_ms),
        Value::Integer(priority),
        text(sync_state),
        seconds(replica.reply_ms),
        number(replica.lag_bytes),
    ])
}

const SLOTS: View = View {
    name: "pg_replication_slots",
    columns: &[
        ("slot_name", Text),
        ("plugin", Text),
        ("slot_type", Text),
        ("datoid", Int),
        ("database", Text),
        ("temporary", Bool),
        ("active", Bool),
        ("active_pid", Int),
        ("xmin", Int),
        ("catalog_xmin", Int),
        ("restart_lsn", Lsn),
        ("confirmed_flush_lsn", Lsn),
        ("wal_status", Text),
        ("safe_wal_size", Int),
        ("two_phase", Bool),
    ],
    rows: |Sample { status, .. }| {
        let physical = status.replicas.iter().map(slot_row);
        physical.chain(status.logical_slots.iter().map(logical_slot_row)).collect()
    },
};

fn slot_row(replica: &Replica) -> Vec<Value> {
    let (restart, status) = match replica.slot {
        Slot::Reserved => (replica.flushed, "reserved"),
        Slot::Lost => (None, "lost"),
    };
    vec![
        text(&replica.name),
        Value::Null,
        text("physical"),
        Value::Null,
        Value::Null,
        false.into(),
        replica.state.is_some().into(),
        replica.state.map(|_| replica.id).into(),
        Value::Null,
        Value::Null,
        number(restart),
        Value::Null,
        text(status),
        Value::Null,
        false.into(),
    ]
}

fn logical_slot_row(slot: &LogicalSlot) -> Vec<Value> {
    let is_retained = slot.state != SlotState::Lost;
    let status = match slot.state {
        SlotState::Ok | SlotState::Stalled => "reserved",
        SlotState::AtRisk if slot.safe_bytes >= 0 => "extended",
        SlotState::AtRisk => "unreserved",
        SlotState::Lost => "lost",
    };
    vec![
        text(&slot.name),
        text("changes"),
        text("logical"),
        Value::Null,
        text(DATABASE),
        false.into(),
        // No connection owns a slot: its consumer can read it on any node.
        Value::Null,
        Value::Null,
        Value::Null,
        Value::Null,
        number(is_retained.then_some(slot.confirmed)),
        number(Some(slot.confirmed)),
        text(status),
        is_retained.then_some(slot.safe_bytes).into(),
        false.into(),
    ]
}

const WAL_RECEIVER: View = View {
    name: "pg_stat_wal_receiver",
    columns: &[
        ("status", Text),
        ("written_lsn", Lsn),
        ("flushed_lsn", Lsn),
        ("received_tli", Int),
        ("last_msg_receipt_time", Timestamp),
        ("latest_end_lsn", Lsn),
        ("slot_name", Text),
        ("sender_host", Text),
        ("sender_port", Int),
    ],
    rows: |Sample { status, .. }| {
        Vec::from_iter(status.receiver.as_ref().map(|receiver| {
            vec![
                text(if receiver.is_streaming { "streaming" } else { "starting" }),
                number(Some(status.written)),
                number(Some(status.flushed)),
                number(Some(receiver.epoch)),
                seconds(receiver.received_ms),
                number(Some(receiver.leader_end)),
                text(&receiver.slot_name),
                text(&receiver.host),
                receiver.port.into(),
            ]
        }))
    },
};

const SETTINGS: View = View {
    name: "pg_settings",
    columns: &[("name", Text), ("setting", Text)],
    rows: |sample| sample.settings.iter().map(|(name, it)| vec![text(name), text(it)]).collect(),
};

/// One row, whose columns are the results of the functions without arguments.
pub(crate) const FUNCTIONS: View = View {
    name: "function_results",
    columns: &[
        ("now", Timestamp),
        ("pg_is_in_recovery", Bool),
        ("pg_current_wal_insert_lsn", Lsn),
        ("pg_current_wal_lsn", Lsn),
        ("pg_current_wal_flush_lsn", Lsn),
        ("pg_last_wal_receive_lsn", Lsn),
        ("pg_last_wal_replay_lsn", Lsn),
        ("pg_last_xact_replay_timestamp", Timestamp),
        ("pg_is_wal_replay_paused", Bool),
        ("version", Text),
        ("current_schema", Text),
        ("current_database", Text),
        ("current_user", Text),
    ],
    rows: |sample| vec![function_row(sample)],
};

fn function_row(Sample { status, settings }: &Sample) -> Vec<Value> {
    let on_leader = |lsn| number((!status.is_in_recovery).then_some(lsn));
    let on_follower = |lsn| number(status.is_in_recovery.then_some(lsn));
    let setting = |name| settings.iter().find(|it| it.0 == name).map_or("", |it| &it.1);
    vec![
        seconds(Some(status.now_ms)),
        status.is_in_recovery.into(),
        on_leader(status.applied.max(status.written)),
        on_leader(status.written),
        on_leader(status.flushed),
        on_follower(status.written),
        on_follower(status.applied),
        seconds(status.applied_at_ms.filter(|_| status.is_in_recovery)),
        false.into(),
        format!("PostgreSQL {}", setting("server_version")).into(),
        text("pg_catalog"),
        text(DATABASE),
        text(setting("session_authorization")),
    ]
}

fn text(text: &str) -> Value {
    Value::Text(text.to_owned())
}

fn number(number: Option<u64>) -> Value {
    number.and_then(|number| i64::try_from(number).ok()).into()
}

fn seconds(ms: Option<u64>) -> Value {
    ms.map(|ms| ms as f64 / 1e3).into()
}
