# An installation that survives the loss of a node or a zone. First apply cloudnative-pg.yaml, and
# create the Secrets backup-keys, backup-ca and main-proxy-tls (docs/kubernetes-production.md).
apiVersion: waybill.dev/v1alpha1
kind: Broker
metadata: {name: main}
spec:
  replicas: 3
  configuration: {jobQueueHome: auto}
  storage:
    objects:
      url: postgres://log-rw/app?sslmode=verify-full
      secretName: log-app
      caSecretName: log-ca
      databaseSize: 40Gi
  tls: {mode: Enforcing}
  accessControl: {}
  teamNamespaces: [shop]
  backup:
    objects: {url: "s3://backups/waybill", secretName: backup-keys, caSecretName: backup-ca}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 2Gi}
---
apiVersion: waybill.dev/v1alpha1
kind: Proxy
metadata: {name: main}
spec:
  brokerRef: {name: main}
  replicas: 2
  tls: {secretName: main-proxy-tls}
  accessControl: {authentication: true}
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 512Mi}
---
apiVersion: waybill.dev/v1alpha1
kind: User
metadata: {name: admin}
spec: {brokerRef: {name: main}, superUser: true}
