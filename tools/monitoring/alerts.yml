# Prometheus alerts for DistributedKeyCounter. README.md explains how to install them.
groups:
  - name: dkc-availability
    rules:
      - alert: DkcNodeDown
        expr: up{job=~".*dkc.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is down, or its admin port is unreachable'
          description: 'Run `dkc status`. Start the node before another one fails.'

      - alert: DkcClusterDown
        expr: max by (job) (up{job=~".*dkc.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'All nodes of {{ $labels.job }} are down, or their admin ports are unreachable'
          description: 'Run `dkc status`. Start the nodes, and keep their data directories.'

      # A job has lost all its targets within the last day, or there is no job at all.
      - alert: DkcTargetsMissing
        expr: >-
          (count by (job) (count_over_time(up{job=~".*dkc.*"}[1d])) unless on (job) up{job=~".*dkc.*"})
          or on () absent(up{job=~".*dkc.*"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Prometheus knows no node of {{ or $labels.job "any dkc job" }}, so no other alert can fire'
          description: 'Run `dkc status`, and check the service discovery. The name of the job must contain "dkc".'

      # Only the leader of shard 0 sets the warning, so the replicas are checked too. Their contact with a leader
      # shows whether there is one that Prometheus cannot scrape.
      - alert: DkcShardLeaderless
        expr: >-
          dkc_warning{kind="leaderless"} == 1
          or (dkc_warning{kind="leaderless"} and on (job) (
            (max by (job, shard) (dkc_shard_is_leader) == 0)
            and (min by (job, shard) (dkc_shard_leader_contact_age_seconds) > 2)))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'A shard has no leader, and serves no requests'
          description: 'Run `dkc status`, and start the unreachable nodes.'

      - alert: DkcNoLeaderContact
        expr: count without (shard) (dkc_shard_leader_contact_age_seconds > 2)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} replicas on {{ $labels.instance }} have no contact with a leader'
          description: 'Run `dkc status`. Start the unreachable nodes, and check the network of this one.'

      - alert: DkcStoreUnresponsive
        expr: dkc_stores_unresponsive > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} stores of {{ $labels.instance }} do not respond'
          description: >-
            Read `journalctl -u dkc-server` there, and check the CPU. Unless the node is still starting, restart it.

      - alert: DkcRequestsFailing
        expr: >-
          sum without (store, kind, code) (rate(dkc_requests_total{code=~"Overloaded|Unavailable|Unknown"}[2m]))
          / sum without (store, kind, code) (rate(dkc_requests_total[2m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} fails {{ $value | humanizePercentage }} of its requests'
          description: 'Run `dkc status`. The lines "slow request" in the log say what requests wait for.'

      - alert: DkcFrequentElections
        expr: sum without (store) (increase(dkc_elections_won_total[10m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'Leaders keep changing on {{ $labels.instance }}'
          description: 'Run `dkc-server doctor` there. Look for slow disks, an unstable network or paused machines.'

      - alert: DkcLeadersTimeOut
        expr: dkc_warning{kind="frequent_elections"} == 1
        labels: {severity: warning}
        annotations:
          summary: 'Leaders keep timing out, as seen from {{ $labels.instance }}'
          description: 'Run `dkc status`. Look for packet loss or paused machines, or raise --election-timeout.'

      - alert: DkcCommitsStalled
        expr: dkc_warning{kind="commits_stalled"} == 1
        labels: {severity: critical}
        annotations:
          summary: 'A shard that {{ $labels.instance }} leads has stopped committing'
          description: >-
            Run `dkc status`. Check the disks of its replicas, and the MTU between their nodes.

      - alert: DkcSickNode
        expr: dkc_warning{kind="sick_node"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'A node leads no shards, because it is slow, flaps or has stalled links'
          description: >-
            `dkc status` names the node and the reason. See "A sick node" in docs/operating/troubleshooting.md.

      - alert: DkcLinkDown
        expr: max without (store) (dkc_relayed_peers) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} reaches another node only through a third one'
          description: >-
            `dkc node list` shows the addresses. Check the network and the firewalls between them. See "One link is
            down" in docs/operating/troubleshooting.md.

  - name: dkc-replication
    rules:
      # The warning counts an unreachable replica only after the time of --dead-after.
      - alert: DkcUnderReplicated
        expr: >-
          dkc_warning{kind="under_replicated"} == 1
          or (dkc_warning{kind="under_replicated"} and ignoring (kind) dkc_shards_under_replicated > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Shards have too few replicas'
          description: '`dkc node list` shows the repair, or what blocks it.'

      - alert: DkcReplicaUnreachable
        expr: count without (instance, shard) (dkc_shard_replica_contact_age_seconds > 5)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Leaders cannot reach {{ $value }} replicas on node {{ $labels.peer_number }}'
          description: 'Run `dkc node list`. Start the node before another one fails, or check its network.'

      - alert: DkcReplicaLagging
        expr: count without (shard) (dkc_shard_caught_up == 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} replicas on {{ $labels.instance }} lag behind their leaders'
          description: 'Run `dkc status`. Check the disk and the network of this node.'

      - alert: DkcReplicaDataLost
        expr: count without (instance, shard) (dkc_shard_replica_data_lost == 1)
        labels: {severity: critical}
        annotations:
          summary: 'Node {{ $labels.peer_number }} has lost acknowledged data'
          description: >-
            Stop that node permanently, and run `dkc-server invite --replaces {{ $labels.peer_number }}` on another one.
            See "Replace a lost node" in docs/operating/nodes.md.

      - alert: DkcUnconfirmedCopy
        expr: dkc_warning{kind="unconfirmed_copy"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A node with a copied data directory waits for other nodes, and serves nothing'
          description: '`dkc status` names those nodes. See "Cloned data directories" in docs/operating/recovery.md.'

      - alert: DkcReplicaMismatch
        expr: dkc_warning{kind="replica_mismatch"} == 1
        labels: {severity: critical}
        annotations:
          summary: 'Replicas of a shard have different counts'
          description: '`dkc status` names the node. See "Replica checks" in docs/operating/recovery.md.'

      - alert: DkcMoveBlocked
        expr: dkc_warning{kind="move_blocked"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Replicas should move, and cannot'
          description: '`dkc status` names the cause.'

      - alert: DkcZoneHasMajority
        expr: dkc_warning{kind="zones"} == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'The loss of one zone would stop shards'
          description: '`dkc node list` shows the zones. Add a node in a third zone.'

  - name: dkc-disk
    rules:
      - alert: DkcDiskFull
        expr: max without (store) (dkc_disk_full) == 1
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has no space for its log or a checkpoint'
          description: >-
            Run `df -h` there, and free space. If dkc_file_limit_errors_total rises, raise LimitNOFILE instead. See
            "Full disk" in docs/operating/troubleshooting.md.

      - alert: DkcDiskSpaceLow
        expr: dkc_disk_free_bytes / dkc_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Only {{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free'
          description: 'Run `df -h` there, and free or add space. See "Full disk" in docs/operating/troubleshooting.md.'

      - alert: DkcNoSpaceForReplica
        expr: dkc_warning{kind="disk_space"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A replica did not fit on the disk of {{ $labels.instance }}'
          description: 'Run `df -h` there, and free or add space.'

      - alert: DkcLogStalled
        expr: max without (store) (dkc_log_stalled_seconds) > 1
        labels: {severity: critical}
        annotations:
          summary: 'Log writes hang on {{ $labels.instance }}'
          description: 'Read `dmesg` there, and check the disk. Other nodes take over its shards.'

      - alert: DkcLogInMemory
        expr: max without (store) (dkc_log_in_memory) == 1
        labels: {severity: critical}
        annotations:
          summary: 'The data directory of {{ $labels.instance }} is in memory, so a reboot loses it'
          description: '`dkc-server doctor` names the file system. Put the data directory on a disk.'

      - alert: DkcCheckpointsFailing
        expr: sum without (store) (increase(dkc_checkpoint_failures_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Checkpoints fail on {{ $labels.instance }}, so its log grows'
          description: '`journalctl -u dkc-server` there says why.'

      - alert: DkcReadOnly
        expr: dkc_warning{kind="read_only"} == 1
        labels: {severity: critical}
        annotations:
          summary: 'A store on {{ $labels.instance }} cannot write its files, and is read-only'
          description: >-
            Run `dkc backup` before you restart the node. `dkc status` names the cause. See
            "Scrubbing" in docs/operating/recovery.md.

      - alert: DkcDamagedFile
        expr: dkc_warning{kind="damaged_file"} == 1
        labels: {severity: warning}
        annotations:
          summary: 'Scrubbing has found a damaged file on {{ $labels.instance }}'
          description: >-
            Run `dkc status`. Do not restart the node until dkc_scrub_unrepaired_files is 0. Check the disk. See
            "Scrubbing" in docs/operating/recovery.md.

  - name: dkc-limits
    rules:
      - alert: DkcMemoryFull
        expr: dkc_warning{kind="memory_full"} == 1
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} refuses new keys'
          description: >-
            `dkc node list` shows the memory of each node. Raise `--memory-max`, add a node, or delete keys. See "Full
            memory" in docs/operating/troubleshooting.md.

      - alert: DkcMemoryAlmostFull
        expr: max without (store) (dkc_memory_bytes / dkc_memory_max_bytes) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A store of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory'
          description: >-
            `dkc node list` shows the memory of each node. Raise `--memory-max` before new keys are refused.

      - alert: DkcMemoryLow
        expr: dkc_warning{kind="memory_low"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'A store uses more than 85 % of its memory, and no other one has room'
          description: '`dkc status` names it. Raise `--memory-max`, or add a node.'

      - alert: DkcQuotaReached
        expr: max without (instance, store) (dkc_quota_used_bytes / dkc_quota_max_bytes) >= 1
        labels: {severity: critical}
        annotations:
          summary: 'The memory quota of {{ or $labels.quota "the default namespace" }} is reached'
          description: >-
            Its new keys and event ids are refused. `dkc status` shows its use. Delete keys, clear a namespace, or raise it with
            `dkc cluster set --memory-quota`.

      - alert: DkcQuotaAlmostReached
        expr: |
          0.875 <= max without (instance, store) (dkc_quota_used_bytes / dkc_quota_max_bytes) < 1
          and on (job) (dkc_warning{kind="memory_quota"} == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The memory quota of {{ or $labels.quota "the default namespace" }} is {{ $value | humanizePercentage }} used'
          description: '`dkc status` shows its use. Delete keys, clear a namespace, or raise it with `dkc cluster set --memory-quota`.'

      - alert: DkcConnectionsRefused
        expr: sum without (store) (increase(dkc_connections_refused_total[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} refuses new clients, because it has too many connections'
          description: '`dkc status` names the limit. See "Too many connections" in docs/operating/troubleshooting.md.'

      - alert: DkcConnectionsHigh
        expr: dkc_warning{kind="connections"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has seven eighths of the client connections that it may have'
          description: '`dkc status` names the limit. Raise it, or find the clients that leak connections.'

      - alert: DkcTlsHandshakesFailing
        expr: sum without (store) (increase(dkc_tls_handshakes_failed_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Clients of {{ $labels.instance }} keep failing their TLS handshakes'
          description: 'Their CA may differ from that of `dkc-server ca`. See "Failed TLS handshakes" in docs/operating/troubleshooting.md.'

      - alert: DkcOpenFilesHigh
        expr: process_open_fds{job=~".*dkc.*"} / process_max_fds > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors'
          description: >-
            `dkc status --details` shows the connections. Raise LimitNOFILE, or find the clients that leak connections.

      - alert: DkcSessionsHigh
        expr: max without (instance) (dkc_shard_sessions{shard="0"}) > 900000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} of 1048576 possible sessions are open'
          description: '`dkc status --details` shows the sessions. Find the clients that open one per request.'

  - name: dkc-operations
    rules:
      - alert: DkcClockSkew
        expr: dkc_warning{kind="clock_skew"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The clock of {{ $labels.instance }} is wrong or has jumped, or the node does not know the time'
          description: >-
            Run `dkc status`, and check NTP there. dkc_clock_offset_seconds has the difference. See
            docs/operating/clocks.md.

      - alert: DkcSessionNamesHigh
        expr: dkc_warning{kind="session_names"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Seven eighths of all session names are used'
          description: 'Find old names with `dkc session list`, and remove them with `dkc session forget`.'

      - alert: DkcNamespacesHigh
        expr: dkc_warning{kind="namespaces"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Seven eighths of all namespaces are used'
          description: 'Find old ones with `dkc namespace list`, and drop them. Each Redis sorted set is a namespace.'

      - alert: DkcNodeNumbersHigh
        expr: dkc_warning{kind="node_numbers"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The cluster has had seven eighths of the 4096 nodes that it admits'
          description: 'Move to a new cluster with `dkc backup` and `dkc restore`, before no node can join.'

      - alert: DkcTimeZoneRulesDiffer
        expr: dkc_warning{kind="time_zone_rules"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A namespace has other rules for its time zone than {{ $labels.instance }}'
          description: 'Update tzdata on all nodes. `dkc status` names the namespace and the command.'

      - alert: DkcCertificateExpiring
        expr: (dkc_certificate_chain_expires_seconds < 7 * 86400) or (dkc_certificate_expires_seconds < 7 * 86400)
        labels: {severity: warning}
        annotations:
          summary: 'The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}'
          description: >-
            Renew the files that `dkc-server --print-config` shows as tls_certificate and tls_key. No restart is needed.

      - alert: DkcCertificateInvalid
        expr: dkc_warning{kind="certificate_invalid"} == 1
        labels: {severity: critical}
        annotations:
          summary: 'The certificate chain of {{ $labels.instance }} has expired, or is not valid yet'
          description: '`dkc status` shows its dates. Renew the files, or check the clock. No restart is needed.'

      - alert: DkcRotationUnfinished
        expr: max by (job) (dkc_secrets) > 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: 'The rotation of the secret of {{ $labels.job }} is not finished, so the old secret still works'
          description: '`dkc status` shows the secrets of each node. Finish the steps of `dkc-server secret`.'

      - alert: DkcRestoreUnfinished
        expr: dkc_warning{kind="restore_unfinished"} == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'A restore has begun and not finished'
          description: >-
            If it has stopped, run the same `dkc restore` again. See docs/operating/backup.md.

      # The backup job writes this metric: see docs/operating/backup.md. The range keeps the alert firing if its host is lost.
      - alert: DkcBackupStale
        expr: time() - max by (cluster, exported_cluster) (last_over_time(dkc_backup_last_success_timestamp_seconds[14d])) > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: 'The last successful backup was {{ $value | humanizeDuration }} ago'
          description: >-
            Read the log of the backup job, and run `dkc backup`. See docs/operating/backup.md.

      # Libraries probe a server with the commands that are left out. The first refusal creates a series, which increase()
      # misses. So the rule also looks for a series that a scrape lacked, and for a server that has just started.
      - alert: DkcRedisCommandsRefused
        expr: >-
          dkc_redis_commands_refused_total{command!~"client|cluster|command|config|hello|sentinel|unknown"} and (
            increase(dkc_redis_commands_refused_total[15m]) > 0
            or (count_over_time(dkc_redis_commands_refused_total[15m])
              < ignoring (command) group_left () count_over_time(dkc_uptime_seconds[15m]))
            or (dkc_redis_commands_refused_total and ignoring (command) dkc_uptime_seconds < 15 * 60)
          )
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refuses the Redis command {{ $labels.command }}'
          description: >-
            `journalctl -u dkc-server` there has the first refusal.
            Change the client, or its user or namespace: some libraries hide the error.
