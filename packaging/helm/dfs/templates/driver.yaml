apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ .Values.driverName | quote }}
  labels: {{- include "dfs.labels" (list . "driver") | nindent 4 }}
spec:
  # Attaching gives a host its certificate for the volume.
  attachRequired: true
  # No inline volumes: a pod's author could name any directory in one.
  volumeLifecycleModes: [Persistent]
  # Otherwise kubelet would change the group of every file in a shared volume.
  fsGroupPolicy: None
  podInfoOnMount: false
{{- with .Values.storageClass }}
{{- if .enabled }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ .name | quote }}
  labels: {{- include "dfs.labels" (list $ "driver") | nindent 4 }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ .isDefault | quote }}
provisioner: {{ $.Values.driverName | quote }}
reclaimPolicy: {{ .reclaimPolicy }}
allowVolumeExpansion: true
{{- /* An upgrade with an empty map would count as a change, which the API server forbids. */}}
{{- with .parameters }}
parameters: {{ toJson . }}
{{- end }}
mountOptions: {{ .mountOptions | toJson }}
{{- end }}
{{- end }}
{{- if .Values.snapshots.enabled }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ .Values.snapshots.className | quote }}
  labels: {{- include "dfs.labels" (list . "driver") | nindent 4 }}
driver: {{ .Values.driverName | quote }}
deletionPolicy: {{ .Values.snapshots.deletionPolicy }}
{{- end }}
