{{/*
Decides who replaces outdated pods. With podManagementPolicy Parallel, Kubernetes' rolling update deletes the pod with
the highest ordinal even while a lower one is down. OrderedReady is no alternative: it recreates no pod while a lower one
is unready, and the policy is immutable. So files/rollout.sh replaces the replicas and the dispatchers.
*/}}

{{/* "true" or empty. `helm upgrade --reuse-values` keeps an older chart's defaults, which may lack the key. */}}
{{- define "metastore.rollout.enabled" -}}
{{- if dig "enabled" true (default dict .Values.rollout) }}true{{ end -}}
{{- end }}

{{/* "true" if the role's StatefulSet exists and has another strategy than OnDelete. */}}
{{- define "metastore.rollout.mustSwitch" -}}
{{- $ := first . -}}
{{- $live := lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-%s" (include "metastore.name" $) (last .)) -}}
{{- if ne (dig "spec" "updateStrategy" "type" "OnDelete" $live) "OnDelete" }}true{{ end -}}
{{- end }}

{{/*
Server-side apply, Helm 4's default, cannot switch a StatefulSet to OnDelete: it keeps the defaulted rollingUpdate, which
the API server then rejects. In that case a partition holds back every pod until rollout.sh has made the switch.
*/}}
{{- define "metastore.updateStrategy" -}}
{{- $ := first . -}}
{{- if or (eq (last .) "node") (not (include "metastore.rollout.enabled" $)) -}}
{type: RollingUpdate, rollingUpdate: {partition: 0}}
{{- else if include "metastore.rollout.mustSwitch" . -}}
{type: RollingUpdate, rollingUpdate: {partition: {{ (index $.Values (last .)).count }}}}
{{- else -}}
{type: OnDelete}
{{- end -}}
{{- end }}
