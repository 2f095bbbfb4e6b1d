{{- /* Dispatchers have no state, but each needs a stable name for its certificate and its advertised address. */}}
{{- range $role := ternary list (list "replica" "dispatcher" "node") .Values.restore.enabled }}
{{- $of := list $ $role }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "metastore.metadata" (list $ $role $role) | nindent 2 }}
  annotations:
    checksum/spec: {{ include "metastore.statefulSet" $of | sha256sum | quote }}
spec:
  updateStrategy: {{ include "metastore.updateStrategy" $of }}
  {{- include "metastore.statefulSet" $of | nindent 2 }}
{{- end }}
