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

{{/*
"true" if the pods have volumes, and otherwise empty. Kubernetes lets no StatefulSet gain or lose its claims, so one that
exists decides.
*/}}
{{- define "gridkv.hasVolumes" -}}
{{- $chosen := .Values.persistence.enabled -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "gridkv.name" .) -}}
{{- $settings := .Values.settings -}}
{{- $has := true -}}
{{- if $running -}}
{{- $has = not (empty $running.spec.volumeClaimTemplates) -}}
{{- if and (kindIs "bool" $chosen) (ne $chosen $has) -}}
{{- fail (printf "this cluster was installed %s volumes, which cannot change: set persistence.enabled=auto, or restore a backup into a new release" (ternary "with" "without" $has)) -}}
{{- end -}}
{{- else if kindIs "bool" $chosen -}}
{{- $has = $chosen -}}
{{- else if $settings.backend -}}
{{- $has = include "gridkv.keepsOnDisk" $settings.backend -}}
{{- else -}}
{{- $policy := $settings.maxmemory_policy | default (get $settings "maxmemory-policy") | toString | lower -}}
{{- $has = not (or (hasPrefix "allkeys" $policy) (eq (toString $settings.replication | lower) "leaderless")) -}}
{{- end -}}
{{- if $has }}true{{ end -}}
{{- end }}

{{/* "true" for the name of a backend that needs a volume, and otherwise empty. */}}
{{- define "gridkv.keepsOnDisk" -}}
{{- if has (toString . | lower) (list "file" "tiered" "lsm") }}true{{ end -}}
{{- end }}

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
{{- $hasVolumes := include "gridkv.hasVolumes" . -}}
{{- $backend := .Values.settings.backend -}}
{{- if and $backend (ne $hasVolumes (include "gridkv.keepsOnDisk" $backend)) -}}
{{- fail (printf "the backend %s needs persistence.enabled=%t, which only an install can choose" $backend (not $hasVolumes)) -}}
{{- end -}}
{{- /* Volumes that nobody asked for name no backend: a node then takes that of its directory, or of its cluster. */ -}}
{{- if or $backend (not $hasVolumes) (kindIs "bool" .Values.persistence.enabled) -}}
- --backend={{ $backend | default (empty $hasVolumes | ternary "memory-sharded" "file") }}
{{- end }}
{{- range $key, $value := omit .Values.settings "backend" }}
{{- $flag := replace "_" "-" $key }}
{{- with get $owned $flag }}{{ fail (printf "settings.%s cannot be set: see the value %s" $key .) }}{{ end }}
{{- if not (kindIs "invalid" $value) }}
{{- if not (has $flag ($.Files.Lines "settings.txt")) }}
{{- fail (printf "settings.%s is unknown: docs/CONFIGURATION.md lists the settings, and CHANGELOG.md the removed ones" $key) }}
{{- end }}
{{- /* As JSON, because a template prints a million as 1e+06. */}}
- {{ kindIs "string" $value | ternary $value (toJson $value) | printf "--%s=%s" $flag | quote }}
{{- end }}
{{- end }}
{{- end }}
