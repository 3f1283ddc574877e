# Prometheus alert rules for any service that exports the metrics of contrib/otel. Each has a runbook in
# https://github.com/retryproof/retryproof/tree/main/docs/runbooks. alerts_test.yml tests the
# expressions, and cmd/internal/server/alerts_test.go runs them on the metrics of a running service.
#
# An alert is about one service (retryproof_service) on one database (retryproof_installation), however
# its processes are divided among Prometheus jobs. "unless ALERTS" keeps one problem from raising a
# second alert. It reads the result of an earlier rule, so the order matters.
groups:
  - name: retryproof
    rules:
      # The service of each target, for metrics that do not name it.
      - record: retryproof:process:info
        expr: group by (job, instance, retryproof_service, retryproof_installation) (retryproof_status_up)

      - record: retryproof:inbox_waiting:max
        expr: max by (retryproof_service, retryproof_installation, name) (retryproof_inbox_waiting)

      - record: retryproof:inbox_handled:increase10m
        expr: |
          sum by (retryproof_service, retryproof_installation, name) (
            increase(retryproof_observations_total{component="inbox", event=~"applied|duplicate|skipped|dead_lettered"}[10m])
          )

      # The series "up" has only the labels of its target, so the service is the one that the target has
      # last exported. Other targets of the same job are ignored.
      - alert: RetryproofDown
        expr: |
          count by (retryproof_service, retryproof_installation) (
            retryproof_status_up == 0
              or present_over_time(retryproof:process:info[1d]) and on (job, instance) up == 0
          )
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} processes are unreachable or cannot read their database"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofDown.md

      - alert: RetryproofHighErrorRate
        expr: |
          sum by (retryproof_service, retryproof_installation) (
            sum by (job, instance) (rate(http_server_request_duration_seconds_count{http_response_status_code=~"5.."}[5m]))
              * on (job, instance) group_right () retryproof:process:info
          ) / sum by (retryproof_service, retryproof_installation) (
            sum by (job, instance) (rate(http_server_request_duration_seconds_count[5m]))
              * on (job, instance) group_right () retryproof:process:info
          ) > 0.05
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests return 5xx"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofHighErrorRate.md

      - alert: RetryproofOutcomeUnknown
        expr: max by (retryproof_service, retryproof_installation) (retryproof_unknown_oldest_age_seconds) > 900
        labels: {severity: page}
        annotations:
          summary: "The outcome of an external call is still unknown"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofOutcomeUnknown.md

      - alert: RetryproofWorkHeld
        expr: max by (retryproof_service, retryproof_installation) (retryproof_work_held) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} calls are held after a failover or restore"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofWorkHeld.md

      - alert: RetryproofWorkFailed
        expr: max by (retryproof_service, retryproof_installation) (retryproof_work_failed) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} started operations have failed and need review"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofWorkFailed.md

      - alert: RetryproofWorkWaiting
        expr: max by (retryproof_service, retryproof_installation) (retryproof_work_oldest_waiting_age_seconds) > 600
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "A call has been due for {{ $value | humanizeDuration }}"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofWorkWaiting.md

      - alert: RetryproofQueueFailing
        expr: max by (retryproof_service, retryproof_installation) (retryproof_queues_failing) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Every attempt at a kind of job, operation or message is failing"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofQueueFailing.md

      - alert: RetryproofWorkRetrying
        expr: |
          max by (retryproof_service, retryproof_installation) (retryproof_work_oldest_retrying_age_seconds) > 600
            unless on (retryproof_service, retryproof_installation) ALERTS{alertname="RetryproofQueueFailing", alertstate="firing"}
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "An operation, saga step, job, webhook or message keeps failing"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofWorkRetrying.md

      - alert: RetryproofOutboxBacklog
        expr: max by (retryproof_service, retryproof_installation, topic) (retryproof_outbox_oldest_event_age_seconds) > 60
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "The oldest unpublished outbox event{{ with $labels.topic }} of the topic {{ . }}{{ end }} is {{ $value | humanizeDuration }} old"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofOutboxBacklog.md

      - alert: RetryproofQueueNotRunning
        expr: |
          max by (retryproof_service, retryproof_installation) (retryproof_queues_not_running) > 0
            unless on (retryproof_service, retryproof_installation) ALERTS{alertname=~"RetryproofWorkWaiting|RetryproofOutboxBacklog"}
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Work is stored that no process runs"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofQueueNotRunning.md

      - alert: RetryproofTaskFailing
        expr: |
          max by (retryproof_service, retryproof_installation) (retryproof_tasks_failing) > 0
            unless on (retryproof_service, retryproof_installation) ALERTS{alertname=~"RetryproofDown|RetryproofOutboxBacklog", alertstate="firing"}
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "A background task keeps failing"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofTaskFailing.md

      - alert: RetryproofConflict
        expr: max by (retryproof_service, retryproof_installation) (retryproof_conflicts) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} conflicts between the database and other evidence need review"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofConflict.md

      - alert: RetryproofDeadLetters
        expr: |
          max by (retryproof_service, retryproof_installation, topic) (retryproof_outbox_dead_letters + retryproof_inbox_dead_letters) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} dead letters{{ with $labels.topic }} of the topic {{ . }}{{ end }} need operator attention"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofDeadLetters.md

      - alert: RetryproofConsumerStalled
        expr: |
          min_over_time(retryproof:inbox_waiting:max[10m]) > 0
            unless retryproof:inbox_handled:increase10m > 0
            unless on (retryproof_service, retryproof_installation) ALERTS{alertname="RetryproofQueueFailing", alertstate="firing"}
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The subscription {{ $labels.name }} has messages, but handles none"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofConsumerStalled.md

      # If fewer messages were handled in 10 minutes than were waiting all that time, some have waited longer.
      - alert: RetryproofConsumerLag
        expr: min_over_time(retryproof:inbox_waiting:max[10m]) > (retryproof:inbox_handled:increase10m > 0)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The subscription {{ $labels.name }} is more than 10 minutes behind"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofConsumerLag.md

      # This ignores the installation, whose ID changes whenever staging is copied from production.
      - alert: RetryproofMetricsMissing
        expr: |
          (
            group by (retryproof_service) (present_over_time(retryproof_status_up[1h]))
              unless on (retryproof_service) (retryproof_status_up or ALERTS{alertname="RetryproofDown"})
          ) or (
            absent_over_time(retryproof_status_up[1h]) unless on () ALERTS{alertname="RetryproofDown"}
          )
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "A service's metrics are missing, so other alerts cannot fire"
          runbook_url: https://github.com/retryproof/retryproof/blob/main/docs/runbooks/RetryproofMetricsMissing.md
