rule_files: [../../../../contrib/otelholdfast/alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series: # the replica that knew of the latest success is restarted
      - series: holdfast_job_last_success_seconds{holdfast_name="report", instance="a"}
        values: 1x3 stale
      - series: holdfast_job_last_success_seconds{holdfast_name="report", instance="b"}
        values: -900000x41
    promql_expr_test:
      - expr: count(ALERTS)
        eval_time: 40m
        exp_samples: []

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

  - interval: 1m
    input_series: # the process loses another lock while it cannot be scraped
      - series: holdfast_lock_losses_total{holdfast_name="order", holdfast_reason="expired"}
        values: 1x10 stale _x10 2x10
    promql_expr_test:
      - expr: count(ALERTS{alertstate="firing"})
        eval_time: 23m
        exp_samples: [{labels: '{}', value: 1}]

  - interval: 1m
    input_series: # one service has been restarted with an exporter that reports keys, and the other has not
      - series: holdfast_leader{job="shop", holdfast_name="leader"}
        values: 0x10
      - series: holdfast_leader_by_key{job="shop", holdfast_name="leader", holdfast_key="leader:b"}
        values: _x5 0x5
      - series: holdfast_leader{job="billing", holdfast_name="leader"}
        values: 0x10
    alert_rule_test:
      - alertname: NoLeader
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: shop, holdfast_name: leader, holdfast_key: "leader:b"}
            exp_annotations:
              summary: 'shop: No process leads "leader:b".'
              description: &advice 'Read the log of a candidate: the function given to Lead may keep failing, or the store may be down. "holdfast ls" shows whether somebody else holds the key.'
          - exp_labels: {job: billing, holdfast_name: leader}
            exp_annotations: {summary: 'billing: No process leads "leader".', description: *advice}
