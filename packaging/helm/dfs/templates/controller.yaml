{{- $values := .Values.controller }}
{{- $cluster := join "," $values.cluster }}
{{- if and .Values.nodes.enabled (not $cluster) }}
{{- $cluster = include "dfs.nodeAddresses" . }}
{{- end }}
{{- if not $cluster }}
{{- fail "list nodes of your dfs cluster in controller.cluster, or set nodes.enabled" }}
{{- end }}
{{- /* Longer than a request of dfs with its retries, so that an election fails no call. */}}
{{- $common := list "--leader-election" "--timeout=60s" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-controller
  labels: {{- include "dfs.labels" (list . "controller") | nindent 4 }}
spec:
  # Mounted volumes work without the controller.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "dfs.labels" (list . "controller") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dfs.labels" (list . "controller") | nindent 8 }}
    spec:
      serviceAccountName: {{ .Release.Name }}-controller
      priorityClassName: system-cluster-critical
      # The variables of a Service named `dfs` would look like settings.
      enableServiceLinks: false
      {{- include "dfs.placement" (list . $values) | nindent 6 }}
      {{- include "dfs.unprivilegedPod" . | nindent 6 }}
      # Each pod logs in itself, and renews its own identity. One in a Secret would expire.
      initContainers:
        - name: login
          {{- include "dfs.image" . | nindent 10 }}
          args:
            - login
            - --secret-file=/etc/dfs-join-secret/join-secret
            - {{ print "--user=" $values.user | quote }}
            - --identity=/data/identity.dfs
            - --timeout=5m
            {{- range splitList "," $cluster }}
            - {{ . | quote }}
            {{- end }}
          resources: {{ $values.resources | toJson }}
          {{- include "dfs.unprivilegedContainer" . | nindent 10 }}
          volumeMounts:
            - {name: join-secret, mountPath: /etc/dfs-join-secret, readOnly: true}
            - {name: home, mountPath: /data}
      containers:
        - name: dfs
          {{- include "dfs.image" . | nindent 10 }}
          args:
            - csi
            - controller
            - --endpoint=unix:///csi/csi.sock
            - --driver-name={{ .Values.driverName }}
            - {{ print "--root=" $values.root | quote }}
            {{- range $values.static }}
            - {{ print "--static=" . | quote }}
            {{- end }}
            - --identity=/data/identity.dfs
          livenessProbe:
            httpGet: {path: /healthz, port: 9808}
            periodSeconds: 30
            timeoutSeconds: 10
            failureThreshold: 5
          resources: {{ $values.resources | toJson }}
          {{- include "dfs.unprivilegedContainer" . | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: home, mountPath: /data}
        {{- include "dfs.sidecar" (concat (list . "provisioner") $common) | nindent 8 }}
        {{- include "dfs.sidecar" (concat (list . "attacher") $common) | nindent 8 }}
        {{- /* Volumes grow while they are in use, so the resizer need not watch pods. */}}
        {{- include "dfs.sidecar" (concat (list . "resizer" "--handle-volume-inuse-error=false") $common) | nindent 8 }}
        {{- if .Values.snapshots.enabled }}
        {{- include "dfs.sidecar" (concat (list . "snapshotter") $common) | nindent 8 }}
        {{- end }}
        {{- include "dfs.sidecar" (list . "livenessProbe" "--http-endpoint=:9808" "--probe-timeout=8s") | nindent 8 }}
      volumes:
        - {name: socket, emptyDir: {}}
        # In memory, so that the identity's key stays off the host's disk.
        - {name: home, emptyDir: {medium: Memory}}
        - name: join-secret
          secret: {secretName: {{ .Values.joinSecret | quote }}, defaultMode: 0400}
