{{- $backup := .Values.backup }}
{{- $of := list $ "backup" }}
{{- if and $backup.url $backup.existingClaim }}
{{- fail "backup.url and backup.existingClaim are both set: choose S3 or a volume" }}
{{- end }}
{{- if and $backup.enabled (not $backup.existingClaim) (not $backup.url) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "metastore.metadata" (list $ "backup" "backup") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "metastore.claim" $backup.storage | nindent 2 }}
{{- end }}
{{- if and $backup.enabled (not .Values.restore.enabled) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "metastore.metadata" (list $ "backup" "backup") | nindent 2 }}
spec:
  replicas: 1
  # Only one process may write to the directory.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "metastore.selector" $of | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "metastore.selector" $of | nindent 8 }}
      annotations: {{ toJson $backup.podAnnotations }}
    spec:
      {{- include "metastore.podSpec" $of | nindent 6 }}
      {{- with .Values.backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: backup
          {{- include "metastore.container" $of | nindent 10 }}
          command: [metactl, backup, schedule]
          args:
            - {{ include "metastore.backupLocation" $ | quote }}
            - --every={{ $backup.every }}
            - --keep={{ int $backup.keep }}
            {{- range $backup.recipients }}
            - --recipient={{ . }}
            {{- end }}
            - "--listen-metrics={{ .Values.bindAddress }}:9479"
          env:
            {{- include "metastore.adminEnv" $ | nindent 12 }}
            {{- range $backup.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          envFrom: {{ include "metastore.backupEnvFrom" $ }}
          ports:
            - {name: metrics, containerPort: 9479}
          livenessProbe:
            httpGet: {path: /livez, port: metrics, scheme: HTTP}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics, scheme: HTTP}
            timeoutSeconds: 5
          volumeMounts:
            {{- include "metastore.backupMounts" $ | trim | nindent 12 }}
            {{- if include "metastore.secured" $ }}
            - {name: admin, mountPath: /etc/metastore/admin, readOnly: true}
            {{- end }}
      volumes:
        {{- include "metastore.backupVolumes" $ | trim | nindent 8 }}
        {{- if include "metastore.secured" $ }}
        - name: admin
          {{- include "metastore.secretVolume" (list $ "admin") | nindent 10 }}
        {{- end }}
{{- end }}
