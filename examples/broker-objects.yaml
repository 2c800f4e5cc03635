# Brokers whose messages survive a zone: the logs are in a bucket, and peers take over in seconds.
# The pods wait for the two Secrets; see docs/object-store.md#on-kubernetes.
apiVersion: waybill.dev/v1alpha1
kind: Broker
metadata:
  name: durable
spec:
  replicas: 3
  configuration:
    # Each job queue lives in one log (docs/homes.md).
    jobQueueHome: auto
  storage:
    objects:
      url: s3://waybill/shop
      # Leave the endpoint out for Amazon S3.
      endpoint: https://s3.storage.svc:9000
      region: eu-central-1
      secretName: bucket-keys
      caSecretName: bucket-ca
      cacheSize: 2Gi
