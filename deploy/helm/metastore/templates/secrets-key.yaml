{{- $name := include "metastore.keySecret" . }}
{{- if and $name (not .Values.dispatcher.keySecret) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "metastore.metadata" (list $ "dispatcher" "secrets-key") | nindent 2 }}
  annotations:
    # The replicas' volumes and the backups outlive the release, and their secrets need this key.
    helm.sh/resource-policy: keep
# A rollback or an upgrade must never replace the key. To rotate it, use dispatcher.keySecret.
immutable: true
data:
  {{- $live := lookup "v1" "Secret" .Release.Namespace $name }}
  secrets.key: {{ dig "data" "secrets.key" (print (randBytes 32) "\n" | b64enc) $live }}
{{- end }}
