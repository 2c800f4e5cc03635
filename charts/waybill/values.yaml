# Chart values. The table in README.md is generated from the comment above each value, and
# values.schema.json rejects unknown values.

image:
  # Registry and path prefix of all images, such as registry.example/waybill; empty for no prefix
  registry: ""
  # Tag of all images; defaults to the chart's version
  tag: ""
  # Pull policy of the operator and the pods it creates: Always, IfNotPresent or Never
  pullPolicy: IfNotPresent
  # Image pull Secrets, such as [{name: registry}]. Each must exist in every namespace with Waybill
  # pods or injected sidecars
  pullSecrets: []

operator:
  # Operator image; defaults to REGISTRY/waybill-operator:TAG
  image: ""
  # Number of operator pods. One leads and the others stand by; all serve the webhook
  replicas: 2
  # Log format: text or json
  logFormat: json
  # Log filter, in RUST_LOG syntax
  logLevel: info
  # Requests and limits. The operator needs about 15 MiB, plus 6 MiB for 1,000 Topics and 1,000
  # ConsumerGroups
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 256Mi}
  # Additional command-line arguments
  extraArgs: []
  # Additional pod labels
  podLabels: {}
  # Additional pod annotations
  podAnnotations: {}
  # Annotations of the ServiceAccount
  serviceAccountAnnotations: {}
  # Labels that a node must have
  nodeSelector: {}
  # Tolerations
  tolerations: []
  # Affinity; by default, operator pods prefer different nodes
  affinity: {}
  # Priority class
  priorityClassName: ""
  # Use the node's network, if the API server cannot reach pods. Ports 10925 and webhook.port are
  # then opened on the node
  hostNetwork: false
  # Seconds that a stopping operator has before it is killed
  terminationGracePeriodSeconds: 20

broker:
  # Image for Brokers that name none; defaults to REGISTRY/waybill-broker:TAG
  image: ""

sidecar:
  # Image for Proxies that name none, and their injected sidecars; defaults to
  # REGISTRY/waybill-sidecar:TAG
  image: ""

console:
  # Image for the consoles of Brokers; defaults to REGISTRY/waybill:TAG
  image: ""

# Source of the user ID of broker pods: operator (65532), cluster, or auto (cluster on OpenShift)
podUsers: auto

# Namespaces that the operator manages and has permissions in; empty means all
watchNamespaces: []

rbac:
  # Create the operator's roles. If false, create them yourself from
  # docs/kubernetes-security.md#permissions
  create: true
  # Add Waybill's resources to the cluster roles view, edit and admin
  aggregate: true
  # With watchNamespaces: let the operator read Brokers and change JobQueues, Topics and
  # ConsumerGroups in all namespaces, so that it can remove its finalizers after a deleted namespace
  # has lost its Roles
  finalizeClusterWide: false
  # With watchNamespaces: let the operator list and watch nodes, which a ConsumerGroup's
  # workload needs to notice cordoned, tainted and lost nodes. Without watchNamespaces it always may
  readNodes: false

webhook:
  # Inject sidecars into pods labelled waybill.dev/inject. If false, the operator gets no
  # permissions on admission webhooks
  enabled: true
  # Port of the operator that the API server must reach
  port: 9443
  # Seconds that the API server waits for the operator
  timeoutSeconds: 5
  # Reject a pod that asks for a sidecar while no operator responds, instead of starting it without.
  # Needs Kubernetes 1.30. With auto, `helm install` turns it on and an upgrade keeps it as it is;
  # with `helm template` or Argo CD, set true
  requireSidecar: auto
  # Namespaces without injection, in addition to kube-system, kube-public, kube-node-lease and the
  # operator's own
  excludedNamespaces: []
  certManager:
    # Get the webhook's certificate from cert-manager. If false, the operator issues and rotates one
    # with its own CA
    enabled: false
    # The issuer. Without a name, the chart creates one with its own CA
    issuerRef: {name: "", kind: Issuer, group: cert-manager.io}

networkPolicies:
  # Create network policies for the operator, which then creates one for each Broker and Proxy.
  # Those stay after the chart is uninstalled
  enabled: true
  # Namespaces whose Brokers and Proxies get a policy; empty means all
  namespaces: []
  # Admit only the Proxies of a Broker's own namespace, whatever its spec.allowedNamespaces lists
  sameNamespace: false
  # Additional network policy peers allowed on the brokers' remoting port (10911). Brokers trust
  # every peer that can connect
  brokersFrom: []
  # Network policy peers allowed on the proxies' gRPC port (8081); empty means any
  proxiesFrom: []
  # Network policy peers allowed to read metrics; empty means all pods in the cluster
  monitoringFrom: []

monitoring:
  # Create a ServiceMonitor for the operator. All monitors and rules need the Prometheus operator's
  # CRDs
  serviceMonitor: false
  # Create PodMonitors for brokers, proxies, injected sidecars and the relays of outboxes
  podMonitors: false
  # Scrape interval
  interval: 30s
  # Additional labels by which Prometheus selects the monitors and rules
  labels: {}
  rules:
    # Create a PrometheusRule from files/alerts
    enabled: false
    # Prefix for docs/alerts.md in each alert's runbook link, such as https://git.example/waybill/
    runbookPrefix: ""
  dashboards:
    # Create a ConfigMap with the dashboards in files/dashboards
    enabled: false
    # Labels by which Grafana's sidecar selects the ConfigMap
    labels: {grafana_dashboard: "1"}

quickstart:
  # Create a Broker, a Proxy, a Topic and a ConsumerGroup for trying Waybill
  enabled: false
  # Namespace of these resources, which the operator must manage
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
