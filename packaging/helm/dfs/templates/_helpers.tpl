{{/* The labels of a component's pods, and of its other objects. Takes (list $ COMPONENT). */}}
{{- define "dfs.labels" -}}
app.kubernetes.io/name: dfs
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The names of the storage nodes in the cluster's DNS, separated by commas. */}}
{{- define "dfs.nodeAddresses" -}}
{{- range $index := until (int .Values.nodes.replicas) -}}
{{ if $index }},{{ end }}{{ $.Release.Name }}-{{ $index }}.{{ $.Release.Name }}-nodes.{{ $.Release.Namespace }}.svc
{{- end }}
{{- end }}

{{- define "dfs.image" -}}
image: {{ .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
{{- end }}

{{/* Where a component's pods may run, and how they get their images. Takes (list $ VALUES). */}}
{{- define "dfs.placement" -}}
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") (last .).nodeSelector | toJson }}
tolerations: {{ (last .).tolerations | toJson }}
{{- with (first .).Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The security context of a pod that runs as the image's user. */}}
{{- define "dfs.unprivilegedPod" -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Otherwise each start would visit all chunks, and let the group read the node's keys.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "dfs.unprivilegedContainer" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* A sidecar that calls the plugin in its pod. Takes (list $ NAME ARGUMENT...), and ends in its mounts. */}}
{{- define "dfs.sidecar" -}}
{{- $sidecars := (first .).Values.sidecars -}}
- name: {{ index . 1 | kebabcase }}
  image: {{ index $sidecars.images (index . 1) | quote }}
  args:
    - --csi-address=/csi/csi.sock
    {{- range slice . 2 }}
    - {{ . | quote }}
    {{- end }}
  resources: {{ $sidecars.resources | toJson }}
  {{- include "dfs.unprivilegedContainer" . | nindent 2 }}
  volumeMounts:
    - {name: socket, mountPath: /csi}
{{- end }}
