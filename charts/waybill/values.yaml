# Values of the chart. The line above a value says what it is for; README.md is made from these lines, and values.schema.json
# refuses what is not here.

image:
  # Registry and path before the name of each image, such as registry.example/waybill; empty: the names alone
  registry: ""
  # Tag of all images; empty: the version of the chart
  tag: ""
  # When images are pulled: Always, IfNotPresent or Never; of the operator and of the pods that it makes
  pullPolicy: IfNotPresent
  # Secrets with which images are pulled, such as [{name: registry}]: each must be in every namespace with pods of Waybill or an injected sidecar
  pullSecrets: []

operator:
  # Image of the operator, if it is not REGISTRY/waybill-operator:TAG
  image: ""
  # How many there are: one is at work, the others take over when it goes; each answers the webhook
  replicas: 2
  # Lines of the log: text or json
  logFormat: json
  # What is logged, as in RUST_LOG
  logLevel: info
  # What it asks for and may use; it needs about 15 MiB, and 6 MiB more for a thousand Topics and as many ConsumerGroups
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 256Mi}
  # Further arguments
  extraArgs: []
  # Further labels of its pods
  podLabels: {}
  # Further annotations of its pods
  podAnnotations: {}
  # Annotations of its ServiceAccount
  serviceAccountAnnotations: {}
  # Which nodes, by label
  nodeSelector: {}
  # Taints that it tolerates
  tolerations: []
  # Affinity; empty: pods of the operator keep away from each other's node where they can
  affinity: {}
  # Priority class
  priorityClassName: ""
  # Whether it uses the network of its node, where the API server reaches no pods: ports 10925 and webhook.port are the node's then
  hostNetwork: false
  # Seconds until it is killed when it is told to stop
  terminationGracePeriodSeconds: 20

broker:
  # Image of brokers whose Broker names none, if it is not REGISTRY/waybill-broker:TAG
  image: ""

sidecar:
  # Image of proxies and injected sidecars whose Proxy names none, if it is not REGISTRY/waybill-sidecar:TAG
  image: ""

# Who chooses the users that pods of brokers run as: operator (65532), cluster, or auto: the cluster where it is OpenShift
podUsers: auto

# Namespaces whose resources the operator looks after; empty: all. With names, it gets rights in these namespaces only
watchNamespaces: []

rbac:
  # Make the operator's roles; without, make them yourself from docs/kubernetes.md#rights
  create: true
  # Let the cluster's roles view, edit and admin read and write Waybill's resources
  aggregate: true

webhook:
  # Add sidecars to pods labelled waybill.dev/inject; without, no rights on admission webhooks are asked for
  enabled: true
  # Port of the operator that the API server must reach
  port: 9443
  # Seconds that the API server waits; then the pod is made without a sidecar
  timeoutSeconds: 5
  # Namespaces without injection, beside kube-system, kube-public, kube-node-lease and the operator's own
  excludedNamespaces: []
  certManager:
    # Let cert-manager make the webhook's certificate; without, the operator makes and rotates one with a CA of its own
    enabled: false
    # The issuer; without a name, the chart makes one with an authority of its own
    issuerRef: {name: "", kind: Issuer, group: cert-manager.io}

networkPolicies:
  # Make network policies for the operator, and let it make one for each Broker and Proxy, which stays when the chart goes
  enabled: true
  # Only Brokers and Proxies of these namespaces get one; empty: all
  namespaces: []
  # Who else may reach the remoting port of brokers (10911), as in the from of a network policy. Whoever can is trusted
  brokersFrom: []
  # Who may reach the gRPC port of proxies (8081), as in the from of a network policy; empty: everybody
  proxiesFrom: []
  # Who may read metrics, as in the from of a network policy; empty: all pods of the cluster
  monitoringFrom: []

monitoring:
  # Make a ServiceMonitor for the operator; needs the definitions of the Prometheus operator, as all monitors and rules do
  serviceMonitor: false
  # Make PodMonitors for brokers, proxies and injected sidecars
  podMonitors: false
  # Time between two looks
  interval: 30s
  # Further labels of monitors and rules, by which Prometheus finds them
  labels: {}
  rules:
    # Make a PrometheusRule of files/alerts
    enabled: false
    # What stands before docs/alerts.md in the runbook link of each alert, such as https://git.example/waybill/
    runbookPrefix: ""
  dashboards:
    # Make a ConfigMap with the dashboards of files/dashboards
    enabled: false
    # Labels by which Grafana's sidecar finds it
    labels: {grafana_dashboard: "1"}

quickstart:
  # Make a Broker, a Proxy, a Topic and a ConsumerGroup to try it
  enabled: false
  # Where; the operator must look after this namespace
  namespace: default
  # Name of Broker and Proxy: clients connect to NAME-proxy.NAMESPACE.svc:8081
  name: main
  # Size of the broker's volume
  storage: 1Gi
  # Storage class of the volume; empty: the cluster's default
  storageClass: ""
  # Name of the Topic
  topic: orders
  # Name of the ConsumerGroup
  group: billing
