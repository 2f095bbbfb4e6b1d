{{- range $role := list "replica" "dispatcher" "node" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "metastore.metadata" (list $ $role $role) | nindent 2 }}
data:
  config.toml: |
    {{- include "metastore.config" (list $ $role) | trim | nindent 4 }}
{{- end }}
