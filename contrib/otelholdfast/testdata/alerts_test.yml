rule_files: [../alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series: # healthy for ten minutes, and then not
      - series: holdfast_lock_losses_total{holdfast_name="order", holdfast_reason="expired"}
        values: 0x10 1x30
      - series: holdfast_lease_left_share_bucket{holdfast_name="order", le="0.3"}
        values: 0x10 1x30
      - series: holdfast_lease_left_share_bucket{holdfast_name="order", le="0.75"}
        values: 0+6x41
      - series: holdfast_lock_waiting{holdfast_name="order", holdfast_kind="exclusive"}
        values: 2x10 12x30
      - series: holdfast_lock_waiting{holdfast_name="scheduler", holdfast_kind="leader"}
        values: 20x41
      - series: holdfast_leader{holdfast_name="scheduler", instance="a"}
        values: 1x10 0x30
      - series: holdfast_leader{holdfast_name="scheduler", instance="b"}
        values: 0x41
      - series: holdfast_job_last_success_seconds{holdfast_name="report", instance="a"}
        values: -93000x3 stale # restarted
      - series: holdfast_job_last_success_seconds{holdfast_name="report", instance="b"}
        values: -900000x41
    promql_expr_test:
      - expr: count(ALERTS)
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname, holdfast_name) (max_over_time(ALERTS{alertstate="firing"}[30m]))
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="LockLost", holdfast_name="order"}', value: 1}
          - {labels: '{alertname="LeaseNearlyExpired", holdfast_name="order"}', value: 1}
          - {labels: '{alertname="LockQueueDoesNotDrain", holdfast_name="order"}', value: 1}
          - {labels: '{alertname="NoLeader", holdfast_name="scheduler"}', value: 1}
          - {labels: '{alertname="JobOverdue", holdfast_name="report"}', value: 1}

  - interval: 1m
    input_series: # they begin at 1
      - series: holdfast_lock_losses_total{holdfast_name="order", holdfast_reason="broken"}
        values: _x10 1x30
      - series: holdfast_lease_left_share_bucket{holdfast_name="order", le="0.3"}
        values: _x10 1x30
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{}', value: 2}]
      - expr: count(ALERTS)
        eval_time: 20m
        exp_samples: []
