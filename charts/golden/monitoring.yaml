---
# Source: waybill/templates/networkpolicies/operator.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: waybill-operator
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: waybill-operator
      app.kubernetes.io/instance: waybill
  policyTypes: [Ingress]
  ingress:
    # The API server, which is no pod and has no address that is known beforehand.
    - ports:
        - port: webhook
    - ports:
        - port: admin
      from:
        - namespaceSelector: {}
---
# Source: waybill/templates/networkpolicies/pods.yaml
# Whoever reaches the remoting port of a broker is trusted: sidecars, the operator, and whom the values name.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: waybill-brokers
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: waybill-broker
      app.kubernetes.io/managed-by: waybill-operator
  # A broker makes no connections of its own.
  policyTypes: [Ingress, Egress]
  egress: []
  ingress:
    - ports:
        - port: 10911
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: waybill-system
          podSelector:
            matchLabels:
              app.kubernetes.io/name: waybill-operator
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              app.kubernetes.io/name: waybill-proxy
        - namespaceSelector: {}
          podSelector:
            matchExpressions:
              - key: waybill.dev/inject
                operator: Exists
    - ports:
        - port: 10915
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: waybill-system
          podSelector:
            matchLabels:
              app.kubernetes.io/name: waybill-operator
        - namespaceSelector: {}
---
# Source: waybill/templates/networkpolicies/pods.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: waybill-proxies
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: waybill-proxy
      app.kubernetes.io/managed-by: waybill-operator
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 8081
    - ports:
        - port: 8082
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: waybill-system
          podSelector:
            matchLabels:
              app.kubernetes.io/name: waybill-operator
        - namespaceSelector: {}
---
# Source: waybill/templates/operator/poddisruptionbudget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: waybill-operator
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: waybill-operator
      app.kubernetes.io/instance: waybill
---
# Source: waybill/templates/operator/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: waybill-operator
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
---
# Source: waybill/templates/monitoring/dashboards.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: waybill-dashboards
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
    grafana_dashboard: "1"
data:
  broker.json: (left out)
  groups.json: (left out)
  operator.json: (left out)
  sidecar.json: (left out)
---
# Source: waybill/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: waybill-waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
rules:
  # Custom resources: read them, set finalizers, own what is made from them, tell their status.
  - apiGroups: [waybill.dev]
    resources: [brokers, proxies, topics, consumergroups, users]
    verbs: [get, list, watch]
  - apiGroups: [waybill.dev]
    resources: [topics, consumergroups]
    verbs: [patch]
  - apiGroups: [waybill.dev]
    resources: [brokers/status, proxies/status, topics/status, consumergroups/status, users/status]
    verbs: [patch]
  - apiGroups: [waybill.dev]
    resources: [brokers/finalizers, proxies/finalizers, users/finalizers]
    verbs: [update]
  # What Brokers and Proxies are made of. It goes with them; only what stands for a part that is not wanted any more is deleted.
  - apiGroups: [apps]
    resources: [statefulsets, deployments]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [""]
    resources: [services, serviceaccounts]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [autoscaling]
    resources: [horizontalpodautoscalers]
    verbs: [get, list, watch, create, patch, delete]
  # Pods: tell them of a new configuration, and take away one of a rollout that did not come.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch, delete]
  # Volumes of brokers that are to grow.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [list, patch]
  # Access keys of Users, and the authority of a Broker's certificate. No list: only those whose name is known.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch]
  # What people are told.
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
# Source: waybill/templates/operator/rbac.yaml
# The one object outside namespaces that it changes: the certificate of its own webhook.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: waybill-waybill-system-webhook
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
rules:
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations]
    resourceNames: [waybill-waybill-system]
    verbs: [get, update]
---
# Source: waybill/templates/operator/rbac.yaml
# Who may view or edit a namespace may view or edit Waybill's resources in it.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: waybill-waybill-system-view
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [waybill.dev]
    resources: [brokers, proxies, topics, consumergroups, users]
    verbs: [get, list, watch]
---
# Source: waybill/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: waybill-waybill-system-edit
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [waybill.dev]
    resources: [brokers, proxies, topics, consumergroups, users]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [waybill.dev]
    resources: [brokers/scale, proxies/scale]
    verbs: [get, update, patch]
