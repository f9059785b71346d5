# Tests of alerts.yml, for "promtool test rules". Each series has one value for each interval.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: an idle single node that restarts, beside a job of something else that is down
    interval: 1m
    input_series:
      - {series: 'up{job="db",instance="n1"}', values: 1x10 0x1 1x50}
      - {series: 'kvstore_ready{job="db",instance="n1"}', values: 1x10 stale _ 0 1x49}
      - {series: 'kvstore_members{job="db",instance="n1",state="alive"}', values: 1x60}
      - {series: 'kvstore_replicas{job="db",instance="n1"}', values: 3x60}
      - {series: 'kvstore_missing_replicas{job="db",instance="n1"}', values: 2x60}
      - {series: 'kvstore_at_risk_partitions{job="db",instance="n1"}', values: 64x60}
      - {series: 'kvstore_reads_total{job="db",instance="n1"}', values: 0x60}
      - {series: 'kvstore_read_failures_total{job="db",instance="n1"}', values: 0x60}
      - {series: 'kvstore_writes_total{job="db",instance="n1"}', values: 0x60}
      - {series: 'kvstore_write_failures_total{job="db",instance="n1"}', values: 0x60}
      - {series: 'kvstore_call_duration_seconds_bucket{job="db",instance="n1",call="get",le="0.25"}', values: 0x60}
      - {series: 'kvstore_call_duration_seconds_bucket{job="db",instance="n1",call="get",le="+Inf"}', values: 0x60}
      - {series: 'up{job="web",instance="w1"}', values: 0x60}
    promql_expr_test:
      - {eval_time: 1h, expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', exp_samples: []}

  - name: six nodes restart one right after the other
    interval: 1m
    input_series:
      - {series: 'up{job="db",instance="n1"}', values: 1x4 0x2 1x52}
      - {series: 'up{job="db",instance="n2"}', values: 1x7 0x2 1x49}
      - {series: 'up{job="db",instance="n3"}', values: 1x10 0x2 1x46}
      - {series: 'up{job="db",instance="n4"}', values: 1x13 0x2 1x43}
      - {series: 'up{job="db",instance="n5"}', values: 1x16 0x2 1x40}
      - {series: 'up{job="db",instance="n6"}', values: 1x19 0x2 1x37}
      - {series: 'kvstore_ready{job="db",instance="n1"}', values: 1x60}
      - {series: 'kvstore_members{job="db",instance="n1",state="alive"}', values: 6x60}
      - {series: 'kvstore_replicas{job="db",instance="n1"}', values: 3x60}
      - {series: 'kvstore_silent_members{job="db",instance="n1"}', values: 0x4 1x17 0x40}
      - {series: 'kvstore_at_risk_partitions{job="db",instance="n1"}', values: 0x4 32x17 0x40}
    promql_expr_test:
      - {eval_time: 1h, expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', exp_samples: []}

  - name: a third node joins for an hour
    interval: 1m
    input_series:
      - {series: 'up{job="db",instance="n1"}', values: 1x70}
      - {series: 'kvstore_ready{job="db",instance="n1"}', values: 1x70}
      - {series: 'up{job="db",instance="n3"}', values: 1x70}
      - {series: 'kvstore_ready{job="db",instance="n3"}', values: 0x60 1x10}
      - {series: 'kvstore_members{job="db",instance="n1",state="alive"}', values: 3x70}
      - {series: 'kvstore_replicas{job="db",instance="n1"}', values: 3x70}
      - {series: 'kvstore_missing_replicas{job="db",instance="n1"}', values: 1x60 0x10}
      - {series: 'kvstore_silent_members{job="db",instance="n1"}', values: 0x70}
      - {series: 'kvstore_at_risk_partitions{job="db",instance="n1"}', values: 64x60 0x10}
      - {series: 'kvstore_change_running{job="db",instance="n1"}', values: 1x60 0x10}
      - {series: 'kvstore_change_waiting{job="db",instance="n1"}', values: 0x70}
    promql_expr_test:
      - {eval_time: 70m, expr: 'count_over_time(ALERTS{alertstate="firing"}[70m])', exp_samples: []}

  - name: a busy node with few failures, slow calls and stalls
    interval: 1m
    input_series:
      - {series: 'up{job="db",instance="n1"}', values: 1x30}
      - {series: 'kvstore_ready{job="db",instance="n1"}', values: 1x30}
      - {series: 'kvstore_reads_total{job="db",instance="n1"}', values: 0+1000x30}
      - {series: 'kvstore_read_failures_total{job="db",instance="n1"}', values: 0+5x30}
      - {series: 'kvstore_writes_total{job="db",instance="n1"}', values: 0+1000x30}
      - {series: 'kvstore_write_failures_total{job="db",instance="n1"}', values: 0+5x30}
      - {series: 'kvstore_call_duration_seconds_bucket{job="db",instance="n1",call="put",le="0.25"}', values: 0+995x30}
      - {series: 'kvstore_call_duration_seconds_bucket{job="db",instance="n1",call="put",le="1"}', values: 0+1000x30}
      - {series: 'kvstore_call_duration_seconds_bucket{job="db",instance="n1",call="put",le="+Inf"}', values: 0+1000x30}
      - {series: 'kvstore_log_stall_seconds_total{job="db",instance="n1"}', values: 0+3x30}
      - {series: 'kvstore_calls_refused_total{job="db",instance="n1"}', values: 0+10x30}
      - {series: 'kvstore_damages_total{job="db",instance="n1"}', values: 1x30}
      - {series: 'kvstore_incomplete_partitions{job="db",instance="n1"}', values: 0x30}
    promql_expr_test:
      - {eval_time: 30m, expr: 'count(ALERTS{alertname="KvstoreCallsRefused",alertstate="firing"})', exp_samples: []}
      - {eval_time: 30m, expr: 'count(ALERTS{alertname="KvstoreReadsFailing",alertstate="firing"})', exp_samples: []}
      - {eval_time: 30m, expr: 'count(ALERTS{alertname="KvstoreWritesFailing",alertstate="firing"})', exp_samples: []}
      - {eval_time: 30m, expr: 'count(ALERTS{alertname="KvstoreCallsSlow",alertstate="firing"})', exp_samples: []}
      - {eval_time: 30m, expr: 'count(ALERTS{alertname="KvstoreLogStalling",alertstate="firing"})', exp_samples: []}
      - {eval_time: 30m, expr: 'count(ALERTS{alertname="KvstoreDataDamaged",alertstate="firing"})', exp_samples: []}
      - {eval_time: 30m, expr: 'count_over_time(ALERTS{alertstate="firing"}[30m])', exp_samples: []}

  - name: an overloaded node
    interval: 1m
    input_series:
      - {series: 'kvstore_reads_total{job="db",instance="n1"}', values: 0+1000x30}
      - {series: 'kvstore_read_failures_total{job="db",instance="n1"}', values: 0+20x30}
      - {series: 'kvstore_writes_total{job="db",instance="n1"}', values: 0+1000x30}
      - {series: 'kvstore_write_failures_total{job="db",instance="n1"}', values: 0+20x30}
      - {series: 'kvstore_calls_refused_total{job="db",instance="n1"}', values: 0+4x30}
      - {series: 'kvstore_call_duration_seconds_count{job="db",instance="n1",call="get_many",level="quorum"}', values: 0+10x30}
      - {series: 'kvstore_call_duration_seconds_bucket{job="db",instance="n1",call="put",le="0.25"}', values: 0+900x30}
      - {series: 'kvstore_call_duration_seconds_bucket{job="db",instance="n1",call="put",le="1"}', values: 0+1000x30}
      - {series: 'kvstore_call_duration_seconds_bucket{job="db",instance="n1",call="put",le="+Inf"}', values: 0+1000x30}
      - {series: 'kvstore_log_stall_seconds_total{job="db",instance="n1"}', values: 0+20x30}
    promql_expr_test:
      - {eval_time: 15m, expr: 'count(ALERTS{alertname="KvstoreReadsFailing",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 15m, expr: 'count(ALERTS{alertname="KvstoreWritesFailing",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 15m, expr: 'count(ALERTS{alertname="KvstoreCallsRefused",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 15m, expr: 'count(ALERTS{alertname="KvstoreCallsSlow",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 15m, expr: 'count(ALERTS{alertname="KvstoreLogStalling",alertstate="firing"})', exp_samples: [{value: 1}]}

  - name: the only node stays down for more than a day
    interval: 1m
    input_series:
      - {series: 'up{job="db",instance="n1"}', values: 1x10 0x1600}
      - {series: 'kvstore_ready{job="db",instance="n1"}', values: 1x10 stale}
    promql_expr_test:
      - {eval_time: 14m, expr: 'count(ALERTS{alertname="KvstoreNodeDown",alertstate="firing"})', exp_samples: []}
      - {eval_time: 20m, expr: 'count(ALERTS{alertname="KvstoreNodeDown",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 26h, expr: 'count(ALERTS{alertname="KvstoreNodeDown",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 26h, expr: 'count(ALERTS{alertname="KvstoreClusterGone",alertstate="firing"})', exp_samples: []}
      - {eval_time: 26h, expr: 'count(ALERTS{alertname="KvstoreNodeFlapping",alertstate="firing"})', exp_samples: []}

  - name: a node has never answered
    interval: 1m
    input_series:
      - {series: 'up{job="kvstore",instance="n1"}', values: 0x10}
    promql_expr_test:
      - {eval_time: 10m, expr: 'count(ALERTS{alertname="KvstoreNodeDown",alertstate="firing"})', exp_samples: [{value: 1}]}

  - name: all nodes vanish from discovery
    interval: 1m
    input_series:
      - {series: 'up{job="db",instance="n1"}', values: 1x10 stale}
      - {series: 'kvstore_ready{job="db",instance="n1"}', values: 1x10 stale}
    promql_expr_test:
      - {eval_time: 14m, expr: 'count(ALERTS{alertname="KvstoreClusterGone",alertstate="firing"})', exp_samples: []}
      - {eval_time: 20m, expr: 'count(ALERTS{alertname="KvstoreClusterGone",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 26h, expr: 'count(ALERTS{alertname="KvstoreClusterGone",alertstate="firing"})', exp_samples: [{value: 1}]}

  - name: a node crashes every few minutes
    interval: 1m
    input_series:
      - {series: 'up{job="db",instance="n1"}', values: 1 1 0 1 1 0 1 1 0 1}
      - {series: 'kvstore_ready{job="db",instance="n1"}', values: 1 1}
    promql_expr_test:
      - {eval_time: 7m, expr: 'count(ALERTS{alertname="KvstoreNodeFlapping",alertstate="firing"})', exp_samples: []}
      - {eval_time: 9m, expr: 'count(ALERTS{alertname="KvstoreNodeFlapping",alertstate="firing"})', exp_samples: [{value: 1}]}

  - name: one of three members is dead
    interval: 1m
    input_series:
      - {series: 'up{job="db",instance="n1"}', values: 1x30}
      - {series: 'kvstore_ready{job="db",instance="n1"}', values: 1x30}
      - {series: 'kvstore_members{job="db",instance="n1",state="alive"}', values: 3x4 2x25}
      - {series: 'kvstore_members{job="db",instance="n1",state="dead"}', values: 0x4 1x25}
      - {series: 'kvstore_silent_members{job="db",instance="n1"}', values: 0x4 1x25}
      - {series: 'kvstore_replicas{job="db",instance="n1"}', values: 3x30}
      - {series: 'kvstore_missing_replicas{job="db",instance="n1"}', values: 0x30}
      - {series: 'kvstore_at_risk_partitions{job="db",instance="n1"}', values: 0x4 64x25}
      - {series: 'kvstore_no_quorum_partitions{job="db",instance="n1"}', values: 0x30}
    promql_expr_test:
      - {eval_time: 8m, expr: 'count(ALERTS{alertname="KvstoreMemberDead",alertstate="firing"})', exp_samples: []}
      - {eval_time: 11m, expr: 'count(ALERTS{alertname="KvstoreMemberDead",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 15m, expr: 'count(ALERTS{alertname="KvstoreQuorumAtRisk",alertstate="firing"})', exp_samples: []}
      - {eval_time: 25m, expr: 'count(ALERTS{alertname="KvstoreQuorumAtRisk",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 25m, expr: 'count(ALERTS{alertname="KvstoreQuorumLost",alertstate="firing"})', exp_samples: []}
      - {eval_time: 25m, expr: 'count(ALERTS{alertname="KvstoreTooFewReplicas",alertstate="firing"})', exp_samples: []}

  - name: a member does not answer while the members are changed
    interval: 1m
    input_series:
      - {series: 'kvstore_members{job="db",instance="n1",state="alive"}', values: 4x20}
      - {series: 'kvstore_silent_members{job="db",instance="n1"}', values: 1x20}
      - {series: 'kvstore_replicas{job="db",instance="n1"}', values: 3x20}
      - {series: 'kvstore_at_risk_partitions{job="db",instance="n1"}', values: 48x20}
      - {series: 'kvstore_change_running{job="db",instance="n1"}', values: 1x20}
      - {series: 'kvstore_change_waiting{job="db",instance="n1"}', values: 0x20}
    promql_expr_test:
      - {eval_time: 20m, expr: 'count(ALERTS{alertname="KvstoreMemberDead",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 20m, expr: 'count(ALERTS{alertname="KvstoreQuorumAtRisk",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 20m, expr: 'count(ALERTS{alertname="KvstoreChangeWaiting",alertstate="firing"})', exp_samples: []}

  - name: a node is cut off
    interval: 1m
    input_series:
      - {series: 'kvstore_ready{job="db",instance="n1"}', values: 0x15}
      - {series: 'kvstore_no_quorum_partitions{job="db",instance="n1"}', values: 64x15}
    promql_expr_test:
      - {eval_time: 2m, expr: 'count(ALERTS{alertname="KvstoreQuorumLost",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 5m, expr: 'count(ALERTS{alertname="KvstoreNodeNotReady",alertstate="firing"})', exp_samples: []}
      - {eval_time: 15m, expr: 'count(ALERTS{alertname="KvstoreNodeNotReady",alertstate="firing"})', exp_samples: [{value: 1}]}

  - name: a join is held up
    interval: 1m
    input_series:
      - {series: 'kvstore_ready{job="db",instance="n1"}', values: 0x20}
      - {series: 'kvstore_change_running{job="db",instance="n1"}', values: 1x20}
      - {series: 'kvstore_change_waiting{job="db",instance="n1"}', values: 1x20}
    promql_expr_test:
      - {eval_time: 20m, expr: 'count(ALERTS{alertname="KvstoreChangeWaiting",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 20m, expr: 'count(ALERTS{alertname="KvstoreNodeNotReady",alertstate="firing"})', exp_samples: [{value: 1}]}

  - name: two of three members have left for good
    interval: 1m
    input_series:
      - {series: 'kvstore_members{job="db",instance="n1",state="alive"}', values: 3x10 1x1600}
      - {series: 'kvstore_missing_replicas{job="db",instance="n1"}', values: 0x10 2x1600}
    promql_expr_test:
      - {eval_time: 15m, expr: 'count(ALERTS{alertname="KvstoreTooFewReplicas",alertstate="firing"})', exp_samples: []}
      - {eval_time: 25m, expr: 'count(ALERTS{alertname="KvstoreTooFewReplicas",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 26h, expr: 'count(ALERTS{alertname="KvstoreTooFewReplicas",alertstate="firing"})', exp_samples: [{value: 1}]}

  - name: a file was damaged, and the node has healed
    interval: 1m
    input_series:
      - {series: 'kvstore_damages_total{job="db",instance="n1"}', values: 0x4 1x80}
      - {series: 'kvstore_incomplete_partitions{job="db",instance="n1"}', values: 0x4 8 0x80}
    promql_expr_test:
      - {eval_time: 15m, expr: 'count(ALERTS{alertname="KvstoreDataDamaged",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 80m, expr: 'count(ALERTS{alertname="KvstoreDataDamaged",alertstate="firing"})', exp_samples: []}

  - name: the horizon stands still for an hour, and then catches up
    interval: 1m
    input_series:
      - {series: 'kvstore_horizon_age_seconds{job="db",instance="n1"}', values: 30+60x60 30x10}
      - {series: 'kvstore_horizon_age_seconds{job="db",instance="n2"}', values: 30x71}
    promql_expr_test:
      - {eval_time: 40m, expr: 'count(ALERTS{alertname="KvstoreHorizonOld",alertstate="firing"})', exp_samples: []}
      - {eval_time: 50m, expr: 'count(ALERTS{alertname="KvstoreHorizonOld",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 65m, expr: 'count(ALERTS{alertname="KvstoreHorizonOld",alertstate="firing"})', exp_samples: []}

  - name: the horizon stands still during a long move
    interval: 1m
    input_series:
      - {series: 'kvstore_horizon_age_seconds{job="db",instance="n1"}', values: 30+60x60}
      - {series: 'kvstore_change_running{job="db",instance="n1"}', values: 1x60}
    promql_expr_test:
      - {eval_time: 55m, expr: 'count(ALERTS{alertname="KvstoreHorizonOld",alertstate="firing"})', exp_samples: []}

  - name: the horizon and the hints wait for a long rebuild, which then stalls
    interval: 1m
    input_series:
      - {series: 'kvstore_horizon_age_seconds{job="db",instance="n1"}', values: 30+60x180}
      - {series: 'kvstore_hint_age_seconds{job="db",instance="n1"}', values: 0+60x180}
      - {series: 'kvstore_incomplete_partitions{job="db",instance="n2"}', values: 8x180}
      - {series: 'kvstore_catch_up_stall_seconds{job="db",instance="n2"}', values: 5x119 0+60x60}
    promql_expr_test:
      - {eval_time: 2h, expr: 'count(ALERTS{alertname=~"KvstoreHorizonOld|KvstoreHintsOld"})', exp_samples: []}
      - {eval_time: 2h, expr: 'count(ALERTS{alertname="KvstoreDataDamaged",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 2h50m, expr: 'count(ALERTS{alertname=~"KvstoreHorizonOld|KvstoreHintsOld",alertstate="firing"})', exp_samples: [{value: 2}]}

  - name: a member is away for an hour, and then takes no hints
    interval: 1m
    input_series:
      - {series: 'kvstore_hint_age_seconds{job="db",instance="n1"}', values: 0+60x90 0x10}
      - {series: 'kvstore_silent_members{job="db",instance="n1"}', values: 1x60 0x40}
    promql_expr_test:
      - {eval_time: 55m, expr: 'count(ALERTS{alertname="KvstoreHintsOld",alertstate="firing"})', exp_samples: []}
      - {eval_time: 70m, expr: 'count(ALERTS{alertname="KvstoreHintsOld",alertstate="firing"})', exp_samples: []}
      - {eval_time: 85m, expr: 'count(ALERTS{alertname="KvstoreHintsOld",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 95m, expr: 'count(ALERTS{alertname="KvstoreHintsOld",alertstate="firing"})', exp_samples: []}

  - name: a node takes an hour to catch up
    interval: 1m
    input_series:
      - {series: 'kvstore_catch_up_age_seconds{job="db",instance="n1"}', values: 0+60x60 0x10}
    promql_expr_test:
      - {eval_time: 40m, expr: 'count(ALERTS{alertname="KvstoreCatchUpSlow",alertstate="firing"})', exp_samples: []}
      - {eval_time: 50m, expr: 'count(ALERTS{alertname="KvstoreCatchUpSlow",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 65m, expr: 'count(ALERTS{alertname="KvstoreCatchUpSlow",alertstate="firing"})', exp_samples: []}

  - name: a rebuild and a move take two days, and five hours for each partition
    interval: 5m
    input_series:
      - {series: 'kvstore_catch_up_age_seconds{job="db",instance="n1"}', values: 0+300x576}
      - {series: 'kvstore_catch_up_stall_seconds{job="db",instance="n1"}', values: 5x576}
      - {series: 'kvstore_incomplete_partitions{job="db",instance="n1"}', values: 10x59 9x59 8x59 7x59 6x59 5x59 4x59 3x59 2x59 1x59}
      - {series: 'kvstore_move_age_seconds{job="db",instance="n1"}', values: 0+300x576}
      - {series: 'kvstore_move_received_bytes_total{job="db",instance="n1"}', values: 0+1000000000x576}
    promql_expr_test:
      - {eval_time: 2d, expr: 'count(last_over_time(ALERTS{alertname="KvstoreCatchUpSlow"}[2d]))', exp_samples: []}
      - {eval_time: 2d, expr: 'count(last_over_time(ALERTS{alertname="KvstoreMoveSlow"}[2d]))', exp_samples: []}

  - name: the source of a rebuild is down for an hour, while other exchanges go on
    interval: 1m
    input_series:
      - {series: 'kvstore_catch_up_age_seconds{job="db",instance="n1"}', values: 0+60x200}
      - {series: 'kvstore_catch_up_stall_seconds{job="db",instance="n1"}', values: 5x119 0+60x60 5x19}
      - {series: 'kvstore_exchange_bytes_total{job="db",instance="n1"}', values: 0+7000x200}
    promql_expr_test:
      - {eval_time: 2h40m, expr: 'count(ALERTS{alertname="KvstoreCatchUpSlow",alertstate="firing"})', exp_samples: []}
      - {eval_time: 2h50m, expr: 'count(ALERTS{alertname="KvstoreCatchUpSlow",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 3h5m, expr: 'count(ALERTS{alertname="KvstoreCatchUpSlow",alertstate="firing"})', exp_samples: []}

  - name: the source of a move is down for an hour
    interval: 1m
    input_series:
      - {series: 'kvstore_move_age_seconds{job="db",instance="n1"}', values: 0+60x200}
      - {series: 'kvstore_move_received_bytes_total{job="db",instance="n1"}', values: 0+1000x119 120000x60 121000+1000x19}
    promql_expr_test:
      - {eval_time: 2h40m, expr: 'count(ALERTS{alertname="KvstoreMoveSlow",alertstate="firing"})', exp_samples: []}
      - {eval_time: 2h50m, expr: 'count(ALERTS{alertname="KvstoreMoveSlow",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 3h5m, expr: 'count(ALERTS{alertname="KvstoreMoveSlow",alertstate="firing"})', exp_samples: []}

  - name: a move never receives anything
    interval: 1m
    input_series:
      - {series: 'kvstore_move_age_seconds{job="db",instance="n1"}', values: 0+60x60 0x10}
      - {series: 'kvstore_move_received_bytes_total{job="db",instance="n1"}', values: 0x70}
    promql_expr_test:
      - {eval_time: 40m, expr: 'count(ALERTS{alertname="KvstoreMoveSlow",alertstate="firing"})', exp_samples: []}
      - {eval_time: 50m, expr: 'count(ALERTS{alertname="KvstoreMoveSlow",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 65m, expr: 'count(ALERTS{alertname="KvstoreMoveSlow",alertstate="firing"})', exp_samples: []}

  - name: compactions wait for seven hours
    interval: 1m
    input_series:
      - {series: 'kvstore_compaction_age_seconds{job="db",instance="n1"}', values: 0+60x420 0x10}
    promql_expr_test:
      - {eval_time: 6h, expr: 'count(ALERTS{alertname="KvstoreCompactionBehind",alertstate="firing"})', exp_samples: []}
      - {eval_time: 6h30m, expr: 'count(ALERTS{alertname="KvstoreCompactionBehind",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 7h5m, expr: 'count(ALERTS{alertname="KvstoreCompactionBehind",alertstate="firing"})', exp_samples: []}

  - name: the reader of the log stalls for a moment
    interval: 1m
    input_series:
      - {series: 'kvstore_log_lines_dropped_total{job="db",instance="n1"}', values: 0x4 7x30}
    promql_expr_test:
      - {eval_time: 4m, expr: 'count(ALERTS{alertname="KvstoreLogLinesDropped",alertstate="firing"})', exp_samples: []}
      - {eval_time: 6m, expr: 'count(ALERTS{alertname="KvstoreLogLinesDropped",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 30m, expr: 'count(ALERTS{alertname="KvstoreLogLinesDropped",alertstate="firing"})', exp_samples: []}

  - name: the bucket of the archive is away, and comes back
    interval: 1m
    input_series:
      - {series: 'kvstore_archive_behind_seconds{job="db",instance="n1"}', values: 1x4 60+60x14 0x10}
      - {series: 'kvstore_archive_faulty{job="db",instance="n1"}', values: 0x4 1x14 0x10}
    promql_expr_test:
      - {eval_time: 7m, expr: 'count(ALERTS{alertname="KvstoreArchiveBehind",alertstate="firing"})', exp_samples: []}
      - {eval_time: 17m, expr: 'count(ALERTS{alertname="KvstoreArchiveBehind",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 22m, expr: 'count(ALERTS{alertname="KvstoreArchiveBehind",alertstate="firing"})', exp_samples: []}
      - {eval_time: 7m, expr: 'count(ALERTS{alertname="KvstoreArchiveFaulty",alertstate="firing"})', exp_samples: []}
      - {eval_time: 17m, expr: 'count(ALERTS{alertname="KvstoreArchiveFaulty",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 22m, expr: 'count(ALERTS{alertname="KvstoreArchiveFaulty",alertstate="firing"})', exp_samples: []}

  - name: the archive has a gap
    interval: 1m
    input_series:
      - {series: 'kvstore_archive_last_gap_timestamp_seconds{job="db",instance="n1"}', values: 0x4 300x70}
    promql_expr_test:
      - {eval_time: 3m, expr: 'count(ALERTS{alertname="KvstoreArchiveGap",alertstate="firing"})', exp_samples: []}
      - {eval_time: 10m, expr: 'count(ALERTS{alertname="KvstoreArchiveGap",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 70m, expr: 'count(ALERTS{alertname="KvstoreArchiveGap",alertstate="firing"})', exp_samples: []}

  - name: the seeds are wrong, and are corrected
    interval: 1m
    input_series:
      - {series: 'kvstore_advice_pending{job="db",instance="n1"}', values: 1x20 0x10}
    promql_expr_test:
      - {eval_time: 14m, expr: 'count(ALERTS{alertname="KvstoreNeedsHelp",alertstate="firing"})', exp_samples: []}
      - {eval_time: 17m, expr: 'count(ALERTS{alertname="KvstoreNeedsHelp",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 23m, expr: 'count(ALERTS{alertname="KvstoreNeedsHelp",alertstate="firing"})', exp_samples: []}

  - name: a file of grants is faulty, and is mended
    interval: 1m
    input_series:
      - {series: 'kvstore_grants_faulty{job="db",instance="n1"}', values: 0x4 1x5 0x10}
    promql_expr_test:
      - {eval_time: 4m, expr: 'count(ALERTS{alertname="KvstoreGrantsFaulty",alertstate="firing"})', exp_samples: []}
      - {eval_time: 7m, expr: 'count(ALERTS{alertname="KvstoreGrantsFaulty",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 12m, expr: 'count(ALERTS{alertname="KvstoreGrantsFaulty",alertstate="firing"})', exp_samples: []}

  - name: a certificate nears its end, and is renewed
    interval: 1m
    input_series:
      - {series: 'kvstore_certificate_expiry_timestamp_seconds{job="db",instance="n1",use="authority"}', values: 1209900x10 9000000x10}
      - {series: 'kvstore_certificate_expiry_timestamp_seconds{job="db",instance="n1",use="node"}', values: 604800x20}
    promql_expr_test:
      - {eval_time: 4m, expr: 'count(ALERTS{alertname="KvstoreCertificateExpiring",alertstate="firing"})', exp_samples: []}
      - {eval_time: 8m, expr: 'count(ALERTS{alertname="KvstoreCertificateExpiring",alertstate="firing"})', exp_samples: [{value: 1}]}
      - {eval_time: 15m, expr: 'count(ALERTS{alertname="KvstoreCertificateExpiring",alertstate="firing"})', exp_samples: []}

  - name: a large node fills its disk
    interval: 1m
    input_series:
      - {series: 'kvstore_limit_near{job="db",instance="n1",resource="indexes"}', values: 1x30}
      - {series: 'kvstore_limit_near{job="db",instance="n1",resource="disk"}', values: 0x10 1x20}
    promql_expr_test:
      - {eval_time: 10m, expr: 'count(ALERTS{alertname="KvstoreNearLimit",alertstate="firing"})', exp_samples: []}
      - {eval_time: 20m, expr: 'count(ALERTS{alertname="KvstoreNearLimit",alertstate="firing"})', exp_samples: [{value: 1}]}
