# Prometheus alert rules for Trefoil. Add this file to `rule_files`; see docs/monitoring.md.
# Test a change with `promtool test rules alerts.test.yml`.
groups:
  - name: trefoil
    rules:
      # Each node reports the health of its cluster, so these two rules also cover the nodes that
      # Prometheus does not scrape. The other rules name the cause.
      - alert: TrefoilStatusDown
        expr: max by (job) (trefoil_cluster_health) == 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Cluster {{ $labels.job }} is down for some keys or on some node.
          action: Run `trefoil status` against a node whose `trefoil_cluster_health` is 2. It shows the cause and the next step.
          runbook: docs/troubleshooting.md#status

      # It includes a cluster that is down, so that one which alternates between the two states alerts.
      - alert: TrefoilStatusDegraded
        expr: max by (job) (trefoil_cluster_health) >= 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Cluster {{ $labels.job }} has not been healthy for five minutes.
          action: Run `trefoil status`, which shows the cause and the next step.
          runbook: docs/troubleshooting.md#status

      - alert: TrefoilNodeDown
        expr: up{job=~"trefoil.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.
          action: Run `trefoil status` against another node, then restart or replace this one.
          runbook: docs/troubleshooting.md#node-down

      # The other critical rules need metrics from a running node. A job is one cluster.
      - alert: TrefoilClusterDown
        expr: max by (job) (up{job=~"trefoil.*"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot scrape any node of {{ $labels.job }}.
          action: Run `trefoil status`. If no node answers, start the nodes; otherwise check that Prometheus can reach their `http` addresses.
          runbook: docs/troubleshooting.md#node-down

      # A target that service discovery drops has no `up` series. A job is remembered for a day.
      - alert: TrefoilTargetsMissing
        expr: |
          (max by (job) (max_over_time(up{job=~"trefoil.*"}[1d])) unless on (job) up{job=~"trefoil.*"})
          or on () absent(up{job=~"trefoil.*"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Prometheus has no targets for {{ or $labels.job "any Trefoil cluster" }}.
          action: Check that the pods or hosts exist and that service discovery selects them. Silence this alert if you removed the cluster.
          runbook: docs/troubleshooting.md#targets-missing

      - alert: TrefoilCertificateExpiring
        expr: trefoil_problem{cause="certificate-expiring"} == 1
        labels:
          severity: warning
        annotations:
          summary: A certificate of {{ $labels.instance }} expires soon.
          action: Run `trefoil status` to see which one, and renew it. The node loads the new files by itself.
          runbook: docs/troubleshooting.md#certificate-expiring

      - alert: TrefoilCertificateExpired
        expr: trefoil_problem{cause="certificate-expired"} == 1
        labels:
          severity: critical
        annotations:
          summary: A certificate of {{ $labels.instance }} has expired, so new TLS connections fail.
          action: Run `trefoil status` to see which one, and renew it. The node loads the new files by itself.
          runbook: docs/troubleshooting.md#certificate-expired

      - alert: TrefoilCredentialsNotReloaded
        expr: trefoil_problem{cause="credentials-not-reloaded"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} cannot load a changed certificate or secret, and still uses the old one.
          action: Run `trefoil status` to see the file and the error. Fix the file before the node restarts.
          runbook: docs/troubleshooting.md#credentials-not-reloaded

      - alert: TrefoilClock
        expr: trefoil_clock_ok == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} has a clock problem.
          action: Run `REPLICATION CLOCK` on the node, and check its time synchronization.
          runbook: docs/troubleshooting.md#clock

      - alert: TrefoilNoLeader
        expr: trefoil_replication_has_leader == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.instance }} has no leader.
          action: Run `trefoil failover --plan` to see which node can be elected.
          runbook: docs/troubleshooting.md#no-leader

      # The objective is the leader's max-lag-* parameters. Without max-lag-ms, 10 s applies.
      - alert: TrefoilFollowerLag
        expr: |
          trefoil_follower_lagging == 1
          or (trefoil_follower_lag_seconds > 10 unless on (job, instance) trefoil_replication_lag_objective_seconds)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Follower {{ printf "%.8s" $labels.node }} lags behind {{ $labels.instance }} by more than the objective.
          action: Run `REPLICATION LAG` on the leader, and check the follower's disk, CPU and network.
          runbook: docs/troubleshooting.md#lag

      - alert: TrefoilRegionLag
        expr: |
          trefoil_region_lag_seconds > on (job, instance) group_left trefoil_replication_lag_objective_seconds
          or (trefoil_region_lag_seconds > 10 unless on (job, instance) trefoil_replication_lag_objective_seconds)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Writes from {{ $labels.region }} reach {{ $labels.instance }} later than the objective.
          action: Run `REPLICATION LAG` on the node, and check the network, the clocks and `region-bandwidth`.
          runbook: docs/troubleshooting.md#lag

      # The counter catches degraded periods that begin and end between two scrapes.
      - alert: TrefoilDegradedAcks
        expr: trefoil_replication_degraded == 1 or increase(trefoil_replication_degraded_acks_total[5m]) > 0
        labels:
          severity: critical
        annotations:
          summary: Leader {{ $labels.instance }} acknowledges writes with too few copies.
          action: Run `trefoil status`, and bring back the missing followers.
          runbook: docs/troubleshooting.md#degraded-acks

      - alert: TrefoilWritesRefused
        expr: trefoil_replication_blocked == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: Leader {{ $labels.instance }} refuses writes because too few followers are connected.
          action: Run `trefoil status`, and bring back the missing followers.
          runbook: docs/troubleshooting.md#too-few-followers

      - alert: TrefoilFollowerLinkDown
        expr: max without (state) (trefoil_follower_state{state=~"detached|lost"}) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Follower {{ printf "%.8s" $labels.node }} is not connected to {{ $labels.instance }}.
          action: Run `trefoil status`. If the follower is gone for good, run `trefoil cluster remove`.
          runbook: docs/troubleshooting.md#node-down

      # Only a region's leader has links to other regions. Every leaderless node reports the leader role.
      - alert: TrefoilRegionLinkDown
        expr: trefoil_region_up == 0 and on (job, instance) trefoil_replication_role{role="leader"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The replication link from {{ $labels.region }} to {{ $labels.instance }} is down.
          action: Run `REPLICATION LAG` on the node to see the link's last error.
          runbook: docs/troubleshooting.md#link-down

      - alert: TrefoilHintsGrowing
        expr: trefoil_hints_records > 0 and delta(trefoil_hints_records[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} holds {{ $value }} hinted records, and the number is growing.
          action: Run `HINTS` on the node, then restart or replace the replicas that it lists.
          runbook: docs/troubleshooting.md#hints

      - alert: TrefoilJobRanTwice
        expr: trefoil_region_duplicate_keys{kind="duplicate-pop"} > 0
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} found elements that two replicas both popped, so jobs may have run twice.
          action: Run `trefoil status` to see the keys and the remedy, which is to undo a local rule or to use majority quorums.
          runbook: docs/troubleshooting.md#duplicate-pop

      - alert: TrefoilLockGrantedTwice
        expr: trefoil_region_duplicate_keys{kind="duplicate-lock"} > 0
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} found locks that two replicas both granted.
          action: Run `trefoil status` to see the keys and the remedy, which is to undo a local rule or to use majority quorums.
          runbook: docs/troubleshooting.md#duplicate-lock

      - alert: TrefoilStreamEntryMissed
        expr: increase(trefoil_region_late_entries_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} received stream entries after its readers had passed their ids.
          action: Run `trefoil status` to see the keys and the remedy, which is to undo a local rule or to use majority quorums.
          runbook: docs/troubleshooting.md#late-entry

      - alert: TrefoilHomeUnavailable
        expr: trefoil_home_rules{state=~"unreachable|orphaned"} > 0 or trefoil_home_default{state=~"unreachable|orphaned"} > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: Commands with the home {{ $labels.home }} fail on {{ $labels.instance }}, because it is {{ $labels.state }}.
          action: Restore the region or its link. If it is lost, `trefoil status` prints the command that moves the home.
          runbook: docs/troubleshooting.md#home-unreachable

      - alert: TrefoilHomeChangeStuck
        expr: trefoil_home_rules{state="changing"} > 0 or trefoil_home_default{state="changing"} > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: A change of home is not complete on {{ $labels.instance }}, so its commands fail.
          action: Run `trefoil status` to see which regions it waits for.
          runbook: docs/troubleshooting.md#home-stuck

      - alert: TrefoilHomeOverlap
        expr: trefoil_home_overlaps > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} has a forced change of home that another region has not learned of.
          action: Run `trefoil status` to see the region. Stop its clients until it is reconnected, or remove it.
          runbook: docs/troubleshooting.md#home-overlap

      - alert: TrefoilBackupLate
        expr: trefoil_backup_ok == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The backup of {{ $labels.instance }} is late or failing.
          action: Run `INFO persistence` on the node, and read `backup_state` and `backup_last_error`.
          runbook: docs/troubleshooting.md#backup

      - alert: TrefoilChangesSlotAtRisk
        expr: trefoil_changes_slot_state{state="at-risk"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Changes slot {{ $labels.slot }} lags by more than half of changes-max-retained-log on {{ $labels.instance }}.
          action: Make its consumer read and acknowledge, raise `changes-max-retained-log`, or run `CHANGES SLOT DROP {{ $labels.slot }}`.
          runbook: docs/troubleshooting.md#changes-slot-at-risk

      - alert: TrefoilChangesSlotStalled
        expr: trefoil_changes_slot_state{state="stalled"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Changes slot {{ $labels.slot }} cannot deliver on {{ $labels.instance }}.
          action: Run `trefoil status` for the cause, and remove it before the slot is lost.
          runbook: docs/troubleshooting.md#changes-slot-stalled

      - alert: TrefoilChangesSlotLost
        expr: trefoil_changes_slot_state{state="lost"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Changes slot {{ $labels.slot }} is lost, because the log of {{ $labels.instance }} no longer continues from its position.
          action: Run `CHANGES SLOT DROP {{ $labels.slot }}`. To resume, discard the consumer's copy and create the slot again with `SNAPSHOT`.
          runbook: docs/troubleshooting.md#changes-slot-lost

      - alert: TrefoilMemoryLow
        expr: trefoil_problem{cause="memory-low"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            Node {{ $labels.instance }} is running out of memory
            {{- with printf "trefoil_capacity_left_seconds{resource='memory',job=%q,instance=%q}" $labels.job $labels.instance | query }},
            with {{ . | first | value | humanizeDuration }} left at the current growth{{ end }}.
          action: Raise `maxmemory` or the memory limit, or delete keys, before writes are refused.
          runbook: docs/troubleshooting.md#memory-low

      - alert: TrefoilMetadataRetained
        expr: trefoil_problem{cause="metadata-retained"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} is filling its memory with CRDT metadata for a member that is absent or lags.
          action: Run `trefoil status`, which names the member and the time left. Bring it back, remove it, or raise `maxmemory`.
          runbook: docs/troubleshooting.md#metadata-retained

      - alert: TrefoilDiskLow
        expr: trefoil_problem{cause="disk-low"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            Node {{ $labels.instance }} is running out of disk space
            {{- with printf "trefoil_capacity_left_seconds{resource='disk',job=%q,instance=%q}" $labels.job $labels.instance | query }},
            with {{ . | first | value | humanizeDuration }} left at the current growth{{ end }}.
          action: Enlarge its disk or free space there before writes are refused. Never delete log files.
          runbook: docs/troubleshooting.md#disk-low

      - alert: TrefoilDiskFull
        expr: trefoil_problem{cause="log-failed"} == 1
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.instance }} cannot write its log.
          action: Free space on its disk, or repair the disk.
          runbook: docs/troubleshooting.md#log-failed

      - alert: TrefoilOutOfMemory
        expr: trefoil_problem{cause="out-of-memory"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.instance }} refuses writes because it has reached maxmemory.
          action: Follow TrefoilMetadataRetained if it fires too. Otherwise delete keys, raise `maxmemory`, or set a `maxmemory-policy` that can evict.
          runbook: docs/troubleshooting.md#out-of-memory

      - alert: TrefoilCannotServe
        expr: trefoil_problem{severity="unready", cause!~"log-failed|loading|joining|syncing|draining|evacuated"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.instance }} cannot serve clients ({{ $labels.cause }}).
          action: Read `/readyz` on the node, or run `trefoil status`, which shows the next step.
          runbook: docs/troubleshooting.md#{{ $labels.cause }}

      # Loading, joining and syncing take time. A node that waits for admission has no other metric.
      - alert: TrefoilNotReady
        expr: trefoil_ready == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} has not been ready for 15 minutes.
          action: Read `/readyz` on the node for the reason.
          runbook: docs/troubleshooting.md#node-state

      - alert: TrefoilNeedsAttention
        expr: trefoil_problem{severity="degraded", cause!~"damaged-file|data-mismatch|certificate-expired|memory-low|metadata-retained|disk-low"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} needs attention ({{ $labels.cause }}).
          action: Run `trefoil status`, which shows the next step.
          runbook: docs/troubleshooting.md#{{ $labels.cause }}

      - alert: TrefoilTimersTooShort
        expr: trefoil_problem{cause="timers"} == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Round trips or disk syncs of {{ $labels.instance }} are too slow for failover-timeout.
          action: Run `trefoil status`, which shows the value to set.
          runbook: docs/troubleshooting.md#timers

      - alert: TrefoilContainerLimits
        expr: trefoil_problem{cause=~"memory-limit|cpu-throttled"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} does not fit the limits of its container ({{ $labels.cause }}).
          action: Run `trefoil status`, which shows what to change.
          runbook: docs/troubleshooting.md#{{ $labels.cause }}

      - alert: TrefoilSlowSyncs
        expr: increase(trefoil_log_sync_holds_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} has held writes because its disk syncs slowly.
          action: Check the disk; `trefoil_log_last_sync_seconds` should stay below 0.5.
          runbook: docs/troubleshooting.md#disk-stalled

      # A former leader usually archives its tail just after its start, before the first scrape.
      - alert: TrefoilDivergedWrites
        expr: |
          increase(trefoil_replication_diverged_archives_total[1h]) > 0
          or (trefoil_replication_diverged_archives_total > 0 and time() - trefoil_start_time_seconds < 3600)
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.instance }} has archived writes that may have been acknowledged.
          action: Run `trefoil diverged list` against the node, then apply or drop each archive.
          runbook: docs/troubleshooting.md#diverged

      - alert: TrefoilDataMismatch
        expr: trefoil_problem{cause="data-mismatch"} == 1
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.instance }} has found replicas with the same writes but different data.
          action: Run `trefoil repair --dry-run` to list the differences, then `trefoil repair`.
          runbook: docs/troubleshooting.md#data-mismatch

      # Most files are repaired between two scrapes, or before the first one.
      - alert: TrefoilDamagedFile
        expr: |
          trefoil_scrub_faults{check="files"} > 0
          or increase(trefoil_scrub_faults_found_total{check="files"}[1h]) > 0
          or (trefoil_scrub_faults_found_total{check="files"} > 0 and ignoring (check) time() - trefoil_start_time_seconds < 3600)
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} has a damaged file, or has found one in the last hour.
          action: Check its disk. Do not restart it until `trefoil scrub` shows that its files are sound.
          runbook: docs/troubleshooting.md#damaged-file

      - alert: TrefoilScrubOverdue
        expr: trefoil_problem{cause="scrub-overdue"} == 1
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} has not verified its files or data for over twice scrub-interval.
          action: Run `trefoil scrub` to see what it cannot check, or raise `scrub-bandwidth`.
          runbook: docs/troubleshooting.md#scrub-overdue

      - alert: TrefoilDocumentLarge
        expr: trefoil_large_documents > 0
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} has a document that has passed half of its size limit.
          action: Find its key in the node's log. Run `DOC.REBUILD` to drop its history, or delete content.
          runbook: docs/troubleshooting.md#document-large
