# Tests for `promtool test rules`. Each alert is checked before it fires, while it fires and after it resolves.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: the worst health that any node reports counts
    interval: 1m
    input_series:
      - series: trefoil_cluster_health{job="trefoil", instance="a"}
        values: 0 2 1 1 1 1 1 0
      - series: trefoil_cluster_health{job="trefoil", instance="b"}
        values: 0 1 2 0 0 0 0 0
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilStatusDown, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilStatusDown
        exp_alerts:
          - exp_labels: { job: trefoil, severity: critical }
            exp_annotations:
              summary: Cluster trefoil is down for some keys or on some node.
              action: Run `trefoil status` against a node whose `trefoil_cluster_health` is 2. It shows the cause and the next step.
              runbook: docs/troubleshooting.md#status
      - { eval_time: 3m, alertname: TrefoilStatusDown, exp_alerts: [] }
      - { eval_time: 5m, alertname: TrefoilStatusDegraded, exp_alerts: [] }
      - eval_time: 6m
        alertname: TrefoilStatusDegraded
        exp_alerts:
          - exp_labels: { job: trefoil, severity: warning }
            exp_annotations:
              summary: Cluster trefoil has not been healthy for five minutes.
              action: Run `trefoil status`, which shows the cause and the next step.
              runbook: docs/troubleshooting.md#status
      - { eval_time: 7m, alertname: TrefoilStatusDegraded, exp_alerts: [] }

  - name: a node that cannot be scraped
    interval: 1m
    input_series:
      - series: up{job="trefoil", instance="a"}
        values: 1 0 0 1
      - series: up{job="other", instance="b"}
        values: 0x3
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilNodeDown, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilNodeDown
        exp_alerts:
          - exp_labels: { job: trefoil, instance: a, severity: warning }
            exp_annotations:
              summary: Prometheus cannot scrape a.
              action: Run `trefoil status` against another node, then restart or replace this one.
              runbook: docs/troubleshooting.md#node-down
      - { eval_time: 3m, alertname: TrefoilNodeDown, exp_alerts: [] }

  - name: all nodes of a cluster are down, but not while one is up, whatever other jobs do
    interval: 1m
    input_series:
      - series: up{job="trefoil/prod/db", instance="a"}
        values: 0x4
      - series: up{job="trefoil/prod/db", instance="b"}
        values: 1 1 0 0 1
      - series: up{job="trefoil/test/db", instance="a"}
        values: 1x4
      - series: up{job="other", instance="c"}
        values: 0x4
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilClusterDown, exp_alerts: [] }
      - { eval_time: 2m, alertname: TrefoilClusterDown, exp_alerts: [] }
      - eval_time: 3m
        alertname: TrefoilClusterDown
        exp_alerts:
          - exp_labels: { job: trefoil/prod/db, severity: critical }
            exp_annotations:
              summary: Prometheus cannot scrape any node of trefoil/prod/db.
              action: Run `trefoil status`. If no node answers, start the nodes; otherwise check that Prometheus can reach their `http` addresses.
              runbook: docs/troubleshooting.md#node-down
      - { eval_time: 4m, alertname: TrefoilClusterDown, exp_alerts: [] }

  - name: all targets of one cluster vanish, while another cluster only loses one
    interval: 1m
    input_series:
      - series: up{job="trefoil/prod/db", instance="a"}
        values: 1 stale _x8 1
      - series: up{job="trefoil/test/db", instance="a"}
        values: 0x10
      - series: up{job="trefoil/test/db", instance="b"}
        values: 1 stale
      - series: up{job="other", instance="c"}
        values: 1 stale
    alert_rule_test:
      - { eval_time: 2m, alertname: TrefoilTargetsMissing, exp_alerts: [] }
      - eval_time: 3m
        alertname: TrefoilTargetsMissing
        exp_alerts:
          - exp_labels: { job: trefoil/prod/db, severity: critical }
            exp_annotations:
              summary: Prometheus has no targets for trefoil/prod/db.
              action: Check that the pods or hosts exist and that service discovery selects them. Silence this alert if you removed the cluster.
              runbook: docs/troubleshooting.md#targets-missing
      - { eval_time: 10m, alertname: TrefoilTargetsMissing, exp_alerts: [] }

  - name: no cluster has had a target, and later the only one vanishes
    interval: 1m
    input_series:
      - series: up{job="trefoil", instance="a"}
        values: _x3 1 stale
    alert_rule_test:
      - eval_time: 2m
        alertname: TrefoilTargetsMissing
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: Prometheus has no targets for any Trefoil cluster.
              action: Check that the pods or hosts exist and that service discovery selects them. Silence this alert if you removed the cluster.
              runbook: docs/troubleshooting.md#targets-missing
      - { eval_time: 3m, alertname: TrefoilTargetsMissing, exp_alerts: [] }
      - eval_time: 20m
        alertname: TrefoilTargetsMissing
        exp_alerts:
          - exp_labels: { job: trefoil, severity: critical }
            exp_annotations:
              summary: Prometheus has no targets for trefoil.
              action: Check that the pods or hosts exist and that service discovery selects them. Silence this alert if you removed the cluster.
              runbook: docs/troubleshooting.md#targets-missing

  - name: TrefoilCertificateExpiring, and no general alert beside it
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a", cause="certificate-expiring", severity="notice"}
        values: 0 1x5 0
    alert_rule_test:
      - { eval_time: 0m, alertname: TrefoilCertificateExpiring, exp_alerts: [] }
      - eval_time: 1m
        alertname: TrefoilCertificateExpiring
        exp_alerts:
          - exp_labels: { instance: a, cause: certificate-expiring, severity: warning }
            exp_annotations:
              summary: A certificate of a expires soon.
              action: Run `trefoil status` to see which one, and renew it. The node loads the new files by itself.
              runbook: docs/troubleshooting.md#certificate-expiring
      - { eval_time: 6m, alertname: TrefoilNeedsAttention, exp_alerts: [] }
      - { eval_time: 7m, alertname: TrefoilCertificateExpiring, exp_alerts: [] }

  - name: TrefoilCertificateExpired, and no general alert beside it
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a", cause="certificate-expired", severity="degraded"}
        values: 0 1x5 0
    alert_rule_test:
      - { eval_time: 0m, alertname: TrefoilCertificateExpired, exp_alerts: [] }
      - eval_time: 1m
        alertname: TrefoilCertificateExpired
        exp_alerts:
          - exp_labels: { instance: a, cause: certificate-expired, severity: critical }
            exp_annotations:
              summary: A certificate of a has expired, so new TLS connections fail.
              action: Run `trefoil status` to see which one, and renew it. The node loads the new files by itself.
              runbook: docs/troubleshooting.md#certificate-expired
      - { eval_time: 6m, alertname: TrefoilNeedsAttention, exp_alerts: [] }
      - { eval_time: 7m, alertname: TrefoilCertificateExpired, exp_alerts: [] }

  - name: TrefoilCredentialsNotReloaded, and no general alert beside it
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a", cause="credentials-not-reloaded", severity="notice"}
        values: 0 1x5 0
    alert_rule_test:
      - { eval_time: 5m, alertname: TrefoilCredentialsNotReloaded, exp_alerts: [] }
      - eval_time: 6m
        alertname: TrefoilCredentialsNotReloaded
        exp_alerts:
          - exp_labels: { instance: a, cause: credentials-not-reloaded, severity: warning }
            exp_annotations:
              summary: Node a cannot load a changed certificate or secret, and still uses the old one.
              action: Run `trefoil status` to see the file and the error. Fix the file before the node restarts.
              runbook: docs/troubleshooting.md#credentials-not-reloaded
      - { eval_time: 6m, alertname: TrefoilNeedsAttention, exp_alerts: [] }
      - { eval_time: 7m, alertname: TrefoilCredentialsNotReloaded, exp_alerts: [] }

  - name: a lasting clock problem
    interval: 1m
    input_series:
      - series: trefoil_clock_ok{instance="a"}
        values: 1 0 0 1
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilClock, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilClock
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: Node a has a clock problem.
              action: Run `REPLICATION CLOCK` on the node, and check its time synchronization.
              runbook: docs/troubleshooting.md#clock
      - { eval_time: 3m, alertname: TrefoilClock, exp_alerts: [] }

  - name: no leader, but not during a short failover
    interval: 1m
    input_series:
      - series: trefoil_replication_has_leader{instance="a"}
        values: 1 0 0 1
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilNoLeader, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilNoLeader
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: Node a has no leader.
              action: Run `trefoil failover --plan` to see which node can be elected.
              runbook: docs/troubleshooting.md#no-leader
      - { eval_time: 3m, alertname: TrefoilNoLeader, exp_alerts: [] }

  - name: lag over the configured objective (a) or the default (b), but not within the objective (c)
    interval: 1m
    input_series:
      - series: trefoil_follower_lagging{instance="a", node="f00d0000aaaa"}
        values: 0 1 1 0
      - series: trefoil_follower_lag_seconds{instance="a", node="f00d0000aaaa"}
        values: 0 30 30 0
      - series: trefoil_follower_lag_seconds{instance="b", node="f00d0000aaaa"}
        values: 0 11 11 9
      - series: trefoil_follower_lag_seconds{instance="c", node="f00d0000aaaa"}
        values: 30x3
      - series: trefoil_replication_lag_objective_seconds{instance="c"}
        values: 60x3
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilFollowerLag, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilFollowerLag
        exp_alerts:
          - exp_labels: { instance: a, node: f00d0000aaaa, severity: warning }
            exp_annotations:
              summary: Follower f00d0000 lags behind a by more than the objective.
              action: Run `REPLICATION LAG` on the leader, and check the follower's disk, CPU and network.
              runbook: docs/troubleshooting.md#lag
          - exp_labels: { instance: b, node: f00d0000aaaa, severity: warning }
            exp_annotations:
              summary: Follower f00d0000 lags behind b by more than the objective.
              action: Run `REPLICATION LAG` on the leader, and check the follower's disk, CPU and network.
              runbook: docs/troubleshooting.md#lag
      - { eval_time: 3m, alertname: TrefoilFollowerLag, exp_alerts: [] }

  - name: the same three cases for lag between regions
    interval: 1m
    input_series:
      - series: trefoil_region_lag_seconds{instance="a", region="eu"}
        values: 0 3 3 1
      - series: trefoil_replication_lag_objective_seconds{instance="a"}
        values: 2x3
      - series: trefoil_region_lag_seconds{instance="b", region="eu"}
        values: 0 11 11 9
      - series: trefoil_region_lag_seconds{instance="c", region="eu"}
        values: 30x3
      - series: trefoil_replication_lag_objective_seconds{instance="c"}
        values: 60x3
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilRegionLag, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilRegionLag
        exp_alerts:
          - exp_labels: { instance: a, region: eu, severity: warning }
            exp_annotations:
              summary: Writes from eu reach a later than the objective.
              action: Run `REPLICATION LAG` on the node, and check the network, the clocks and `region-bandwidth`.
              runbook: docs/troubleshooting.md#lag
          - exp_labels: { instance: b, region: eu, severity: warning }
            exp_annotations:
              summary: Writes from eu reach b later than the objective.
              action: Run `REPLICATION LAG` on the node, and check the network, the clocks and `region-bandwidth`.
              runbook: docs/troubleshooting.md#lag
      - { eval_time: 3m, alertname: TrefoilRegionLag, exp_alerts: [] }

  - name: degraded acks, now (a) or between two scrapes (b)
    interval: 1m
    input_series:
      - series: trefoil_replication_degraded{instance="a"}
        values: 0 1 0x8
      - series: trefoil_replication_degraded{instance="b"}
        values: 0x10
      - series: trefoil_replication_degraded_acks_total{instance="b"}
        values: 3 9x9
    alert_rule_test:
      - { eval_time: 0m, alertname: TrefoilDegradedAcks, exp_alerts: [] }
      - eval_time: 1m
        alertname: TrefoilDegradedAcks
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: Leader a acknowledges writes with too few copies.
              action: Run `trefoil status`, and bring back the missing followers.
              runbook: docs/troubleshooting.md#degraded-acks
          - exp_labels: { instance: b, severity: critical }
            exp_annotations:
              summary: Leader b acknowledges writes with too few copies.
              action: Run `trefoil status`, and bring back the missing followers.
              runbook: docs/troubleshooting.md#degraded-acks
      - { eval_time: 8m, alertname: TrefoilDegradedAcks, exp_alerts: [] }

  - name: refused writes
    interval: 1m
    input_series:
      - series: trefoil_replication_blocked{instance="a"}
        values: 0 1 1 0
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilWritesRefused, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilWritesRefused
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: Leader a refuses writes because too few followers are connected.
              action: Run `trefoil status`, and bring back the missing followers.
              runbook: docs/troubleshooting.md#too-few-followers
      - { eval_time: 3m, alertname: TrefoilWritesRefused, exp_alerts: [] }

  - name: a follower that is detached and then lost
    interval: 1m
    input_series:
      - series: trefoil_follower_state{instance="a", node="f00d0000aaaa", state="streaming"}
        values: 1 0 0 1
      - series: trefoil_follower_state{instance="a", node="f00d0000aaaa", state="detached"}
        values: 0 1 0 0
      - series: trefoil_follower_state{instance="a", node="f00d0000aaaa", state="lost"}
        values: 0 0 1 0
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilFollowerLinkDown, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilFollowerLinkDown
        exp_alerts:
          - exp_labels: { instance: a, node: f00d0000aaaa, severity: warning }
            exp_annotations:
              summary: Follower f00d0000 is not connected to a.
              action: Run `trefoil status`. If the follower is gone for good, run `trefoil cluster remove`.
              runbook: docs/troubleshooting.md#node-down
      - { eval_time: 3m, alertname: TrefoilFollowerLinkDown, exp_alerts: [] }

  - name: a link to another region, on the leader (a) but not on its follower (b)
    interval: 1m
    input_series:
      - series: trefoil_region_up{instance="a", region="eu"}
        values: 1 0 0 1
      - series: trefoil_region_up{instance="b", region="eu"}
        values: 0x3
      - series: trefoil_replication_role{instance="a", role="leader"}
        values: 1x3
      - series: trefoil_replication_role{instance="b", role="leader"}
        values: 0x3
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilRegionLinkDown, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilRegionLinkDown
        exp_alerts:
          - exp_labels: { instance: a, region: eu, severity: warning }
            exp_annotations:
              summary: The replication link from eu to a is down.
              action: Run `REPLICATION LAG` on the node to see the link's last error.
              runbook: docs/troubleshooting.md#link-down
      - { eval_time: 3m, alertname: TrefoilRegionLinkDown, exp_alerts: [] }

  - name: hints that grow (a), but not ones that stay (b) or drain (c)
    interval: 1m
    input_series:
      - series: trefoil_hints_records{instance="a"}
        values: 0+100x12 0
      - series: trefoil_hints_records{instance="b"}
        values: 500x13
      - series: trefoil_hints_records{instance="c"}
        values: 5000-100x13
    alert_rule_test:
      - { eval_time: 10m, alertname: TrefoilHintsGrowing, exp_alerts: [] }
      - eval_time: 12m
        alertname: TrefoilHintsGrowing
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: Node a holds 1200 hinted records, and the number is growing.
              action: Run `HINTS` on the node, then restart or replace the replicas that it lists.
              runbook: docs/troubleshooting.md#hints
      - { eval_time: 13m, alertname: TrefoilHintsGrowing, exp_alerts: [] }

  - name: duplicate pops and lock grants
    interval: 1m
    input_series:
      - series: trefoil_region_duplicate_keys{instance="a",kind="duplicate-pop"}
        values: 0 2 0 0
      - series: trefoil_region_duplicate_keys{instance="a",kind="duplicate-lock"}
        values: 0 0 1 0
    alert_rule_test:
      - { eval_time: 0m, alertname: TrefoilJobRanTwice, exp_alerts: [] }
      - eval_time: 1m
        alertname: TrefoilJobRanTwice
        exp_alerts:
          - exp_labels: { instance: a, kind: duplicate-pop, severity: warning }
            exp_annotations:
              summary: Node a found elements that two replicas both popped, so jobs may have run twice.
              action: Run `trefoil status` to see the keys and the remedy, which is to undo a local rule or to use majority quorums.
              runbook: docs/troubleshooting.md#duplicate-pop
      - { eval_time: 2m, alertname: TrefoilJobRanTwice, exp_alerts: [] }
      - { eval_time: 1m, alertname: TrefoilLockGrantedTwice, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilLockGrantedTwice
        exp_alerts:
          - exp_labels: { instance: a, kind: duplicate-lock, severity: warning }
            exp_annotations:
              summary: Node a found locks that two replicas both granted.
              action: Run `trefoil status` to see the keys and the remedy, which is to undo a local rule or to use majority quorums.
              runbook: docs/troubleshooting.md#duplicate-lock
      - { eval_time: 3m, alertname: TrefoilLockGrantedTwice, exp_alerts: [] }

  - name: TrefoilStreamEntryMissed
    interval: 1m
    input_series:
      - series: trefoil_region_late_entries_total{instance="a"}
        values: 0 0 3x12
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilStreamEntryMissed, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilStreamEntryMissed
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: Node a received stream entries after its readers had passed their ids.
              action: Run `trefoil status` to see the keys and the remedy, which is to undo a local rule or to use majority quorums.
              runbook: docs/troubleshooting.md#late-entry
      - { eval_time: 13m, alertname: TrefoilStreamEntryMissed, exp_alerts: [] }

  - name: TrefoilHomeUnavailable
    interval: 1m
    input_series:
      - series: trefoil_home_rules{instance="a",home="eu",state="unreachable"}
        values: 0 1 0 0
      - series: trefoil_home_default{instance="a",home="eu",state="unreachable"}
        values: 0 0 1 0
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilHomeUnavailable, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilHomeUnavailable
        exp_alerts:
          - exp_labels: { instance: a, home: eu, state: unreachable, severity: critical }
            exp_annotations:
              summary: Commands with the home eu fail on a, because it is unreachable.
              action: Restore the region or its link. If it is lost, `trefoil status` prints the command that moves the home.
              runbook: docs/troubleshooting.md#home-unreachable
      - { eval_time: 3m, alertname: TrefoilHomeUnavailable, exp_alerts: [] }

  - name: TrefoilHomeChangeStuck
    interval: 1m
    input_series:
      - series: trefoil_home_rules{instance="a",home="eu",state="changing"}
        values: 0 1 0 0
      - series: trefoil_home_default{instance="a",home="eu",state="changing"}
        values: 0 0 1 0
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilHomeChangeStuck, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilHomeChangeStuck
        exp_alerts:
          - exp_labels: { instance: a, home: eu, state: changing, severity: critical }
            exp_annotations:
              summary: A change of home is not complete on a, so its commands fail.
              action: Run `trefoil status` to see which regions it waits for.
              runbook: docs/troubleshooting.md#home-stuck
      - { eval_time: 3m, alertname: TrefoilHomeChangeStuck, exp_alerts: [] }

  - name: TrefoilHomeOverlap
    interval: 1m
    input_series:
      - series: trefoil_home_overlaps{instance="a"}
        values: 0 1 1 0
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilHomeOverlap, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilHomeOverlap
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: Node a has a forced change of home that another region has not learned of.
              action: Run `trefoil status` to see the region. Stop its clients until it is reconnected, or remove it.
              runbook: docs/troubleshooting.md#home-overlap
      - { eval_time: 3m, alertname: TrefoilHomeOverlap, exp_alerts: [] }

  - name: a late backup
    interval: 1m
    input_series:
      - series: trefoil_backup_ok{instance="a"}
        values: 1 0x5 1
    alert_rule_test:
      - { eval_time: 5m, alertname: TrefoilBackupLate, exp_alerts: [] }
      - eval_time: 6m
        alertname: TrefoilBackupLate
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: The backup of a is late or failing.
              action: Run `INFO persistence` on the node, and read `backup_state` and `backup_last_error`.
              runbook: docs/troubleshooting.md#backup
      - { eval_time: 7m, alertname: TrefoilBackupLate, exp_alerts: [] }

  - name: an abandoned slot of the changes feed
    interval: 1m
    input_series:
      - series: trefoil_changes_slot_state{instance="a", slot="search", state="at-risk"}
        values: 0 1 1 0 0 stale
      - series: trefoil_changes_slot_state{instance="a", slot="search", state="lost"}
        values: 0 0 0 1 1 stale
      - series: trefoil_changes_slot_state{instance="a", slot="cache", state="ok"}
        values: 1x5
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilChangesSlotAtRisk, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilChangesSlotAtRisk
        exp_alerts:
          - exp_labels: { instance: a, slot: search, state: at-risk, severity: warning }
            exp_annotations:
              summary: Changes slot search lags by more than half of changes-max-retained-log on a.
              action: Make its consumer read and acknowledge, raise `changes-max-retained-log`, or run `CHANGES SLOT DROP search`.
              runbook: docs/troubleshooting.md#changes-slot-at-risk
      - { eval_time: 3m, alertname: TrefoilChangesSlotAtRisk, exp_alerts: [] }
      - eval_time: 4m
        alertname: TrefoilChangesSlotLost
        exp_alerts:
          - exp_labels: { instance: a, slot: search, state: lost, severity: critical }
            exp_annotations:
              summary: Changes slot search is lost, because the log of a no longer continues from its position.
              action: Run `CHANGES SLOT DROP search`. To resume, discard the consumer's copy and create the slot again with `SNAPSHOT`.
              runbook: docs/troubleshooting.md#changes-slot-lost
      - { eval_time: 5m, alertname: TrefoilChangesSlotLost, exp_alerts: [] }

  - name: a slot that stalls briefly, and then for longer
    interval: 1m
    input_series:
      - series: trefoil_changes_slot_state{instance="a", slot="orders", state="stalled"}
        values: 1 0 1 1 0
    alert_rule_test:
      - { eval_time: 2m, alertname: TrefoilChangesSlotStalled, exp_alerts: [] }
      - eval_time: 3m
        alertname: TrefoilChangesSlotStalled
        exp_alerts:
          - exp_labels: { instance: a, slot: orders, state: stalled, severity: critical }
            exp_annotations:
              summary: Changes slot orders cannot deliver on a.
              action: Run `trefoil status` for the cause, and remove it before the slot is lost.
              runbook: docs/troubleshooting.md#changes-slot-stalled
      - { eval_time: 4m, alertname: TrefoilChangesSlotStalled, exp_alerts: [] }

  - name: TrefoilDiskFull
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a", cause="log-failed", severity="unready"}
        values: 0 1 0
    alert_rule_test:
      - { eval_time: 0m, alertname: TrefoilDiskFull, exp_alerts: [] }
      - eval_time: 1m
        alertname: TrefoilDiskFull
        exp_alerts:
          - exp_labels: { instance: a, cause: log-failed, severity: critical }
            exp_annotations:
              summary: Node a cannot write its log.
              action: Free space on its disk, or repair the disk.
              runbook: docs/troubleshooting.md#log-failed
      - { eval_time: 2m, alertname: TrefoilDiskFull, exp_alerts: [] }

  - name: TrefoilMemoryLow
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a", cause="memory-low", severity="degraded"}
        values: 0 1x2 0
      - series: trefoil_capacity_left_seconds{instance="a", resource="memory"}
        values: _ _ _ 1800
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilMemoryLow, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilMemoryLow
        exp_alerts:
          - exp_labels: { instance: a, cause: memory-low, severity: warning }
            exp_annotations:
              summary: Node a is running out of memory.
              action: Raise `maxmemory` or the memory limit, or delete keys, before writes are refused.
              runbook: docs/troubleshooting.md#memory-low
      - eval_time: 3m
        alertname: TrefoilMemoryLow
        exp_alerts:
          - exp_labels: { instance: a, cause: memory-low, severity: warning }
            exp_annotations:
              summary: Node a is running out of memory, with 30m 0s left at the current growth.
              action: Raise `maxmemory` or the memory limit, or delete keys, before writes are refused.
              runbook: docs/troubleshooting.md#memory-low
      - { eval_time: 3m, alertname: TrefoilNeedsAttention, exp_alerts: [] }
      - { eval_time: 4m, alertname: TrefoilMemoryLow, exp_alerts: [] }

  - name: TrefoilMetadataRetained
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a", cause="metadata-retained", severity="degraded"}
        values: 0 1x1 0
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilMetadataRetained, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilMetadataRetained
        exp_alerts:
          - exp_labels: { instance: a, cause: metadata-retained, severity: warning }
            exp_annotations:
              summary: Node a is filling its memory with CRDT metadata for a member that is absent or lags.
              action: Run `trefoil status`, which names the member and the time left. Bring it back, remove it, or raise `maxmemory`.
              runbook: docs/troubleshooting.md#metadata-retained
      - { eval_time: 2m, alertname: TrefoilNeedsAttention, exp_alerts: [] }
      - { eval_time: 3m, alertname: TrefoilMetadataRetained, exp_alerts: [] }

  - name: TrefoilDiskLow
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a", cause="disk-low", severity="degraded"}
        values: 0 1x2 0
      - series: trefoil_capacity_left_seconds{instance="a", resource="disk"}
        values: _ _ _ 1800
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilDiskLow, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilDiskLow
        exp_alerts:
          - exp_labels: { instance: a, cause: disk-low, severity: warning }
            exp_annotations:
              summary: Node a is running out of disk space.
              action: Enlarge its disk or free space there before writes are refused. Never delete log files.
              runbook: docs/troubleshooting.md#disk-low
      - eval_time: 3m
        alertname: TrefoilDiskLow
        exp_alerts:
          - exp_labels: { instance: a, cause: disk-low, severity: warning }
            exp_annotations:
              summary: Node a is running out of disk space, with 30m 0s left at the current growth.
              action: Enlarge its disk or free space there before writes are refused. Never delete log files.
              runbook: docs/troubleshooting.md#disk-low
      - { eval_time: 3m, alertname: TrefoilNeedsAttention, exp_alerts: [] }
      - { eval_time: 4m, alertname: TrefoilDiskLow, exp_alerts: [] }

  - name: TrefoilOutOfMemory
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a", cause="out-of-memory", severity="writes-refused"}
        values: 0 1x1 0
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilOutOfMemory, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilOutOfMemory
        exp_alerts:
          - exp_labels: { instance: a, cause: out-of-memory, severity: critical }
            exp_annotations:
              summary: Node a refuses writes because it has reached maxmemory.
              action: Follow TrefoilMetadataRetained if it fires too. Otherwise delete keys, raise `maxmemory`, or set a `maxmemory-policy` that can evict.
              runbook: docs/troubleshooting.md#out-of-memory
      - { eval_time: 3m, alertname: TrefoilOutOfMemory, exp_alerts: [] }

  - name: TrefoilCannotServe
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a", cause="thread-stalled", severity="unready"}
        values: 0 1x1 0
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilCannotServe, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilCannotServe
        exp_alerts:
          - exp_labels: { instance: a, cause: thread-stalled, severity: critical }
            exp_annotations:
              summary: Node a cannot serve clients (thread-stalled).
              action: Read `/readyz` on the node, or run `trefoil status`, which shows the next step.
              runbook: docs/troubleshooting.md#thread-stalled
      - { eval_time: 3m, alertname: TrefoilCannotServe, exp_alerts: [] }

  - name: TrefoilNotReady
    interval: 1m
    input_series:
      - series: trefoil_ready{instance="a"}
        values: 1 0x15 1
    alert_rule_test:
      - { eval_time: 15m, alertname: TrefoilNotReady, exp_alerts: [] }
      - eval_time: 16m
        alertname: TrefoilNotReady
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: Node a has not been ready for 15 minutes.
              action: Read `/readyz` on the node for the reason.
              runbook: docs/troubleshooting.md#node-state
      - { eval_time: 17m, alertname: TrefoilNotReady, exp_alerts: [] }

  - name: TrefoilNeedsAttention
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a", cause="snapshot-failed", severity="degraded"}
        values: 0 1x1 0
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilNeedsAttention, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilNeedsAttention
        exp_alerts:
          - exp_labels: { instance: a, cause: snapshot-failed, severity: warning }
            exp_annotations:
              summary: Node a needs attention (snapshot-failed).
              action: Run `trefoil status`, which shows the next step.
              runbook: docs/troubleshooting.md#snapshot-failed
      - { eval_time: 3m, alertname: TrefoilNeedsAttention, exp_alerts: [] }

  - name: TrefoilContainerLimits
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a", cause="memory-limit", severity="notice"}
        values: 0 1x5 0
      - series: trefoil_problem{instance="b", cause="cpu-throttled", severity="notice"}
        values: 0 1x5 0
    alert_rule_test:
      - { eval_time: 5m, alertname: TrefoilContainerLimits, exp_alerts: [] }
      - eval_time: 6m
        alertname: TrefoilContainerLimits
        exp_alerts:
          - exp_labels: { instance: a, cause: memory-limit, severity: warning }
            exp_annotations:
              summary: Node a does not fit the limits of its container (memory-limit).
              action: Run `trefoil status`, which shows what to change.
              runbook: docs/troubleshooting.md#memory-limit
          - exp_labels: { instance: b, cause: cpu-throttled, severity: warning }
            exp_annotations:
              summary: Node b does not fit the limits of its container (cpu-throttled).
              action: Run `trefoil status`, which shows what to change.
              runbook: docs/troubleshooting.md#cpu-throttled
      - { eval_time: 7m, alertname: TrefoilContainerLimits, exp_alerts: [] }

  - name: TrefoilTimersTooShort
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a", cause="timers", severity="notice"}
        values: 0 1x15 0
    alert_rule_test:
      - { eval_time: 15m, alertname: TrefoilTimersTooShort, exp_alerts: [] }
      - eval_time: 16m
        alertname: TrefoilTimersTooShort
        exp_alerts:
          - exp_labels: { instance: a, cause: timers, severity: warning }
            exp_annotations:
              summary: Round trips or disk syncs of a are too slow for failover-timeout.
              action: Run `trefoil status`, which shows the value to set.
              runbook: docs/troubleshooting.md#timers
      - { eval_time: 17m, alertname: TrefoilTimersTooShort, exp_alerts: [] }

  - name: TrefoilSlowSyncs
    interval: 1m
    input_series:
      - series: trefoil_log_sync_holds_total{instance="a"}
        values: 0 1x7
    alert_rule_test:
      - { eval_time: 0m, alertname: TrefoilSlowSyncs, exp_alerts: [] }
      - eval_time: 1m
        alertname: TrefoilSlowSyncs
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: Node a has held writes because its disk syncs slowly.
              action: Check the disk; `trefoil_log_last_sync_seconds` should stay below 0.5.
              runbook: docs/troubleshooting.md#disk-stalled
      - { eval_time: 7m, alertname: TrefoilSlowSyncs, exp_alerts: [] }

  - name: TrefoilDivergedWrites
    interval: 1m
    input_series:
      - series: trefoil_replication_diverged_archives_total{instance="a"}
        values: 0 0 1x70
    alert_rule_test:
      - { eval_time: 1m, alertname: TrefoilDivergedWrites, exp_alerts: [] }
      - eval_time: 2m
        alertname: TrefoilDivergedWrites
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: Node a has archived writes that may have been acknowledged.
              action: Run `trefoil diverged list` against the node, then apply or drop each archive.
              runbook: docs/troubleshooting.md#diverged
      - { eval_time: 70m, alertname: TrefoilDivergedWrites, exp_alerts: [] }

  - name: an archive written before the first scrape
    interval: 1m
    input_series:
      - series: trefoil_replication_diverged_archives_total{instance="a"}
        values: 1x70
      - series: trefoil_start_time_seconds{instance="a"}
        values: 0x70
    alert_rule_test:
      - eval_time: 1m
        alertname: TrefoilDivergedWrites
        exp_alerts:
          - exp_labels: { instance: a, severity: critical }
            exp_annotations:
              summary: Node a has archived writes that may have been acknowledged.
              action: Run `trefoil diverged list` against the node, then apply or drop each archive.
              runbook: docs/troubleshooting.md#diverged
      - { eval_time: 70m, alertname: TrefoilDivergedWrites, exp_alerts: [] }

  - name: TrefoilDataMismatch
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a",cause="data-mismatch"}
        values: 0 1 0
    alert_rule_test:
      - { eval_time: 0m, alertname: TrefoilDataMismatch, exp_alerts: [] }
      - eval_time: 1m
        alertname: TrefoilDataMismatch
        exp_alerts:
          - exp_labels: { instance: a, cause: data-mismatch, severity: critical }
            exp_annotations:
              summary: Node a has found replicas with the same writes but different data.
              action: Run `trefoil repair --dry-run` to list the differences, then `trefoil repair`.
              runbook: docs/troubleshooting.md#data-mismatch
      - { eval_time: 2m, alertname: TrefoilDataMismatch, exp_alerts: [] }

  - name: TrefoilDamagedFile
    interval: 1m
    input_series:
      - series: trefoil_scrub_faults{instance="a",check="files"}
        values: 0 1 0x70
      - series: trefoil_scrub_faults_found_total{instance="b",check="files"}
        values: 0 1x71
      - series: trefoil_scrub_faults_found_total{instance="c",check="files"}
        values: _ 1x71
      - series: trefoil_start_time_seconds{instance="c"}
        values: _ 0x71
    alert_rule_test:
      - { eval_time: 0m, alertname: TrefoilDamagedFile, exp_alerts: [] }
      - eval_time: 1m
        alertname: TrefoilDamagedFile
        exp_alerts:
          - exp_labels: { instance: a, check: files, severity: warning }
            exp_annotations:
              summary: Node a has a damaged file, or has found one in the last hour.
              action: Check its disk. Do not restart it until `trefoil scrub` shows that its files are sound.
              runbook: docs/troubleshooting.md#damaged-file
          - exp_labels: { instance: b, check: files, severity: warning }
            exp_annotations:
              summary: Node b has a damaged file, or has found one in the last hour.
              action: Check its disk. Do not restart it until `trefoil scrub` shows that its files are sound.
              runbook: docs/troubleshooting.md#damaged-file
          - exp_labels: { instance: c, check: files, severity: warning }
            exp_annotations:
              summary: Node c has a damaged file, or has found one in the last hour.
              action: Check its disk. Do not restart it until `trefoil scrub` shows that its files are sound.
              runbook: docs/troubleshooting.md#damaged-file
      - { eval_time: 70m, alertname: TrefoilDamagedFile, exp_alerts: [] }

  - name: TrefoilScrubOverdue
    interval: 1m
    input_series:
      - series: trefoil_problem{instance="a",cause="scrub-overdue"}
        values: 0 1 0
    alert_rule_test:
      - { eval_time: 0m, alertname: TrefoilScrubOverdue, exp_alerts: [] }
      - eval_time: 1m
        alertname: TrefoilScrubOverdue
        exp_alerts:
          - exp_labels: { instance: a, cause: scrub-overdue, severity: warning }
            exp_annotations:
              summary: Node a has not verified its files or data for over twice scrub-interval.
              action: Run `trefoil scrub` to see what it cannot check, or raise `scrub-bandwidth`.
              runbook: docs/troubleshooting.md#scrub-overdue
      - { eval_time: 2m, alertname: TrefoilScrubOverdue, exp_alerts: [] }

  - name: TrefoilDocumentLarge
    interval: 1m
    input_series:
      - series: trefoil_large_documents{instance="a"}
        values: 0 2 0
    alert_rule_test:
      - { eval_time: 0m, alertname: TrefoilDocumentLarge, exp_alerts: [] }
      - eval_time: 1m
        alertname: TrefoilDocumentLarge
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations:
              summary: Node a has a document that has passed half of its size limit.
              action: Find its key in the node's log. Run `DOC.REBUILD` to drop its history, or delete content.
              runbook: docs/troubleshooting.md#document-large
      - { eval_time: 2m, alertname: TrefoilDocumentLarge, exp_alerts: [] }
