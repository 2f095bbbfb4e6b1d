{{/* Names, labels and addresses. A template that takes a list expects the root context and a role first. */}}

{{- define "metastore.name" -}}
{{- $name := default .Release.Name .Values.fullnameOverride -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot prefix the names of pods and Services: set fullnameOverride to at most 40 lowercase letters, digits and hyphens, starting with a letter" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "metastore.releaseSelector" -}}
app.kubernetes.io/name: metastore
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "metastore.selector" -}}
{{ include "metastore.releaseSelector" (first .) }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end }}

{{/* An object's metadata. The third item is the suffix of its name. */}}
{{- define "metastore.metadata" -}}
{{- $ := first . -}}
name: {{ include "metastore.name" $ }}{{ with index . 2 }}-{{ . }}{{ end }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "metastore.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- end }}

{{/* The domain of a role's headless Service. Each pod has a name in it. */}}
{{- define "metastore.domain" -}}
{{- $ := first . -}}
{{ include "metastore.name" $ }}-{{ index . 1 }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
{{- end }}

{{/* Every name under which a pod's DNS search path finds a Service or POD.SERVICE, separated by commas. */}}
{{- define "metastore.dnsNames" -}}
{{- $ := first . -}}
{{- $qualified := print (last .) "." $.Release.Namespace -}}
{{ $qualified }}.svc.{{ $.Values.clusterDomain }},{{ $qualified }}.svc,{{ $qualified }},{{ last . }}
{{- end }}

{{/* The replicas' client addresses, separated by commas. */}}
{{- define "metastore.endpoints" -}}
{{- range $i := until (int .Values.replica.count) -}}
{{ if $i }},{{ end }}{{ include "metastore.name" $ }}-replica-{{ $i }}.{{ include "metastore.domain" (list $ "replica") }}:2379
{{- end -}}
{{- end }}

{{/* "true", or empty without TLS. */}}
{{- define "metastore.secured" -}}
{{- if ne .Values.tls.source "none" }}true{{ end -}}
{{- end }}
