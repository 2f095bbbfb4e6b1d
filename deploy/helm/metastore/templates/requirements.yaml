{{- /* Rejects values with which the nodes could not start. It renders no object. */}}
{{- $sandbox := .Values.node.sandbox }}
{{- if and (eq $sandbox "user") (eq (toString .Values.podUser) "platform") }}
{{- fail "node.sandbox=user runs nodes as root, which podUser=platform rules out: use node.sandbox=landlock, or give podUser a number" }}
{{- end }}

{{- /* With their feature gates off, the API server drops hostUsers and procMount without a warning. */}}
{{- $version := .Capabilities.KubeVersion.Version }}
{{- if and (eq $sandbox "namespaces") (semverCompare "<1.33.0-0" $version) (not .Values.node.hasUserNamespaceGates) }}
{{- /* A StatefulSet that has kept both fields shows that the gates are on. */}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (print (include "metastore.name" .) "-node") }}
{{- $pod := dig "spec" "template" "spec" (dict "containers" (list dict)) $live }}
{{- if or (dig "hostUsers" true $pod) (ne (dig "securityContext" "procMount" "" (first $pod.containers)) "Unmasked") }}
{{- fail (printf "node.sandbox=namespaces needs Kubernetes 1.33 or newer: by default, %s drops hostUsers and procMount from pods. Choose another sandbox, or enable the feature gates UserNamespacesSupport and ProcMountType and set node.hasUserNamespaceGates=true" $version) }}
{{- end }}
{{- end }}
