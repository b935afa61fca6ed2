//! Defects that the simulator's tests plant in production code, to show that its checkers detect
//! them.
//!
//! A defect applies to one thread, and only in builds with debug assertions. In a release build
//! [`is_planted`] is the constant `false`, so the defects are not compiled.

use std::cell::Cell;

macro_rules! defects {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A deliberate bug.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Defect {
            $($(#[$doc])* $name,)*
        }

        impl Defect {
            /// Every defect.
            pub const ALL: &[Defect] = &[$(Defect::$name),*];
        }
    };
}

defects! {
    /// A follower reports received records as synced.
    AckBeforeFlush,
    /// A leader answers a read before the data that it saw is committed.
    ReadPassesGate,
    /// A leader replies before its own log has the record.
    ReplyBeforeWrite,
    /// A follower that is given another leader keeps accepting the old leader's records.
    OldEpochAccepted,
    /// Two logs are matched by LSN alone, without their epochs.
    PreviousNotChecked,
    /// Two logs are matched by their epochs alone, without their records' timestamps.
    StampsNotCompared,
    /// A leader continues its epoch after a crash.
    OldEpochContinued,
    /// A snapshot becomes valid before the log is durable up to its end.
    SnapshotBeforeFlush,
    /// SESSION RESUME ignores the token's position.
    SessionForgotten,
    /// A follower's acknowledgements count before it is saved as a member.
    NonMemberCounts,
    /// A follower serves reads before it knows that its data is committed.
    ServesBeforeReady,
    /// Diverged records are truncated without being archived.
    CutWithoutArchive,
    /// A follower skips removals from lists.
    ListRemovalLost,
    /// A follower applies removals from lists twice.
    ListRemovalTwice,
    /// A follower skips writes of hash fields with a deadline.
    FieldDeadlineLost,
    /// A follower skips removals from sets.
    SetRemovalLost,
    /// A follower skips changes of scores.
    ScoreLost,
    /// A follower serves a linearizable read without asking for the leader's position.
    NoReadIndex,
    /// A leader acknowledges alone before its last follower has stopped being electable.
    AloneTooEarly,
    /// A leader replies without checking its lease.
    LeaseNotChecked,
    /// A node that cannot use its granted epoch starts the next one by itself.
    EpochMinted,
    /// A new electable set applies before Raft has committed it.
    ElectableEarly,
    /// The next epoch is granted before the old lease has expired.
    GrantWithoutWait,
    /// A leader counts its lease from a voter's response instead of its own request.
    LeaseFromAnswer,
    /// A forwarding link stays open however long it is silent.
    SilentLinkKept,
    /// One voter's report of a silent leader is enough for a revocation.
    OneVotersView,
    /// Reports from nodes that have not fenced the epoch count in an election.
    ReportUnfenced,
    /// Under `cross-zone`, an election may miss as many nodes as one zone has, from any zones.
    ZonesCounted,
    /// A new leader commits inherited records before its barrier.
    NoBarrier,
    /// Writes to the control log are not synced.
    VoteNotSynced,
    /// A node that was restored from an old copy of its directory keeps its vote.
    OldCopyTrusted,
    /// An asynchronous leader ignores `max-loss`.
    LossUnbounded,
    /// A node has the leader role until its replication driver has started.
    StartsAsLeader,
    /// The source of a migration keeps serving the slots while it sends the last writes.
    NoFreeze,
    /// The source serves the slots again before it knows the outcome.
    UnfreezeEarly,
    /// The target serves the slots before the migration is committed.
    ServeWhenSealed,
    /// The target answers the source without waiting for its own followers.
    ImportUnreplicated,
    /// A follower ignores new slot maps, and so leads with an old one.
    StaleSlotMap,
    /// A follower reads the slots of its shard before it has their data.
    ReadWithoutHoldings,
    /// Conditional commands run on any replica.
    NoPrimary,
    /// A primary counts acknowledgements from replicas that know of its successor.
    UnfencedPrimary,
    /// A write that a deposed primary made overrides the writes of its successor.
    DeposedWriteWins,
    /// A deposed primary's unconfirmed records are merged instead of being voided.
    DeposedRecordsApplied,
    /// A record that spans partitions is sent as one note for each partition.
    RecordSentInParts,
    /// A candidate begins its term although it has only a part of a record.
    BeginsOnHalfRecord,
    /// A candidate begins its term although it has a tainted key.
    BeginsWhileTainted,
    /// A candidate begins its term without the records of a majority.
    BeginsWithoutCatchingUp,
    /// Partitions that had one primary get different ones as soon as a node joins.
    SharedTermSplit,
    /// A lineage keeps an earlier one's records valid although its primary lacks them.
    MissingRecordStaysValid,
    /// Acknowledgements confirm records although their sender knows a later claim.
    LaterClaimIgnored,
    /// An earlier term's record is confirmed before a majority has the current lineage.
    ConfirmsWithoutLineage,
    /// A replica among five takes itself and a record's writer for a majority.
    ArrivalConfirmsAmongFive,
    /// A record that was skipped under an unconfirmed lineage becomes causally stable.
    SkippedRecordSettles,
    /// A replica applies a former primary's record while a successor is being elected.
    TakeoverNotAwaited,
    /// A replica with a tainted key counts in the majority that elects a primary.
    TaintedPeerElects,
    /// A replica with a tainted key confirms no record in any partition.
    TaintBlocksAll,
    /// A plain write that builds on a provisional record stands when that record is voided.
    DependentsNotVoided,
    /// A reply to a client with majority quorums does not wait for provisional records.
    ProvisionalRead,
    /// A ONCE beside a flush is not reserved, so a deposed primary's run adds to that of its retry.
    OnceMergedTwice,
    /// A new primary does not wait for its clock to reach its predecessor's.
    ClockLeadIgnored,
    /// A replica that may have lost records counts in quorums before it has caught up.
    LostRecordsIgnored,
    /// A follower runs or forwards commands without the connection's quorums.
    QuorumsNotForwarded,
    /// A proxy does not recover the commands that were in flight to another shard.
    ProxyLosesReplies,
    /// A leader does not log the replies to forwarded writes, so they look as if they had not run.
    ReplyNotLogged,
    /// A merge keeps the elements of a deleted document that were written concurrently with the
    /// delete.
    OrphansKept,
    /// A merged write is taken to have observed only the records that all replicas have.
    ObservesNothing,
    /// A merged write is taken to have observed all records that the receiver has.
    ObservesAll,
    /// A record is merged before the records that its writer had observed.
    CausalOrderIgnored,
    /// A merge lane drops a record whose dependencies have not arrived, instead of waiting.
    LaneDropsWaitingRecord,
    /// A merge adds a writer's running total of increments to its earlier total.
    IncrementsCountedTwice,
    /// A link between regions resumes after the receiver's position.
    ResumesTooLate,
    /// A state transfer claims the writes that were made while it ran.
    TransferClaimsItsEnd,
    /// A region numbers its records as before, although it may have lost some.
    OriginReused,
    /// A read barrier is answered before the records that precede it are sent.
    BarrierAnsweredEarly,
    /// A replica acknowledges a message before it has merged its records.
    AckBeforeMerge,
    /// A replica acknowledges merged records before its log has them.
    AckBeforeLog,
    /// A quorum write skips its read barrier.
    WriteSkipsBarrier,
    /// A quorum read skips its read barrier.
    ReadSkipsBarrier,
    /// Other nodes stand in for unreachable replicas, although `sloppy` is off.
    HintsCount,
    /// The quorums of a moving shard do not grow.
    SurplusIgnored,
    /// A replica uses read leases that its peers have refused.
    LeaseNotGranted,
    /// A reply shows merged records before the holders of read leases have them.
    LeaseIgnoresMerged,
    /// An expiry is replicated as a plain delete, which no renewal reverses.
    ExpiryIsFinal,
    /// An expiry is purged although another member may have relayed the key to an absent one.
    RelayedWritesIgnored,
    /// A reset counter run is purged although its origin may still continue it.
    ForeignRunsPurged,
    /// A node's time follows every step of its system clock at once.
    ClockStepFollowed,
    /// A node deletes expired keys while its time is unchecked.
    ExpiryNotHeld,
    /// Timestamps in the future are not paced after the time has been corrected.
    StampsNotPaced,
    /// A follower's data looks fresher after its time has moved back.
    StalenessNotShifted,
    /// The changes feed delivers records that are written but not committed.
    FeedReadsUncommitted,
    /// A new appender of a slot with INTO starts at the acknowledged cursor, not at the checkpoint.
    CheckpointIgnored,
    /// After a failed append, a slot with INTO continues after the events of that batch.
    FailedBatchSkipped,
    /// A blocked client is not registered, so no write serves it.
    WaiterForgotten,
    /// A blocked client's reply is dropped after its element was popped, and it blocks again.
    ServedReplyDropped,
    /// EXEC ignores changes of the watched keys.
    WatchIgnored,
    /// An EXEC that replies nil has run its commands.
    AbortedExecRuns,
    /// The result of a long command replaces keys that have changed since they were detached.
    StaleResultAdopted,
    /// A volatile eviction policy also evicts keys without a deadline.
    PersistentKeyEvicted,
    /// Keys are evicted only before a command, and never in the background.
    NoBackgroundEviction,
    /// The handler of HSET panics. The worker catches the panic and replies with an error.
    HandlerPanics,
    /// A node with damaged files rejoins with empty ones, but under its old id.
    RejoinKeepsIdentity,
    /// A node starts from a shortened log as if it were complete.
    ShortLogAccepted,
    /// A new snapshot replaces the older snapshot and log without being read back.
    SnapshotNotReadBack,
    /// A home starts to serve while one region's acceptance is still missing.
    HomeStartsEarly,
    /// A region accepts a change of a home although a crash or failover can still undo that.
    HomeAcceptedEarly,
    /// A home serves by its stored rules after a start or a freeze, without asking other regions.
    HomeServesUnconfirmed,
    /// A home runs a forwarded command before it has the earlier writes of the client's region.
    HomeSkipsHandoff,
    /// A home's reply is released before the client's region has the home's writes.
    ReplySkipsHandoff,
    /// A region confirms the reply of a majority home that it knows to be deposed.
    DeposedHomeConfirmed,
    /// A majority home replies to a command that writes nothing without confirming its term.
    HomeSkipsFence,
    /// A region that is not the default home renews a lock by itself.
    RenewalStaysLocal,
    /// An ordered write wins over a concurrent plain one with an earlier timestamp.
    OrderedWriteWins,
    /// An ordered write survives the concurrent removal of the value that it built on.
    OrderedWriteOutlivesBase,
    /// A region expires and evicts keys whose home is elsewhere.
    ExpiryOutsideHome,
}

thread_local! {
    static PLANTED: Cell<Option<Defect>> = const { Cell::new(None) };
}

/// Sets this thread's defect.
///
/// # Panics
/// If this build cannot contain defects.
pub fn plant(defect: Option<Defect>) {
    assert!(defect.is_none() || cfg!(debug_assertions), "defects need debug assertions");
    PLANTED.set(defect);
}

/// This thread's defect.
#[inline]
#[must_use]
pub fn planted() -> Option<Defect> {
    if cfg!(debug_assertions) { PLANTED.get() } else { None }
}

/// Whether the calling code must misbehave.
#[inline]
#[must_use]
pub fn is_planted(defect: Defect) -> bool {
    planted() == Some(defect)
}
