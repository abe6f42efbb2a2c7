# Holds alerts.yml against numbers that real nodes showed, scraped every 15 seconds: `promtool test rules alerts_test.yml`.
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  # Three nodes; the third is killed after a minute and does not come back. After half a minute the others give it up, and `members` is 2
  # again: only the missing copies still tell.
  - interval: 15s
    input_series:
      - series: 'up{job="gridkv", instance="a"}'
        values: '1x40'
      - series: 'up{job="gridkv", instance="c"}'
        values: '1x4 0x35'
      - series: 'gridkv_cluster_copies_missing{job="gridkv", instance="a"}'
        values: '0x4 256x35'
      - series: 'gridkv_cluster_shards_blocked{job="gridkv", instance="a"}'
        values: '0x40'
    alert_rule_test:
      - {eval_time: 2m, alertname: GridkvNodeDown, exp_alerts: []}
      - eval_time: 3m
        alertname: GridkvNodeDown
        exp_alerts:
          - exp_labels: {job: gridkv, instance: c, severity: ticket}
            exp_annotations:
              summary: "c does not answer"
              description: "Start it again, or another node in its place. The others serve its data while a majority of the copies is there."
      - {eval_time: 6m, alertname: GridkvCopiesMissing, exp_alerts: []}
      - eval_time: 7m
        alertname: GridkvCopiesMissing
        exp_alerts:
          - exp_labels: {job: gridkv, severity: ticket}
            exp_annotations:
              summary: "256 copies of shards are missing"
              description: "The next failure may stop some shards. `gridkv-node admin members` shows which node is missing; start it again, or another node in its place."
      - {eval_time: 8m, alertname: GridkvShardsBlocked, exp_alerts: []}

  # A restart of one node takes less than a minute and wakes nobody.
  - interval: 15s
    input_series:
      - series: 'up{job="gridkv", instance="a"}'
        values: '1x4 0 1x30'
      - series: 'gridkv_cluster_copies_missing{job="gridkv", instance="b"}'
        values: '0x4 256x2 0x30'
    alert_rule_test:
      - {eval_time: 1m30s, alertname: GridkvNodeDown, exp_alerts: []}
      - {eval_time: 5m, alertname: GridkvCopiesMissing, exp_alerts: []}

  # 600,000 SETs into a node with `--maxmemory 64mb`: it was full within a second, and 88 writes were refused.
  - interval: 15s
    input_series:
      - series: 'gridkv_memory_bytes{job="gridkv", instance="a"}'
        values: '0 3860080 67108904x40'
      - series: 'gridkv_memory_limit_bytes{job="gridkv", instance="a"}'
        values: '67108864x42'
      - series: 'gridkv_refused_writes_total{job="gridkv", instance="a"}'
        values: '0 0 88x40'
      - series: 'gridkv_evicted_keys_total{job="gridkv", instance="a"}'
        values: '0x42'
      # A cache is full, and evicts.
      - series: 'gridkv_memory_bytes{job="gridkv", instance="c"}'
        values: '67108804x42'
      - series: 'gridkv_memory_limit_bytes{job="gridkv", instance="c"}'
        values: '67108864x42'
      - series: 'gridkv_evicted_keys_total{job="gridkv", instance="c"}'
        values: '70+1000x42'
      # Without a limit nothing is near it.
      - series: 'gridkv_memory_bytes{job="gridkv", instance="b"}'
        values: '67108904x42'
      - series: 'gridkv_memory_limit_bytes{job="gridkv", instance="b"}'
        values: '0x42'
    alert_rule_test:
      - eval_time: 45s
        alertname: GridkvWritesRefused
        exp_alerts:
          - exp_labels: {job: gridkv, instance: a, severity: page}
            exp_annotations:
              summary: "a refuses writes"
              description: "Its memory is full, or that of a replica. Delete keys, add a node, raise `maxmemory`, or set a `maxmemory-policy`."
      - {eval_time: 4m, alertname: GridkvMemoryNearLimit, exp_alerts: []}
      - eval_time: 6m
        alertname: GridkvMemoryNearLimit
        exp_alerts:
          - exp_labels: {job: gridkv, instance: a, severity: ticket}
            exp_annotations:
              summary: "a uses 64MiB, more than 90 % of its memory limit"
              description: "At the limit it refuses writes. Add a node, raise `maxmemory`, or set a `maxmemory-policy`."

  # The clock of the third node is two seconds ahead. All see the difference; only the node that is wrong is named.
  - interval: 15s
    input_series:
      - series: 'gridkv_cluster_quarantined{job="gridkv", instance="a"}'
        values: '0x20'
      - series: 'gridkv_cluster_clock_offset_seconds{job="gridkv", instance="a"}'
        values: '1.999x20'
      - series: 'gridkv_cluster_quarantined{job="gridkv", instance="c"}'
        values: '0 1x19'
    alert_rule_test:
      - eval_time: 2m
        alertname: GridkvWrongClock
        exp_alerts:
          - exp_labels: {job: gridkv, instance: c, severity: page}
            exp_annotations:
              summary: "the clock of c is wrong"
              description: "It refuses writes until its clock is within 500 ms of the others'. Repair NTP or chrony on that machine."

  # Two of three nodes are killed: shards stop. When both come back empty, their data is given up.
  - interval: 15s
    input_series:
      - series: 'gridkv_cluster_shards_blocked{job="gridkv", instance="a"}'
        values: '0x4 256x4 0x40'
      - series: 'gridkv_cluster_losses_total{job="gridkv", instance="a"}'
        values: '0x8 256x40'
    alert_rule_test:
      - eval_time: 1m45s
        alertname: GridkvShardsBlocked
        exp_alerts:
          - exp_labels: {job: gridkv, severity: page}
            exp_annotations:
              summary: "256 shards cannot be read or written"
              description: "Too many of their copies are away. Bring those nodes back."
      - {eval_time: 1m45s, alertname: GridkvDataLost, exp_alerts: []}
      - eval_time: 10m30s
        alertname: GridkvDataLost
        exp_alerts:
          - exp_labels: {job: gridkv, severity: page}
            exp_annotations:
              summary: "some shards have lost data"
              description: "All of their copies were gone at once. `gridkv-node admin shards` shows which, in the column `losses`; the application has to fill them again."

  # Made-up numbers: a disk is full for a minute. Its refusals are not blamed on memory, and the alert ends with the cause.
  - interval: 15s
    input_series:
      - series: 'gridkv_disk_full{job="gridkv", instance="a"}'
        values: '0 0 1x4 0x10'
      - series: 'gridkv_refused_writes_total{job="gridkv", instance="a"}'
        values: '0 0 88x15'
      - series: 'gridkv_disk_refused_writes_total{job="gridkv", instance="a"}'
        values: '0 0 88x15'
    alert_rule_test:
      - {eval_time: 45s, alertname: GridkvWritesRefused, exp_alerts: []}
      - eval_time: 45s
        alertname: GridkvDiskFull
        exp_alerts:
          - exp_labels: {job: gridkv, instance: a, severity: page}
            exp_annotations:
              summary: "a refuses writes: its disk is nearly full"
              description: "Free space on that disk, such as that of old backups. The node goes on by itself."
      - {eval_time: 3m, alertname: GridkvDiskFull, exp_alerts: []}

  # Made-up numbers: two primaries see one replica fall behind for three minutes. Another lags for one scrape only.
  - interval: 15s
    input_series:
      - series: 'gridkv_cluster_replica_lag_seconds{job="gridkv", instance="a", replica="10.0.0.3:7380"}'
        values: '0 0 8x12 0x8'
      - series: 'gridkv_cluster_replica_lag_seconds{job="gridkv", instance="b", replica="10.0.0.3:7380"}'
        values: '0 0 12x12 0x8'
      - series: 'gridkv_cluster_replica_lag_seconds{job="gridkv", instance="a", replica="10.0.0.2:7380"}'
        values: '0.002x6 9 0.002x15'
    alert_rule_test:
      - {eval_time: 1m, alertname: GridkvReplicaLags, exp_alerts: []}
      - eval_time: 1m45s
        alertname: GridkvReplicaLags
        exp_alerts:
          - exp_labels: {job: gridkv, replica: "10.0.0.3:7380", severity: ticket}
            exp_annotations:
              summary: "the node 10.0.0.3:7380 is 12s behind its primaries"
              description: "Writes go on without it, but would wait for it after the next failure. Check its CPU and its network."
      - {eval_time: 4m, alertname: GridkvReplicaLags, exp_alerts: []}

  # Made-up numbers: a node finds one mismatch.
  - interval: 15s
    input_series:
      - series: 'gridkv_cluster_log_mismatches_total{job="gridkv", instance="a"}'
        values: '0x4 1x80'
      - series: 'gridkv_cluster_log_mismatches_total{job="gridkv", instance="b"}'
        values: '0x85'
    alert_rule_test:
      - {eval_time: 1m, alertname: GridkvReplicaMismatch, exp_alerts: []}
      - eval_time: 2m
        alertname: GridkvReplicaMismatch
        exp_alerts:
          - exp_labels: {job: gridkv, instance: a, severity: page}
            exp_annotations:
              summary: "a replica on a differed from its primary"
              description: "It gets the primary's data by a full sync. The cause is faulty memory or a bug: please report it."
      - {eval_time: 20m, alertname: GridkvReplicaMismatch, exp_alerts: []}

  # Made-up numbers: the disk of a fills up. That of b is full of history, and c has no data on disk.
  - interval: 1m
    input_series:
      - series: 'gridkv_disk_free_bytes{job="gridkv", instance="a"}'
        values: '9e9x9 2e9x20'
      - series: 'gridkv_history_bytes{job="gridkv", instance="a"}'
        values: '0x30'
      - series: 'gridkv_memory_bytes{job="gridkv", instance="a"}'
        values: '1e9x30'
      - series: 'gridkv_disk_free_bytes{job="gridkv", instance="b"}'
        values: '2e9x30'
      - series: 'gridkv_history_bytes{job="gridkv", instance="b"}'
        values: '2e9x30'
      - series: 'gridkv_memory_bytes{job="gridkv", instance="b"}'
        values: '1e9x30'
      - series: 'gridkv_disk_free_bytes{job="gridkv", instance="c"}'
        values: '0x30'
      - series: 'gridkv_history_bytes{job="gridkv", instance="c"}'
        values: '0x30'
      - series: 'gridkv_memory_bytes{job="gridkv", instance="c"}'
        values: '1e9x30'
      - series: 'gridkv_last_snapshot_timestamp_seconds{job="gridkv", instance="a"}'
        values: '0x30'
      - series: 'gridkv_last_snapshot_timestamp_seconds{job="gridkv", instance="b"}'
        values: '0x30'
    alert_rule_test:
      - {eval_time: 9m, alertname: GridkvDiskLow, exp_alerts: []}
      - eval_time: 20m
        alertname: GridkvDiskLow
        exp_alerts:
          - exp_labels: {job: gridkv, instance: a, severity: ticket}
            exp_annotations:
              summary: "the disk of a has little free space"
              description: "A snapshot needs twice the data in memory, and under 256 MiB writes are refused. Remove old backups, or enlarge the disk."

  # Made-up numbers: neither node takes a snapshot for 90 minutes, but only a gets writes.
  - interval: 1m
    input_series:
      - series: 'gridkv_last_snapshot_timestamp_seconds{job="gridkv", instance="a"}'
        values: '0x89 5400x10'
      - series: 'gridkv_log_since_snapshot_bytes{job="gridkv", instance="a"}'
        values: '0+1e8x89 0x10'
      - series: 'gridkv_memory_bytes{job="gridkv", instance="a"}'
        values: '1e8x100'
      - series: 'gridkv_cores{job="gridkv", instance="a"}'
        values: '2x100'
      - series: 'gridkv_last_snapshot_timestamp_seconds{job="gridkv", instance="b"}'
        values: '0x100'
      - series: 'gridkv_log_since_snapshot_bytes{job="gridkv", instance="b"}'
        values: '1000x100'
      - series: 'gridkv_memory_bytes{job="gridkv", instance="b"}'
        values: '1e8x100'
      - series: 'gridkv_cores{job="gridkv", instance="b"}'
        values: '2x100'
    alert_rule_test:
      - {eval_time: 50m, alertname: GridkvSnapshotOverdue, exp_alerts: []}
      - eval_time: 80m
        alertname: GridkvSnapshotOverdue
        exp_alerts:
          - exp_labels: {job: gridkv, instance: a, severity: ticket}
            exp_annotations:
              summary: "the logs of a grow without a snapshot"
              description: "They fill the disk, and the next start must read them all. The log has the cause; `BGSAVE` tries at once."
      - {eval_time: 95m, alertname: GridkvSnapshotOverdue, exp_alerts: []}

  # Made-up numbers: backups are due every ten minutes, and pause for an hour. The node b never has a part.
  - interval: 1m
    input_series:
      - series: 'gridkv_last_backup_timestamp_seconds{job="gridkv", instance="a"}'
        values: '0x9 600x59 4200x10'
      - series: 'gridkv_last_backup_timestamp_seconds{job="gridkv", instance="b"}'
        values: '0x80'
      - series: 'gridkv_backup_interval_seconds{job="gridkv", instance="a"}'
        values: '600x80'
      - series: 'gridkv_backup_interval_seconds{job="gridkv", instance="b"}'
        values: '600x80'
    alert_rule_test:
      - {eval_time: 40m, alertname: GridkvBackupOverdue, exp_alerts: []}
      - eval_time: 50m
        alertname: GridkvBackupOverdue
        exp_alerts:
          - exp_labels: {job: gridkv, severity: ticket}
            exp_annotations:
              summary: "no backup was made for two intervals"
              description: "The log of the leader has the cause. `gridkv-node admin backup NAME` tries at once."
      - {eval_time: 75m, alertname: GridkvBackupOverdue, exp_alerts: []}

  # Made-up numbers: backups and an export stop for an hour. The node b knows of no backup, and the job once has no limit.
  - interval: 1m
    input_series:
      - series: 'gridkv_remote_backup_timestamp_seconds{job="gridkv", instance="a"}'
        values: '0x9 600x59 4200x10'
      - series: 'gridkv_remote_backup_timestamp_seconds{job="gridkv", instance="b"}'
        values: '0x80'
      - series: 'gridkv_remote_backup_max_age_seconds{job="gridkv", instance="a"}'
        values: '1200x80'
      - series: 'gridkv_remote_backup_timestamp_seconds{job="once", instance="c"}'
        values: '1x80'
      - series: 'gridkv_remote_backup_max_age_seconds{job="once", instance="c"}'
        values: '0x80'
      - series: 'gridkv_export_lag_seconds{job="gridkv", instance="a", target="old:6379"}'
        values: '1x9 1+60x59 1x10'
    alert_rule_test:
      - {eval_time: 55m, alertname: GridkvRemoteBackupOverdue, exp_alerts: []}
      - eval_time: 65m
        alertname: GridkvRemoteBackupOverdue
        exp_alerts:
          - exp_labels: {job: gridkv, severity: ticket}
            exp_annotations:
              summary: "no backup has left the cluster in time"
              description: "The log of `gridkv-node backup` has the cause; if it has none, start its timer or CronJob again."
      - {eval_time: 75m, alertname: GridkvRemoteBackupOverdue, exp_alerts: []}
      - {eval_time: 15m, alertname: GridkvExportLags, exp_alerts: []}
      - eval_time: 25m
        alertname: GridkvExportLags
        exp_alerts:
          - exp_labels: {job: gridkv, target: "old:6379", severity: ticket}
            exp_annotations:
              summary: "the export into old:6379 is more than a minute behind"
              description: "Do not switch to that server. The output of `gridkv-node export --follow` has the cause, unless it has stopped."
      - {eval_time: 75m, alertname: GridkvExportLags, exp_alerts: []}

  # Made-up numbers: without a schedule no backup is overdue.
  - interval: 1m
    input_series:
      - series: 'gridkv_last_backup_timestamp_seconds{job="gridkv", instance="a"}'
        values: '0x60'
      - series: 'gridkv_backup_interval_seconds{job="gridkv", instance="a"}'
        values: '0x60'
    alert_rule_test:
      - {eval_time: 50m, alertname: GridkvBackupOverdue, exp_alerts: []}

  # Made-up numbers: a node returns with a bad disk, and needs twenty minutes to catch up.
  - interval: 1m
    input_series:
      - series: 'gridkv_cluster_log_lost_commits_total{job="gridkv", instance="a"}'
        values: '0x4 1x30'
      - series: 'gridkv_cluster_log_damaged_values_total{job="gridkv", instance="a"}'
        values: '0x4 3x30'
      - series: 'gridkv_cluster_log_returning_shards{job="gridkv", instance="a"}'
        values: '9x20 0x14'
    alert_rule_test:
      - {eval_time: 3m, alertname: GridkvCommitsLost, exp_alerts: []}
      - eval_time: 6m
        alertname: GridkvCommitsLost
        exp_alerts:
          - exp_labels: {job: gridkv, instance: a, severity: page}
            exp_annotations:
              summary: "a primary on a lacks committed writes"
              description: "Answered writes may be lost. Check whether disks have lost synced data, or old directories were put back."
      - {eval_time: 30m, alertname: GridkvCommitsLost, exp_alerts: []}
      - {eval_time: 3m, alertname: GridkvDamagedValues, exp_alerts: []}
      - eval_time: 6m
        alertname: GridkvDamagedValues
        exp_alerts:
          - exp_labels: {job: gridkv, instance: a, severity: ticket}
            exp_annotations:
              summary: "values on the disk of a are damaged"
              description: "They are fetched from other replicas. Check that disk, and replace it."
      - {eval_time: 30m, alertname: GridkvDamagedValues, exp_alerts: []}
      - {eval_time: 10m, alertname: GridkvCatchUpSlow, exp_alerts: []}
      - eval_time: 18m
        alertname: GridkvCatchUpSlow
        exp_alerts:
          - exp_labels: {job: gridkv, instance: a, severity: ticket}
            exp_annotations:
              summary: "copies on a have not caught up since its restart"
              description: "They wait for their primaries or for other replicas. `gridkv-node admin status` says what to do."
      - {eval_time: 25m, alertname: GridkvCatchUpSlow, exp_alerts: []}

  # Made-up numbers: a failover of a moment, and later a fourth node for ten minutes.
  - interval: 1m
    input_series:
      - series: 'gridkv_cluster_sequencer_missing{job="gridkv", instance="a"}'
        values: '0 1 0x7 1x10 0x4'
    alert_rule_test:
      - {eval_time: 7m, alertname: GridkvNoSequencer, exp_alerts: []}
      - eval_time: 17m
        alertname: GridkvNoSequencer
        exp_alerts:
          - exp_labels: {job: gridkv, severity: ticket}
            exp_annotations:
              summary: "the cluster should have a sequencer, and has none"
              description: "Pipelines go command by command, which is slow. The row `sequencer` of `gridkv-node admin status` says why."
      - {eval_time: 24m, alertname: GridkvNoSequencer, exp_alerts: []}

  # Made-up numbers: two zones, one broken link and one slow node, all mended after twenty minutes.
  - interval: 1m
    input_series:
      - series: 'gridkv_cluster_critical_zones{job="gridkv", instance="a"}'
        values: '1x20 0x9'
      - series: 'gridkv_cluster_peer_link_broken{job="gridkv", instance="a", peer="b"}'
        values: '0x4 1x15 0x9'
      - series: 'gridkv_cluster_peer_slow{job="gridkv", instance="a", peer="c"}'
        values: '0x4 1x15 0x9'
    alert_rule_test:
      - {eval_time: 10m, alertname: GridkvZoneCritical, exp_alerts: []}
      - eval_time: 18m
        alertname: GridkvZoneCritical
        exp_alerts:
          - exp_labels: {job: gridkv, severity: ticket}
            exp_annotations:
              summary: "the loss of one zone would stop the cluster"
              description: "`gridkv-node admin status` says what to do. A cluster needs running nodes in three zones."
      - {eval_time: 3m, alertname: GridkvLinkBroken, exp_alerts: []}
      - eval_time: 7m
        alertname: GridkvLinkBroken
        exp_alerts:
          - exp_labels: {job: gridkv, instance: a, peer: b, severity: ticket}
            exp_annotations:
              summary: "a cannot reach b, although others can"
              description: "Other nodes have taken over their primaries. Check the network between the two peer ports."
      - {eval_time: 7m, alertname: GridkvNodeSlow, exp_alerts: []}
      - eval_time: 12m
        alertname: GridkvNodeSlow
        exp_alerts:
          - exp_labels: {job: gridkv, peer: c, severity: ticket}
            exp_annotations:
              summary: "the node c is much slower than the others"
              description: "They have taken over its primaries. Check its CPU, its disk and its network."
      - {eval_time: 25m, alertname: GridkvNodeSlow, exp_alerts: []}
