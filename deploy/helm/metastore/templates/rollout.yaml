{{- if and (include "metastore.rollout.enabled" .) (not .Values.restore.enabled) }}
{{- $name := include "metastore.name" . }}
{{- $of := list $ "rollout" }}
{{- $metadata := include "metastore.metadata" (list $ "rollout" "rollout") }}
{{- $script := .Files.Get "files/rollout.sh" }}
{{- $secured := include "metastore.secured" . }}
{{- $roles := list "replica" "dispatcher" }}
{{- $pods := list }}
{{- range $role := $roles }}
{{- range $i := until (int (index $.Values $role).count) }}
{{- $pods = append $pods (printf "%s-%s-%d" $name $role $i) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
rules:
  {{- range $role := $roles }}
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $name }}-{{ $role }}]
    verbs: [get{{ if include "metastore.rollout.mustSwitch" (list $ $role) }}, patch{{ end }}]
  {{- end }}
  - apiGroups: [""]
    resources: [pods]
    resourceNames: {{ toJson $pods }}
    verbs: [get, delete]
  - apiGroups: [""]
    resources: [pods/eviction]
    resourceNames: {{ toJson $pods }}
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-rollout}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-rollout, namespace: {{ .Release.Namespace | quote }}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $metadata | nindent 2 }}
data:
  rollout.sh: |
    {{- $script | trim | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- $metadata | nindent 2 }}
spec:
  replicas: 1
  selector:
    matchLabels:
      {{- include "metastore.selector" $of | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "metastore.selector" $of | nindent 8 }}
      annotations:
        {{- $annotations := (include "metastore.podValues" $of | fromJson).podAnnotations }}
        {{- merge (dict "checksum/script" (sha256sum $script)) $annotations | toYaml | nindent 8 }}
    spec:
      {{- include "metastore.podSpec" $of | nindent 6 }}
      serviceAccountName: {{ $name }}-rollout
      containers:
        - name: rollout
          {{- include "metastore.container" $of | nindent 10 }}
          command: [bash, /etc/metastore/rollout/rollout.sh]
          env:
            - {name: NAME, value: {{ quote $name }}}
            - {name: NAMESPACE, value: {{ quote .Release.Namespace }}}
            - {name: CLUSTER_DOMAIN, value: {{ quote .Values.clusterDomain }}}
            - {name: SCHEME, value: {{ if $secured }}https{{ else }}http{{ end }}}
            {{- /* A change makes a new pod, which is not ready until the rollout is complete. */}}
            {{- range $role := $roles }}
            - name: {{ upper $role }}_SPEC
              value: "{{ (index $.Values $role).count }}:{{ include "metastore.statefulSet" (list $ $role) | sha256sum }}"
            {{- end }}
          readinessProbe:
            exec:
              command: [test, -e, /tmp/complete]
            periodSeconds: 5
            timeoutSeconds: 4
            failureThreshold: 1
          volumeMounts:
            - {name: script, mountPath: /etc/metastore/rollout, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if $secured }}
            - {name: metrics, mountPath: /etc/metastore/metrics, readOnly: true}
            {{- end }}
      volumes:
        - name: script
          configMap: {name: {{ $name }}-rollout}
        - {name: tmp, emptyDir: {}}
        {{- if $secured }}
        - name: metrics
          {{- include "metastore.secretVolume" (list $ "metrics") | nindent 10 }}
        {{- end }}
{{- end }}
