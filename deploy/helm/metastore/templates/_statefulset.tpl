{{/* The spec of a role's StatefulSet, except its update strategy. It expects the root context and the role. */}}
{{- define "metastore.statefulSet" -}}
{{- $of := . }}
{{- $ := first . }}
{{- $role := last . }}
{{- $values := index $.Values $role }}
{{- $secured := include "metastore.secured" $ }}
{{- $keySecret := ternary (include "metastore.keySecret" $) "" (eq $role "dispatcher") }}
{{- $probe := dict "port" (include "metastore.httpPort" $role) "scheme" (ternary "HTTP" "HTTPS" (empty $secured)) -}}
replicas: {{ $values.count }}
serviceName: {{ include "metastore.name" $ }}-{{ $role }}
# No pod is ready before the store has a quorum, so pods cannot wait for each other.
podManagementPolicy: Parallel
minReadySeconds: 5
selector:
  matchLabels:
    {{- include "metastore.selector" $of | nindent 4 }}
template:
  metadata:
    labels:
      {{- include "metastore.selector" $of | nindent 6 }}
    annotations:
      {{- $checksum := dict "checksum/config" (include "metastore.config" $of | sha256sum) }}
      {{- merge $checksum $values.podAnnotations | toYaml | nindent 6 }}
  spec:
    {{- include "metastore.podSpec" $of | nindent 4 }}
    terminationGracePeriodSeconds: {{ default 30 $values.terminationGracePeriodSeconds }}
    affinity:
      podAntiAffinity:
        {{- $pods := dict "matchLabels" (include "metastore.selector" $of | fromYaml) | toJson }}
        {{- if eq $values.antiAffinity "required" }}
        requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector: {{ $pods }}
        {{- end }}
        preferredDuringSchedulingIgnoredDuringExecution:
          {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
          - weight: 100
            podAffinityTerm:
              topologyKey: {{ . }}
              labelSelector: {{ $pods }}
          {{- end }}
    containers:
      - name: {{ $role }}
        {{- include "metastore.container" $of | nindent 8 }}
        command: [metastored, {{ ternary "jobmaster" $role (eq $role "node") }}]
        args:
          {{- include "metastore.configArgs" (list $ $role "$(POD_NAME)") | nindent 10 }}
        env:
          - name: POD_NAME
            valueFrom:
              fieldRef: {fieldPath: metadata.name}
          {{- if eq $role "replica" }}
          # For `kubectl exec`. It adds no privilege: a replica's key already gives access to everything.
          {{- include "metastore.adminEnv" $ | nindent 10 }}
          {{- end }}
          {{- with $values.extraEnv }}
          {{- toYaml . | nindent 10 }}
          {{- end }}
        ports:
          {{- range $name, $number := include "metastore.ports" $role | fromYaml }}
          - {name: {{ $name }}, containerPort: {{ $number }}}
          {{- end }}
        # Allows 10 minutes for a start with much data on a slow volume.
        startupProbe:
          httpGet: {{ merge (dict "path" "/livez") $probe | toJson }}
          periodSeconds: 2
          timeoutSeconds: 2
          failureThreshold: 300
        # /livez does not depend on a quorum, so an outage of the store restarts nothing.
        livenessProbe:
          httpGet: {{ merge (dict "path" "/livez") $probe | toJson }}
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          httpGet: {{ merge (dict "path" "/readyz") $probe | toJson }}
          periodSeconds: 5
          timeoutSeconds: 4
          failureThreshold: 2
        {{- if eq $role "dispatcher" }}
        # Keeps serving until the Service has stopped sending it connections.
        lifecycle:
          preStop:
            sleep: {seconds: 5}
        {{- end }}
        volumeMounts:
          {{- include "metastore.configMounts" $ | nindent 10 }}
          - {name: data, mountPath: /var/lib/metastore}
          - {name: tmp, mountPath: /tmp}
          {{- if and $secured (eq $role "replica") }}
          - {name: admin, mountPath: /etc/metastore/admin, readOnly: true}
          {{- end }}
          {{- if $keySecret }}
          - {name: keys, mountPath: /etc/metastore/keys, readOnly: true}
          {{- end }}
          {{- with $values.extraVolumeMounts }}
          {{- toYaml . | nindent 10 }}
          {{- end }}
    volumes:
      {{- include "metastore.configVolumes" $of | nindent 6 }}
      - {name: tmp, emptyDir: {}}
      {{- if not $values.storage }}
      - {name: data, emptyDir: {}}
      {{- end }}
      {{- if and $secured (eq $role "replica") }}
      - name: admin
        {{- include "metastore.secretVolume" (list $ "admin") | nindent 8 }}
      {{- end }}
      {{- with $keySecret }}
      - name: keys
        secret:
          secretName: {{ quote . }}
          defaultMode: 0440
      {{- end }}
      {{- with $values.extraVolumes }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
{{- with $values.storage }}
volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      {{- include "metastore.claim" . | nindent 6 }}
{{- end }}
{{- end }}
