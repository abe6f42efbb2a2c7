# A Deployment whose pods embed the crate, and form one cluster in memory. The program is examples/kubernetes.rs;
# docs/KUBERNETES.md explains both. Put your image in, then:
#
#   gridkv-node secret | kubectl create secret generic visits --from-file=cluster.secret=/dev/stdin
#   kubectl apply -f deploy/embedded.yaml

apiVersion: apps/v1
kind: Deployment
metadata:
  name: visits
spec:
  replicas: 3
  # A new pod joins before an old one leaves. It is first ready when the cluster can bear that loss.
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: visits}
  template:
    metadata:
      labels: {app: visits}
    spec:
      automountServiceAccountToken: false
      # `close` hands the copies over, for `shutdown_timeout` at most: a minute.
      terminationGracePeriodSeconds: 75
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: visits}
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: visits
          image: localhost/visits:1
          # The program passes these to its Builder; the crate reads no variable.
          env:
            - {name: GRIDKV_SEED, value: "visits-nodes:7380"}
            # Keep it equal to `replicas`.
            - {name: GRIDKV_EXPECT_NODES, value: "3"}
            - {name: GRIDKV_SECRET_FILE, value: /secrets/cluster.secret}
          ports:
            - {name: web, containerPort: 8080}
            - {name: peers, containerPort: 7380}
            - {name: gossip, containerPort: 7380, protocol: UDP}
            - {name: http, containerPort: 9379}
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop: {sleep: {seconds: 5}}
          resources:
            requests: {cpu: 1}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secrets, mountPath: /secrets, readOnly: true}
      volumes:
        - name: secrets
          secret: {secretName: visits, defaultMode: 0440}
---
# The seed. No pod is ready before it has found the others.
apiVersion: v1
kind: Service
metadata:
  name: visits-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: visits}
  ports:
    - {name: peers, port: 7380}
    - {name: gossip, port: 7380, protocol: UDP}
    - {name: http, port: 9379}
---
apiVersion: v1
kind: Service
metadata:
  name: visits
spec:
  selector: {app: visits}
  ports:
    - {name: web, port: 80, targetPort: web}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: visits
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: visits}
