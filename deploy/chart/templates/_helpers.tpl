{{/* Kubernetes adds 11 characters to a StatefulSet's name for a label, which may have 63. */}}
{{- define "gridkv.name" -}}
{{- $name := contains "gridkv" .Release.Name | ternary .Release.Name (print .Release.Name "-gridkv") -}}
{{- $name = .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot name a Service: set fullnameOverride to a-z, 0-9 and inner '-', with a letter first" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "gridkv.secretName" -}}
{{- .Values.auth.existingSecret | default (include "gridkv.name" .) -}}
{{- end }}

{{- define "gridkv.selector" -}}
app.kubernetes.io/name: gridkv
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* It ends with the labels, so that a template can add its own. */}}
{{- define "gridkv.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "gridkv.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/*
A new secret, as `gridkv-node secret` makes it: in base 32, 32 random bytes and the first 3 of a SHA-256.
Templates cannot decode hexadecimal digits, so these 24 bits are spelled in base 64 first.
*/}}
{{- define "gridkv.newSecret" -}}
{{- $bytes := randBytes 32 | b64dec -}}
{{- $bits := print "gridkv-secret-1" $bytes | sha256sum | trunc 6 | print "0x" | int -}}
{{- $digits := splitList "" "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/" -}}
{{- $check := "" -}}
{{- range list 262144 4096 64 1 -}}
{{- $check = mod (div $bits .) 64 | index $digits | print $check -}}
{{- end -}}
gridkv-secret-1 {{ print $bytes (b64dec $check) | b32enc }}
{{ end }}

{{/* The flags for `settings`. */}}
{{- define "gridkv.settings" -}}
{{- $owned := dict
  "listen" "service.port" "http" "serviceMonitor" "peer-listen" "nodes" "seed" "nodes" "expect-nodes" "nodes"
  "advertise" "ipv6" "unixsocket" "service" "cores" "cores" "dir" "persistence" "aclfile" "auth.usersSecret"
  "shutdown-timeout" "shutdownTimeoutSeconds" "secret-file" "auth.existingSecret" "masterauth" "extraEnv"
  "requirepass" "auth.password" "requirepass-file" "auth.existingSecret" "tls" "tls.required"
  "sentinel-listen" "sentinel.enabled" "sentinel-password" "sentinel.anonymous"
  "sentinel-password-file" "sentinel.anonymous"
  "advertise-hostname" "advertiseHostnames"
  "tls-cert" "tls.existingSecret" "tls-key" "tls.existingSecret" "tls-names" "tls.names" -}}
{{- $onDisk := .Values.persistence.enabled -}}
{{- $backend := .Values.settings.backend | default (ternary "file" "memory-sharded" $onDisk) -}}
{{- if ne $onDisk (has $backend (list "file" "tiered" "lsm")) -}}
{{- fail (printf "the backend %s needs persistence.enabled=%t" $backend (not $onDisk)) -}}
{{- end -}}
- --backend={{ $backend }}
{{- range $key, $value := omit .Values.settings "backend" }}
{{- $flag := replace "_" "-" $key }}
{{- with get $owned $flag }}{{ fail (printf "settings.%s cannot be set: see the value %s" $key .) }}{{ end }}
{{- if not (kindIs "invalid" $value) }}
{{- if not (has $flag ($.Files.Lines "settings.txt")) }}
{{- fail (printf "settings.%s is unknown: docs/CONFIGURATION.md lists the settings" $key) }}
{{- end }}
{{- /* As JSON, because a template prints a million as 1e+06. */}}
- {{ kindIs "string" $value | ternary $value (toJson $value) | printf "--%s=%s" $flag | quote }}
{{- end }}
{{- end }}
{{- end }}
