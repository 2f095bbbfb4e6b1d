{{- range $role := list "replica" "dispatcher" "node" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "metastore.metadata" (list $ $role $role) | nindent 2 }}
spec:
  maxUnavailable: 1
  {{- /* A replica that is not ready may still be needed for the next quorum. */}}
  unhealthyPodEvictionPolicy: {{ ternary "IfHealthyBudget" "AlwaysAllow" (eq $role "replica") }}
  selector:
    matchLabels:
      {{- include "metastore.selector" (list $ $role) | nindent 6 }}
{{- end }}
