# Prometheus alert rules of the payment service. Load them together with the library's rules in
# contrib/otel/monitoring/alerts.yml, which they depend on. alerts_test.yml tests the expressions, and
# scripts/alerts.sh triggers several alerts of both files on a running service.
groups:
  - name: retryproof-payments
    rules:
      # The payment service's own metrics do not name their service and installation, so the rules take
      # those from this series. It has the latest ones of each target, and outlasts the target by an hour,
      # as increase() of its counters does.
      - record: retryproof:payments_process:info
        expr: |
          group by (job, instance, retryproof_service, retryproof_installation) (
            topk by (job, instance) (1, max_over_time(timestamp(retryproof_status_up{retryproof_service=~"payments(@.+)?"})[1h:1m]))
          )

      # The second clause covers a series that first appears at 1.
      - alert: RetryproofProcessorErrors
        expr: |
          sum by (retryproof_service, retryproof_installation, code) (
            (increase(retryproof_psp_errors_total[15m]) > 0 or (retryproof_psp_errors_total unless retryproof_psp_errors_total offset 15m))
              * on (job, instance) group_left (retryproof_service, retryproof_installation) retryproof:payments_process:info
          )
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
        expr: |
          sum by (retryproof_service, retryproof_installation) (
            increase(retryproof_card_testing_alerts_total[1h])
              * on (job, instance) group_left (retryproof_service, retryproof_installation) retryproof:payments_process:info
          ) > 0
        labels: {severity: page}
        annotations:
          summary: "Many of a merchant's payments are declined"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofCardTesting.md

      - alert: RetryproofAdjustment
        expr: |
          sum by (retryproof_service, retryproof_installation, type) (
            (increase(retryproof_adjustments_total{type=~"payment.disputed|refund.reversed"}[1h]) > 0
              or (retryproof_adjustments_total{type=~"payment.disputed|refund.reversed"} unless retryproof_adjustments_total offset 1h))
              * on (job, instance) group_left (retryproof_service, retryproof_installation) retryproof:payments_process:info
          )
        labels: {severity: ticket}
        annotations:
          summary: "A payment was disputed or a refund was returned ({{ $labels.type }})"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofAdjustment.md

      - alert: RetryproofNotificationsFailing
        expr: |
          sum by (retryproof_service, retryproof_installation) (
            increase(retryproof_notifications_total{result=~"failed|rejected"}[15m])
              * on (job, instance) group_left (retryproof_service, retryproof_installation) retryproof:payments_process:info
          ) > 10
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} notification attempts failed in 15 minutes"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofNotificationsFailing.md

      - alert: RetryproofWebhooksFailing
        expr: |
          max by (retryproof_service, retryproof_installation) (
            retryproof_shop_webhook_oldest_age_seconds
              * on (job, instance) group_left (retryproof_service, retryproof_installation) retryproof:payments_process:info
          ) > 900
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A merchant's endpoint is not acknowledging webhooks"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofWebhooksFailing.md

      # This is stricter than the library's rules for subscriptions, and gives way to them. The second clause
      # covers a queue that stays empty because another program reads it.
      - alert: RetryproofCreditsLate
        expr: |
          (
            max by (retryproof_service, retryproof_installation) (
              retryproof_consumer_lag_seconds
                * on (job, instance) group_left (retryproof_service, retryproof_installation) retryproof:payments_process:info
            ) > 15
            or (
              sum by (retryproof_service, retryproof_installation) (increase(retryproof_observations_total{component="outbox", event="sent"}[10m])) > 0
                and on (retryproof_service, retryproof_installation) retryproof:payments_process:info
                unless on (retryproof_service, retryproof_installation) retryproof:inbox_handled:increase10m > 0
            )
          ) unless on (retryproof_service, retryproof_installation)
            ALERTS{alertname=~"RetryproofConsumerStalled|RetryproofConsumerLag|RetryproofQueueFailing", alertstate="firing"}
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Messages wait more than 15 seconds in the queue, or do not arrive"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofCreditsLate.md

      - alert: RetryproofOverloaded
        expr: |
          max by (retryproof_service, retryproof_installation) (
            increase(retryproof_overload_checks_total[5m])
              * on (job, instance) group_left (retryproof_service, retryproof_installation) retryproof:payments_process:info
          ) > 30
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "New payments are rejected because of the backlog"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofOverloaded.md

      - alert: RetryproofDataLost
        expr: |
          sum by (retryproof_service, retryproof_installation) (
            increase(retryproof_rebuilt_total[1h])
              * on (job, instance) group_left (retryproof_service, retryproof_installation) retryproof:payments_process:info
          ) > 0
        labels: {severity: page}
        annotations:
          summary: "The database has lost payments or refunds, which were rebuilt from the provider"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofDataLost.md

      - alert: RetryproofReconciliationStalled
        expr: |
          max by (retryproof_service, retryproof_installation) (
            (retryproof_comparison_age_seconds > 3600 or retryproof_reconciliation_age_seconds > 32 * 3600)
              * on (job, instance) group_left (retryproof_service, retryproof_installation) retryproof:payments_process:info
          )
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The database is not being checked against the provider"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofReconciliationStalled.md

      - alert: RetryproofTotalsStalled
        expr: |
          max by (retryproof_service, retryproof_installation) (
            retryproof_totals_lag_seconds
              * on (job, instance) group_left (retryproof_service, retryproof_installation) retryproof:payments_process:info
          ) > 300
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
