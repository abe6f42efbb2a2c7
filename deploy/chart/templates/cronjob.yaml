{{- /* `helm upgrade --reuse-values` from an older chart has no `backup`, and so none of its defaults. */}}
{{- if (.Values.backup).enabled }}
{{- $name := include "gridkv.name" . }}
{{- $backup := .Values.backup }}
{{- $to := required "backup.to must name s3://BUCKET/PREFIX, or a folder in /backups" $backup.to }}
{{- if and (hasPrefix "/" $to) (not $backup.existingClaim) }}
{{- fail "a folder in backup.to needs a volume: set backup.existingClaim" }}
{{- end }}
{{- if and .Values.tls.required (not $backup.caSecret) }}
{{- fail "with tls.required, backup.caSecret must name a Secret with the key ca.crt" }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- /* Kubernetes adds 11 characters for the name of a Job. */}}
  name: {{ $name | trunc 45 | trimSuffix "-" }}-backup
  {{- include "gridkv.metadata" . | nindent 2 }}
spec:
  schedule: {{ required "backup.schedule must be set, such as \"17 * * * *\"" $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          # With the name of the nodes, their Services and their budget would count this pod.
          labels:
            app.kubernetes.io/name: gridkv-backup
            app.kubernetes.io/instance: {{ .Release.Name | quote }}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext: {{- toYaml .Values.podSecurityContext | nindent 12 }}
          {{- with $backup.serviceAccountName }}
          serviceAccountName: {{ quote . }}
          {{- end }}
          {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" }}
          {{- with get $.Values $key }}
          {{ $key }}: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- end }}
          containers:
            - name: backup
              image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              args:
                - backup
                - {{ print "--to=" $to | quote }}
                - --node={{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ .Values.service.port }}
                {{- range $flag, $value := dict "keep" $backup.keep "keep-daily" $backup.keepDaily "alert-after" $backup.alertAfter }}
                {{- with $value }}
                - --{{ $flag }}={{ . }}
                {{- end }}
                {{- end }}
                {{- if $backup.caSecret }}
                - --tls=/secrets/ca.crt
                {{- end }}
                {{- range $backup.extraArgs }}
                - {{ quote . }}
                {{- end }}
              env:
                - name: GRIDKV_PASSWORD
                  valueFrom: {secretKeyRef: {name: {{ include "gridkv.secretName" . }}, key: password}}
                {{- with $backup.env }}
                {{- toYaml . | nindent 16 }}
                {{- end }}
              {{- with $backup.existingSecret }}
              envFrom:
                - secretRef: {name: {{ quote . }}}
              {{- end }}
              terminationMessagePolicy: FallbackToLogsOnError
              resources: {{- toYaml ($backup.resources | default dict) | nindent 16 }}
              securityContext: {{- toYaml .Values.securityContext | nindent 16 }}
              {{- if or $backup.caSecret $backup.existingClaim }}
              volumeMounts:
                {{- if $backup.caSecret }}
                - {name: ca, mountPath: /secrets, readOnly: true}
                {{- end }}
                {{- if $backup.existingClaim }}
                - {name: backups, mountPath: /backups}
                {{- end }}
          volumes:
            {{- with $backup.caSecret }}
            - name: ca
              secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
            {{- end }}
            {{- with $backup.existingClaim }}
            - name: backups
              persistentVolumeClaim: {claimName: {{ quote . }}}
            {{- end }}
              {{- end }}
{{- end }}
