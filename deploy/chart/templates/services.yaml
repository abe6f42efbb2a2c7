apiVersion: v1
kind: Service
metadata:
  name: {{ include "gridkv.name" . }}
  {{- include "gridkv.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "gridkv.selector" . | nindent 4 }}
  ports:
    - {name: redis, port: {{ .Values.service.port }}, targetPort: redis}
    {{- if (.Values.sentinel).enabled }}
    - {name: sentinel, port: 26379, targetPort: sentinel}
    {{- end }}
---
# The seed of all nodes. HTTP is here, so that a load balancer for clients does not publish it.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "gridkv.name" . }}-nodes
  {{- include "gridkv.metadata" . | nindent 2 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  # No node is ready before it has found the others.
  publishNotReadyAddresses: true
  selector: {{- include "gridkv.selector" . | nindent 4 }}
  ports:
    - {name: redis, port: 7379, targetPort: redis}
    {{- if (.Values.sentinel).enabled }}
    - {name: sentinel, port: 26379, targetPort: sentinel}
    {{- end }}
    - {name: peers, port: 7380, targetPort: peers}
    - {name: gossip, port: 7380, targetPort: gossip, protocol: UDP}
    - {name: http, port: 9379, targetPort: http}
