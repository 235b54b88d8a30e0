{{- if .Values.nodes.enabled }}
{{- $values := .Values.nodes }}
{{- $labels := include "dfs.labels" (list . "node") }}
{{- $ownClass := and .Values.storageClass.enabled .Values.storageClass.name }}
{{- $class := $values.storage.className | default (and .Values.storageClass.isDefault $ownClass) }}
{{- if and $class (eq (toString $class) (toString $ownClass)) }}
{{- fail "the nodes cannot store their data in dfs; set nodes.storage.className to another class" }}
{{- end }}
# The pods of a StatefulSet differ only in their names, so each reads the settings file of its name.
# The founder creates a cluster only if all nodes of `join` respond and have none. With an erased
# volume it therefore joins, or waits.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- $labels | nindent 4 }}
data:
  {{- range $index := until (int $values.replicas) }}
  {{ $.Release.Name }}-{{ $index }}.toml: |
    [server]
    founder = "{{ eq $index 0 | ternary "yes" "no" }}"
    join = {{ include "dfs.nodeAddresses" $ | splitList "," | toJson }}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  # No node is ready before it has found the others.
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: quic, port: 7440, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-gateway
  labels: {{- $labels | nindent 4 }}
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: s3, port: 7480}
    - {name: http, port: 7481}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ $values.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  # The first pod is not ready before the others run.
  podManagementPolicy: Parallel
  minReadySeconds: {{ $values.minReadySeconds }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- if $values.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- $labels | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
        {{- end }}
      priorityClassName: system-cluster-critical
      # A node transfers its leaderships, and lets uploads finish for up to five minutes.
      terminationGracePeriodSeconds: 360
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- include "dfs.placement" (list . $values) | nindent 6 }}
      {{- include "dfs.unprivilegedPod" . | nindent 6 }}
      containers:
        - name: dfs
          {{- include "dfs.image" . | nindent 10 }}
          args: [serve]
          env:
            - name: DFS_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # An address and not a name, because the mounts run on the hosts, without the cluster's DNS.
            - name: DFS_ADVERTISE
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # Kubernetes copies this label from the host, by default since version 1.35.
            - name: DFS_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - {name: DFS_CONFIG, value: /etc/dfs/$(DFS_NAME).toml}
            - {name: DFS_JOIN_SECRET_FILE, value: /etc/dfs-join-secret/join-secret}
            {{- range $values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: quic, containerPort: 7440, protocol: UDP}
            - {name: s3, containerPort: 7480}
            - {name: http, containerPort: 7481}
          # A node serves HTTP only once it has found its cluster and replayed its log. Allow that a day.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 43200
          # Not /readyz: a restart does not bring a quorum back.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 10
            failureThreshold: 12
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ $values.resources | toJson }}
          {{- include "dfs.unprivilegedContainer" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: settings, mountPath: /etc/dfs, readOnly: true}
            - {name: join-secret, mountPath: /etc/dfs-join-secret, readOnly: true}
      volumes:
        - name: settings
          configMap: {name: {{ .Release.Name }}-nodes}
        - name: join-secret
          secret: {secretName: {{ .Values.joinSecret | quote }}, defaultMode: 0400}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ $values.storage.size }}}
{{- end }}
