{{/* The parts that all pods share. A template that takes a list expects the root context and a role. */}}

{{/* node.sandbox for a node, and empty for other roles. */}}
{{- define "metastore.sandbox" -}}
{{- if eq (last .) "node" }}{{ (first .).Values.node.sandbox }}{{ end -}}
{{- end }}

{{/* A role's values, as JSON. The rollout pod has the replicas' image and hosts: if it cannot start, no replica is replaced. */}}
{{- define "metastore.podValues" -}}
{{- $values := (first .).Values -}}
{{- if eq (last .) "rollout" -}}
{{- $defaults := dict "podAnnotations" dict "resources" (dict "requests" (dict "cpu" "20m" "memory" "32Mi")) -}}
{{- $shared := pick $values.replica "imageTag" "nodeSelector" "tolerations" "priorityClassName" -}}
{{- merge $shared (default dict $values.rollout) $defaults | toJson -}}
{{- else -}}
{{- index $values (last .) | toJson -}}
{{- end -}}
{{- end }}

{{- define "metastore.podSpec" -}}
{{- $ := first . -}}
{{- $sandbox := include "metastore.sandbox" . -}}
automountServiceAccountToken: {{ eq (last .) "rollout" }}
enableServiceLinks: false
{{- if eq $sandbox "namespaces" }}
hostUsers: false
{{- end }}
securityContext:
  runAsNonRoot: {{ ne $sandbox "user" }}
  {{- /* `helm upgrade --reuse-values` keeps an older chart's defaults, which may lack the key. */}}
  {{- $user := default 10001 $.Values.podUser }}
  {{- if ne (toString $user) "platform" }}
  runAsUser: {{ ternary 0 (int $user) (eq $sandbox "user") }}
  runAsGroup: {{ int $user }}
  fsGroup: {{ int $user }}
  {{- end }}
  # The default would make every package file writable again at each start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: {{ ternary "Unconfined" "RuntimeDefault" (eq $sandbox "namespaces") }}
{{- with $.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick (include "metastore.podValues" . | fromJson) "nodeSelector" "tolerations" "priorityClassName" }}
{{- with $value }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "metastore.container" -}}
{{- $ := first . -}}
{{- $sandbox := include "metastore.sandbox" . -}}
{{- $values := include "metastore.podValues" . | fromJson -}}
image: "{{ $.Values.image.repository }}:{{ coalesce $values.imageTag $.Values.image.tag $.Chart.AppVersion }}"
imagePullPolicy: {{ $.Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
resources: {{ toJson $values.resources }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
    {{- if eq $sandbox "user" }}
    add: [CHOWN, DAC_OVERRIDE, FOWNER, KILL, SETGID, SETUID]
    {{- end }}
  {{- if eq $sandbox "namespaces" }}
  # The kernel lets a job mount its own /proc only if no part of the container's is masked.
  procMount: Unmasked
  appArmorProfile: {type: Unconfined}
  {{- end }}
{{- end }}

{{/* The volume of a Secret with keys, which only the pod's group can read. The second item names both. */}}
{{- define "metastore.secretVolume" -}}
secret:
  secretName: {{ include "metastore.name" (first .) }}-{{ last . }}-tls
  defaultMode: 0440
{{- end }}

{{/* The volumes with a server's configuration and certificates. */}}
{{- define "metastore.configVolumes" -}}
{{- $ := first . -}}
{{- $name := printf "%s-%s" (include "metastore.name" $) (last .) -}}
- name: config
  configMap: {name: {{ $name }}}
{{- if and (eq $.Values.tls.source "cert-manager") (eq (last .) "replica") }}
# The pods of a StatefulSet share one template, so each gets all replicas' files and selects its own.
- name: tls
  projected:
    defaultMode: 0440
    sources:
      {{- range $i := until (int $.Values.replica.count) }}
      - secret:
          name: {{ $name }}-{{ $i }}-tls
          items:
            - {key: tls.crt, path: {{ $name }}-{{ $i }}.crt}
            - {key: tls.key, path: {{ $name }}-{{ $i }}.key}
            {{- if eq $i 0 }}
            - {key: ca.crt, path: ca.crt}
            {{- end }}
      {{- end }}
{{- else if include "metastore.secured" $ }}
- name: tls
  {{- include "metastore.secretVolume" . | nindent 2 }}
{{- end }}
{{- end }}

{{/* No subPath: a volume that is mounted with one does not receive renewed certificates. */}}
{{- define "metastore.configMounts" -}}
- {name: config, mountPath: /etc/metastore/config, readOnly: true}
{{- if include "metastore.secured" . }}
- {name: tls, mountPath: /etc/metastore/tls, readOnly: true}
{{- end }}
{{- end }}

{{/* The spec of a PersistentVolumeClaim, from a `storage` value. */}}
{{- define "metastore.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .size }}
{{- end }}

{{/* The directory or the URL of the backups. The backup pod and the restore share this and the next three templates. */}}
{{- define "metastore.backupLocation" -}}
{{- default "/backup/metastore" .Values.backup.url | trimSuffix "/" -}}
{{- end }}

{{- define "metastore.backupEnvFrom" -}}
{{- with .Values.backup.credentialsSecret }}[{secretRef: {name: {{ quote . }}}}]{{ else }}[]{{ end -}}
{{- end }}

{{- define "metastore.backupMounts" -}}
{{- if not .Values.backup.url }}
- {name: backup, mountPath: /backup}
{{- end }}
{{- range .Values.backup.extraVolumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{- define "metastore.backupVolumes" -}}
{{- if not .Values.backup.url }}
- name: backup
  persistentVolumeClaim:
    claimName: {{ default (print (include "metastore.name" .) "-backup") .Values.backup.existingClaim }}
{{- end }}
{{- range .Values.backup.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end }}
