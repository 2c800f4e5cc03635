# The smallest useful set: one broker, one proxy, a topic and a consumer group. Clients connect to
# main-proxy:8081.
apiVersion: waybill.dev/v1alpha1
kind: Broker
metadata:
  name: main
spec:
  storage:
    size: 1Gi
---
apiVersion: waybill.dev/v1alpha1
kind: Proxy
metadata:
  name: main
spec:
  brokerRef:
    name: main
  replicas: 1
---
apiVersion: waybill.dev/v1alpha1
kind: Topic
metadata:
  name: orders
spec:
  brokerRef:
    name: main
---
apiVersion: waybill.dev/v1alpha1
kind: ConsumerGroup
metadata:
  name: billing
spec:
  brokerRef:
    name: main
  limits:
    # The threads of one worker, such as clients/worker.py. Further jobs wait for whoever is free.
    slots: 4
