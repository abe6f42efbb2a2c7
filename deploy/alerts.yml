# Alerts for GridKV, for Prometheus: load this file with `rule_files`. The job that scrapes the nodes is to be called `gridkv`.
#
# "page" wakes somebody: clients fail, or data is lost or about to be. "ticket" waits until morning. What to do about each:
# docs/MONITORING.md. `scripts/test alerts` holds these rules against numbers of real runs (alerts_test.yml).
groups:
  - name: gridkv
    rules:
      - alert: GridkvNodeDown
        expr: up{job="gridkv"} == 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Start it again, or another node in its place. The others serve its data while a majority of the copies is there."

      # The lasting sign of a dead node: it stays until there are as many copies as were asked for.
      - alert: GridkvCopiesMissing
        expr: max by (job) (gridkv_cluster_copies_missing) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} copies of shards are missing"
          description: "The next failure may stop some shards. `gridkv-node admin members` shows which node is missing; start it again, or another node in its place."

      - alert: GridkvShardsBlocked
        expr: max by (job) (gridkv_cluster_shards_blocked) > 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} shards cannot be read or written"
          description: "Too many of their copies are away. Bring those nodes back."

      - alert: GridkvDataLost
        expr: max by (job) (gridkv_cluster_losses_total) > max by (job) (gridkv_cluster_losses_total offset 10m)
        labels: {severity: page}
        annotations:
          summary: "some shards have lost data"
          description: "All of their copies were gone at once. `gridkv-node admin shards` shows which, in the column `losses`; the application has to fill them again."

      # Primaries measure the lag, so the label `replica` names the slow node, not `instance`.
      - alert: GridkvReplicaLags
        expr: max by (job, replica) (gridkv_cluster_replica_lag_seconds) > 5
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "the node {{ $labels.replica }} is {{ $value | humanizeDuration }} behind its primaries"
          description: "Writes go on without it, but would wait for it after the next failure. Check its CPU and its network."

      - alert: GridkvZoneCritical
        expr: max by (job) (gridkv_cluster_critical_zones) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "the loss of one zone would stop the cluster"
          description: "`gridkv-node admin status` says what to do. A cluster needs running nodes in three zones."

      - alert: GridkvLinkBroken
        expr: gridkv_cluster_peer_link_broken == 1
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.peer }}, although others can"
          description: "Other nodes have taken over their primaries. Check the network between the two peer ports."

      - alert: GridkvNodeSlow
        expr: max by (job, peer) (gridkv_cluster_peer_slow) == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "the node {{ $labels.peer }} is much slower than the others"
          description: "They have taken over its primaries. Check its CPU, its disk and its network."

      - alert: GridkvReplicaMismatch
        expr: increase(gridkv_cluster_log_mismatches_total[15m]) > 0
        labels: {severity: page}
        annotations:
          summary: "a replica on {{ $labels.instance }} differed from its primary"
          description: "It gets the primary's data by a full sync. The cause is faulty memory or a bug: please report it."

      - alert: GridkvIsolated
        expr: gridkv_cluster_isolated == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is cut off from the other nodes"
          description: "Look at the network between the peer ports (TCP and UDP). It recovers by itself."

      - alert: GridkvWrongClock
        expr: gridkv_cluster_quarantined == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "the clock of {{ $labels.instance }} is wrong"
          description: "It refuses writes until its clock is within 500 ms of the others'. Repair NTP or chrony on that machine."

      # A node that evicts is full by intent.
      - alert: GridkvMemoryNearLimit
        expr: gridkv_memory_bytes > 0.9 * gridkv_memory_limit_bytes and gridkv_memory_limit_bytes > 0 and gridkv_evicted_keys_total == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanize1024 }}B, more than 90 % of its memory limit"
          description: "At the limit it refuses writes. Add a node, raise `maxmemory`, or set a `maxmemory-policy`."

      - alert: GridkvWritesRefused
        expr: increase(gridkv_refused_writes_total[2m]) > 0 unless increase(gridkv_disk_refused_writes_total[2m]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} refuses writes"
          description: "Its memory is full, or that of a replica. Delete keys, add a node, raise `maxmemory`, or set a `maxmemory-policy`."

      - alert: GridkvDiskFull
        expr: gridkv_disk_full > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} refuses writes: its disk is nearly full"
          description: "Free space on that disk, such as that of old backups. The node goes on by itself."

      - alert: GridkvDiskFailed
        expr: gridkv_cluster_disk_failed == 1 or gridkv_snapshots_failing > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot write its directory"
          description: "The log has the cause. After a full disk the node goes on by itself; else repair and restart."

      # The history gives way by itself, so it counts as free. Only nodes with data on disk have the last metric.
      - alert: GridkvDiskLow
        expr: >-
          (gridkv_disk_free_bytes + gridkv_history_bytes < 1024 * 1024 * 1024 + 2 * gridkv_memory_bytes)
          and gridkv_last_snapshot_timestamp_seconds
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "the disk of {{ $labels.instance }} has little free space"
          description: "A snapshot needs twice the data in memory, and under 256 MiB writes are refused. Remove old backups, or enlarge the disk."

      # An old snapshot alone is no fault: a node with few writes needs none.
      - alert: GridkvSnapshotOverdue
        expr: >-
          time() - gridkv_last_snapshot_timestamp_seconds > 3600
          and gridkv_log_since_snapshot_bytes > 3 * gridkv_memory_bytes + 128 * 1024 * 1024 * gridkv_cores
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "the logs of {{ $labels.instance }} grow without a snapshot"
          description: "They fill the disk, and the next start must read them all. The log has the cause; `BGSAVE` tries at once."

      # A node that is the primary of no shard has no part of a backup, so the newest one of the job counts.
      - alert: GridkvBackupOverdue
        expr: >-
          time() - max by (job) (gridkv_last_backup_timestamp_seconds)
          > 2 * max by (job) (gridkv_backup_interval_seconds > 0)
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "no backup was made for two intervals"
          description: "The log of the leader has the cause. `gridkv-node admin backup NAME` tries at once."

      # The limit is --alert-after of `gridkv-node backup`, or twice its --every. A first backup has half an hour.
      - alert: GridkvRemoteBackupOverdue
        expr: >-
          time() - max by (job) (gridkv_remote_backup_timestamp_seconds)
          > max by (job) (gridkv_remote_backup_max_age_seconds > 0)
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "no backup has left the cluster in time"
          description: "The log of `gridkv-node backup` has the cause; if it has none, start its timer or CronJob again."

      - alert: GridkvExportLags
        expr: min by (job, target) (gridkv_export_lag_seconds) > 60
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "the export into {{ $labels.target }} is more than a minute behind"
          description: "Do not switch to that server. The output of `gridkv-node export --follow` has the cause, unless it has stopped."

      - alert: GridkvCommitsLost
        expr: increase(gridkv_cluster_log_lost_commits_total[15m]) > 0
        labels: {severity: page}
        annotations:
          summary: "a primary on {{ $labels.instance }} lacks committed writes"
          description: "Answered writes may be lost. Check whether disks have lost synced data, or old directories were put back."

      - alert: GridkvDamagedValues
        expr: increase(gridkv_cluster_log_damaged_values_total[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "values on the disk of {{ $labels.instance }} are damaged"
          description: "They are fetched from other replicas. Check that disk, and replace it."

      - alert: GridkvCatchUpSlow
        expr: gridkv_cluster_log_returning_shards > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "copies on {{ $labels.instance }} have not caught up since its restart"
          description: "They wait for their primaries or for other replicas. `gridkv-node admin status` says what to do."

      - alert: GridkvNoSequencer
        expr: max by (job) (gridkv_cluster_sequencer_missing) == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "the cluster should have a sequencer, and has none"
          description: "Pipelines go command by command, which is slow. The row `sequencer` of `gridkv-node admin status` says why."

      - alert: GridkvPanics
        expr: increase(gridkv_panics_total[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "a request made {{ $labels.instance }} panic"
          description: "It was answered with an error and the node goes on. The log has the place: please report it."
