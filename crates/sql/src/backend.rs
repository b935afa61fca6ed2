//! What the endpoint needs from a node: logins, and its replication status as plain data.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use trefoil_replica::feed::change_slots::SlotState;

/// The node behind the endpoint.
pub trait Backend: Send + Sync {
    /// The TLS configuration for a new connection. If there is one, plaintext is refused.
    fn tls(&self) -> Option<Arc<rustls::ServerConfig>>;

    /// Whether to ask this user for a password.
    fn needs_password(&self, user: &str) -> bool;

    /// Checks the client's address and credentials. `close` ends the connection from any thread.
    ///
    /// # Errors
    /// The client must not connect.
    fn log_in(
        &self,
        peer: SocketAddr,
        user: &str,
        password: &[u8],
        close: Box<dyn Fn() + Send + Sync>,
    ) -> Result<Box<dyn Login>, Denied>;
}

/// An authenticated connection's access to the node.
pub trait Login: Send {
    /// The name of the user that is logged in.
    fn user(&self) -> String;

    /// How long a query may run.
    fn time_limit(&self) -> Duration;

    /// Checks the user's current permissions and samples the node.
    ///
    /// # Errors
    /// The user may not see replication state.
    fn status(&mut self) -> Result<Status, Denied>;
}

/// Why a client is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Denied {
    /// The client is remote and the node has no password.
    #[error(
        "Trefoil is in protected mode: no password is set, so only local clients may connect; \
         set requirepass, or on a trusted network protected-mode no"
    )]
    ProtectedMode,
    /// The user is unknown or disabled, or the password is wrong.
    #[error("password authentication failed; the user for requirepass is \"default\"")]
    Password,
    /// The user lacks the permission.
    #[error("permission denied: this user cannot run REPLICATION LAG; grant +replication|lag")]
    Permission,
    /// The user no longer exists, or CLIENT KILL has ended the connection.
    #[error("this connection has been killed, or its user has been deleted")]
    Deleted,
}

/// A sample of a node's replication state. Positions are LSNs, and times are Unix milliseconds.
#[derive(Clone, Default, Debug)]
pub struct Status {
    /// When the sample was taken.
    pub now_ms: u64,
    /// Whether the node is anything but a leader.
    pub is_in_recovery: bool,
    /// The last record that readers see.
    pub applied: u64,
    /// The last record written to the local log.
    pub written: u64,
    /// The last record synced to the local disk.
    pub flushed: u64,
    /// The timestamp of the last record that readers see.
    pub applied_at_ms: Option<u64>,
    /// The followers and peers that receive this node's log, connected or not.
    pub replicas: Vec<Replica>,
    /// On a leader, the slots of the changes feed.
    pub logical_slots: Vec<LogicalSlot>,
    /// A follower's link to its leader.
    pub receiver: Option<Receiver>,
    /// Settings under their PostgreSQL names. None of them may be secret.
    pub settings: Vec<(&'static str, String)>,
}

/// A follower, another region or another leaderless node.
#[derive(Clone, Default, Debug)]
pub struct Replica {
    /// A stable number that stands in for the WAL sender's process id.
    pub id: u32,
    /// Its slot name, member name or node id.
    pub name: String,
    /// Its host and port for clients.
    pub address: Option<(String, u16)>,
    /// The state of its link, or `None` while it is disconnected.
    pub state: Option<ReplicaState>,
    /// Whether writes wait for it.
    pub sync_state: SyncState,
    /// The last record sent to it.
    pub sent: Option<u64>,
    /// The last record that it has written.
    pub written: Option<u64>,
    /// The last record that it has synced.
    pub flushed: Option<u64>,
    /// The last record that its readers see.
    pub applied: Option<u64>,
    /// The age of the oldest record that it has not written.
    pub write_lag_ms: Option<u64>,
    /// The age of the oldest record that it has not synced.
    pub flush_lag_ms: Option<u64>,
    /// How stale its readers' data may be.
    pub replay_lag_ms: Option<u64>,
    /// The estimated size of the log that it has not applied.
    pub lag_bytes: Option<u64>,
    /// When its last message arrived.
    pub reply_ms: Option<u64>,
    /// Whether the log still holds what it needs.
    pub slot: Slot,
}

/// The state of a link to a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaState {
    /// It receives a snapshot.
    Backup,
    /// It receives old records.
    Catchup,
    /// It receives records as they are written.
    Streaming,
}

/// How a replica's acknowledgements count.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum SyncState {
    /// No write waits for it.
    #[default]
    Async,
    /// Writes wait for some of several replicas.
    Quorum,
    /// Every write waits for it.
    Sync,
}

/// The state of the log that is retained for a replica.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Slot {
    /// It can resume from the log.
    #[default]
    Reserved,
    /// It needs a full copy of the data.
    Lost,
}

/// A slot of the changes feed.
#[derive(Clone, Debug)]
pub struct LogicalSlot {
    /// Its name.
    pub name: String,
    /// The last record that its consumer has acknowledged.
    pub confirmed: u64,
    /// Whether the log still holds what it needs.
    pub state: SlotState,
    /// The retention limit minus its lag, in bytes. It is negative beyond the limit.
    pub safe_bytes: i64,
}

/// A follower's link to its leader.
#[derive(Clone, Default, Debug)]
pub struct Receiver {
    /// Whether records are arriving.
    pub is_streaming: bool,
    /// The leader's host for clients.
    pub host: String,
    /// The leader's port for clients.
    pub port: u16,
    /// The epoch of the local log.
    pub epoch: u64,
    /// The last record that the leader is known to have.
    pub leader_end: u64,
    /// When the leader's last message arrived.
    pub received_ms: Option<u64>,
    /// The name under which the leader lists this node.
    pub slot_name: String,
}
