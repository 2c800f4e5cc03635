# Delayed messages: the producer sets the time at which each is delivered.
# e2e: needs quickstart.yaml
apiVersion: waybill.dev/v1alpha1
kind: Topic
metadata:
  name: reminders
spec:
  brokerRef:
    name: main
  messageType: DELAY
  # An unconsumed reminder is deleted a day after it was due.
  retention:
    hours: 24
