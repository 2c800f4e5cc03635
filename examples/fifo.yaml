# Ordered messages: within a message group, each is delivered after the previous one is
# acknowledged.
# e2e: needs quickstart.yaml
apiVersion: waybill.dev/v1alpha1
kind: Topic
metadata:
  name: payments
spec:
  brokerRef:
    name: main
  messageType: FIFO
  queues: 16
---
apiVersion: waybill.dev/v1alpha1
kind: ConsumerGroup
metadata:
  name: ledger
spec:
  brokerRef:
    name: main
  orderly: true
  retry:
    maxTimes: 5
    # Milliseconds before each redelivery. Later messages in the message group wait.
    delaysMs: [1000, 5000, 30000]
