# Alert rules for Prometheus. Adjust the thresholds to your service.
groups:
  - name: holdfast
    rules:
      # "increase" does not see what a series has counted before its first scrape. The part after "or" does.
      - alert: LockLost
        expr: |
          sum by (holdfast_name, holdfast_reason) (
            increase(holdfast_lock_losses_total[5m]) > 0
            or (holdfast_lock_losses_total > 0 unless holdfast_lock_losses_total offset 5m)
          )
        annotations:
          summary: 'A lock "{{ $labels.holdfast_name }}" was lost ({{ $labels.holdfast_reason }}); its work may have overlapped with another holder''s.'

      # With the default options a renewal is confirmed with 0.55 of the TTL left. At 0 the lock is lost.
      # Lower the threshold if you have raised WithRenewEvery or WithMargin.
      - alert: LeaseNearlyExpired
        expr: |
          sum by (holdfast_name) (
            increase(holdfast_lease_left_share_bucket{le="0.3"}[5m]) > 0
            or (holdfast_lease_left_share_bucket{le="0.3"} > 0 unless holdfast_lease_left_share_bucket offset 5m)
          )
        annotations:
          summary: 'Renewals of "{{ $labels.holdfast_name }}" are late; check the store, the network and pauses of the process.'

      # It also fires in a standstill, when no wait ends and the histogram of waits shows nothing.
      - alert: LockQueueDoesNotDrain
        expr: sum by (holdfast_name) (holdfast_lock_waiting{holdfast_kind!="leader"}) >= 10
        for: 2m
        annotations:
          summary: '{{ $value }} calls are waiting for locks "{{ $labels.holdfast_name }}".'

      # It needs a live candidate. For a service that is down altogether, alert on "up".
      - alert: NoLeader
        expr: sum by (holdfast_name) (holdfast_leader) == 0
        for: 2m
        annotations:
          summary: 'No process leads "{{ $labels.holdfast_name }}".'

      # For a daily job. Copy the rule with a selector for each other period. The range keeps the success of a replica
      # that has been restarted since.
      - alert: JobOverdue
        expr: time() - max by (holdfast_name) (max_over_time(holdfast_job_last_success_seconds[7d])) > 26 * 3600
        for: 15m
        annotations:
          summary: 'The job "{{ $labels.holdfast_name }}" has not succeeded for over a day.'

      # The log of the process has the cure, and so has holdfast doctor.
      - alert: LocksUnprotected
        expr: sum by (holdfast_cause) (holdfast_unprotected) > 0
        for: 2m
        annotations:
          summary: 'A failover or an eviction could give a lock two holders (cause: {{ $labels.holdfast_cause }}).'
