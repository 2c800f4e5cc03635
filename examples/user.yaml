# A proxy that asks clients who they are, and two users: one for the shop, whose secret key the operator makes, and one that may only look.
# e2e: needs quickstart.yaml
#
# The credentials of a user are in a Secret, here `shop-credentials`:
#   kubectl get secret shop-credentials -o jsonpath='{.data.secretKey}' | base64 -d
apiVersion: waybill.dev/v1alpha1
kind: Proxy
metadata:
  name: guarded
spec:
  brokerRef:
    name: main
  replicas: 1
  accessControl:
    authentication: true
---
apiVersion: waybill.dev/v1alpha1
kind: User
metadata:
  name: shop
spec:
  # Only this proxy knows it; brokerRef instead means all that stand before a broker.
  proxyRef:
    name: guarded
  permissions:
    - topic: orders
      actions: [PUB, SUB]
    # All topics whose names begin so.
    - topic: orders-*
      actions: [PUB]
    - group: billing
---
apiVersion: v1
kind: Secret
metadata:
  name: auditor-secret
data:
  # echo -n change-me-before-you-use-this | base64
  secretKey: Y2hhbmdlLW1lLWJlZm9yZS15b3UtdXNlLXRoaXM=
---
apiVersion: waybill.dev/v1alpha1
kind: User
metadata:
  name: auditor
spec:
  proxyRef:
    name: guarded
  secretRef:
    name: auditor-secret
  permissions:
    - topic: "*"
      actions: [SUB]
    - group: audit-*
    # The more exact name decides.
    - topic: salaries
      actions: [SUB]
      decision: DENY
