# Tests of alerts.yml: `promtool test rules alerts_test.yml`. Each series has one value per minute.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: nothing fires on a healthy cluster, also not for a failover or a short restart
    interval: 1m
    input_series:
      - {series: 'up{job="dkc",instance="db1"}', values: 1+0x19 0 1+0x39}
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="memory_full"}', values: 0+0x60}
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="memory_low"}', values: 0+0x60}
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="disk_space"}', values: 0+0x60}
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="clock_skew"}', values: 0+0x19 1 0+0x39}
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="leaderless"}', values: 0+0x19 1 0+0x39}
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="under_replicated"}', values: 0+0x19 1 0+0x39}
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="zones"}', values: 0+0x60}
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="move_blocked"}', values: 0+0x60}
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="damaged_file"}', values: 0+0x60}
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="restore_unfinished"}', values: 0+0x60}
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="replica_mismatch"}', values: 0+0x60}
      - {series: 'dkc_shard_leader_contact_age_seconds{job="dkc",instance="db1",shard="1"}', values: 0.5+0x19 3 0.5+0x39}
      - {series: 'dkc_stores_unresponsive{job="dkc",instance="db1"}', values: 0+0x19 1 0+0x39}
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="connections"}', values: 0+0x19 1 0+0x39}
      - {series: 'dkc_connections_refused_total{job="dkc",instance="db1",store="0"}', values: 7+0x19 0+0x40}
      - {series: 'dkc_tls_handshakes_failed_total{job="dkc",instance="db1",store="0"}', values: 0+0x19 3+0x40}
      - {series: 'dkc_requests_total{job="dkc",instance="db1",store="0",kind="get",code="Ok"}', values: 0+1000x60}
      - {series: 'dkc_requests_total{job="dkc",instance="db1",store="0",kind="get",code="Unavailable"}', values: 0+0x19 500+0x40}
      - {series: 'dkc_requests_total{job="dkc",instance="db1",store="0",kind="increment",code="OutOfBounds"}', values: 0+1000x60}
      - {series: 'dkc_elections_won_total{job="dkc",instance="db1",store="0"}', values: 4+0x19 8+0x40}
      - {series: 'dkc_relayed_peers{job="dkc",instance="db1",store="0"}', values: 0+0x19 1 0+0x39}
      - {series: 'dkc_shard_replica_contact_age_seconds{job="dkc",instance="db1",shard="1",peer="7",peer_number="2"}', values: 0.5+0x19 30 0.5+0x39}
      - {series: 'dkc_shard_caught_up{job="dkc",instance="db1",shard="1"}', values: 1+0x19 0 1+0x39}
      - {series: 'dkc_shard_replica_data_lost{job="dkc",instance="db1",shard="1",peer="7",peer_number="2"}', values: 0+0x60}
      - {series: 'dkc_disk_full{job="dkc",instance="db1",store="0"}', values: 0+0x60}
      - {series: 'dkc_disk_free_bytes{job="dkc",instance="db1"}', values: 11+0x60}
      - {series: 'dkc_disk_size_bytes{job="dkc",instance="db1"}', values: 100+0x60}
      - {series: 'dkc_log_stalled_seconds{job="dkc",instance="db1",store="0"}', values: 0.01+0x60}
      - {series: 'dkc_log_in_memory{job="dkc",instance="db1",store="0"}', values: 0+0x60}
      - {series: 'dkc_checkpoint_failures_total{job="dkc",instance="db1",store="0"}', values: 1+0x60}
      - {series: 'dkc_memory_bytes{job="dkc",instance="db1",store="0"}', values: 80+0x60}
      - {series: 'dkc_memory_max_bytes{job="dkc",instance="db1",store="0"}', values: 100+0x60}
      - {series: 'dkc_quota_used_bytes{job="dkc",instance="db1",store="0",quota="ads-*"}', values: 699+0x60}
      - {series: 'dkc_quota_max_bytes{job="dkc",instance="db1",store="0",quota="ads-*"}', values: 800+0x60}
      - {series: 'process_open_fds{job="dkc",instance="db1"}', values: 100+0x60}
      - {series: 'process_max_fds{job="dkc",instance="db1"}', values: 1000+0x60}
      - {series: 'dkc_shard_sessions{job="dkc",instance="db1",shard="0"}', values: 1000+0x60}
      - {series: 'dkc_certificate_expires_seconds{job="dkc",instance="db1"}', values: 2592000+0x60}
      - {series: 'dkc_redis_commands_refused_total{job="dkc",instance="db1",command="client"}', values: 0+1x60}
      - {series: 'dkc_redis_commands_refused_total{job="dkc",instance="db1",command="unknown"}', values: 0+1x60}
      - {series: 'dkc_uptime_seconds{job="dkc",instance="db1"}', values: 0+60x60}
      - {series: 'dkc_shards_under_replicated{job="dkc",instance="db1"}', values: 0+0x19 4 0+0x39}
      - {series: 'dkc_secrets{job="dkc",instance="db1"}', values: 1 2+0x50 1+0x8}
      # The leader runs, but is not scraped.
      - {series: 'dkc_shard_is_leader{job="dkc",instance="db1",shard="1"}', values: 0+0x60}
      - {series: 'up{job="other",instance="web1"}', values: 0+0x60}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[1h])
        eval_time: 1h
        exp_samples: []

  - name: an alert names the node and the command
    interval: 1m
    input_series:
      - {series: 'dkc_shard_replica_data_lost{job="dkc",instance="db1",shard="1",peer="7",peer_number="2"}', values: 1+0x5}
      - {series: 'dkc_shard_replica_data_lost{job="dkc",instance="db1",shard="2",peer="7",peer_number="2"}', values: 1+0x5}
    alert_rule_test:
      - alertname: DkcReplicaDataLost
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: dkc, peer: '7', peer_number: '2'}
            exp_annotations:
              summary: Node 2 has lost acknowledged data
              description: >-
                Stop that node permanently, and run `dkc-server invite --replaces 2` on another one.
                See "Replace a lost node" in docs/operating/nodes.md.

  # In each of the following tests one alert fires, and no other.
  - interval: 1m
    input_series:
      - &up {series: 'up{job="dkc",instance="db2"}', values: 1+0x400}
      - {series: 'up{job="dkc",instance="db1"}', values: 0+0x40}
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{alertname="DkcNodeDown"}', value: 1}]
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="leaderless"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcShardLeaderless"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_shard_leader_contact_age_seconds{job="dkc",instance="db1",shard="1"}', values: 3+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcNoLeaderContact"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_stores_unresponsive{job="dkc",instance="db1"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcStoreUnresponsive"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_requests_total{job="dkc",instance="db1",store="0",kind="get",code="Ok"}', values: 0+900x40}
      - {series: 'dkc_requests_total{job="dkc",instance="db1",store="0",kind="get",code="Unavailable"}', values: 0+100x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcRequestsFailing"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_elections_won_total{job="dkc",instance="db1",store="0"}', values: 0+1x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcFrequentElections"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_relayed_peers{job="dkc",instance="db1",store="0"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcLinkDown"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="under_replicated"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcUnderReplicated"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_shard_replica_contact_age_seconds{job="dkc",instance="db1",shard="1",peer="7",peer_number="2"}', values: 6+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcReplicaUnreachable"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_shard_caught_up{job="dkc",instance="db1",shard="1"}', values: 0+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcReplicaLagging"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_shard_replica_data_lost{job="dkc",instance="db1",shard="1",peer="7",peer_number="2"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcReplicaDataLost"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="replica_mismatch"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcReplicaMismatch"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="unconfirmed_copy"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcUnconfirmedCopy"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="move_blocked"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcMoveBlocked"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="zones"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcZoneHasMajority"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_disk_full{job="dkc",instance="db1",store="0"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcDiskFull"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_disk_free_bytes{job="dkc",instance="db1"}', values: 9+0x40}
      - {series: 'dkc_disk_size_bytes{job="dkc",instance="db1"}', values: 100+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcDiskSpaceLow"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="disk_space"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcNoSpaceForReplica"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_log_stalled_seconds{job="dkc",instance="db1",store="0"}', values: 2+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcLogStalled"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_log_in_memory{job="dkc",instance="db1",store="0"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcLogInMemory"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_checkpoint_failures_total{job="dkc",instance="db1",store="0"}', values: 0+1x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcCheckpointsFailing"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="read_only"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcReadOnly"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="damaged_file"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcDamagedFile"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="memory_full"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcMemoryFull"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_memory_bytes{job="dkc",instance="db1",store="0"}', values: 91+0x40}
      - {series: 'dkc_memory_max_bytes{job="dkc",instance="db1",store="0"}', values: 100+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcMemoryAlmostFull"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="memory_low"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcMemoryLow"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="memory_quota"}', values: 1+0x60}
      - {series: 'dkc_quota_used_bytes{job="dkc",instance="db1",store="0",quota="ads-*"}', values: 700+0x60}
      - {series: 'dkc_quota_max_bytes{job="dkc",instance="db1",store="0",quota="ads-*"}', values: 800+0x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcQuotaAlmostReached"}', value: 1}]}
  - name: a reached quota is one alert for all nodes
    interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="memory_quota"}', values: 1+0x60}
      - {series: 'dkc_quota_used_bytes{job="dkc",instance="db1",store="0"}', values: 800+0x60}
      - {series: 'dkc_quota_max_bytes{job="dkc",instance="db1",store="0"}', values: 800+0x60}
      - {series: 'dkc_quota_used_bytes{job="dkc",instance="db2",store="0"}', values: 900+0x60}
      - {series: 'dkc_quota_max_bytes{job="dkc",instance="db2",store="0"}', values: 800+0x60}
      - {series: 'dkc_quota_used_bytes{job="dkc",instance="db3",store="0"}', values: 700+0x60}
      - {series: 'dkc_quota_max_bytes{job="dkc",instance="db3",store="0"}', values: 800+0x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcQuotaReached"}', value: 1}]}
    alert_rule_test:
      - eval_time: 40m
        alertname: DkcQuotaReached
        exp_alerts:
          - exp_labels: {job: dkc, severity: critical}
            exp_annotations:
              summary: The memory quota of the default namespace is reached
              description: >-
                Its new keys and event ids are refused. `dkc status` shows its use. Delete keys, clear a namespace, or raise it with
                `dkc cluster set --memory-quota`.
  - interval: 1m
    input_series:
      - *up
      - {series: 'process_open_fds{job="dkc",instance="db1"}', values: 910+0x40}
      - {series: 'process_max_fds{job="dkc",instance="db1"}', values: 1000+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcOpenFilesHigh"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="connections"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcConnectionsHigh"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_connections_refused_total{job="dkc",instance="db1",store="1"}', values: 0+0x38 1 1}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcConnectionsRefused"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_tls_handshakes_failed_total{job="dkc",instance="db1",store="1"}', values: 0+1x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcTlsHandshakesFailing"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_shard_sessions{job="dkc",instance="db1",shard="0"}', values: 900001+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcSessionsHigh"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="clock_skew"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcClockSkew"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_certificate_expires_seconds{job="dkc",instance="db1"}', values: 86400+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcCertificateExpiring"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="restore_unfinished"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcRestoreUnfinished"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_redis_commands_refused_total{job="dkc",instance="db1",command="script"}', values: _x30 1+0x30}
      - {series: 'dkc_redis_commands_refused_total{job="dkc",instance="db1",command="hget"}', values: 1+0x50 2+0x9}
      - {series: 'dkc_uptime_seconds{job="dkc",instance="db1"}', values: 9000+60x60}
    promql_expr_test:
      - {expr: count by (command) (ALERTS), eval_time: 10m, exp_samples: []}
      - {expr: count by (command) (ALERTS), eval_time: 31m, exp_samples: [{labels: '{command="script"}', value: 1}]}
      - {expr: count by (command) (ALERTS), eval_time: 55m, exp_samples: [{labels: '{command="hget"}', value: 1}]}
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcRedisCommandsRefused"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="frequent_elections"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcLeadersTimeOut"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="session_names"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcSessionNamesHigh"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="namespaces"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcNamespacesHigh"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="node_numbers"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcNodeNumbersHigh"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="time_zone_rules"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcTimeZoneRulesDiffer"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="commits_stalled"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcCommitsStalled"}', value: 1}]}
  - interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="sick_node"}', values: 1+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: [{labels: '{alertname="DkcSickNode"}', value: 1}]}
  - name: an invalid certificate is in use
    interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="certificate_invalid"}', values: 1+0x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 40m
        exp_samples: [{labels: '{alertname="DkcCertificateInvalid"}', value: 1}]
  - name: an intermediate expires first
    interval: 1m
    input_series:
      - *up
      - {series: 'dkc_certificate_expires_seconds{job="dkc",instance="db1"}', values: 25920000+0x40}
      - {series: 'dkc_certificate_chain_expires_seconds{job="dkc",instance="db1"}', values: 86400+0x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 40m
        exp_samples: [{labels: '{alertname="DkcCertificateExpiring"}', value: 1}]
  - name: a rotation was forgotten
    interval: 1m
    input_series:
      - *up
      - {series: 'dkc_secrets{job="dkc",instance="db1"}', values: 2+0x400}
    promql_expr_test:
      - expr: *firing
        eval_time: 400m
        exp_samples: [{labels: '{alertname="DkcRotationUnfinished"}', value: 1}]
  - name: a command is refused before the first scrape
    interval: 1m
    input_series:
      - *up
      - {series: 'dkc_redis_commands_refused_total{job="dkc",instance="db1",command="script"}', values: 1+0x5}
      - {series: 'dkc_uptime_seconds{job="dkc",instance="db1"}', values: 10+60x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="DkcRedisCommandsRefused"}', value: 1}]
  - name: a replica is unreachable, and not given up yet
    interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="under_replicated"}', values: 0+0x40}
      - {series: 'dkc_shards_under_replicated{job="dkc",instance="db1"}', values: 4+0x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 40m
        exp_samples: [{labels: '{alertname="DkcUnderReplicated"}', value: 1}]

  # Outages that remove the series about them.
  - name: the only server of one cluster is down
    interval: 1m
    input_series:
      - *up
      - {series: 'up{job="dkc-b",instance="db1"}', values: 0+0x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 40m
        exp_samples: [{labels: '{alertname="DkcClusterDown"}', value: 1}, {labels: '{alertname="DkcNodeDown"}', value: 1}]
  - name: the targets of one cluster vanish
    interval: 1m
    input_series:
      - *up
      - {series: 'up{job="dkc-b",instance="db1"}', values: 1+0x9 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 40m
        exp_samples: [{labels: '{alertname="DkcTargetsMissing"}', value: 1}]
  - name: there never was a target
    interval: 1m
    input_series:
      - {series: 'up{job="other",instance="db1"}', values: 1+0x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 40m
        exp_samples: [{labels: '{alertname="DkcTargetsMissing"}', value: 1}]
  - name: shard 0 has no leader
    interval: 1m
    input_series:
      - *up
      - {series: 'dkc_warning{job="dkc",instance="db1",kind="leaderless"}', values: 0+0x40}
      - {series: 'dkc_shard_is_leader{job="dkc",instance="db1",shard="0"}', values: 0+0x40}
      - {series: 'dkc_shard_leader_contact_age_seconds{job="dkc",instance="db1",shard="0"}', values: 3+60x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 40m
        exp_samples: [{labels: '{alertname="DkcShardLeaderless"}', value: 1}, {labels: '{alertname="DkcNoLeaderContact"}', value: 1}]
  - name: a daily backup stops, and its host is lost; another job has only moved
    interval: 1h
    input_series:
      - {series: 'dkc_backup_last_success_timestamp_seconds{job="node",instance="a",cluster="main"}', values: 0+0x23 86400+0x3 stale}
      - {series: 'dkc_backup_last_success_timestamp_seconds{job="node",instance="a",cluster="moved"}', values: 0+0x23 stale}
      - {series: 'dkc_backup_last_success_timestamp_seconds{job="renamed",instance="b",pod="new",cluster="moved"}', values: _x24 86400+0x23 172800+0x5}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="DkcBackupStale"}', eval_time: 49h, exp_samples: []}
      - expr: count by (cluster) (ALERTS{alertname="DkcBackupStale"})
        eval_time: 51h
        exp_samples: [{labels: '{cluster="main"}', value: 1}]
