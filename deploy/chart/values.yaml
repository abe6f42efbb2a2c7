# docs/KUBERNETES.md explains the chart.

# The number of pods. Three survive one failure. With volumes, drain a pod before you lower it.
nodes: 3

image:
  # No image is published: name the registry to which you have pushed it.
  repository: localhost/gridkv
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The threads of each node. Request as many CPUs.
cores: 1
resources:
  requests: {cpu: 1}
  # The node derives `maxmemory` from this limit.
  limits: {memory: 1Gi}

# Further settings of docs/CONFIGURATION.md, such as `maxmemory_policy: allkeys-lfu`.
# For clients of Redis Cluster: `server_mode: auto`.
settings: {}

# How long a stopping pod waits while others need its copies. The grace period follows from it.
shutdownTimeoutSeconds: 60

# A volume for each pod. It cannot change after the install.
persistence:
  # true, false or auto. With auto, an upgrade keeps what the cluster has, and a new cluster gets volumes unless its
  # `settings` mean memory: such a backend, leaderless replication, or an allkeys policy.
  # Argo CD and `helm template` cannot see a cluster, so give them false for one that has no volumes.
  enabled: auto
  size: 8Gi
  # Empty: the default class.
  storageClass: ""

auth:
  # A Secret with the keys `password` and `cluster.secret`. Empty: the chart makes one at the install, and keeps it.
  # Argo CD and `helm template` need this, because they would make a new one each time.
  existingSecret: ""
  # The password of Redis clients in the chart's own Secret. Empty: a random one.
  password: ""
  # A Secret with the key `users.acl`: docs/USERS.md.
  usersSecret: ""

# TLS for clients. Traffic between nodes is always encrypted.
tls:
  # Whether clients without TLS are refused.
  required: false
  # A Secret with `tls.crt` and `tls.key`. Empty: each node makes a certificate from the cluster's secret.
  existingSecret: ""
  # Names for that certificate, besides those of the Services.
  names: []

# The Service for clients.
service:
  type: ClusterIP
  port: 7379
  annotations: {}

# Whether clients of Sentinel and of Redis Cluster are sent to the DNS names of the pods, instead of their addresses.
# A certificate from `tls.existingSecret` then needs *.NAME-nodes.NAMESPACE.svc.cluster.local.
advertiseHostnames: false

# Port 26379 of the pods and of both Services, for clients of Redis Sentinel. It names the pods themselves.
sentinel:
  enabled: false
  # Whether it answers without a login. Otherwise it needs the password of `auth`.
  anonymous: false

# A CronJob that runs `gridkv-node backup`: docs/BACKUPS.md.
backup:
  enabled: false
  # s3://BUCKET/PREFIX, or a folder in /backups.
  to: ""
  schedule: "17 * * * *"
  keep: 24
  keepDaily: 14
  # Monitoring calls an older backup overdue.
  alertAfter: 3h
  # A Secret whose keys are variables, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL.
  existingSecret: ""
  env: []
  # For a web identity. Empty: the default account.
  serviceAccountName: ""
  # A PersistentVolumeClaim, which is mounted at /backups.
  existingClaim: ""
  # A Secret whose key `ca.crt` has the CA of the nodes. With it the job uses TLS; `tls.required` needs it.
  caSecret: ""
  extraArgs: []
  resources:
    requests: {cpu: 500m, memory: 128Mi}
    limits: {memory: 512Mi}

# Lets one pod be evicted at a time.
podDisruptionBudget:
  enabled: true

# What happens to a pod that cannot be placed evenly: ScheduleAnyway or DoNotSchedule.
spread:
  zones: ScheduleAnyway
  machines: ScheduleAnyway

# These two need the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
  # With `tls.required`: whom to trust, such as `ca: {secret: {name: gridkv-tls, key: ca.crt}}`.
  tlsConfig: {}
prometheusRule:
  enabled: false
  labels: {}

# Both meet the Pod Security Standard "restricted".
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# For pods whose first address is IPv6.
ipv6: false
clusterDomain: cluster.local
fullnameOverride: ""

podLabels: {}
podAnnotations: {}
nodeSelector: {}
affinity: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
