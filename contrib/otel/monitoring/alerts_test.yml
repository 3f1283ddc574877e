# promtool test rules alerts_test.yml
#
# cmd/internal/server/alerts_test.go also runs the rules on real scrapes.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a wrong mail password pages once, and a short outage does not
    interval: 1m
    input_series:
      - {series: 'retryproof_queues_failing{retryproof_service="shop",instance="a"}', values: '0x5 1x14'}
      - {series: 'retryproof_queues_failing{retryproof_service="shop",instance="b"}', values: '0x5 1x14'}
      - {series: 'retryproof_queues_failing{retryproof_service="brief"}', values: '0x8 1x3 0x7'}
    alert_rule_test:
      - eval_time: 11m
        alertname: RetryproofQueueFailing
        exp_alerts:
          - exp_labels: {severity: page, retryproof_service: shop}
            exp_annotations:
              summary: Every attempt at a kind of job, operation or message is failing
              runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofQueueFailing.md

  - name: a single failing job opens a ticket, and one that recovers does not
    interval: 1m
    input_series:
      - {series: 'retryproof_work_oldest_retrying_age_seconds{retryproof_service="shop"}', values: '0+60x20'}
      - {series: 'retryproof_work_oldest_retrying_age_seconds{retryproof_service="brief"}', values: '0+60x12 0x7'}
    alert_rule_test:
      - eval_time: 16m
        alertname: RetryproofWorkRetrying
        exp_alerts:
          - exp_labels: {severity: ticket, retryproof_service: shop}
            exp_annotations:
              summary: An operation, saga step, job, webhook or message keeps failing
              runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofWorkRetrying.md

  - name: work that needs an operator alerts, and a passing backlog or error does not
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{retryproof_service="shop"}', values: '1x20'}
      - {series: 'retryproof_work_held{retryproof_service="shop",instance="a"}', values: '3x20'}
      - {series: 'retryproof_work_held{retryproof_service="shop",instance="b"}', values: '3x20'}
      - {series: 'retryproof_work_failed{retryproof_service="shop"}', values: '1x20'}
      - {series: 'retryproof_work_oldest_waiting_age_seconds{retryproof_service="shop"}', values: '0+60x20'}
      - {series: 'retryproof_tasks_failing{retryproof_service="shop"}', values: '1x20'}
      - {series: 'retryproof_queues_not_running{retryproof_service="removed"}', values: '1x20'}
      - {series: 'retryproof_queues_not_running{retryproof_service="busy"}', values: '0x17 1x2'}
      - {series: 'retryproof_work_held{retryproof_service="busy"}', values: '0x20'}
      - {series: 'retryproof_work_failed{retryproof_service="busy"}', values: '0x20'}
      - {series: 'retryproof_work_oldest_waiting_age_seconds{retryproof_service="busy"}', values: '120x20'}
      - {series: 'retryproof_tasks_failing{retryproof_service="busy"}', values: '0x17 1x2'}
    promql_expr_test:
      - expr: count by (alertname, retryproof_service) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RetryproofWorkHeld",retryproof_service="shop"}', value: 1}
          - {labels: '{alertname="RetryproofWorkFailed",retryproof_service="shop"}', value: 1}
          - {labels: '{alertname="RetryproofWorkWaiting",retryproof_service="shop"}', value: 1}
          - {labels: '{alertname="RetryproofQueueNotRunning",retryproof_service="removed"}', value: 1}
          - {labels: '{alertname="RetryproofTaskFailing",retryproof_service="shop"}', value: 1}

  - name: what both jobs report raises one alert
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="web",instance="w",retryproof_service="shop"}', values: '1x30'}
      - {series: 'retryproof_conflicts{job="web",instance="w",retryproof_service="shop"}', values: '1x30'}
      - {series: 'retryproof_conflicts{job="worker",instance="w",retryproof_service="shop"}', values: '1x30'}
      - {series: 'retryproof_inbox_dead_letters{job="web",instance="w",retryproof_service="shop"}', values: '1x30'}
      - {series: 'retryproof_inbox_dead_letters{job="worker",instance="w",retryproof_service="shop"}', values: '1x30'}
      - {series: 'retryproof_outbox_dead_letters{job="web",instance="w",retryproof_service="shop"}', values: '0x30'}
      - {series: 'retryproof_outbox_dead_letters{job="worker",instance="w",retryproof_service="shop"}', values: '0x30'}
      - {series: 'retryproof_unknown_oldest_age_seconds{job="web",instance="w",retryproof_service="shop"}', values: '0+60x30'}
      - {series: 'retryproof_unknown_oldest_age_seconds{job="worker",instance="w",retryproof_service="shop"}', values: '0+60x30'}
      - {series: 'retryproof_outbox_oldest_event_age_seconds{job="web",instance="w",retryproof_service="shop"}', values: '0+60x30'}
      - {series: 'retryproof_outbox_oldest_event_age_seconds{job="worker",instance="w",retryproof_service="shop"}', values: '0+60x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RetryproofConflict"}', value: 1}
          - {labels: '{alertname="RetryproofDeadLetters"}', value: 1}
          - {labels: '{alertname="RetryproofOutcomeUnknown"}', value: 1}
          - {labels: '{alertname="RetryproofOutboxBacklog"}', value: 1}

  - name: an alert about events names their topic
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{retryproof_service="shop"}', values: '1x10'}
      - {series: 'retryproof_outbox_oldest_event_age_seconds{retryproof_service="shop"}', values: '0x10'}
      - {series: 'retryproof_outbox_oldest_event_age_seconds{retryproof_service="shop",topic="audit"}', values: '0+60x10'}
      - {series: 'retryproof_outbox_dead_letters{retryproof_service="shop"}', values: '0x10'}
      - {series: 'retryproof_inbox_dead_letters{retryproof_service="shop"}', values: '0x10'}
      - {series: 'retryproof_outbox_dead_letters{retryproof_service="shop",topic="payments"}', values: '0x10'}
      - {series: 'retryproof_inbox_dead_letters{retryproof_service="shop",topic="payments"}', values: '1x10'}
    promql_expr_test:
      - expr: count by (alertname, topic) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RetryproofOutboxBacklog",topic="audit"}', value: 1}
          - {labels: '{alertname="RetryproofDeadLetters",topic="payments"}', value: 1}

  - name: a conflict is not a dead letter, and a short delay is no backlog
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="web",instance="w",retryproof_service="shop"}', values: '1x30'}
      - {series: 'retryproof_conflicts{job="web",instance="w",retryproof_service="shop"}', values: '1x8'}
      - {series: 'retryproof_inbox_dead_letters{job="web",instance="w",retryproof_service="shop"}', values: '0x8'}
      - {series: 'retryproof_outbox_dead_letters{job="web",instance="w",retryproof_service="shop"}', values: '0x8'}
      - {series: 'retryproof_outbox_oldest_event_age_seconds{job="web",instance="w",retryproof_service="shop"}', values: '0x5 59 90 90'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RetryproofConflict"}', value: 1}

  - name: a problem that two rules see raises only the more urgent alert
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="web",instance="w",retryproof_service="shop"}', values: '1x30'}
      - {series: 'retryproof_queues_failing{retryproof_service="mail"}', values: '0x5 1x24'}
      - {series: 'retryproof_work_oldest_retrying_age_seconds{retryproof_service="mail"}', values: '0+60x30'}
      - {series: 'retryproof_inbox_waiting{retryproof_service="mail",name="mail"}', values: '5x30'}
      - {series: 'retryproof_work_oldest_waiting_age_seconds{retryproof_service="no-worker"}', values: '0+60x30'}
      - {series: 'retryproof_queues_not_running{retryproof_service="no-worker"}', values: '0x5 1x24'}
      - {series: 'retryproof_outbox_oldest_event_age_seconds{retryproof_service="no-broker"}', values: '0+60x30'}
      - {series: 'retryproof_tasks_failing{retryproof_service="no-broker"}', values: '1x30'}
    promql_expr_test:
      - expr: count by (alertname, retryproof_service) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RetryproofQueueFailing",retryproof_service="mail"}', value: 1}
          - {labels: '{alertname="RetryproofWorkWaiting",retryproof_service="no-worker"}', value: 1}
          - {labels: '{alertname="RetryproofOutboxBacklog",retryproof_service="no-broker"}', value: 1}

  - name: services and environments in one job alert separately
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="web",instance="w",retryproof_service="shop"}', values: '1x30'}
      - {series: 'retryproof_work_held{job="pods",instance="p",retryproof_service="shop",retryproof_installation="ins_a"}', values: '1x5'}
      - {series: 'retryproof_work_held{job="pods",instance="p",retryproof_service="shop",retryproof_installation="ins_b"}', values: '1x5'}
      - {series: 'retryproof_work_held{job="pods",instance="p",retryproof_service="mail",retryproof_installation="ins_a"}', values: '1x5'}
    promql_expr_test:
      - expr: count by (alertname, retryproof_service, retryproof_installation) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RetryproofWorkHeld",retryproof_service="shop",retryproof_installation="ins_a"}', value: 1}
          - {labels: '{alertname="RetryproofWorkHeld",retryproof_service="shop",retryproof_installation="ins_b"}', value: 1}
          - {labels: '{alertname="RetryproofWorkHeld",retryproof_service="mail",retryproof_installation="ins_a"}', value: 1}

  - name: a job's other targets raise nothing
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="web",instance="w",retryproof_service="shop"}', values: '1x30'}
      - {series: 'up{job="web",instance="w"}', values: '1x30'}
      - {series: 'up{job="web",instance="unrelated"}', values: '0x30'}
      - {series: 'http_server_request_duration_seconds_count{job="web",instance="unrelated",http_response_status_code="503"}', values: '0+900x30'}
      - {series: 'http_server_request_duration_seconds_count{job="web",instance="w",http_response_status_code="201"}', values: '0+100x30'}
      - {series: 'http_server_request_duration_seconds_count{job="web",instance="w",http_response_status_code="503"}', values: '0+1x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: the error rate covers all jobs of a service
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="web",instance="w",retryproof_service="shop"}', values: '1x30'}
      - {series: 'retryproof_status_up{job="api",instance="a",retryproof_service="shop"}', values: '1x30'}
      - {series: 'http_server_request_duration_seconds_count{job="web",instance="w",http_response_status_code="201"}', values: '0+80x30'}
      - {series: 'http_server_request_duration_seconds_count{job="web",instance="w",http_response_status_code="503"}', values: '0+10x30'}
      - {series: 'http_server_request_duration_seconds_count{job="api",instance="a",http_response_status_code="503"}', values: '0+10x30'}
    promql_expr_test:
      - expr: count by (alertname, retryproof_service) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RetryproofHighErrorRate",retryproof_service="shop"}', value: 1}

  - name: a burst of messages, or a subscription that skips most, raises nothing
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="web",instance="w",retryproof_service="shop"}', values: '1x30'}
      - {series: 'retryproof_inbox_waiting{job="worker",instance="w",retryproof_service="shop",name="burst"}', values: '0x18 9000-500x11'}
      - {series: 'retryproof_observations_total{job="worker",instance="w",retryproof_service="shop",component="inbox",name="burst",event="applied"}', values: '0x18 0+500x11'}
      - {series: 'retryproof_inbox_waiting{job="worker",instance="w",retryproof_service="shop",name="rare"}', values: '50x30'}
      - {series: 'retryproof_observations_total{job="worker",instance="w",retryproof_service="shop",component="inbox",name="rare",event="skipped"}', values: '0+900x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: one of two services is no longer scraped
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="web",instance="w",retryproof_service="shop"}', values: '1x30'}
      - {series: 'retryproof_status_up{job="mail",instance="m",retryproof_service="mail"}', values: '1x5 stale'}
    promql_expr_test:
      - expr: count by (alertname, retryproof_service) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RetryproofMetricsMissing",retryproof_service="mail"}', value: 1}

  - name: a service that is down is not also missing
    interval: 1m
    input_series:
      - {series: 'retryproof_status_up{job="web",instance="w",retryproof_service="shop"}', values: '1x5 stale'}
      - {series: 'up{job="web",instance="w"}', values: '1x5 0x80'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RetryproofDown"}', value: 1}

  - name: no service is scraped
    interval: 1m
    input_series:
      - {series: 'up{job="other"}', values: '1x8'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RetryproofMetricsMissing"}', value: 1}
