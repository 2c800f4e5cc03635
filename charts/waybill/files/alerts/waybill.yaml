# Alerts of Waybill, as Prometheus reads them (rule_files) and as the chart's PrometheusRule has them. Each has its section in
# docs/alerts.md; a test holds the metrics named here against docs/metrics.md.
groups:
  - name: waybill-broker
    rules:
      - alert: WaybillBrokerDown
        expr: up{job=~"(.*/)?waybill-broker"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.pod }} does not answer
          description: Its messages wait until it is back. Sends go to the other brokers of the topic, if there are some.
          runbook_url: docs/alerts.md#waybillbrokerdown
      - alert: WaybillDiskFull
        expr: waybill_store_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.pod }} refuses messages because its disk is full
          description: Receives and acknowledgements go on. Sends resume by themselves when there is space.
          runbook_url: docs/alerts.md#waybilldiskfull
      - alert: WaybillStoreReopened
        expr: increase(waybill_broker_store_reopened_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The store of broker {{ $labels.pod }} failed and was opened again
          description: The volume gave an error when it was written to or read. Nothing that was answered is lost.
          runbook_url: docs/alerts.md#waybillstorereopened
      - alert: WaybillDamagedMessages
        expr: increase(waybill_broker_damaged_messages_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.pod }} skipped stored messages because they are damaged
          description: The bytes on the volume are not those that were written.
          runbook_url: docs/alerts.md#waybilldamagedmessages
      - alert: WaybillRetentionHeldBack
        expr: sum by (namespace, pod) (waybill_retention_segments_held_back) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.pod }} cannot drop old messages
          description: Messages in the oldest segments are held by a consumer, delayed, or half of a transaction. The disk fills meanwhile.
          runbook_url: docs/alerts.md#waybillretentionheldback
      - alert: WaybillUnreadMessagesExpire
        expr: sum by (namespace, pod, topic, consumer_group) (waybill_retention_unread_soon) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Unread messages of {{ $labels.topic }} are about to be dropped
          description: Consumer group {{ $labels.consumer_group }} has not finished {{ $value }} messages that retention drops soon.
          runbook_url: docs/alerts.md#waybillunreadmessagesexpire
      - alert: WaybillDelayedMessagesLate
        expr: waybill_timer_overdue_milliseconds > 30000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Delayed messages of broker {{ $labels.pod }} come late
          description: The first one has been due for {{ $value | humanize }} ms.
          runbook_url: docs/alerts.md#waybilldelayedmessageslate
      - alert: WaybillTransactionsGivenUp
        expr: increase(waybill_broker_transactions_given_up_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Transactions were rolled back because no producer said what became of them
          description: Their messages are kept in the topic TRANS_CHECK_MAX_TIME_TOPIC of broker {{ $labels.pod }}.
          runbook_url: docs/alerts.md#waybilltransactionsgivenup
      - alert: WaybillBrokerConnectionsRefused
        expr: increase(waybill_broker_connections_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.pod }} refuses connections because it has too many
          description: Sidecars that are refused cannot reach this broker.
          runbook_url: docs/alerts.md#waybillbrokerconnectionsrefused

  - name: waybill-groups
    rules:
      - alert: WaybillNobodyConsumes
        expr: |-
          sum by (namespace, topic, consumer_group) (rocketmq_consumer_ready_messages) > 0
          unless on (namespace, topic, consumer_group)
          sum by (namespace, topic, consumer_group) (rate(rocketmq_messages_out_total[10m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Messages of {{ $labels.topic }} wait for {{ $labels.consumer_group }}, and nobody takes them
          description: "{{ $value }} messages are ready and none was delivered for ten minutes."
          runbook_url: docs/alerts.md#waybillnobodyconsumes
      - alert: WaybillDeadLetters
        expr: sum by (namespace, consumer_group) (increase(rocketmq_send_to_dlq_messages_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Group {{ $labels.consumer_group }} gave up on messages
          description: They used up their attempts and are in the topic %DLQ%{{ $labels.consumer_group }}.
          runbook_url: docs/alerts.md#waybilldeadletters
      - alert: WaybillDifferingFilters
        expr: max by (namespace, topic, consumer_group) (waybill_consumer_differing_filters) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Members of group {{ $labels.consumer_group }} filter {{ $labels.topic }} differently
          description: Which messages the group gets depends on which member asks.
          runbook_url: docs/alerts.md#waybilldifferingfilters
      - alert: WaybillDifferingTopics
        expr: max by (namespace, consumer_group) (waybill_consumer_differing_topics) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Members of group {{ $labels.consumer_group }} subscribe to different topics
          description: Messages of a topic reach only the members that subscribe to it; where these are few or slow, they wait.
          runbook_url: docs/alerts.md#waybilldifferingtopics

  - name: waybill-sidecar
    rules:
      - alert: WaybillProxyDown
        expr: up{job=~"(.*/)?waybill-proxy"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Proxy {{ $labels.pod }} does not answer
          description: Its clients go to the other pods of the Proxy, if there are some.
          runbook_url: docs/alerts.md#waybillproxydown
      - alert: WaybillRenewalsBehind
        expr: waybill_sidecar_receipts_oldest_due_seconds > 5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Sidecar {{ $labels.pod }} renews leases late
          description: The lease due longest has waited {{ $value | humanizeDuration }}. When it ends, its message goes to another consumer.
          runbook_url: docs/alerts.md#waybillrenewalsbehind
      - alert: WaybillLeasesLost
        expr: increase(waybill_sidecar_receipts_late_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Leases ended at sidecar {{ $labels.pod }} before they were renewed
          description: Their messages are delivered again though a consumer still works on them.
          runbook_url: docs/alerts.md#waybillleaseslost
      - alert: WaybillWorkTooLong
        expr: increase(waybill_sidecar_receipts_outlived_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Consumers of sidecar {{ $labels.pod }} work on messages for longer than they may
          description: Their leases were ended, and others get the messages. The sidecar's log names group, topic and message.
          runbook_url: docs/alerts.md#waybillworktoolong
      - alert: WaybillMessagesRefused
        expr: increase(waybill_sidecar_messages_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Clients of sidecar {{ $labels.pod }} do not read messages, which are probably larger than they take
          description: Such a message ends as a dead letter. The sidecar's log names it, and its size.
          runbook_url: docs/alerts.md#waybillmessagesrefused
      - alert: WaybillTooManyHeld
        expr: |-
          increase(waybill_sidecar_receipts_refused_total[10m]) > 0
          or increase(waybill_sidecar_receipts_dropped_total{cause="shed"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.pod }} does not renew all messages of its clients
          description: Clients hold more messages than receiptHandleMaxNum or receiptHandleMaxNumPerClient.
          runbook_url: docs/alerts.md#waybilltoomanyheld
      - alert: WaybillCallsFail
        expr: |-
          sum by (namespace, pod) (rate(waybill_rpc_calls_total{response_code=~"INTERNAL_SERVER_ERROR|PROXY_TIMEOUT|TOO_MANY_REQUESTS"}[5m]))
          > 0.01 * sum by (namespace, pod) (rate(waybill_rpc_calls_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than 1 % of the calls at sidecar {{ $labels.pod }} fail
          description: With codes that are not the client's fault.
          runbook_url: docs/alerts.md#waybillcallsfail
      - alert: WaybillBrokerNameConflict
        expr: increase(waybill_sidecar_broker_name_conflicts_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Two brokers have one brokerName, and only one of them is used
          description: Seen by sidecar {{ $labels.pod }}.
          runbook_url: docs/alerts.md#waybillbrokernameconflict
      - alert: WaybillSidecarConnectionsRefused
        expr: increase(waybill_sidecar_connections_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.pod }} closes connections of clients because it has too many
          description: grpcMaxConnections is reached.
          runbook_url: docs/alerts.md#waybillsidecarconnectionsrefused

  - name: waybill-configuration
    rules:
      - alert: WaybillConfigurationRefused
        expr: waybill_config_in_force == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pod }} refuses its configuration file and goes on with the last good one"
          description: After a restart it would not come up. Its log names line and key.
          runbook_url: docs/alerts.md#waybillconfigurationrefused
      - alert: WaybillUsersRefused
        expr: waybill_users_in_force == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pod }} refuses its file of users and goes on with the last good one"
          description: New users are not let in, and those that were taken out still are.
          runbook_url: docs/alerts.md#waybillusersrefused
      - alert: WaybillOperatorDown
        expr: absent(up{job=~"(.*/)?waybill-operator"} == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No operator answers
          description: Brokers and proxies go on; changes of resources have no effect, and new pods get no sidecar.
          runbook_url: docs/alerts.md#waybilloperatordown
      - alert: WaybillNoOperatorLeads
        expr: sum by (namespace) (waybill_operator_leading) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Operators run, and none of them works
          description: Changes of resources have no effect meanwhile. Messages flow.
          runbook_url: docs/alerts.md#waybillnooperatorleads
      - alert: WaybillBrokerMissing
        expr: sum by (namespace, reason) (waybill_operator_resources{kind="Broker",state="degraded"}) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} Brokers lack a pod, or cannot be as they are asked for: {{ $labels.reason }}"
          description: Prometheus sees no pod that never started. The condition of the Broker has Kubernetes' words.
          runbook_url: docs/alerts.md#waybillbrokermissing
      - alert: WaybillResourceStuck
        expr: sum by (namespace, kind, reason) (waybill_operator_resources{state="progressing",reason!="DrainingBroker"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} resources of kind {{ $labels.kind }} do not get further: {{ $labels.reason }}"
          description: The operator goes on trying. The conditions of the resource say what it waits for.
          runbook_url: docs/alerts.md#waybillresourcestuck
      - alert: WaybillResourceDegraded
        expr: sum by (namespace, kind, reason) (waybill_operator_resources{state="degraded",kind!="Broker"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} resources of kind {{ $labels.kind }} cannot be had as they are asked for: {{ $labels.reason }}"
          description: The operator cannot mend that by itself. The conditions of the resource say what is wrong.
          runbook_url: docs/alerts.md#waybillresourcedegraded
      - alert: WaybillReconciliationsFail
        expr: |-
          sum by (namespace, controller) (increase(waybill_operator_reconciliations_total{outcome="failed"}[15m])) > 0
          and sum by (namespace, controller) (increase(waybill_operator_reconciliations_total{outcome="done"}[15m])) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The operator's {{ $labels.controller }} reconciliations all fail
          description: The API server does not do what is asked of it, or the operator lacks a right. Its log has the error.
          runbook_url: docs/alerts.md#waybillreconciliationsfail
      - alert: WaybillInjectionMissed
        expr: sum by (namespace) (increase(waybill_operator_admissions_total{answer=~"missed|failed"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Pods that ask for a sidecar started without one
          description: Their application finds nobody at 127.0.0.1:8081. The Proxy's condition InjectionMissed names them.
          runbook_url: docs/alerts.md#waybillinjectionmissed
