{{- if .Values.restore.enabled }}
{{- if not (or .Values.backup.enabled .Values.backup.existingClaim .Values.backup.url) }}
{{- fail "restore.enabled needs the backups: set backup.enabled, backup.existingClaim or backup.url" }}
{{- end }}
{{- $name := include "metastore.name" . }}
{{- $of := list $ "backup" }}
{{- /* Rendered on an upgrade, this would delete the StatefulSets of a running cluster. */}}
{{- if .Release.IsUpgrade }}
{{- fail "restore.enabled applies only to `helm install`: uninstall the release first, or set it to false" }}
{{- end }}
{{- /* The StatefulSets adopt these claims by their names. Helm rejects the installation if one exists already. */}}
{{- range $role := list "replica" "node" }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-{{ $role }}-0
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "metastore.selector" (list $ $role) | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "metastore.claim" (index $.Values $role).storage | nindent 2 }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "metastore.metadata" (list $ "restore" "restore") | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "metastore.selector" (list $ "restore") | nindent 8 }}
    spec:
      {{- include "metastore.podSpec" $of | nindent 6 }}
      {{- with .Values.backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "metastore.container" $of | nindent 10 }}
          command: [metactl, backup, restore]
          args:
            - {{ list (include "metastore.backupLocation" $) .Values.restore.backup | compact | join "/" | quote }}
            {{- if .Values.restore.identitySecret }}
            - --identity=/etc/metastore/age/identity
            {{- end }}
            - --work-dir=/node/work
            {{- include "metastore.configArgs" (list $ "replica" (print $name "-replica-0")) | nindent 12 }}
          env:
            # The node's volume holds the snapshot until the store is restored.
            - {name: TMPDIR, value: /node}
            {{- range .Values.backup.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          envFrom: {{ include "metastore.backupEnvFrom" $ }}
          volumeMounts:
            {{- include "metastore.configMounts" $ | nindent 12 }}
            {{- include "metastore.backupMounts" $ | trim | nindent 12 }}
            {{- if .Values.restore.identitySecret }}
            - {name: identity, mountPath: /etc/metastore/age, readOnly: true}
            {{- end }}
            - {name: replica, mountPath: /var/lib/metastore}
            - {name: node, mountPath: /node}
      volumes:
        {{- include "metastore.configVolumes" (list $ "replica") | nindent 8 }}
        {{- include "metastore.backupVolumes" $ | trim | nindent 8 }}
        {{- with .Values.restore.identitySecret }}
        - name: identity
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- range $role := list "replica" "node" }}
        - name: {{ $role }}
          persistentVolumeClaim:
            claimName: data-{{ $name }}-{{ $role }}-0
        {{- end }}
---
{{- /* A rollback renders nothing, but it runs the hooks of its target revision before it changes any object. */}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "metastore.metadata" (list $ "restore" "rollback-rejected") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-failed
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # It must also fail if its pod cannot start.
  activeDeadlineSeconds: 30
  template:
    metadata:
      labels:
        {{- include "metastore.selector" (list $ "restore") | nindent 8 }}
    spec:
      {{- include "metastore.podSpec" $of | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: reject
          {{- include "metastore.container" $of | nindent 10 }}
          command: [sh, -c, 'echo "$0" >&2; exit 1']
          args:
            - >-
              rollback rejected: this revision only restored a backup, and returning to it would delete all servers.
              No object was changed. Before the next upgrade, remove this attempt from Helm's history:
              kubectl -n {{ .Release.Namespace }} delete secret -l owner=helm,name={{ .Release.Name }},status=pending-rollback
{{- end }}
