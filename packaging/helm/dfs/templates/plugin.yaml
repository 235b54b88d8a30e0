{{- $values := .Values.plugin }}
{{- $dir := print $values.kubeletDir "/plugins/" .Values.driverName }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-plugin
  labels: {{- include "dfs.labels" (list . "plugin") | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "dfs.labels" (list . "plugin") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dfs.labels" (list . "plugin") | nindent 8 }}
    spec:
      # The plugin starts the mounts in the host's namespaces, so that they outlive this pod.
      hostPID: true
      hostNetwork: true
      priorityClassName: system-node-critical
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- include "dfs.placement" (list . $values) | nindent 6 }}
      securityContext: {runAsUser: 0, runAsGroup: 0}
      containers:
        - name: dfs
          {{- include "dfs.image" . | nindent 10 }}
          args:
            - csi
            - node
            - --endpoint=unix:///csi/csi.sock
            - --driver-name={{ .Values.driverName }}
            - --node-name=$(NODE_NAME)
            - {{ print "--state-dir=" $dir "/state" | quote }}
            - --on-host
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          livenessProbe:
            httpGet: {host: 127.0.0.1, path: /healthz, port: {{ $values.healthPort }}}
            periodSeconds: 30
            timeoutSeconds: 10
            failureThreshold: 5
          resources: {{ $values.resources | toJson }}
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            # The paths in kubelet's calls, and the state directory, must be the same as on the host.
            - {name: kubelet, mountPath: {{ $values.kubeletDir | quote }}, mountPropagation: Bidirectional}
        {{- include "dfs.sidecar" (list . "registrar" (print "--kubelet-registration-path=" $dir "/run/csi.sock")) | nindent 8 }}
            - {name: registration, mountPath: /registration}
        {{- $endpoint := print "--http-endpoint=127.0.0.1:" $values.healthPort }}
        {{- include "dfs.sidecar" (list . "livenessProbe" $endpoint "--probe-timeout=8s") | nindent 8 }}
      volumes:
        # Beside the state directory, so that the sidecars cannot read the host's key.
        - name: socket
          hostPath: {path: {{ print $dir "/run" | quote }}, type: DirectoryOrCreate}
        - name: kubelet
          hostPath: {path: {{ $values.kubeletDir | quote }}, type: Directory}
        - name: registration
          hostPath: {path: {{ print $values.kubeletDir "/plugins_registry" | quote }}, type: Directory}
