# Brokers whose messages survive a zone, with their logs in PostgreSQL; see docs/postgres.md.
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
---
apiVersion: waybill.dev/v1alpha1
kind: Broker
metadata:
  name: durable
spec:
  replicas: 3
  retention:
    # 4 GiB for each log. Brokers cannot see how full the database's disk is.
    logBytesMax: 4294967296
  configuration:
    # Sends stop at 28 GiB, which leaves the rest of the disk to acks and the WAL.
    postgresBytesMax: 30064771072
    # Each job queue lives in one log (docs/homes.md).
    jobQueueHome: auto
    # A broker that has lost its log waits for a restore, instead of serving empty (docs/storage.md).
    refuseAfterLogLoss: true
  storage:
    objects:
      url: postgres://log-rw/app?sslmode=verify-full
      secretName: log-app
      caSecretName: log-ca
