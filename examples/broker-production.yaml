# Three brokers, each with its own volume, spread over nodes and zones where possible. Broker n has
# the stable address production-broker-n.production-broker.<namespace>.svc:10911.
# Install the chart with chart/production.yaml, so that no application starts without its sidecar.
apiVersion: waybill.dev/v1alpha1
kind: Broker
metadata:
  name: production
spec:
  replicas: 3
  storage:
    # Bytes per second × 72 hours ÷ 0.75 (docs/retention.md). Can grow if the storage class allows.
    size: 20Gi
    # Volumes outlive the Broker; `Delete` would remove them with it.
    reclaim: Retain
  # Confirm writes only after they are on disk.
  flush: Sync
  retention:
    hours: 72
    diskMaxPercent: 75
  # Maximum acknowledgements or lease extensions in one request from a proxy.
  batchMaxEntries: 1024
  # Any other key from docs/configuration-broker.md.
  configuration:
    timerMaxDelaySec: 604800
    # Each job queue lives at one broker, so a lost broker stops no other queue (docs/homes.md).
    jobQueueHome: auto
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
