# What Celery's remote control, events, errbacks and exchanges need beside the JobQueue `celery`.
# docs/coming-from-celery.md explains each part.
apiVersion: waybill.dev/v1alpha1
kind: Topic
metadata:
  name: celery-broadcasts
spec:
  brokerRef: {name: main}
  topicName: "%TRANSIENT%celery-broadcasts"
  queues: 1
  retention: {hours: 1}
---
apiVersion: waybill.dev/v1alpha1
kind: Topic
metadata:
  name: celery-replies
spec:
  brokerRef: {name: main}
  topicName: "%TRANSIENT%celery-replies"
  queues: 1
  retention: {hours: 1}
---
apiVersion: waybill.dev/v1alpha1
kind: Topic
metadata:
  name: celery-events
spec:
  brokerRef: {name: main}
  topicName: "%TRANSIENT%celery-events"
  queues: 1
  retention: {hours: 1}
---
apiVersion: waybill.dev/v1alpha1
kind: ConsumerGroup
metadata:
  name: celery-ends
spec:
  brokerRef: {name: main}
---
apiVersion: waybill.dev/v1alpha1
kind: JobQueue
metadata:
  name: celery-shared
spec:
  brokerRef: {name: main}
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
