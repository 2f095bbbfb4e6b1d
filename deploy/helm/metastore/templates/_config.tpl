{{/* The servers' configuration: a file for each role, and the arguments that differ between its pods. */}}

{{/*
Copies a map into another, with dotted keys in place of the nested maps that --set creates. Nested keys come last, so
that they replace the dotted defaults of values.yaml.
*/}}
{{- define "metastore.flatten" -}}
{{- range $key, $value := .from -}}
{{- if not (kindIs "map" $value) }}{{ $_ := set $.into (print $.prefix $key) $value }}{{ end -}}
{{- end -}}
{{- range $key, $value := .from -}}
{{- if kindIs "map" $value -}}
{{- include "metastore.flatten" (dict "from" $value "into" $.into "prefix" (print $.prefix $key ".")) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{- define "metastore.config.replica" -}}
{{- $name := include "metastore.name" . -}}
cluster.name: {{ $name | quote }}
cluster.initial:
{{- range $i := until (int .Values.replica.count) }}
  - {{ $name }}-replica-{{ $i }}={{ $name }}-replica-{{ $i }}.{{ include "metastore.domain" (list $ "replica") }}:2380
{{- end }}
listen.client: "{{ .Values.bindAddress }}:2379"
listen.peer: "{{ .Values.bindAddress }}:2380"
data-dir: /var/lib/metastore/data
auto-compaction.periodic: 1h
{{- end }}

{{- define "metastore.config.dispatcher" -}}
store.endpoints: {{ include "metastore.endpoints" . | splitList "," | toJson }}
listen.rest: "{{ .Values.bindAddress }}:8081"
jobmanager.jobmaster.single.enable: true
work-dir: /var/lib/metastore/work
web.tmpdir: /tmp
web.auth.metrics-users: [prometheus, {{ include "metastore.name" . }}-metrics]
{{- if include "metastore.keySecret" . }}
secrets.key-file: /etc/metastore/keys/secrets.key
{{- end }}
{{- end }}

{{- define "metastore.config.node" -}}
store.endpoints: {{ include "metastore.endpoints" . | splitList "," | toJson }}
listen.node: "{{ .Values.bindAddress }}:8092"
work-dir: /var/lib/metastore/work
job.sandbox.mode: {{ ternary "required" "confined" (eq .Values.node.sandbox "namespaces") }}
{{- end }}

{{/* A role's config.toml. The user's keys replace the chart's. */}}
{{- define "metastore.config" -}}
{{- $ := first . -}}
{{- $role := last . -}}
{{- $keys := include (print "metastore.config." $role) $ | fromYaml -}}
{{- if include "metastore.secured" $ -}}
{{- $_ := set $keys "security.enable" true -}}
{{- $_ := set $keys "tls.ca-file" "/etc/metastore/tls/ca.crt" -}}
{{- else -}}
{{- $_ := set $keys "security.insecure" true -}}
{{- end -}}
{{- if eq $.Values.tls.source "secrets" -}}
{{- $_ := set $keys "tls.crl-file" "/etc/metastore/tls/crl.pem" -}}
{{- end -}}
{{- include "metastore.flatten" (dict "from" (index $.Values $role).config "into" $keys "prefix" "") -}}
{{- range $key, $value := $keys -}}
{{- if not (kindIs "invalid" $value) -}}
{{ $key }} = {{ toJson $value }}
{{ end -}}
{{- end -}}
{{- end }}

{{/* The arguments that load a role's configuration. The third item is the pod's name. */}}
{{- define "metastore.configArgs" -}}
{{- $ := first . -}}
{{- $role := index . 1 -}}
{{- $pod := index . 2 -}}
- --config=/etc/metastore/config/config.toml
- --set=node.name={{ $pod }}
{{- range $port, $number := include "metastore.ports" $role | fromYaml }}
- --set=advertise.{{ $port }}={{ $pod }}.{{ include "metastore.domain" (list $ $role) }}:{{ $number }}
{{- end }}
{{- if include "metastore.secured" $ }}
{{- $file := ternary "tls" $pod (and (eq $.Values.tls.source "cert-manager") (ne $role "replica")) }}
- --set=tls.cert-file=/etc/metastore/tls/{{ $file }}.crt
- --set=tls.key-file=/etc/metastore/tls/{{ $file }}.key
{{- end }}
{{- end }}

{{/* A role's ports, named as in the advertise.* keys. The first also serves probes and metrics. */}}
{{- define "metastore.ports" -}}
{{- get (dict "replica" "{client: 2379, peer: 2380}" "dispatcher" "{rest: 8081}" "node" "{node: 8092}") . -}}
{{- end }}

{{- define "metastore.httpPort" -}}
{{- include "metastore.ports" . | fromYaml | keys | sortAlpha | first -}}
{{- end }}

{{/* The variables with which metactl acts as the administrator. */}}
{{- define "metastore.adminEnv" -}}
- {name: METACTL_ENDPOINTS, value: {{ include "metastore.endpoints" . | quote }}}
{{- if include "metastore.secured" . }}
- {name: METACTL_CACERT, value: /etc/metastore/admin/ca.crt}
- {name: METACTL_CERT, value: /etc/metastore/admin/tls.crt}
- {name: METACTL_KEY, value: /etc/metastore/admin/tls.key}
{{- end }}
{{- end }}
