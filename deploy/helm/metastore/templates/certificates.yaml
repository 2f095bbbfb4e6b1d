{{- if eq .Values.tls.source "cert-manager" }}
{{- $name := include "metastore.name" . }}
{{- $settings := .Values.tls.certManager }}
{{- if not $settings.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "metastore.metadata" (list $ "tls" "self-signed") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "metastore.metadata" (list $ "tls" "ca") | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $name }} CA
  secretName: {{ $name }}-ca
  duration: 87600h
  # A new key would invalidate every certificate at once.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {kind: Issuer, name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "metastore.metadata" (list $ "tls" "ca") | nindent 2 }}
spec:
  ca:
    secretName: {{ $name }}-ca
{{- end }}

{{- /* Dispatchers share one certificate, and so do nodes, so that adding a pod restarts no other. */}}
{{- $rest := include "metastore.dnsNames" (list $ $name) | splitList "," }}
{{- $rest = concat (list (print "*." (include "metastore.domain" (list $ "dispatcher")))) $rest (list "localhost") }}
{{- $subjects := dict
      "admin" (dict "role" "admin")
      "dispatcher" (dict "role" "dispatcher" "hosts" (concat $rest $settings.restNames | uniq))
      "node" (dict "role" "node" "hosts" (list (print "*." (include "metastore.domain" (list $ "node"))))) }}
{{- if or .Values.monitoring.podMonitor (include "metastore.rollout.enabled" .) }}
{{- $_ := set $subjects "metrics" (dict "role" "viewer") }}
{{- end }}
{{- /* A replica's certificate must name its member. */}}
{{- range $i := until (int .Values.replica.count) }}
{{- $hosts := include "metastore.dnsNames" (list $ (printf "%s-replica-%d.%s-replica" $name $i $name)) | splitList "," }}
{{- $_ := set $subjects (print "replica-" $i) (dict "role" "replica" "hosts" $hosts) }}
{{- end }}
{{- range $suffix, $subject := $subjects }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "metastore.metadata" (list $ "tls" $suffix) | nindent 2 }}
spec:
  secretName: {{ $name }}-{{ $suffix }}-tls
  commonName: {{ $name }}-{{ $suffix }}
  subject:
    organizationalUnits: ["metastore:{{ $subject.role }}"]
  {{- with $subject.hosts }}
  dnsNames:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  usages: [digital signature, client auth{{ if $subject.hosts }}, server auth{{ end }}]
  duration: {{ $settings.duration }}
  privateKey:
    {{- if eq $subject.role "dispatcher" }}
    # Flink's command line needs RSA.
    algorithm: RSA
    size: 2048
    {{- else }}
    algorithm: ECDSA
    size: 256
    {{- end }}
    encoding: PKCS8
    rotationPolicy: Always
  issuerRef: {{ default (dict "kind" "Issuer" "name" (print $name "-ca")) $settings.issuerRef | toJson }}
{{- end }}
{{- end }}
