{{- if include "waybill.requiresSidecar" . }}
{{- if not .Values.webhook.enabled }}
{{- fail "webhook.requireSidecar needs webhook.enabled" }}
{{- end }}
{{- if semverCompare "<1.30.0-0" .Capabilities.KubeVersion.Version }}
{{- fail "webhook.requireSidecar needs Kubernetes 1.30 or newer" }}
{{- end }}
{{- /* A selector cannot ask for one of two labels. */}}
{{- range $label := list "queue" "inject" }}
{{- $name := printf "%s-require-sidecar%s" (include "waybill.clusterName" $) (ternary "-queue" "" (eq $label "queue")) }}
---
# The API server enforces this by itself, so it also holds while no operator runs.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "waybill.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    {{- include "waybill.injectedPods" (list $ $label) | nindent 4 }}
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        resources: [pods]
        operations: [CREATE]
  matchConditions:
    - name: sidecar-is-not-optional
      expression: "object.metadata.?annotations[?'waybill.dev/sidecar'].orValue('') != 'optional'"
    - name: not-given-a-shared-proxy
      expression: "!object.metadata.?annotations[?'waybill.dev/shared-proxy'].hasValue()"
    - name: not-a-static-pod
      expression: "!object.metadata.?annotations[?'kubernetes.io/config.mirror'].hasValue()"
  validations:
    - expression: "has(object.spec.initContainers) && object.spec.initContainers.exists(one, one.name == 'waybill-sidecar')"
      reason: Forbidden
      message: "this pod did not get its sidecar: check that Waybill's operator runs. To start without one, annotate the pod with waybill.dev/sidecar: optional"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "waybill.labels" $ | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
{{- end }}
