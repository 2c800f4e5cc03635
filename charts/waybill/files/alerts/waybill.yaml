# Waybill's alerts, for Prometheus' rule_files and the chart's PrometheusRule. Each has a section in
# docs/alerts.md. Each has cases in charts/alert_cases.py, which charts/check-alerts evaluates.
groups:
  - name: waybill-broker
    rules:
      - alert: WaybillBrokerDown
        expr: up{job=~"(.*/)?waybill-broker"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.pod }} does not answer
          description: The broker's messages wait until it is back. Sends go to the topic's other brokers, if any.
          runbook_url: docs/alerts.md#waybillbrokerdown
      - alert: WaybillLogLost
        expr: waybill_broker_log_lost == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.pod }} has lost its log
          description: It started without the jobs that it had confirmed. Restore them, or accept the loss.
          runbook_url: docs/alerts.md#waybillloglost
      - alert: WaybillDiskFull
        expr: waybill_store_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.pod }} rejects messages because its disk is full
          description: Receives and acknowledgements continue. Sends resume when space is free.
          runbook_url: docs/alerts.md#waybilldiskfull
      - alert: WaybillStoreReopened
        expr: increase(waybill_broker_store_reopened_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The store of broker {{ $labels.pod }} failed and was reopened
          description: The volume returned a read or write error. No confirmed data is lost.
          runbook_url: docs/alerts.md#waybillstorereopened
      - alert: WaybillDamagedMessages
        expr: increase(waybill_broker_damaged_messages_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.pod }} skipped stored messages because they are damaged
          description: The data on the volume differs from what was written.
          runbook_url: docs/alerts.md#waybilldamagedmessages
      - alert: WaybillRetentionHeldBack
        expr: sum by (namespace, pod) (waybill_retention_segments_held_back) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.pod }} cannot drop old messages
          description: Unfinished, leased, delayed or half messages fill the log beyond its limit.
          runbook_url: docs/alerts.md#waybillretentionheldback
      - alert: WaybillUnreadMessagesDropped
        # The second term finds a new series, as in WaybillDeadLetters.
        expr: |-
          sum by (namespace, topic, consumer_group) (
            increase(waybill_retention_unread_dropped_total{consumer_group!=""}[15m]) > 0
            or waybill_retention_unread_dropped_total{consumer_group!=""} > 0
            and count_over_time(waybill_retention_unread_dropped_total[15m])
            < on (job, instance) group_left max by (job, instance) (sum_over_time(up[15m]))
          )
        labels: {severity: critical}
        annotations:
          summary: Retention dropped messages of {{ $labels.topic }} that group {{ $labels.consumer_group }} had not finished
          description: These jobs will not run unless their producer sends them again.
          runbook_url: docs/alerts.md#waybillunreadmessagesdropped
      - alert: WaybillSendsRefused
        # It must outlast the range, so one burst does not fire it.
        expr: sum by (namespace, topic, reason) (increase(waybill_sends_refused_total[10m])) > 0 or sum by (namespace, topic, reason) (increase(waybill_sidecar_sends_refused_total[10m])) > 0
        for: 12m
        labels: {severity: warning}
        annotations:
          summary: "Waybill keeps refusing sends to topic {{ $labels.topic }}: {{ $labels.reason }}"
          description: The producers get an error that names the cause.
          runbook_url: docs/alerts.md#waybillsendsrefused
      - alert: WaybillTopicFull
        # While producers keep trying, WaybillSendsRefused names the topic.
        expr: max by (namespace, topic, limit, consumer_group) (waybill_topic_full) > 0 unless on (namespace, topic) min_over_time(increase(waybill_sends_refused_total[10m])[12m:1m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Topic {{ $labels.topic }} has reached a limit on its unfinished jobs: {{ $labels.limit }}"
          description: It refuses sends until some of its jobs end.{{ with $labels.consumer_group }} The group {{ . }} holds the space.{{ end }}
          runbook_url: docs/alerts.md#waybilltopicfull
      - alert: WaybillDelayedMessagesLate
        expr: waybill_timer_overdue_milliseconds > 30000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.pod }} delivers delayed messages late
          description: The oldest message has been due for {{ $value | humanize }} ms.
          runbook_url: docs/alerts.md#waybilldelayedmessageslate
      - alert: WaybillScheduleLate
        expr: waybill_schedule_late_seconds > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A schedule of the job queue {{ $labels.topic }} is late
          description: Its job has been due for {{ $value | humanize }} s.
          runbook_url: docs/alerts.md#waybillschedulelate
      - alert: WaybillTransactionsGivenUp
        expr: increase(waybill_broker_transactions_given_up_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Transactions were rolled back because no producer decided them
          description: Their messages are kept in the topic TRANS_CHECK_MAX_TIME_TOPIC of broker {{ $labels.pod }}.
          runbook_url: docs/alerts.md#waybilltransactionsgivenup
      - alert: WaybillBrokerConnectionsRefused
        expr: increase(waybill_broker_connections_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.pod }} rejects connections because it is at its limit
          description: Rejected sidecars cannot reach this broker.
          runbook_url: docs/alerts.md#waybillbrokerconnectionsrefused

  - name: waybill-objects
    rules:
      - alert: WaybillObjectStoreStalled
        expr: waybill_objects_stalled_seconds > 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.pod }} cannot write to its object store
          description: Sends, receives and acknowledgements fail until it can. No confirmed data is lost.
          runbook_url: docs/alerts.md#waybillobjectstorestalled
      - alert: WaybillTableBloated
        expr: max by (namespace) (waybill_objects_table_bytes - 2 * waybill_objects_live_bytes) > 2 ^ 30
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The brokers' table in PostgreSQL is mostly dead or free space, in {{ $labels.namespace }}
          description: If vacuum is held back, the table grows until the database's disk is full.
          runbook_url: docs/alerts.md#waybilltablebloated
      - alert: WaybillLogNotAtItsBroker
        expr: waybill_broker_own_log_hosted == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.pod }} runs without its log
          description: A peer serves the log, or the log cannot be opened.
          runbook_url: docs/alerts.md#waybilllognotatitsbroker
      - alert: WaybillTakeoverFails
        expr: increase(waybill_broker_takeover_failures_total[5m]) > 0
        for: 6m
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.pod }} fails to take over a peer's log
          description: The log's messages wait until a broker opens it.
          runbook_url: docs/alerts.md#waybilltakeoverfails
      - alert: WaybillBrokerFenced
        # increase() extrapolates a single event to more than 1.
        expr: increase(waybill_broker_fenced_total[1h]) >= 2
        labels: {severity: warning}
        annotations:
          summary: Peers keep taking over logs from the running broker {{ $labels.pod }}
          description: Each takeover pauses the log for some seconds.
          runbook_url: docs/alerts.md#waybillbrokerfenced

  - name: waybill-groups
    rules:
      - alert: WaybillNobodyConsumes
        # Counts the jobs that neither a limit nor busy slots keep back; for an older broker, the
        # ready ones. The last two terms spare busy workers whose slots no broker sees as full.
        expr: |-
          sum by (namespace, topic, consumer_group) (
            waybill_consumer_startable_messages
            or -waybill_consumer_waiting_messages{reason="slots"}
            or waybill_consumer_waiting_messages{reason=~"paused|not_readable|move_blocked"}
            or rocketmq_consumer_ready_messages
          ) > 0
          unless on (namespace, topic, consumer_group)
          sum by (namespace, topic, consumer_group) (rate(rocketmq_messages_out_total[10m])) > 0
          unless on (namespace, topic, consumer_group)
          sum by (namespace, topic, consumer_group) (rocketmq_consumer_inflight_messages) > 0
          unless on (namespace, consumer_group) (
            sum by (namespace, consumer_group) (rocketmq_consumer_inflight_messages) > 0
            unless sum by (namespace, consumer_group) (rate(rocketmq_messages_out_total[10m])) > 0
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Group {{ $labels.consumer_group }} is not consuming the messages of {{ $labels.topic }}
          description: "{{ $value }} messages are ready and none was delivered for ten minutes."
          runbook_url: docs/alerts.md#waybillnobodyconsumes
      - alert: WaybillJobsFail
        # The second term is for jobs that take hours to fail.
        expr: |-
          sum by (namespace, consumer_group) (increase(waybill_job_outcomes_total{outcome=~"failed|timed_out"}[15m])) >= 3
          > 3 * sum by (namespace, consumer_group) (increase(waybill_job_outcomes_total{outcome="succeeded"}[15m]))
          or sum by (namespace, consumer_group) (increase(waybill_job_outcomes_total{outcome=~"failed|timed_out"}[6h])) >= 3
          unless sum by (namespace, consumer_group) (increase(waybill_job_outcomes_total{outcome="succeeded"}[6h])) > 0
          unless sum by (namespace, consumer_group) (rocketmq_consumer_lag_messages) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Most attempts of group {{ $labels.consumer_group }} fail
          description: Its jobs are retried, and become dead letters after their last attempt.
          runbook_url: docs/alerts.md#waybilljobsfail
      - alert: WaybillFunctionFails
        # The second term is for functions that run seldom. The third finds a new series, as in
        # WaybillDeadLetters: all jobs of a nightly batch may fail before its first scrape. The last
        # leaves a queue in which everything fails to WaybillJobsFail.
        expr: |-
          (
            sum by (namespace, consumer_group, function) (increase(waybill_function_outcomes_total{outcome=~"failed|timed_out"}[15m])) >= 3
            > 3 * sum by (namespace, consumer_group, function) (increase(waybill_function_outcomes_total{outcome="succeeded"}[15m]))
            or sum by (namespace, consumer_group, function) (increase(waybill_function_outcomes_total{outcome=~"failed|timed_out"}[6h])) >= 3
            and sum by (namespace, consumer_group, function) (increase(waybill_function_outcomes_total{outcome=~"failed|timed_out"}[1h])) > 0
            unless sum by (namespace, consumer_group, function) (increase(waybill_function_outcomes_total{outcome="succeeded"}[6h])) > 0
            or sum by (namespace, consumer_group, function) (
              waybill_function_outcomes_total{outcome=~"failed|timed_out"}
              and count_over_time(waybill_function_outcomes_total{outcome=~"failed|timed_out"}[1h])
              < on (job, instance) group_left max by (job, instance) (sum_over_time(up[1h]))
            ) >= 3
            unless sum by (namespace, consumer_group, function) (waybill_function_outcomes_total{outcome="succeeded"}) > 0
          )
          and on (namespace, consumer_group)
          sum by (namespace, consumer_group) (increase(waybill_function_outcomes_total{outcome="succeeded"}[6h])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Most attempts of the function {{ $labels.function }} in {{ $labels.consumer_group }} fail
          description: Its jobs are retried, and fail for good after their last attempt.
          runbook_url: docs/alerts.md#waybillfunctionfails
      - alert: WaybillWorkerStuck
        # Jobs may take hours, so no fixed time can tell. The first term compares with the longest
        # run of the same function. The second is for a queue that has not got as far as one run.
        expr: |-
          max by (namespace, consumer_group, function) (waybill_function_silence_seconds) > 300
          > 5 * histogram_quantile(1, sum by (namespace, consumer_group, function, le) (waybill_function_run_seconds_bucket))
          and sum by (namespace, consumer_group, function) (waybill_function_run_seconds_count) >= 10
          or max by (namespace, consumer_group, function) (waybill_function_silence_seconds) > 600
          and on (namespace, consumer_group) (
            sum by (namespace, consumer_group) (delta(rocketmq_consumer_lag_messages[10m]))
            >= 10 * sum by (namespace, consumer_group) (rocketmq_consumer_inflight_messages)
            unless sum by (namespace, consumer_group) (increase(waybill_function_run_seconds_count[1h])) > 0
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A worker of {{ $labels.consumer_group }} seems stuck in the function {{ $labels.function }}
          description: An attempt has neither ended nor reported progress for {{ $value | humanizeDuration }}.
          runbook_url: docs/alerts.md#waybillworkerstuck
      - alert: WaybillJobsLate
        expr: |-
          max by (namespace, topic, consumer_group) (
            waybill_job_oldest_waiting_seconds > waybill_job_late_after_seconds
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Jobs of {{ $labels.consumer_group }} wait longer than the queue allows
          description: The oldest has waited for {{ $value | humanizeDuration }}.
          runbook_url: docs/alerts.md#waybilljobslate
      - alert: WaybillWorkersDie
        # It must outlast the range, so the loss of one worker or node does not fire it.
        expr: |-
          sum by (namespace, consumer_group) (increase(waybill_job_outcomes_total{outcome="lost"}[10m]))
          > 0.1 * sum by (namespace, consumer_group) (increase(waybill_job_outcomes_total{outcome="succeeded"}[10m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Workers of group {{ $labels.consumer_group }} keep dying with their jobs
          description: They crash, or are killed for their memory. Their jobs are redelivered.
          runbook_url: docs/alerts.md#waybillworkersdie
      - alert: WaybillMessageUnfinished
        expr: max by (namespace, topic, consumer_group) (waybill_consumer_oldest_unfinished_seconds) > 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Group {{ $labels.consumer_group }} has not finished a message of {{ $labels.topic }} for a day
          description: Its oldest unfinished message is stuck, fails again and again, or waits behind a backlog.
          runbook_url: docs/alerts.md#waybillmessageunfinished
      - alert: WaybillDeadLetters
        # The first event creates the series at 1, which increase() misses. Such a series has fewer
        # samples than its target has successful scrapes.
        expr: |-
          sum by (namespace, consumer_group) (
            increase(rocketmq_send_to_dlq_messages_total[15m]) > 0
            or rocketmq_send_to_dlq_messages_total > 0
            and count_over_time(rocketmq_send_to_dlq_messages_total[15m])
            < on (job, instance) group_left max by (job, instance) (sum_over_time(up[15m]))
          )
        labels: {severity: warning}
        annotations:
          summary: Group {{ $labels.consumer_group }} has new dead letters
          description: The messages used up their attempts and are in the topic %DLQ%{{ $labels.consumer_group }}.
          runbook_url: docs/alerts.md#waybilldeadletters
      - alert: WaybillDifferingFilters
        expr: max by (namespace, topic, consumer_group) (waybill_consumer_differing_filters) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Members of group {{ $labels.consumer_group }} filter {{ $labels.topic }} differently
          description: The messages that the group gets depend on which member receives first.
          runbook_url: docs/alerts.md#waybilldifferingfilters
      - alert: WaybillDifferingTopics
        expr: max by (namespace, consumer_group) (waybill_consumer_differing_topics) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Members of group {{ $labels.consumer_group }} subscribe to different topics
          description: A topic's messages reach only the members that subscribe to it, and pile up if those are few or slow.
          runbook_url: docs/alerts.md#waybilldifferingtopics

  - name: waybill-sidecar
    rules:
      - alert: WaybillProxyDown
        expr: up{job=~"(.*/)?waybill-proxy"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Proxy {{ $labels.pod }} does not answer
          description: Clients move to the Proxy's other pods, if any.
          runbook_url: docs/alerts.md#waybillproxydown
      - alert: WaybillRenewalsBehind
        expr: waybill_sidecar_receipts_oldest_due_seconds > 5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Sidecar {{ $labels.pod }} renews leases late
          description: The oldest renewal is {{ $value | humanizeDuration }} overdue. If the lease expires, its message is redelivered.
          runbook_url: docs/alerts.md#waybillrenewalsbehind
      - alert: WaybillLeasesLost
        expr: increase(waybill_sidecar_receipts_late_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Leases expired at sidecar {{ $labels.pod }} before they were renewed
          description: The messages are redelivered while a consumer is still working on them.
          runbook_url: docs/alerts.md#waybillleaseslost
      - alert: WaybillWorkTooLong
        expr: increase(waybill_sidecar_receipts_outlived_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Consumers of sidecar {{ $labels.pod }} exceed the time limit for a message
          description: The leases were ended and the messages are redelivered. The sidecar logs the group, topic and message.
          runbook_url: docs/alerts.md#waybillworktoolong
      - alert: WaybillMessagesRefused
        expr: increase(waybill_sidecar_messages_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Clients of sidecar {{ $labels.pod }} fail to read messages, which probably exceed their size limit
          description: Such a message is eventually dead-lettered. The sidecar logs the message and its size.
          runbook_url: docs/alerts.md#waybillmessagesrefused
      - alert: WaybillTooManyHeld
        expr: |-
          increase(waybill_sidecar_receipts_refused_total[10m]) > 0
          or increase(waybill_sidecar_receipts_dropped_total{cause="shed"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.pod }} does not renew all leases of its clients
          description: Clients have more leases than receiptHandleMaxNum or receiptHandleMaxNumPerClient allows.
          runbook_url: docs/alerts.md#waybilltoomanyheld
      - alert: WaybillCallsFail
        expr: |-
          sum by (namespace, pod) (rate(waybill_rpc_calls_total{response_code=~"INTERNAL_SERVER_ERROR|PROXY_TIMEOUT|TOO_MANY_REQUESTS"}[5m]))
          > 0.01 * sum by (namespace, pod) (rate(waybill_rpc_calls_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than 1 % of the calls at sidecar {{ $labels.pod }} fail
          description: The status codes point to the server, not to the clients.
          runbook_url: docs/alerts.md#waybillcallsfail
      - alert: WaybillBrokerNameConflict
        expr: increase(waybill_sidecar_broker_name_conflicts_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Two brokers have the same brokerName, and only one of them is used
          description: Sidecar {{ $labels.pod }} found the conflict.
          runbook_url: docs/alerts.md#waybillbrokernameconflict
      - alert: WaybillSidecarConnectionsRefused
        expr: increase(waybill_sidecar_connections_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.pod }} closes client connections because it is at its limit
          description: grpcMaxConnections is reached.
          runbook_url: docs/alerts.md#waybillsidecarconnectionsrefused
      - alert: WaybillShareExhausted
        expr: increase(waybill_budget_rejections_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: User or topic {{ $labels.account }} has used its share of {{ $labels.resource }} at {{ $labels.pod }}
          description: Its further calls are rejected, and clients retry them.
          runbook_url: docs/alerts.md#waybillshareexhausted

  - name: waybill-outbox
    rules:
      - alert: WaybillOutboxRelayDown
        expr: waybill_outbox_database_up == 0 or up{job=~"(.*/)?waybill-outbox"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Relay {{ $labels.pod }} does not answer, or cannot read its outbox
          description: Committed jobs wait in the database, unless another relay sends them.
          runbook_url: docs/alerts.md#waybilloutboxrelaydown
      - alert: WaybillOutboxStalled
        expr: max by (namespace, queue) (waybill_outbox_oldest_seconds) > 240
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Committed jobs of queue {{ $labels.queue }} do not reach Waybill
          description: They are safe in the database. The relay's log names the cause.
          runbook_url: docs/alerts.md#waybilloutboxstalled
      - alert: WaybillOutboxRejectedRows
        expr: max by (namespace, queue) (waybill_outbox_rejected_rows) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} committed jobs of queue {{ $labels.queue }} cannot be sent"
          description: They were set aside with their errors, and do not run until you resend them.
          runbook_url: docs/alerts.md#waybilloutboxrejectedrows
  - name: waybill-configuration
    rules:
      - alert: WaybillConfigurationRefused
        expr: waybill_config_in_force == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pod }} rejects its configuration file and keeps the last valid one"
          description: The pod would fail to restart. Its log names the line and key.
          runbook_url: docs/alerts.md#waybillconfigurationrefused
      - alert: WaybillUsersRefused
        expr: waybill_users_in_force == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pod }} rejects its users file and keeps the last valid one"
          description: New users have no access, and removed users still do.
          runbook_url: docs/alerts.md#waybillusersrefused
      - alert: WaybillOperatorDown
        expr: absent(up{job=~"(.*/)?waybill-operator"} == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No operator answers
          description: Brokers and proxies keep running, but changes to resources have no effect and new pods get no sidecar.
          runbook_url: docs/alerts.md#waybilloperatordown
      - alert: WaybillNoOperatorLeads
        expr: sum by (namespace) (waybill_operator_leading) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Operators are running, but none is the leader
          description: Changes to resources have no effect. Messaging is not affected.
          runbook_url: docs/alerts.md#waybillnooperatorleads
      - alert: WaybillBrokerMissing
        expr: sum by (namespace, reason) (waybill_operator_resources{kind="Broker",state="degraded",reason!="BackupFailed"}) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} Brokers lack a pod or are degraded: {{ $labels.reason }}"
          description: Prometheus cannot see a pod that never started. The Broker's conditions quote the error from Kubernetes.
          runbook_url: docs/alerts.md#waybillbrokermissing
      - alert: WaybillBackupFailed
        expr: sum by (namespace) (waybill_operator_resources{kind="Broker",reason="BackupFailed"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The backups of {{ $value }} Brokers fail or are overdue"
          description: The brokers work, but their newest backup is ageing. The Broker's conditions quote the error.
          runbook_url: docs/alerts.md#waybillbackupfailed
      - alert: WaybillResourceStuck
        expr: sum by (namespace, kind, reason) (waybill_operator_resources{state="progressing",reason!~"DrainingBroker|Restoring"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} resources of kind {{ $labels.kind }} make no progress: {{ $labels.reason }}"
          description: The operator keeps retrying. The resource's conditions show what it is waiting for.
          runbook_url: docs/alerts.md#waybillresourcestuck
      - alert: WaybillResourceDegraded
        expr: sum by (namespace, kind, reason) (waybill_operator_resources{state="degraded",kind!="Broker"}) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} resources of kind {{ $labels.kind }} are degraded: {{ $labels.reason }}"
          description: The operator cannot fix this alone. The resource's conditions show what is wrong.
          runbook_url: docs/alerts.md#waybillresourcedegraded
      - alert: WaybillReconciliationsFail
        expr: |-
          sum by (namespace, controller) (increase(waybill_operator_reconciliations_total{outcome="failed"}[15m])) > 0
          unless sum by (namespace, controller) (increase(waybill_operator_reconciliations_total{outcome="done"}[15m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The operator's {{ $labels.controller }} reconciliations all fail
          description: Requests to the API server fail, or the operator lacks a permission. The operator's log has the error.
          runbook_url: docs/alerts.md#waybillreconciliationsfail
      - alert: WaybillInjectionMissed
        expr: sum by (namespace) (increase(waybill_operator_admissions_total{answer=~"missed|rejected|failed"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Pods that requested a sidecar did not get one
          description: They were rejected, or started without. The operator's log names the pods and the reasons.
          runbook_url: docs/alerts.md#waybillinjectionmissed