---
# Source: waybill/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: waybill-waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: waybill-waybill-system
subjects:
  - kind: ServiceAccount
    name: waybill-operator
    namespace: waybill-system
---
# Source: waybill/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: waybill-waybill-system-webhook
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: waybill-waybill-system-webhook
subjects:
  - kind: ServiceAccount
    name: waybill-operator
    namespace: waybill-system
---
# Source: waybill/templates/operator/rbac.yaml
# In its own namespace: which of its replicas is at work, and the webhook's certificate.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: waybill-operator
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
rules:
  # What does not exist yet has no name that a rule could be limited to.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [waybill-operator]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [waybill-operator-webhook]
    verbs: [get, update]
---
# Source: waybill/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: waybill-operator
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: waybill-operator
subjects:
  - kind: ServiceAccount
    name: waybill-operator
    namespace: waybill-system
---
# Source: waybill/templates/operator/service.yaml
apiVersion: v1
kind: Service
metadata:
  name: waybill-operator
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
spec:
  ipFamilyPolicy: PreferDualStack
  selector:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
  ports:
    - name: admin
      port: 10925
      targetPort: admin
    - name: webhook
      port: 443
      targetPort: webhook
---
# Source: waybill/templates/operator/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: waybill-operator
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: waybill-operator
      app.kubernetes.io/instance: waybill
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  template:
    metadata:
      labels:
        app.kubernetes.io/name: waybill-operator
        app.kubernetes.io/instance: waybill
        app.kubernetes.io/version: "0.1.0"
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/part-of: waybill
        helm.sh/chart: waybill-0.1.0
    spec:
      serviceAccountName: waybill-operator
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: operator
          image: "waybill-operator:0.1.0"
          imagePullPolicy: IfNotPresent
          args:
            - --log-format=json
            - run
            - --admin-listen=[::]:10925
            - --broker-image=waybill-broker:0.1.0
            - --sidecar-image=waybill-sidecar:0.1.0
            - --image-pull-policy=IfNotPresent
            - --leader-election-namespace=waybill-system
            - --webhook-listen=[::]:9443
            - --webhook-service=waybill-system/waybill-operator
            - --webhook-configuration=waybill-waybill-system
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: RUST_LOG
              value: "info"
          ports:
            - name: admin
              containerPort: 10925
            - name: webhook
              containerPort: 9443
          startupProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: waybill-operator
                    app.kubernetes.io/instance: waybill
---
# Source: waybill/templates/webhook/configuration.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: waybill-waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
webhooks:
  - name: inject.waybill.dev
    admissionReviewVersions: [v1]
    # No caBundle here, not even an empty one: who makes the certificate puts it in, and an upgrade must not take it out.
    clientConfig:
      service:
        namespace: waybill-system
        name: waybill-operator
        port: 443
        path: /inject
    # A pod without a sidecar is better than no pod; the Proxy's status lists those that were missed.
    failurePolicy: Ignore
    # It keeps the sidecar's configuration in the pod's namespace.
    sideEffects: NoneOnDryRun
    reinvocationPolicy: IfNeeded
    timeoutSeconds: 5
    matchPolicy: Equivalent
    objectSelector:
      matchExpressions:
        - key: waybill.dev/inject
          operator: Exists
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: NotIn
          values:
            - kube-system
            - kube-public
            - kube-node-lease
            - waybill-system
    rules:
      - apiGroups: [""]
        apiVersions: [v1]
        resources: [pods]
        operations: [CREATE]
        scope: Namespaced
  - name: inject-again.waybill.dev
    admissionReviewVersions: [v1]
    # No caBundle here, not even an empty one: who makes the certificate puts it in, and an upgrade must not take it out.
    clientConfig:
      service:
        namespace: waybill-system
        name: waybill-operator
        port: 443
        path: /inject
    # A pod without a sidecar is better than no pod; the Proxy's status lists those that were missed.
    failurePolicy: Ignore
    # It keeps the sidecar's configuration in the pod's namespace.
    sideEffects: NoneOnDryRun
    reinvocationPolicy: IfNeeded
    timeoutSeconds: 5
    matchPolicy: Equivalent
    objectSelector:
      matchExpressions:
        - key: waybill.dev/inject
          operator: Exists
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: NotIn
          values:
            - kube-system
            - kube-public
            - kube-node-lease
            - waybill-system
    rules:
      - apiGroups: [""]
        apiVersions: [v1]
        resources: [pods]
        operations: [CREATE]
        scope: Namespaced
    matchConditions:
      - name: without-sidecar
        expression: "!has(object.spec.initContainers) || !object.spec.initContainers.exists(one, one.name == 'waybill-sidecar')"
