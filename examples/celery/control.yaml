# A queue with all that Celery's remote control, events, errbacks and exchanges need beside it.
# docs/celery-server.md explains each part.
apiVersion: waybill.dev/v1alpha1
kind: JobQueue
metadata:
  name: celery
spec:
  brokerRef: {name: main}
  celery: true
---
# Only with access control. A worker needs PUB for retries and chains.
apiVersion: waybill.dev/v1alpha1
kind: User
metadata:
  name: celery
spec:
  brokerRef: {name: main}
  permissions:
    - {queue: celery, actions: [PUB, SUB]}
    - {topic: "%TRANSIENT%celery-*", actions: [PUB, SUB]}
    - {topic: "%RESULT%celery", actions: [SUB]}
    - {group: celery-ends}
    - {queue: celery-shared, actions: [PUB, SUB]}
