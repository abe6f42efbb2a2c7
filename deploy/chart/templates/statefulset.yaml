{{- $name := include "gridkv.name" . }}
{{- $domain := printf "%s.svc.%s" .Release.Namespace .Values.clusterDomain }}
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 }}
{{- $hasVolumes := include "gridkv.hasVolumes" . }}
{{- if and (eq (int .Values.nodes) 0) (not $hasVolumes) }}
{{- fail "nodes=0 stops a cluster with volumes; without them it loses all data. To end this one: helm uninstall" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "gridkv.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.nodes }}
  serviceName: {{ $name }}-nodes
  # The first pod is not ready without the second. Updates still go one by one, and a pod is first ready when the next
  # may stop.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "gridkv.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "gridkv.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .Values.shutdownTimeoutSeconds 15 }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "affinity" "tolerations" "priorityClassName" "serviceAccountName" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- if not .Values.affinity }}
      # On machines without a zone, the scheduler ignores all constraints with ScheduleAnyway.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "gridkv.selector" . | nindent 20 }}
      {{- end }}
      topologySpreadConstraints:
        {{- range $value, $label := dict "zones" "topology.kubernetes.io/zone" "machines" "kubernetes.io/hostname" }}
        {{- with get $.Values.spread $value }}
        - topologyKey: {{ $label }}
          maxSkew: 1
          whenUnsatisfiable: {{ . }}
          labelSelector:
            matchLabels: {{- include "gridkv.selector" $ | nindent 14 }}
        {{- end }}
        {{- end }}
      containers:
        - name: gridkv
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - --listen={{ $any }}:7379
            - --peer-listen={{ $any }}:7380
            - --http={{ $any }}:9379
            - --advertise={{ ternary "[$(POD_IP)]" "$(POD_IP)" .Values.ipv6 }}:7380
            {{- if .Values.advertiseHostnames }}
            - --advertise-hostname=$(POD_NAME).{{ $name }}-nodes.{{ $domain }}
            {{- end }}
            - --unixsocket=$(GRIDKV_NODE)
            - --seed={{ $name }}-nodes.{{ $domain }}:7380
            - --secret-file=/secrets/cluster.secret
            - --requirepass-file=/secrets/password
            - --cores={{ .Values.cores }}
            - --shutdown-timeout={{ int .Values.shutdownTimeoutSeconds }}s
            {{- /* `helm upgrade --reuse-values` from an older chart has no `sentinel`. */}}
            {{- if (.Values.sentinel).enabled }}
            - --sentinel-listen={{ $any }}:26379
            {{- if not .Values.sentinel.anonymous }}
            - --sentinel-password-file=/secrets/password
            {{- end }}
            {{- end }}
            {{- if .Values.tls.required }}
            - --tls=required
            {{- end }}
            {{- if .Values.tls.existingSecret }}
            - --tls-cert=/secrets/tls.crt
            - --tls-key=/secrets/tls.key
            {{- else }}
            {{- $names := .Values.tls.names }}
            {{- range list "" (print "." .Release.Namespace) (print "." .Release.Namespace ".svc") (print "." $domain) }}
            {{- $names = concat $names (list (print $name .) (print "$(POD_NAME)." $name "-nodes" .)) }}
            {{- end }}
            - --tls-names={{ join "," $names }}
            {{- end }}
            {{- if .Values.auth.usersSecret }}
            - --aclfile=/secrets/users.acl
            {{- end }}
            {{- if $hasVolumes }}
            - --dir=/data/node
            {{- end }}
            {{- with include "gridkv.settings" . | trim }}
            {{- . | nindent 12 }}
            {{- end }}
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Kubernetes copies this label from the machine, if its feature PodTopologyLabelsAdmission is on.
            - name: GRIDKV_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: GRIDKV_EXPECT_NODES
              valueFrom: {configMapKeyRef: {name: {{ $name }}, key: nodes}}
            # With these two, `gridkv-node admin` needs no flag in a pod, even if TLS is required.
            - name: GRIDKV_NODE
              value: /run/gridkv/socket
            - name: GRIDKV_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ include "gridkv.secretName" . }}, key: password}}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: redis, containerPort: 7379}
            {{- if (.Values.sentinel).enabled }}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
            - {name: peers, containerPort: 7380}
            - {name: gossip, containerPort: 7380, protocol: UDP}
            - {name: http, containerPort: 9379}
          # A restart costs a copy in memory, so it comes only after a minute of silence.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          # New connections arrive until all machines know that the pod has left the Service.
          lifecycle:
            preStop: {sleep: {seconds: 5}}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: run, mountPath: /run/gridkv}
            {{- if $hasVolumes }}
            - {name: data, mountPath: /data}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              {{- range list (include "gridkv.secretName" .) .Values.tls.existingSecret .Values.auth.usersSecret | compact | uniq }}
              - secret: {name: {{ quote . }}}
              {{- end }}
        - name: run
          emptyDir: {medium: Memory}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if $hasVolumes }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.persistence.size }}}
  {{- end }}
