{{- range $role := list "replica" "dispatcher" "node" }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "metastore.metadata" (list $ $role $role) | nindent 2 }}
spec:
  clusterIP: None
  # Pods must reach each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "metastore.selector" (list $ $role) | nindent 4 }}
  ports:
    {{- range $name, $number := include "metastore.ports" $role | fromYaml }}
    - {name: {{ $name }}, port: {{ $number }}}
    {{- end }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "metastore.metadata" (list $ "dispatcher" "") | nindent 2 }}
  {{- with .Values.dispatcher.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.dispatcher.service.type }}
  selector:
    {{- include "metastore.selector" (list $ "dispatcher") | nindent 4 }}
  ports:
    - name: rest
      port: 8081
      appProtocol: {{ if include "metastore.secured" . }}https{{ else }}http{{ end }}
