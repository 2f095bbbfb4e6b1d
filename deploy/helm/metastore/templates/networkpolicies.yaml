{{- if .Values.networkPolicy.enabled }}
{{- $policy := .Values.networkPolicy }}
{{- $release := list (dict "podSelector" (dict "matchLabels" (include "metastore.releaseSelector" . | fromYaml))) }}
{{- $clients := dict "replica" $policy.storeFrom "dispatcher" $policy.restFrom }}
{{- $ports := dict "replica" 2379 "dispatcher" 8081 "node" 8092 "backup" 9479 }}
{{- range $role, $port := $ports }}
{{- if or (ne $role "backup") $.Values.backup.enabled }}
{{- $limitsEgress := and (eq $role "node") $policy.jobEgress }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "metastore.metadata" (list $ $role $role) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "metastore.selector" (list $ $role) | nindent 6 }}
  policyTypes: [Ingress{{ if $limitsEgress }}, Egress{{ end }}]
  ingress:
    - ports:
        - port: {{ $port }}
      from:
        {{- concat $release (default list (get $clients $role)) (default list $policy.metricsFrom) | toYaml | nindent 8 }}
    {{- if eq $role "replica" }}
    - ports:
        - port: 2380
      from:
        - podSelector:
            matchLabels:
              {{- include "metastore.selector" (list $ $role) | nindent 14 }}
    {{- end }}
  {{- if $limitsEgress }}
  egress:
    - to:
        {{- toYaml $release | nindent 8 }}
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
    # OpenShift's DNS pods listen on another port than their Service.
    - to:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: openshift-dns}
      ports:
        - {port: 5353, protocol: UDP}
        - {port: 5353, protocol: TCP}
    {{- toYaml $policy.jobEgress | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
