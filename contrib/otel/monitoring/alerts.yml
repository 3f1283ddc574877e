# Prometheus alert rules, each with a runbook in
# https://github.com/retryproof/retryproof/tree/main/docs/runbooks. alerts_test.yml tests the
# expressions, and scripts/alerts.sh triggers most of them on a running service.
#
# The rules apply to every job that exports the metrics of contrib/otel. Clauses with other metrics
# concern only the payment service.
groups:
  - name: retryproof
    rules:
      - alert: RetryproofDown
        expr: |
          up{job="retryproof"} == 0
            or (up == 0 and on (job) present_over_time(retryproof_status_up[1d]))
            or retryproof_status_up == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is unreachable or cannot read its database"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofDown.md

      - alert: RetryproofHighErrorRate
        expr: |
          sum by (job) (rate(http_server_request_duration_seconds_count{http_response_status_code=~"5.."}[5m]))
            / sum by (job) (rate(http_server_request_duration_seconds_count[5m])) > 0.05
            and on (job) retryproof_status_up
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests return 5xx"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofHighErrorRate.md

      - alert: RetryproofOutcomeUnknown
        expr: max by (job) (retryproof_unknown_oldest_age_seconds > 900 or increase(retryproof_unknown_alerts_total[1h]) > 0)
        labels: {severity: page}
        annotations:
          summary: "The outcome of an external call is still unknown"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofOutcomeUnknown.md

      - alert: RetryproofWorkHeld
        expr: max by (job) (retryproof_work_held) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} calls are held after a failover or restore"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofWorkHeld.md

      - alert: RetryproofWorkFailed
        expr: max by (job) (retryproof_work_failed) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} started operations have failed and need review"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofWorkFailed.md

      - alert: RetryproofWorkWaiting
        expr: max by (job) (retryproof_work_oldest_waiting_age_seconds) > 600
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "A call has been due for {{ $value | humanizeDuration }}"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofWorkWaiting.md

      - alert: RetryproofWorkRetrying
        expr: max by (job) (retryproof_work_oldest_retrying_age_seconds) > 600
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A job keeps failing"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofWorkRetrying.md

      - alert: RetryproofQueueFailing
        expr: max by (job) (retryproof_queues_failing) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Every attempt at a kind of job, operation or message is failing"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofQueueFailing.md

      - alert: RetryproofQueueNotRunning
        expr: max by (job) (retryproof_queues_not_running) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Work is stored that no process runs"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofQueueNotRunning.md

      - alert: RetryproofTaskFailing
        expr: retryproof_tasks_failing > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "A background task of {{ $labels.instance }} keeps failing"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofTaskFailing.md

      - alert: RetryproofConflict
        expr: |
          retryproof_conflicts > 0
            or increase(retryproof_psp_conflicts_total[1h]) > 0 or increase(retryproof_duplicate_orders_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "A provider and the database disagree, or an order was paid twice"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofConflict.md

      - alert: RetryproofProcessorErrors
        expr: | # the second clause covers a series that first appears at 1
          sum by (job, code) (increase(retryproof_psp_errors_total[15m]) > 0
            or (retryproof_psp_errors_total unless retryproof_psp_errors_total offset 15m))
        labels: {severity: ticket}
        annotations:
          summary: "The card processor returned errors ({{ $labels.code }}) that are not declines"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofProcessorErrors.md

      - alert: RetryproofProcessorWebhooksDropped
        expr: | # by instance, because one clock may be wrong; the first clause ignores a stray request
          sum by (job, instance) (increase(retryproof_webhooks_total{result=~"rejected|malformed|other_account"}[6h])) > 2
            and sum by (job, instance) (increase(retryproof_webhooks_total{result=~"rejected|malformed|other_account"}[15m])) > 0
            unless sum by (job, instance) (increase(retryproof_webhooks_total{result!~"rejected|malformed|other_account"}[15m])) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} drops every webhook of the card processor"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofProcessorWebhooksDropped.md

      - alert: RetryproofCardTesting
        expr: sum by (job) (increase(retryproof_card_testing_alerts_total[1h])) > 0
        labels: {severity: page}
        annotations:
          summary: "Many of a merchant's payments are declined"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofCardTesting.md

      - alert: RetryproofAdjustment
        expr: |
          sum by (job, type) (increase(retryproof_adjustments_total{type=~"payment.disputed|refund.reversed"}[1h]) > 0
            or (retryproof_adjustments_total{type=~"payment.disputed|refund.reversed"} unless retryproof_adjustments_total offset 1h))
        labels: {severity: ticket}
        annotations:
          summary: "A payment was disputed or a refund was returned ({{ $labels.type }})"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofAdjustment.md

      - alert: RetryproofDeadLetters
        expr: retryproof_outbox_dead_letters > 0 or retryproof_inbox_dead_letters > 0 or retryproof_conflicts > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} dead letters or conflicts need operator attention"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofDeadLetters.md

      - alert: RetryproofOutboxBacklog
        expr: retryproof_outbox_oldest_event_age_seconds > 60
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "The oldest unpublished outbox event is {{ $value | humanizeDuration }} old"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofOutboxBacklog.md

      - alert: RetryproofConsumerStalled
        expr: |
          sum by (job) (increase(retryproof_outbox_events_total{result="sent"}[10m])) > 0
            unless sum by (job) (increase(retryproof_inbox_messages_total{result=~"applied|duplicate"}[10m])) > 0
          or max by (job) (min_over_time(retryproof_inbox_waiting[10m])) > 0
            unless sum by (job) (increase(retryproof_observations_total{event=~"applied|duplicate"}[10m])) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Events are being published but none are being consumed"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofConsumerStalled.md

      - alert: RetryproofNotificationsFailing
        expr: sum by (job) (increase(retryproof_notifications_total{result=~"failed|rejected"}[15m])) > 10
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} notification attempts failed in 15 minutes"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofNotificationsFailing.md

      - alert: RetryproofWebhooksFailing
        expr: retryproof_shop_webhook_oldest_age_seconds > 900
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A merchant's endpoint is not acknowledging webhooks"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofWebhooksFailing.md

      - alert: RetryproofConsumerLag
        expr: retryproof_consumer_lag_seconds > 15
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Messages wait {{ $value | humanizeDuration }} in the queue"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofConsumerLag.md

      - alert: RetryproofOverloaded
        expr: increase(retryproof_overload_checks_total[5m]) > 30
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is rejecting new payments because of its backlog"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofOverloaded.md

      - alert: RetryproofDataLost
        expr: sum by (job) (increase(retryproof_rebuilt_total[1h])) > 0
        labels: {severity: page}
        annotations:
          summary: "The database has lost payments or refunds, which were rebuilt from the provider"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofDataLost.md

      - alert: RetryproofReconciliationStalled
        expr: max by (job) (retryproof_comparison_age_seconds > 3600 or retryproof_reconciliation_age_seconds > 32 * 3600)
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The database is not being checked against the provider"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofReconciliationStalled.md

      - alert: RetryproofTotalsStalled
        expr: max by (job) (retryproof_totals_lag_seconds) > 300
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Daily totals are {{ $value | humanizeDuration }} behind the ledger"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofTotalsStalled.md

      - alert: RetryproofRegionsDisagree
        expr: retryproof_region_disagreements > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} disagrees with another Region"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofRegionsDisagree.md

      - alert: RetryproofMetricsMissing
        expr: | # ">= 0" filters out NaN, the value of a gauge whose query failed
          (absent(up{job="retryproof"}) and on () absent(retryproof_status_up))
            or (up{job="retryproof"} == 1 unless on (job, instance) retryproof_outbox_oldest_event_age_seconds >= 0)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Backlog metrics are missing, so other alerts cannot fire"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofMetricsMissing.md
