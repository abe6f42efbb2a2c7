{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "gridkv.name" . }}
{{- $tls := .Values.serviceMonitor.tlsConfig }}
{{- if and .Values.tls.required (not $tls) }}
{{- fail "with tls.required, Prometheus needs a CA to trust: set serviceMonitor.tlsConfig" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  {{- include "gridkv.metadata" . | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "gridkv.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: http
      interval: {{ .Values.serviceMonitor.interval }}
      # One job is one cluster. A pod's name outlives its address.
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ .Release.Namespace }}/{{ $name }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- if $tls }}
      scheme: https
      tlsConfig:
        {{- dict "serverName" (printf "%s.%s.svc" $name .Release.Namespace) | merge (deepCopy $tls) | toYaml | nindent 8 }}
      {{- end }}
{{- end }}
