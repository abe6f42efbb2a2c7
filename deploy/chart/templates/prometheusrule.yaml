{{- if .Values.prometheusRule.enabled }}
{{- if not .Values.serviceMonitor.enabled }}
{{- fail "the alert rules need the job that serviceMonitor.enabled=true makes" }}
{{- end }}
{{- $name := include "gridkv.name" . }}
{{- /* Each metric gets this release's job, or two releases would raise each other's alerts. */}}
{{- $job := printf `job="%s/%s"` .Release.Namespace $name }}
{{- $alerts := .Files.Get "alerts.yml" | replace `job="gridkv"` $job | fromYaml }}
{{- range $alerts.groups }}
{{- range .rules }}
{{- $expr := regexReplaceAll `\b(gridkv|process)_\w+` .expr (printf "${0}{%s}" $job) }}
{{- $_ := replace "}{" "," $expr | set . "expr" }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  {{- include "gridkv.metadata" . | nindent 2 }}
    {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec: {{- toYaml $alerts | nindent 2 }}
{{- end }}
