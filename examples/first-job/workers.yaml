# The queue and the workers of docs/kubernetes-first-job.md. It needs ../quickstart.yaml.
apiVersion: waybill.dev/v1alpha1
kind: JobQueue
metadata:
  name: greetings
spec:
  brokerRef: {name: main}
  jobTimeout: 10m
  workers:
    concurrency: 2
    replicas: {max: 3}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: greetings
spec:
  selector:
    matchLabels: {waybill.dev/queue: greetings}
  template:
    metadata:
      labels: {waybill.dev/queue: greetings}
      # A release whose worker does not connect then stops, and the old pods go on.
      annotations: {waybill.dev/wait-for-worker: "true"}
    spec:
      containers:
        - name: worker
          image: greetings:1
