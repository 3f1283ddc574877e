# promtool test rules alerts_test.yml
rule_files: [../../../contrib/otel/monitoring/alerts.yml, alerts.yml]
evaluation_interval: 1m
group_eval_order: [retryproof, retryproof-payments]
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

  - name: a healthy service
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="blue",instance="a",retryproof_service="payments",retryproof_installation="ins_a"}', values: '1x30'}
      - {series: 'retryproof_status_up{job="green",instance="a",retryproof_service="payments",retryproof_installation="ins_a"}', values: '1x30'}
      - {series: 'retryproof_notifications_total{job="blue",instance="a",result="failed"}', values: '0x20 3x10'}
      - {series: 'retryproof_notifications_total{job="green",instance="a",result="failed"}', values: '0x20 3x10'}
      - {series: 'retryproof_consumer_lag_seconds{job="blue",instance="a"}', values: '0x27 40 40 0'}
      - {series: 'retryproof_consumer_lag_seconds{job="green",instance="a"}', values: '0x27 40 40 0'}
      - {series: 'retryproof_overload_checks_total{job="blue",instance="a"}', values: '0x27 5x2'}
      - {series: 'retryproof_overload_checks_total{job="green",instance="a"}', values: '0x27 5x2'}
      - {series: 'retryproof_observations_total{retryproof_service="payments",retryproof_installation="ins_a",component="outbox",event="sent"}', values: '0+100x30'}
      - {series: 'retryproof_observations_total{retryproof_service="payments",retryproof_installation="ins_a",component="inbox",event="applied"}', values: '0+90x30'}
      - {series: 'retryproof_observations_total{retryproof_service="only-publishes",component="outbox",event="sent"}', values: '0+100x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: what two jobs report raises one alert
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="blue",instance="a",retryproof_service="payments",retryproof_installation="ins_a"}', values: '1x30'}
      - {series: 'retryproof_status_up{job="green",instance="a",retryproof_service="payments",retryproof_installation="ins_a"}', values: '1x30'}
      - {series: 'retryproof_card_testing_alerts_total{job="blue",instance="a"}', values: '0x20 1x10'}
      - {series: 'retryproof_card_testing_alerts_total{job="green",instance="a"}', values: '0x20 1x10'}
      - {series: 'retryproof_notifications_total{job="blue",instance="a",result="rejected"}', values: '0+2x30'}
      - {series: 'retryproof_notifications_total{job="green",instance="a",result="rejected"}', values: '0+2x30'}
      - {series: 'retryproof_shop_webhook_oldest_age_seconds{job="blue",instance="a"}', values: '0+60x30'}
      - {series: 'retryproof_shop_webhook_oldest_age_seconds{job="green",instance="a"}', values: '0+60x30'}
      - {series: 'retryproof_consumer_lag_seconds{job="blue",instance="a"}', values: '40x30'}
      - {series: 'retryproof_consumer_lag_seconds{job="green",instance="a"}', values: '40x30'}
      - {series: 'retryproof_overload_checks_total{job="blue",instance="a"}', values: '0+30x30'}
      - {series: 'retryproof_overload_checks_total{job="green",instance="a"}', values: '0+30x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RetryproofCardTesting"}', value: 1}
          - {labels: '{alertname="RetryproofNotificationsFailing"}', value: 1}
          - {labels: '{alertname="RetryproofWebhooksFailing"}', value: 1}
          - {labels: '{alertname="RetryproofCreditsLate"}', value: 1}
          - {labels: '{alertname="RetryproofOverloaded"}', value: 1}

  - name: another program reads the queue
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="blue",instance="a",retryproof_service="payments",retryproof_installation="ins_a"}', values: '1x30'}
      - {series: 'retryproof_status_up{job="green",instance="a",retryproof_service="payments",retryproof_installation="ins_a"}', values: '1x30'}
      - {series: 'retryproof_observations_total{retryproof_service="payments",retryproof_installation="ins_a",component="outbox",event="sent"}', values: '0+100x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RetryproofCreditsLate"}', value: 1}

  - name: a stalled subscription raises only the library's alert
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="blue",instance="a",retryproof_service="payments",retryproof_installation="ins_a"}', values: '1x30'}
      - {series: 'retryproof_status_up{job="green",instance="a",retryproof_service="payments",retryproof_installation="ins_a"}', values: '1x30'}
      - {series: 'retryproof_consumer_lag_seconds{job="blue",instance="a"}', values: '0+60x30'}
      - {series: 'retryproof_consumer_lag_seconds{job="green",instance="a"}', values: '0+60x30'}
      - {series: 'retryproof_observations_total{retryproof_service="payments",retryproof_installation="ins_a",component="outbox",event="sent"}', values: '0+100x30'}
      - {series: 'retryproof_inbox_waiting{retryproof_service="payments",retryproof_installation="ins_a",name="credit"}', values: '1+100x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RetryproofConsumerStalled"}', value: 1}

  - name: an alert outlasts the process that counted, and a new database at its address
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="blue",instance="a",retryproof_service="payments",retryproof_installation="ins_a"}', values: '1x10 stale'}
      - {series: 'retryproof_status_up{job="blue",instance="a",retryproof_service="payments",retryproof_installation="ins_b"}', values: '_x12 1x20'}
      - {series: 'retryproof_rebuilt_total{job="blue",instance="a"}', values: '0x5 1x4 stale'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RetryproofDataLost"}', value: 1}

  - name: lost data and stalled jobs
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="restored",retryproof_service="payments",retryproof_installation="restored"}', values: '1x20'}
      - {series: 'retryproof_status_up{job="unlisted",retryproof_service="payments",retryproof_installation="unlisted"}', values: '1x20'}
      - {series: 'retryproof_status_up{job="unreconciled",retryproof_service="payments",retryproof_installation="unreconciled"}', values: '1x20'}
      - {series: 'retryproof_status_up{job="stalled",retryproof_service="payments",retryproof_installation="stalled"}', values: '1x20'}
      - {series: 'retryproof_status_up{job="healthy",retryproof_service="payments",retryproof_installation="healthy"}', values: '1x20'}
      - {series: 'retryproof_rebuilt_total{job="restored"}', values: '0x5 150x15'}
      - {series: 'retryproof_comparison_age_seconds{job="unlisted"}', values: '3600+60x20'}
      - {series: 'retryproof_reconciliation_age_seconds{job="unreconciled"}', values: '120000+60x20'}
      - {series: 'retryproof_totals_lag_seconds{job="stalled"}', values: '0+60x20'}
      - {series: 'retryproof_rebuilt_total{job="healthy"}', values: '0x20'}
      - {series: 'retryproof_comparison_age_seconds{job="healthy"}', values: '600x20'}
      - {series: 'retryproof_reconciliation_age_seconds{job="healthy"}', values: '90000+60x20'}
      - {series: 'retryproof_totals_lag_seconds{job="healthy"}', values: '0+60x7 2x12'}
    promql_expr_test:
      - expr: count by (alertname, retryproof_installation) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RetryproofDataLost",retryproof_installation="restored"}', value: 1}
          - {labels: '{alertname="RetryproofReconciliationStalled",retryproof_installation="unlisted"}', value: 1}
          - {labels: '{alertname="RetryproofReconciliationStalled",retryproof_installation="unreconciled"}', value: 1}
          - {labels: '{alertname="RetryproofTotalsStalled",retryproof_installation="stalled"}', value: 1}

  - name: a first or a further processor error or dispute alerts, and old ones do not
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="retryproof",retryproof_service="payments"}', values: '1x90'}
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
