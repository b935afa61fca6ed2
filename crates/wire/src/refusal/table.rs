//! The definition of each refusal.
//!
//! `{}` stands for a detail. The parser takes the first template that matches, so a general one
//! follows its special cases.

use super::Effect::{self, MayHaveRun, NotRun};
use super::Outage::{self, Leaving, LostBranch, Unavailable, Unknown};

struct Definition {
    template: &'static str,
    effect: Effect,
    outage: Option<Outage>,
}

macro_rules! refusals {
    ($($effect:ident, $outage:expr => { $($name:ident = $template:literal,)* })*) => {
        /// An error reply that another node, a gateway or a tool acts on.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Refusal {
            $($(#[doc = concat!("`` ", $template, " ``")] $name,)*)*
        }

        impl Refusal {
            /// Every refusal.
            pub const ALL: &[Refusal] = &[$($(Refusal::$name,)*)*];
        }

        static DEFINITIONS: [Definition; Refusal::ALL.len()] =
            [$($(Definition { template: $template, effect: $effect, outage: $outage },)*)*];
    };
}

refusals! {
    // The cluster cannot run the command now.
    NotRun, Some(Unavailable) => {
        NoLeader = "MASTERDOWN there is currently no leader; nothing was done",
        LeaderNotKnown = "MASTERDOWN this follower does not know its leader yet; nothing was done",
        LeaseExpired = "MASTERDOWN this node has lost contact with the majority of the cluster; \
            nothing was done",
        Deposed = "MASTERDOWN this node was replaced as leader; point it at the new leader with \
            REPLICAOF",
        UnknownEpoch = "MASTERDOWN the session token is from an epoch that this node does not know \
            yet",
        StaleData = "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to \
            'no'.",
        CannotForward = "MASTERDOWN cannot forward to the {}: {}",
        ReadReplyLost = "MASTERDOWN the reply to the forwarded command was lost; nothing was \
            changed",
        ProxyLacksMessages = "MASTERDOWN the proxy cannot receive messages from every leader; \
            nothing was done",
        HomeUnavailable = "MASTERDOWN the key's home {}; nothing was done",
        TooFewFollowers = "NOREPLICAS Not enough good replicas to write.",
        NoReplicaReachable = "NOQUORUM no replica of this key is reachable; nothing was done",
        NoPrimary = "NOQUORUM a majority of the replicas did not confirm a primary for this \
            conditional command in time; nothing was done",
        IdNotReserved = "NOQUORUM a majority of the replicas did not reserve the request's id in \
            time; nothing was done",
        Uncorrected = "NOQUORUM this replica has writes of a deposed primary, and no other replica \
            has sent their keys in time; nothing was done",
        ReadQuorumLate = "NOQUORUM {} to read, but too few responded in time; nothing was done",
        NoQuorum = "NOQUORUM {}; nothing was done",
        Loading = "LOADING Redis is loading the dataset in memory",
        Recovering = "LOADING this leader did not shut down cleanly and is checking its followers \
            for newer records",
        Joining = "LOADING this new region or replica is waiting for its initial sync; see \
            REPLICATION LAG",
        ShardLacksCatalog = "LOADING this new shard has not received the cluster's users and \
            functions yet",
        HistoryUndecided = "TRYAGAIN this node cannot tell yet whether the session's writes \
            survived the last failover; retry, or use another node",
        SlotRestoring = "TRYAGAIN this slot is being restored from a backup; nothing was done",
        SlotsMoved = "TRYAGAIN the shard's slots have moved",
        LogStalled = "MASTERDOWN the disk hangs in a write or sync of the log. Writes are refused \
            until it responds, and reads still work; nothing was done",
    }

    // Only another node can run the command.
    NotRun, Some(Leaving) => {
        BeingRemoved = "MISCONF this node is being removed from the cluster; use another node",
        Removed = "MISCONF this node was removed from the cluster; use another node",
    }

    // The session cannot continue.
    NotRun, Some(LostBranch) => {
        HistoryLost = "LOSTBRANCH writes that this session has seen are no longer part of the \
            data; start a new session with SESSION RESUME, RESET or a new connection",
        ForeignToken = "LOSTBRANCH the session token is from another cluster",
    }

    // A fault has hidden the command's outcome.
    MayHaveRun, Some(Unknown) => {
        Unacknowledged = "UNKNOWN not acknowledged in time: the write may or may not take effect",
        Unwritten = "UNKNOWN the reply depends on a write that cannot be logged, because the disk \
            is full or failing: the write may or may not take effect",
        WriteReplyLost = "UNKNOWN the reply to the forwarded command was lost; the command may or \
            may not have been executed ({})",
        NotRepeated = "UNKNOWN the forwarded command may or may not have been executed by a former \
            leader, and could not be repeated ({})",
        PartlyExecuted = "UNKNOWN the command was split across nodes and may have been executed in \
            part: {}",
        ShuttingDown = "UNKNOWN this node is shutting down; the command may or may not have been \
            executed",
        PopLostLeader = "UNKNOWN the leader changed after the command ran; the element may or may \
            not have been removed",
        PopLostPrimary = "UNKNOWN the primary was lost while the command was blocked; it may or \
            may not have taken an element",
    }

    // Every client gets these: they can last in a healthy cluster, or answer a request to wait.
    NotRun, None => {
        UnknownUser = "MASTERDOWN the client's user has been deleted, or has not reached this node \
            yet",
        TooFewSentinels = "NOQUORUM {} usable Sentinels. Not enough available Sentinels to reach \
            the specified quorum for this master",
        ClusterStateNotLoaded = "LOADING this node has not loaded the cluster state yet",
        SourcePartlyLoaded = "LOADING the source's data is only partly loaded; retry when the full \
            sync has finished",
        BehindSession = "TRYAGAIN this node has not caught up with the session yet; see \
            REPLICATION LAG",
        // Only between the nodes of a region.
        HomeDeposed = "TRYAGAIN this region does not confirm the home's claim",
        BehindCursor = "TRYAGAIN this replica lacks updates that the cursor has seen",
        EarlierAttemptInDoubt = "TRYAGAIN a former primary may have run this request; its outcome \
            is known once every replica of the key is reachable or removed. Retry with the same \
            id, until that id expires",
        SlotsMoving = "TRYAGAIN slots are moving between shards",
        UndeclaredHomeChanging = "TRYAGAIN the home of a key that the script has not declared is \
            changing; pass the key in KEYS",
        HomeChangeNeedsRegion = "TRYAGAIN region \"{}\" is unreachable, and every region must \
            accept a change. WITHOUT {} forces it, but the home may then lack that region's last \
            writes, and until it learns of the change a lock can have two holders and a job can \
            run twice; nothing was done",
        HomeChangeDelayed = "TRYAGAIN region \"{}\" {}; nothing was done",
        ImportSuperseded = "TRYAGAIN this cluster is not importing with that token",
        NoSuchFence = "TRYAGAIN no fence has that token",
        TooManyTransfers = "TRYAGAIN {} MIGRATE commands are already running",
        FeedSlotUnmoved = "TRYAGAIN it has not advanced for a minute; the node or region that \
            appends to its stream is failing or unreachable",
        LogFailing = "MISCONF Errors writing to the log: the disk is full or failing. Writes are \
            refused until it recovers; reads still work",
        DirectoryReplaced = "MISCONF The data directory was moved or replaced, so a restart would \
            not load this node's writes. Writes are refused; reads still work. See trefoil status",
        StampsAhead = "MISCONF this node's log has timestamps in the future, so its writes cannot \
            replicate; REPLICATION CLOCK shows what to do",
        LostData = "MISCONF this node has lost data, so its writes cannot replicate; restore its \
            disk, or add it again under a new name",
        ReplicatedMarkStuck = "MISCONF cannot delete the file node.replicated: {}; nothing was \
            done",
        ReadOnly = "READONLY You can't write against a read only replica.",
        ReadOnlyScript = "READONLY Can not run script with write flag on readonly replica",
        Importing = "READONLY a migration is filling this cluster; it takes writes after trefoil \
            migrate --cutover",
        RunOnLeader = "READONLY run {} on the leader",
        RunOnRegionLeader = "READONLY run {} on this region's leader",
        Migrated = "MIGRATED {} is the new address of this data; nothing was done",
        UnblockedByClient = "UNBLOCKED client unblocked via CLIENT UNBLOCK",
        UnblockedByRoleChange = "UNBLOCKED force unblock from blocking operation, instance state \
            changed (master -> replica?)",
        UnblockedWithoutStart = "UNBLOCKED this read was interrupted before its starting point was \
            known, and may have missed entries; continue from the last id that you received",
        SwapWhileMerging = "ERR databases cannot be swapped in multi-leader or leaderless mode",
        Witness = "ERR this node is a witness and holds no data; connect to a data node (see \
            CLUSTER NODES)",
        TooManyClients = "ERR max number of clients reached",
        TokenBeyondLog = "ERR invalid session token: its position is beyond the end of the \
            leader's log; the connection continues without it",
        NotOnProxy = "ERR '{}' is not available through a proxy; send it to a node of the cluster",
        LevelRising = "ERR '{}' needs feature level {}, but the cluster is at level {}: the \
            members are about to raise it. Retry in a few seconds",
        LevelHeldBack = "ERR '{}' needs feature level {}, but the cluster is at level {}: {}. \
            Upgrade, start or remove these nodes",
    }

    // Every client gets these too. They come from a script or an operator's command.
    MayHaveRun, None => {
        RefusedAfterScriptWrote = "UNKNOWN the script has written, but a later call was refused: \
            {}",
        RequestIncomplete = "UNKNOWN the request was accepted but has not completed; check ROLE \
            and REPLICATION MEMBERS",
        CutoverUnconfirmed = "UNKNOWN the cutover has begun, but shard {} has not confirmed it; \
            see trefoil status, and repeat the command",
        PolicyNotDurable = "UNKNOWN the policy is in force, but may not survive a restart because \
            the manifest cannot be written: {}",
        ChangedDuringMigrate = "TRYAGAIN a key was written or deleted during MIGRATE; this server \
            kept that change and the target has the older value, so repeat the command with \
            REPLACE",
    }
}

impl Refusal {
    /// The text, which starts with the code and has `{}` in place of each detail.
    #[must_use]
    pub const fn template(self) -> &'static str {
        DEFINITIONS[self as usize].template
    }

    /// Whether the command has run.
    #[must_use]
    pub fn effect(self) -> Effect {
        DEFINITIONS[self as usize].effect
    }

    /// The outage that it reports, which decides what happens to a consumer.
    #[must_use]
    pub fn outage(self) -> Option<Outage> {
        DEFINITIONS[self as usize].outage
    }

    /// Whether its last detail can be another error.
    pub(super) fn quotes_cause(self) -> bool {
        matches!(
            self,
            Refusal::CannotForward
                | Refusal::WriteReplyLost
                | Refusal::NotRepeated
                | Refusal::PartlyExecuted
                | Refusal::RefusedAfterScriptWrote
        )
    }
}
