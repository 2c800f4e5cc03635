# The database of highly-available.yaml, over three zones; see docs/postgres.md.
# Needs the CloudNativePG operator, which makes the Service log-rw and both Secrets.
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata:
  name: log
spec:
  # With two, the survivor has no standby and confirms nothing.
  instances: 3
  affinity:
    topologyKey: topology.kubernetes.io/zone
    podAntiAffinityType: required
  postgresql:
    synchronous:
      method: any
      number: 1
      dataDurability: required
      failoverQuorum: true
  # Brokers keep their connections, so a stopping server would wait for them in vain.
  smartShutdownTimeout: 1
  storage:
    size: 40Gi