---
# Source: waybill/templates/monitoring/monitors.yaml
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: waybill-broker
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
    release: prometheus
spec:
  namespaceSelector:
    any: true
  selector:
    matchLabels:
      app.kubernetes.io/name: waybill-broker
      app.kubernetes.io/managed-by: waybill-operator
  podMetricsEndpoints:
    - port: admin
      path: /metrics
      interval: 15s
      relabelings:
        # Which Broker or Proxy a pod is of.
        - sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
          targetLabel: instance_name
---
# Source: waybill/templates/monitoring/monitors.yaml
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: waybill-proxy
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
    release: prometheus
spec:
  namespaceSelector:
    any: true
  selector:
    matchLabels:
      app.kubernetes.io/name: waybill-proxy
      app.kubernetes.io/managed-by: waybill-operator
  podMetricsEndpoints:
    - port: admin
      path: /metrics
      interval: 15s
      relabelings:
        # Which Broker or Proxy a pod is of.
        - sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
          targetLabel: instance_name
---
# Source: waybill/templates/monitoring/monitors.yaml
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: waybill-injected
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
    release: prometheus
spec:
  namespaceSelector:
    any: true
  selector:
    matchExpressions:
      - key: waybill.dev/inject
        operator: Exists
  podMetricsEndpoints:
    - port: waybill-admin
      path: /metrics
      interval: 15s
---
# Source: waybill/templates/monitoring/rules.yaml
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: waybill
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
    release: prometheus
