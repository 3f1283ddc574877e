# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: Regions disagree
    interval: 1m
    input_series:
      - {series: 'retryproof_region_disagreements{instance="a"}', values: '0 0 0 1 1 1'}
    alert_rule_test:
      - {eval_time: 2m, alertname: RetryproofRegionsDisagree, exp_alerts: []}
      - eval_time: 5m
        alertname: RetryproofRegionsDisagree
        exp_alerts:
          - exp_labels: {severity: page, instance: a}
            exp_annotations:
              summary: a disagrees with another Region
              runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofRegionsDisagree.md

  - name: a wrong mail password pages once, and a short outage does not
    interval: 1m
    input_series:
      - {series: 'retryproof_queues_failing{job="shop",instance="a"}', values: '0x5 1x14'}
      - {series: 'retryproof_queues_failing{job="shop",instance="b"}', values: '0x5 1x14'}
      - {series: 'retryproof_queues_failing{job="brief"}', values: '0x8 1x3 0x7'}
    alert_rule_test:
      - eval_time: 11m
        alertname: RetryproofQueueFailing
        exp_alerts:
          - exp_labels: {severity: page, job: shop}
            exp_annotations:
              summary: Every attempt at a kind of job, operation or message is failing
              runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofQueueFailing.md

  - name: a single failing job opens a ticket, and one that recovers does not
    interval: 1m
    input_series:
      - {series: 'retryproof_work_oldest_retrying_age_seconds{job="shop"}', values: '0+60x20'}
      - {series: 'retryproof_work_oldest_retrying_age_seconds{job="brief"}', values: '0+60x12 0x7'}
    alert_rule_test:
      - eval_time: 16m
        alertname: RetryproofWorkRetrying
        exp_alerts:
          - exp_labels: {severity: ticket, job: shop}
            exp_annotations:
              summary: A job keeps failing
              runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofWorkRetrying.md

  - name: healthy service
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="retryproof"}', values: '1x30'}
      - {series: 'up{job="retryproof",instance="a"}', values: '1x30'}
      - {series: 'http_server_request_duration_seconds_count{job="retryproof",http_response_status_code="201"}', values: '0+100x30'}
      - {series: 'http_server_request_duration_seconds_count{job="retryproof",http_response_status_code="503"}', values: '0+1x30'}
      - {series: 'retryproof_unknown_alerts_total{job="retryproof"}', values: '3x30'}
      - {series: 'retryproof_psp_conflicts_total{job="retryproof"}', values: '2x30'}
      - {series: 'retryproof_duplicate_orders_total{job="retryproof"}', values: '0x30'}
      - {series: 'retryproof_outbox_dead_letters{job="retryproof"}', values: '0x30'}
      - {series: 'retryproof_inbox_dead_letters{job="retryproof"}', values: '0x30'}
      - {series: 'retryproof_outbox_oldest_event_age_seconds{job="retryproof"}', values: '0 5 59 90 3 0x25'}
      - {series: 'retryproof_outbox_events_total{job="retryproof",result="sent"}', values: '0+100x30'}
      - {series: 'retryproof_inbox_messages_total{job="retryproof",result="applied"}', values: '0+90x30'}
      - {series: 'retryproof_notifications_total{job="retryproof",result="failed"}', values: '0x20 3x10'}
    alert_rule_test:
      - {eval_time: 30m, alertname: RetryproofDown, exp_alerts: []}
      - {eval_time: 30m, alertname: RetryproofHighErrorRate, exp_alerts: []}
      - {eval_time: 30m, alertname: RetryproofOutcomeUnknown, exp_alerts: []}
      - {eval_time: 30m, alertname: RetryproofConflict, exp_alerts: []}
      - {eval_time: 30m, alertname: RetryproofDeadLetters, exp_alerts: []}
      - {eval_time: 5m, alertname: RetryproofOutboxBacklog, exp_alerts: []}
      - {eval_time: 30m, alertname: RetryproofConsumerStalled, exp_alerts: []}
      - {eval_time: 30m, alertname: RetryproofNotificationsFailing, exp_alerts: []}

  - name: a library user's service alerts under any job name, and other jobs do not
    interval: 1m
    input_series:
      - {series: 'up{job="unrelated"}', values: '0x30'}
      - {series: 'http_server_request_duration_seconds_count{job="unrelated",http_response_status_code="503"}', values: '0+9x30'}
      - {series: 'retryproof_inbox_waiting{job="busy"}', values: '5x30'}
      - {series: 'retryproof_observations_total{job="busy",event="applied"}', values: '0+9x30'}
      - {series: 'retryproof_unknown_oldest_age_seconds{job="busy"}', values: '40x30'}
      - {series: 'up{job="shop",instance="a"}', values: '0x30'}
      - {series: 'retryproof_status_up{job="shop",instance="b"}', values: '0x30'}
      - {series: 'http_server_request_duration_seconds_count{job="shop",http_response_status_code="503"}', values: '0+9x30'}
      - {series: 'retryproof_unknown_oldest_age_seconds{job="shop"}', values: '0+60x30'}
      - {series: 'retryproof_conflicts{job="shop"}', values: '1x30'}
      - {series: 'retryproof_inbox_dead_letters{job="shop"}', values: '1x30'}
      - {series: 'retryproof_outbox_oldest_event_age_seconds{job="shop"}', values: '0+60x30'}
      - {series: 'retryproof_inbox_waiting{job="shop"}', values: '5x30'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RetryproofDown",job="shop"}', value: 2}
          - {labels: '{alertname="RetryproofHighErrorRate",job="shop"}', value: 1}
          - {labels: '{alertname="RetryproofOutcomeUnknown",job="shop"}', value: 1}
          - {labels: '{alertname="RetryproofConflict",job="shop"}', value: 1}
          - {labels: '{alertname="RetryproofDeadLetters",job="shop"}', value: 1}
          - {labels: '{alertname="RetryproofOutboxBacklog",job="shop"}', value: 1}
          - {labels: '{alertname="RetryproofConsumerStalled",job="shop"}', value: 1}

  - name: failures raise their alerts
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="retryproof",instance="b"}', values: '1x30'}
      - {series: 'up{job="retryproof",instance="a"}', values: '0x30'}
      - {series: 'http_server_request_duration_seconds_count{job="retryproof",http_response_status_code="201"}', values: '0+90x30'}
      - {series: 'http_server_request_duration_seconds_count{job="retryproof",http_response_status_code="503"}', values: '0+10x30'}
      - {series: 'retryproof_unknown_alerts_total{job="retryproof"}', values: '0x20 1x10'}
      - {series: 'retryproof_duplicate_orders_total{job="retryproof"}', values: '0x20 1x10'}
      - {series: 'retryproof_card_testing_alerts_total{job="retryproof"}', values: '0x20 1x10'}
      - {series: 'retryproof_outbox_dead_letters{job="retryproof"}', values: '0x10 1x20'}
      - {series: 'retryproof_outbox_oldest_event_age_seconds{job="retryproof"}', values: '0+60x30'}
      - {series: 'retryproof_outbox_events_total{job="retryproof",result="sent"}', values: '0+100x30'}
      - {series: 'retryproof_inbox_messages_total{job="retryproof",result="applied"}', values: '7x30'}
      - {series: 'retryproof_inbox_messages_total{job="retryproof",result="failed"}', values: '0+5x30'}
      - {series: 'retryproof_notifications_total{job="retryproof",result="rejected"}', values: '0+2x30'}
      - {series: 'retryproof_shop_webhook_oldest_age_seconds{job="retryproof"}', values: '0+60x30'}
    promql_expr_test: # one alert of each name fires, and nothing else
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RetryproofDown"}', value: 1}
          - {labels: '{alertname="RetryproofHighErrorRate"}', value: 1}
          - {labels: '{alertname="RetryproofOutcomeUnknown"}', value: 1}
          - {labels: '{alertname="RetryproofConflict"}', value: 1}
          - {labels: '{alertname="RetryproofCardTesting"}', value: 1}
          - {labels: '{alertname="RetryproofDeadLetters"}', value: 1}
          - {labels: '{alertname="RetryproofOutboxBacklog"}', value: 1}
          - {labels: '{alertname="RetryproofConsumerStalled"}', value: 1}
          - {labels: '{alertname="RetryproofNotificationsFailing"}', value: 1}
          - {labels: '{alertname="RetryproofWebhooksFailing"}', value: 1}

  - name: a is healthy after a spike, b is overloaded, c reports NaN and d reports nothing
    interval: 1m
    input_series:
      - {series: 'up{job="retryproof",instance="a"}', values: '1x8'}
      - {series: 'up{job="retryproof",instance="b"}', values: '1x8'}
      - {series: 'up{job="retryproof",instance="c"}', values: '1x8'}
      - {series: 'up{job="retryproof",instance="d"}', values: '1x8'}
      - {series: 'retryproof_outbox_oldest_event_age_seconds{job="retryproof",instance="a"}', values: '0x8'}
      - {series: 'retryproof_outbox_oldest_event_age_seconds{job="retryproof",instance="b"}', values: '0x8'}
      - {series: 'retryproof_outbox_oldest_event_age_seconds{job="retryproof",instance="c"}', values: 'NaN NaN NaN NaN NaN NaN NaN NaN NaN'}
      - {series: 'retryproof_consumer_lag_seconds{job="retryproof",instance="a"}', values: '0x5 40 40 0'}
      - {series: 'retryproof_consumer_lag_seconds{job="retryproof",instance="b"}', values: '40x8'}
      - {series: 'retryproof_overload_checks_total{job="retryproof",instance="a"}', values: '0x5 5x2'}
      - {series: 'retryproof_overload_checks_total{job="retryproof",instance="b"}', values: '0+30x8'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RetryproofConsumerLag",instance="b"}', value: 1}
          - {labels: '{alertname="RetryproofOverloaded",instance="b"}', value: 1}
          - {labels: '{alertname="RetryproofMetricsMissing",instance="c"}', value: 1}
          - {labels: '{alertname="RetryproofMetricsMissing",instance="d"}', value: 1}

  - name: lost data and stalled jobs
    interval: 1m
    input_series:
      - {series: 'retryproof_rebuilt_total{job="restored"}', values: '0x5 150x15'}
      - {series: 'retryproof_comparison_age_seconds{job="unlisted"}', values: '3600+60x20'}
      - {series: 'retryproof_reconciliation_age_seconds{job="unreconciled"}', values: '120000+60x20'}
      - {series: 'retryproof_totals_lag_seconds{job="stalled"}', values: '0+60x20'}
      - {series: 'retryproof_rebuilt_total{job="healthy"}', values: '0x20'}
      - {series: 'retryproof_comparison_age_seconds{job="healthy"}', values: '600x20'}
      - {series: 'retryproof_reconciliation_age_seconds{job="healthy"}', values: '90000+60x20'}
      - {series: 'retryproof_totals_lag_seconds{job="healthy"}', values: '0+60x7 2x12'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing", job!="retryproof"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RetryproofDataLost",job="restored"}', value: 1}
          - {labels: '{alertname="RetryproofReconciliationStalled",job="unlisted"}', value: 1}
          - {labels: '{alertname="RetryproofReconciliationStalled",job="unreconciled"}', value: 1}
          - {labels: '{alertname="RetryproofTotalsStalled",job="stalled"}', value: 1}

  - name: a first or a further processor error or dispute alerts, and old ones do not
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="retryproof"}', values: '1x90'}
      - {series: 'retryproof_psp_errors_total{job="retryproof",code="invalid"}', values: '_x85 1x5'}
      - {series: 'retryproof_psp_errors_total{job="retryproof",code="unknown"}', values: '1x85 2x5'}
      - {series: 'retryproof_psp_errors_total{job="retryproof",code="forbidden"}', values: '1x90'}
      - {series: 'retryproof_adjustments_total{job="retryproof",type="payment.disputed"}', values: '_x85 1x5'}
      - {series: 'retryproof_adjustments_total{job="retryproof",type="refund.reversed"}', values: '1x90'}
      - {series: 'retryproof_adjustments_total{job="retryproof",type="refund.external"}', values: '0+1x90'}
    promql_expr_test:
      - expr: count by (alertname, code, type) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="RetryproofProcessorErrors",code="invalid"}', value: 1}
          - {labels: '{alertname="RetryproofProcessorErrors",code="unknown"}', value: 1}
          - {labels: '{alertname="RetryproofAdjustment",type="payment.disputed"}', value: 1}

  - name: a replica that drops every webhook alerts, and stray requests do not
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="retryproof"}', values: '1x60'}
      - {series: 'retryproof_webhooks_total{instance="clock",result="late"}', values: '0+5x30 150x29'}
      - {series: 'retryproof_webhooks_total{instance="clock",result="rejected"}', values: '_x30 1+5x30'}
      - {series: 'retryproof_webhooks_total{instance="account",result="other_account"}', values: '1+1x60'}
      - {series: 'retryproof_webhooks_total{instance="scanned",result="late"}', values: '0+1x60'}
      - {series: 'retryproof_webhooks_total{instance="scanned",result="rejected"}', values: '0+9x60'}
      - {series: 'retryproof_webhooks_total{instance="idle",result="rejected"}', values: '1x50 2x9'}
      - {series: 'retryproof_webhooks_total{instance="fixed",result="rejected"}', values: '0+5x30 150x29'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="RetryproofProcessorWebhooksDropped",instance="clock"}', value: 1}
          - {labels: '{alertname="RetryproofProcessorWebhooksDropped",instance="account"}', value: 1}

  - name: the job is not scraped
    interval: 1m
    input_series:
      - {series: 'up{job="other"}', values: '1x8'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RetryproofMetricsMissing"}', value: 1}

  - name: work that needs an operator alerts, and a passing backlog or error does not
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="shop"}', values: '1x20'}
      - {series: 'retryproof_work_held{job="shop",instance="a"}', values: '3x20'}
      - {series: 'retryproof_work_held{job="shop",instance="b"}', values: '3x20'}
      - {series: 'retryproof_work_failed{job="shop"}', values: '1x20'}
      - {series: 'retryproof_work_oldest_waiting_age_seconds{job="shop"}', values: '0+60x20'}
      - {series: 'retryproof_tasks_failing{job="shop"}', values: '1x20'}
      - {series: 'retryproof_queues_not_running{job="shop"}', values: '1x20'}
      - {series: 'retryproof_queues_not_running{job="busy"}', values: '0x17 1x2'}
      - {series: 'retryproof_work_held{job="busy"}', values: '0x20'}
      - {series: 'retryproof_work_failed{job="busy"}', values: '0x20'}
      - {series: 'retryproof_work_oldest_waiting_age_seconds{job="busy"}', values: '120x20'}
      - {series: 'retryproof_tasks_failing{job="busy"}', values: '0x17 1x2'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RetryproofWorkHeld",job="shop"}', value: 1}
          - {labels: '{alertname="RetryproofWorkFailed",job="shop"}', value: 1}
          - {labels: '{alertname="RetryproofWorkWaiting",job="shop"}', value: 1}
          - {labels: '{alertname="RetryproofQueueNotRunning",job="shop"}', value: 1}
          - {labels: '{alertname="RetryproofTaskFailing",job="shop"}', value: 1}
