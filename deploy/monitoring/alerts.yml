# Alert rules for Prometheus. Each has a page that says what to do: docs/runbooks.
# Tried by scripts/alerts.sh, which causes each of them; their logic by alerts_test.yml.
groups:
  - name: retryproof
    rules:
      - alert: RetryproofDown
        expr: up{job="retryproof"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          runbook_url: docs/runbooks/RetryproofDown.md

      - alert: RetryproofErrors
        expr: |
          sum by (job) (rate(http_server_request_duration_seconds_count{job="retryproof",http_response_status_code=~"5.."}[5m]))
            / sum by (job) (rate(http_server_request_duration_seconds_count{job="retryproof"}[5m])) > 0.05
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests end in 5xx"
          runbook_url: docs/runbooks/RetryproofErrors.md

      - alert: RetryproofOutcomeUnknown
        expr: increase(retryproof_unknown_alerts_total[1h]) > 0
        labels: {severity: page}
        annotations:
          summary: "A payment or refund stays without an outcome"
          runbook_url: docs/runbooks/RetryproofOutcomeUnknown.md

      - alert: RetryproofConflict
        expr: increase(retryproof_psp_conflicts_total[1h]) > 0 or increase(retryproof_duplicate_orders_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Something contradicts the ledger, or an order was paid twice"
          runbook_url: docs/runbooks/RetryproofConflict.md

      - alert: RetryproofParked
        expr: retryproof_outbox_dead_letters > 0 or retryproof_inbox_dead_letters > 0 or retryproof_conflicts > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} events, messages or cases wait for a person"
          runbook_url: docs/runbooks/RetryproofParked.md

      - alert: RetryproofOutboxWaits
        expr: retryproof_outbox_oldest_event_age_seconds > 60
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "An event waits for the queue for {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/RetryproofOutboxWaits.md

      - alert: RetryproofWorkersStand
        expr: |
          sum by (job) (increase(retryproof_outbox_events_total{result="sent"}[10m])) > 0
            unless sum by (job) (increase(retryproof_inbox_messages_total{result=~"applied|duplicate"}[10m])) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Events reach the queue, and no worker applies any"
          runbook_url: docs/runbooks/RetryproofWorkersStand.md

      - alert: RetryproofNotificationsFail
        expr: sum by (job) (increase(retryproof_notifications_total{result=~"failed|rejected"}[15m])) > 10
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} tries to notify somebody failed in 15 minutes"
          runbook_url: docs/runbooks/RetryproofNotificationsFail.md
