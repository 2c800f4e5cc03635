# Messages that become visible when their producer commits. The broker sends a transaction check to
# a producer that does not decide.
# e2e: needs quickstart.yaml
apiVersion: waybill.dev/v1alpha1
kind: Topic
metadata:
  name: transfers
spec:
  brokerRef:
    name: main
  messageType: TRANSACTION
