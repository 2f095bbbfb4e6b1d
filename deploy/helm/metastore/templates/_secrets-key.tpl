{{/*
The name of the Secret with the keys that encrypt secrets, or empty if there is none. `helm template` cannot look up the
existing key and would replace it at each rendering, so the chart creates one only if Helm is connected to the cluster.
*/}}
{{- define "metastore.keySecret" -}}
{{- if .Values.dispatcher.keySecret -}}
{{ .Values.dispatcher.keySecret }}
{{- else if lookup "apps/v1" "StatefulSet" .Release.Namespace "" -}}
{{ include "metastore.name" . }}-secrets-key
{{- end -}}
{{- end }}
