{{- $name := include "metastore.name" . }}
{{- if .Values.monitoring.podMonitor }}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.metricsFrom) }}
{{- fail "the network policies would block Prometheus: select its pods in networkPolicy.metricsFrom" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "metastore.metadata" (list $ "monitoring" "") | nindent 2 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "metastore.releaseSelector" . | nindent 6 }}
  podMetricsEndpoints:
    {{- range $role := list "replica" "dispatcher" "node" "backup" }}
    {{- $usesTls := and (include "metastore.secured" $) (ne $role "backup") }}
    {{- $port := "metrics" }}
    {{- if ne $role "backup" }}{{ $port = include "metastore.httpPort" $role }}{{ end }}
    - port: {{ $port }}
      {{- if $usesTls }}
      scheme: https
      tlsConfig:
        ca:
          secret: {name: {{ $name }}-metrics-tls, key: ca.crt}
        cert:
          secret: {name: {{ $name }}-metrics-tls, key: tls.crt}
        keySecret: {name: {{ $name }}-metrics-tls, key: tls.key}
      {{- end }}
      relabelings:
        - {targetLabel: metastore_cluster, replacement: "{{ $.Release.Namespace }}/{{ $name }}"}
        - {targetLabel: metastore_role, replacement: {{ $role }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        {{- if $usesTls }}
        # A certificate has the pod's DNS name, not its address.
        - targetLabel: __address__
          sourceLabels: [__meta_kubernetes_pod_name]
          replacement: ${1}.{{ include "metastore.domain" (list $ $role) }}:{{ get (include "metastore.ports" $role | fromYaml) $port }}
        {{- end }}
    {{- end }}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "metastore.metadata" (list $ "monitoring" "") | nindent 2 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
