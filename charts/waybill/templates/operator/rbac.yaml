{{- if .Values.rbac.create }}
{{- $labels := include "waybill.labels" . }}
{{- $operator := include "waybill.operator" . }}
{{- $clusterName := include "waybill.clusterName" . }}
{{- $subjects := list (dict "kind" "ServiceAccount" "name" $operator "namespace" .Release.Namespace) | toYaml }}
{{- /* Permissions in the managed namespaces. files/rules.yaml gives the reason for each. */}}
{{- $ownCertificate := and .Values.webhook.enabled (not .Values.webhook.certManager.enabled) }}
{{- $rules := .Files.Get "files/rules.yaml" }}
{{- if .Values.watchNamespaces }}
{{- range .Values.watchNamespaces }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $clusterName }}
  namespace: {{ . }}
  labels:
    {{- $labels | nindent 4 }}
rules:
  {{- $rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $clusterName }}
  namespace: {{ . }}
  labels:
    {{- $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $clusterName }}
subjects:
  {{- $subjects | nindent 2 }}
---
{{- end }}
{{- if .Values.rbac.finalizeClusterWide }}
# A namespace that is being deleted loses its Roles while its resources still have finalizers.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $clusterName }}-finalize
  labels:
    {{- $labels | nindent 4 }}
rules:
  - apiGroups: [waybill.dev]
    resources: [topics, consumergroups, jobqueues]
    verbs: [get, list, watch, patch]
  - apiGroups: [waybill.dev]
    resources: [brokers]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $clusterName }}-finalize
  labels:
    {{- $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $clusterName }}-finalize
subjects:
  {{- $subjects | nindent 2 }}
---
{{- end }}
{{- else }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $clusterName }}
  labels:
    {{- $labels | nindent 4 }}
rules:
  {{- $rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $clusterName }}
  labels:
    {{- $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $clusterName }}
subjects:
  {{- $subjects | nindent 2 }}
---
{{- end }}
{{- if or .Values.rbac.readNodes (not .Values.watchNamespaces) }}
# A protected worker gets no new job once its node is cordoned or tainted for removal.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $clusterName }}-nodes
  labels:
    {{- $labels | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  # A kubelet's Lease reveals a lost node before its taint does.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $clusterName }}-nodes
  labels:
    {{- $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $clusterName }}-nodes
subjects:
  {{- $subjects | nindent 2 }}
---
{{- end }}
{{- if $ownCertificate }}
# The only cluster-scoped object that the operator changes: its webhook's CA bundle.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $clusterName }}-webhook
  labels:
    {{- $labels | nindent 4 }}
rules:
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations]
    resourceNames: [{{ $clusterName }}]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $clusterName }}-webhook
  labels:
    {{- $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $clusterName }}-webhook
subjects:
  {{- $subjects | nindent 2 }}
---
{{- end }}
# In the operator's own namespace: leader election and the webhook's certificate.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $operator }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
rules:
  # Permission to create cannot be limited by name.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [waybill-operator]
    verbs: [get, patch]
  {{- if $ownCertificate }}
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [waybill-operator-webhook]
    verbs: [get, update]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $operator }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $operator }}
subjects:
  {{- $subjects | nindent 2 }}
{{- if .Values.rbac.aggregate }}
---
# Users who may view or edit a namespace may also view or edit Waybill's resources in it.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $clusterName }}-view
  labels:
    {{- $labels | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [waybill.dev]
    resources: [brokers, proxies, topics, consumergroups, jobqueues, users]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $clusterName }}-edit
  labels:
    {{- $labels | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [waybill.dev]
    resources: [brokers, proxies, topics, consumergroups, jobqueues, users]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [waybill.dev]
    resources: [brokers/scale, proxies/scale]
    verbs: [get, update, patch]
{{- end }}
{{- end }}