spec:
  # Alerts of Waybill, as Prometheus reads them (rule_files) and as the chart's PrometheusRule has them. Each has its section in
  # docs/alerts.md; a test holds the metrics named here against docs/metrics.md.
  groups:
    - name: waybill-broker
      rules:
        - alert: WaybillBrokerDown
          expr: up{job=~"(.*/)?waybill-broker"} == 0
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: Broker {{ $labels.pod }} does not answer
            description: Its messages wait until it is back. Sends go to the other brokers of the topic, if there are some.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillbrokerdown
        - alert: WaybillDiskFull
          expr: waybill_store_disk_full == 1
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: Broker {{ $labels.pod }} refuses messages because its disk is full
            description: Receives and acknowledgements go on. Sends resume by themselves when there is space.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybilldiskfull
        - alert: WaybillStoreReopened
          expr: increase(waybill_broker_store_reopened_total[15m]) > 0
          labels: {severity: warning}
          annotations:
            summary: The store of broker {{ $labels.pod }} failed and was opened again
            description: The volume gave an error when it was written to or read. Nothing that was answered is lost.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillstorereopened
        - alert: WaybillDamagedMessages
          expr: increase(waybill_broker_damaged_messages_total[1h]) > 0
          labels: {severity: critical}
          annotations:
            summary: Broker {{ $labels.pod }} skipped stored messages because they are damaged
            description: The bytes on the volume are not those that were written.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybilldamagedmessages
        - alert: WaybillRetentionHeldBack
          expr: sum by (namespace, pod) (waybill_retention_segments_held_back) > 0
          for: 6h
          labels: {severity: warning}
          annotations:
            summary: Broker {{ $labels.pod }} cannot drop old messages
            description: Messages in the oldest segments are held by a consumer, delayed, or half of a transaction. The disk fills meanwhile.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillretentionheldback
        - alert: WaybillDelayedMessagesLate
          expr: waybill_timer_overdue_milliseconds > 30000
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: Delayed messages of broker {{ $labels.pod }} come late
            description: The first one has been due for {{ $value | humanize }} ms.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybilldelayedmessageslate
        - alert: WaybillTransactionsGivenUp
          expr: increase(waybill_broker_transactions_given_up_total[1h]) > 0
          labels: {severity: warning}
          annotations:
            summary: Transactions were rolled back because no producer said what became of them
            description: Their messages are kept in the topic TRANS_CHECK_MAX_TIME_TOPIC of broker {{ $labels.pod }}.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybilltransactionsgivenup
        - alert: WaybillBrokerConnectionsRefused
          expr: increase(waybill_broker_connections_refused_total[10m]) > 0
          labels: {severity: warning}
          annotations:
            summary: Broker {{ $labels.pod }} refuses connections because it has too many
            description: Sidecars that are refused cannot reach this broker.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillbrokerconnectionsrefused
  
    - name: waybill-groups
      rules:
        - alert: WaybillNobodyConsumes
          expr: |-
            sum by (namespace, topic, consumer_group) (rocketmq_consumer_ready_messages) > 0
            unless on (namespace, topic, consumer_group)
            sum by (namespace, topic, consumer_group) (rate(rocketmq_messages_out_total[10m])) > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: Messages of {{ $labels.topic }} wait for {{ $labels.consumer_group }}, and nobody takes them
            description: "{{ $value }} messages are ready and none was delivered for ten minutes."
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillnobodyconsumes
        - alert: WaybillDeadLetters
          expr: sum by (namespace, consumer_group) (increase(rocketmq_send_to_dlq_messages_total[15m])) > 0
          labels: {severity: warning}
          annotations:
            summary: Group {{ $labels.consumer_group }} gave up on messages
            description: They used up their attempts and are in the topic %DLQ%{{ $labels.consumer_group }}.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybilldeadletters
        - alert: WaybillDifferingFilters
          expr: max by (namespace, topic, consumer_group) (waybill_consumer_differing_filters) > 0
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: Members of group {{ $labels.consumer_group }} filter {{ $labels.topic }} differently
            description: Which messages the group gets depends on which member asks.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybilldifferingfilters
        - alert: WaybillDifferingTopics
          expr: max by (namespace, consumer_group) (waybill_consumer_differing_topics) > 0
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: Members of group {{ $labels.consumer_group }} subscribe to different topics
            description: Messages of a topic reach only the members that subscribe to it; where these are few or slow, they wait.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybilldifferingtopics
  
    - name: waybill-sidecar
      rules:
        - alert: WaybillProxyDown
          expr: up{job=~"(.*/)?waybill-proxy"} == 0
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: Proxy {{ $labels.pod }} does not answer
            description: Its clients go to the other pods of the Proxy, if there are some.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillproxydown
        - alert: WaybillRenewalsBehind
          expr: waybill_sidecar_receipts_oldest_due_seconds > 5
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: Sidecar {{ $labels.pod }} renews leases late
            description: The lease due longest has waited {{ $value | humanizeDuration }}. When it ends, its message goes to another consumer.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillrenewalsbehind
        - alert: WaybillLeasesLost
          expr: increase(waybill_sidecar_receipts_late_total[10m]) > 0
          labels: {severity: warning}
          annotations:
            summary: Leases ended at sidecar {{ $labels.pod }} before they were renewed
            description: Their messages are delivered again though a consumer still works on them.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillleaseslost
        - alert: WaybillWorkTooLong
          expr: increase(waybill_sidecar_receipts_outlived_total[10m]) > 0
          labels: {severity: warning}
          annotations:
            summary: Consumers of sidecar {{ $labels.pod }} work on messages for longer than they may
            description: Their leases were ended, and others get the messages. The sidecar's log names group, topic and message.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillworktoolong
        - alert: WaybillMessagesRefused
          expr: increase(waybill_sidecar_messages_refused_total[10m]) > 0
          labels: {severity: warning}
          annotations:
            summary: Clients of sidecar {{ $labels.pod }} do not read messages, which are probably larger than they take
            description: Such a message ends as a dead letter. The sidecar's log names it, and its size.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillmessagesrefused
        - alert: WaybillTooManyHeld
          expr: |-
            increase(waybill_sidecar_receipts_refused_total[10m]) > 0
            or increase(waybill_sidecar_receipts_dropped_total{cause="shed"}[10m]) > 0
          labels: {severity: warning}
          annotations:
            summary: Sidecar {{ $labels.pod }} does not renew all messages of its clients
            description: Clients hold more messages than receiptHandleMaxNum or receiptHandleMaxNumPerClient.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybilltoomanyheld
        - alert: WaybillCallsFail
          expr: |-
            sum by (namespace, pod) (rate(waybill_rpc_calls_total{response_code=~"INTERNAL_SERVER_ERROR|PROXY_TIMEOUT|TOO_MANY_REQUESTS"}[5m]))
            > 0.01 * sum by (namespace, pod) (rate(waybill_rpc_calls_total[5m]))
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: More than 1 % of the calls at sidecar {{ $labels.pod }} fail
            description: With codes that are not the client's fault.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillcallsfail
        - alert: WaybillBrokerNameConflict
          expr: increase(waybill_sidecar_broker_name_conflicts_total[10m]) > 0
          labels: {severity: critical}
          annotations:
            summary: Two brokers have one brokerName, and only one of them is used
            description: Seen by sidecar {{ $labels.pod }}.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillbrokernameconflict
        - alert: WaybillSidecarConnectionsRefused
          expr: increase(waybill_sidecar_connections_refused_total[10m]) > 0
          labels: {severity: warning}
          annotations:
            summary: Sidecar {{ $labels.pod }} closes connections of clients because it has too many
            description: grpcMaxConnections is reached.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillsidecarconnectionsrefused
  
    - name: waybill-configuration
      rules:
        - alert: WaybillConfigurationRefused
          expr: waybill_config_in_force == 0
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.pod }} refuses its configuration file and goes on with the last good one"
            description: After a restart it would not come up. Its log names line and key.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillconfigurationrefused
        - alert: WaybillUsersRefused
          expr: waybill_users_in_force == 0
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.pod }} refuses its file of users and goes on with the last good one"
            description: New users are not let in, and those that were taken out still are.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillusersrefused
        - alert: WaybillOperatorDown
          expr: absent(up{job=~"(.*/)?waybill-operator"} == 1)
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: No operator answers
            description: Brokers and proxies go on; changes of resources have no effect, and new pods get no sidecar.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybilloperatordown
        - alert: WaybillNoOperatorLeads
          expr: sum by (namespace) (waybill_operator_leading) == 0
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: Operators run, and none of them works
            description: Changes of resources have no effect meanwhile. Messages flow.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillnooperatorleads
        - alert: WaybillResourceDegraded
          expr: sum by (namespace, kind, reason) (waybill_operator_resources{state="degraded"}) > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "{{ $value }} resources of kind {{ $labels.kind }} cannot be had as they are asked for: {{ $labels.reason }}"
            description: The operator cannot mend that by itself. The conditions of the resource say what is wrong.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillresourcedegraded
        - alert: WaybillReconciliationsFail
          expr: |-
            sum by (namespace, controller) (increase(waybill_operator_reconciliations_total{outcome="failed"}[15m])) > 0
            and sum by (namespace, controller) (increase(waybill_operator_reconciliations_total{outcome="done"}[15m])) == 0
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: The operator's {{ $labels.controller }} reconciliations all fail
            description: The API server does not do what is asked of it, or the operator lacks a right. Its log has the error.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillreconciliationsfail
        - alert: WaybillInjectionMissed
          expr: sum by (namespace) (increase(waybill_operator_admissions_total{answer=~"missed|failed"}[15m])) > 0
          labels: {severity: warning}
          annotations:
            summary: Pods that ask for a sidecar started without one
            description: Their application finds nobody at 127.0.0.1:8081. The Proxy's condition InjectionMissed names them.
            runbook_url: https://git.example/waybill/docs/alerts.md#waybillinjectionmissed
---
# Source: waybill/templates/monitoring/monitors.yaml
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: waybill-operator
  namespace: waybill-system
  labels:
    app.kubernetes.io/name: waybill-operator
    app.kubernetes.io/instance: waybill
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: waybill
    helm.sh/chart: waybill-0.1.0
    release: prometheus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: waybill-operator
      app.kubernetes.io/instance: waybill
  endpoints:
    - port: admin
      path: /metrics
      interval: 15s
