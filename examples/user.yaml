# A proxy that requires authentication, and two users: the shop, whose secret key the operator
# generates, and a read-only user.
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
  # Applies to this Proxy only. Use brokerRef instead for all Proxies of a Broker.
  proxyRef:
    name: guarded
  permissions:
    - topic: orders
      actions: [PUB, SUB]
    # All topics with this prefix.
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
    # The more specific name wins.
    - topic: salaries
      actions: [SUB]
      decision: DENY
