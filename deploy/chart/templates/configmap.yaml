# Not in the pods' template, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "gridkv.name" . }}
  {{- include "gridkv.metadata" . | nindent 2 }}
data:
  nodes: {{ .Values.nodes | quote }}
