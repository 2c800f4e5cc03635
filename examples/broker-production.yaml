# Three brokers with volumes of their own, each on a node and in a zone of its own where there are enough. Broker n is reached as
# production-broker-n.production-broker.<namespace>.svc:10911, whatever address its pod has.
apiVersion: waybill.dev/v1alpha1
kind: Broker
metadata:
  name: production
spec:
  replicas: 3
  storage:
    # Bytes a second × 72 hours ÷ 0.75: docs/retention.md. It may grow later where the storage class allows it.
    size: 20Gi
    # Volumes outlive the Broker; `Delete` would take them along.
    reclaim: Retain
  # Answer when it is on disk.
  flush: Sync
  retention:
    hours: 72
    diskMaxPercent: 75
  # The most acks or lease changes in one request from a proxy.
  batchMaxEntries: 1024
  # Anything else of docs/configuration-broker.md.
  configuration:
    timerMaxDelaySec: 604800
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 2Gi}
  pod:
    topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: waybill-broker
            app.kubernetes.io/instance: production
    tolerations:
      - key: dedicated
        operator: Equal
        value: messaging
        effect: NoSchedule
