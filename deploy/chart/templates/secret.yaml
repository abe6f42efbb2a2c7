{{- if not .Values.auth.existingSecret }}
{{- $name := include "gridkv.name" . }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- $password := .Values.auth.password | b64enc | default $kept.password }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- include "gridkv.metadata" . | nindent 2 }}
  annotations:
    # Like the volumes: clients still have the password, and trust the CA.
    helm.sh/resource-policy: keep
data:
  password: {{ $password | default (randAlphaNum 32 | b64enc) | quote }}
  cluster.secret: {{ get $kept "cluster.secret" | default (include "gridkv.newSecret" . | b64enc) | quote }}
{{- else if .Values.auth.password }}
{{- fail "give auth.password or auth.existingSecret, not both" }}
{{- end }}
