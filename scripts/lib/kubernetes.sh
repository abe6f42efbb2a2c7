# shellcheck shell=bash
# A Kubernetes in podman's sandbox, which ends with it. Etcd, API server, controllers and scheduler are real;
# tests/kubernetes/kubelet.py runs the pods. Sourced after podman.sh, never run.

# eventually WHAT COMMAND...: until the command succeeds, unless a pod fails.
eventually() {
    local deadline=$((SECONDS + 300))
    until "${@:2}" >"$SANDBOX/said" 2>&1 || [ -e "$SANDBOX/faults" ]; do
        if [ "$SECONDS" -ge "$deadline" ]; then
            tail -n 5 "$SANDBOX"/*.log
            die "$1: not after 300 s: $(cat "$SANDBOX/said")"
        fi
        sleep 1
    done
    [ ! -e "$SANDBOX/faults" ] || die "$1: $(cat "$SANDBOX/faults")"
    say "  ok  $1"
}

# Five machines in three zones, five volumes, and the namespace `test`, which enforces Pod Security "restricted".
start_kubernetes() {
    local key=$SANDBOX/api.key certificate=$SANDBOX/api.crt machine
    unset "${!HELM_@}" "${!KUBE@}" "${!ETCD_@}"
    TOKEN=$(openssl rand -hex 16)
    export TOKEN KUBECONFIG=$SANDBOX/kubeconfig KUBECACHEDIR=$SANDBOX/cache HELM_{CACHE,CONFIG,DATA}_HOME="$SANDBOX/helm"
    say "$TOKEN,test,test,system:masters" >"$SANDBOX/tokens"
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1 \
        -keyout "$key" -out "$certificate" 2>/dev/null
    install -m 600 /dev/stdin "$KUBECONFIG" <<END
clusters: [{name: test, cluster: {server: "https://127.0.0.1:6443", certificate-authority: "$certificate"}}]
users: [{name: test, user: {token: "$TOKEN"}}]
contexts: [{name: test, context: {cluster: test, user: test, namespace: test}}]
current-context: test
END
    etcd --data-dir /run/etcd >"$SANDBOX/etcd.log" 2>&1 &
    kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 10.1.0.1 \
        --tls-cert-file "$certificate" --tls-private-key-file "$key" --token-auth-file "$SANDBOX/tokens" \
        --service-account-issuer test --service-account-key-file "$key" --service-account-signing-key-file "$key" \
        --service-cluster-ip-range 10.2.0.0/24 --disable-admission-plugins TaintNodesByCondition \
        --feature-gates PodTopologyLabelsAdmission=true >"$SANDBOX/api.log" 2>&1 &
    eventually "$(kube-apiserver --version) is ready" kubectl get --raw /readyz
    local client=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0)
    kube-scheduler "${client[@]}" >"$SANDBOX/scheduler.log" 2>&1 &
    kube-controller-manager "${client[@]}" --flex-volume-plugin-dir /run/plugins --controllers \
        statefulset,deployment,replicaset,disruption,endpointslice,serviceaccount,garbagecollector,persistentvolume-binder \
        >"$SANDBOX/controllers.log" 2>&1 &
    kubectl create namespace test >/dev/null
    kubectl label namespace test pod-security.kubernetes.io/{enforce,warn}=restricted >/dev/null
    for machine in a1 a2 a3 b1 c1; do
        cat <<END
---
apiVersion: v1
kind: Node
metadata: {name: $machine, labels: {kubernetes.io/hostname: $machine, topology.kubernetes.io/zone: zone-${machine:0:1}}}
status: {capacity: {cpu: 16, memory: 64Gi, pods: 20}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $machine}
spec: {capacity: {storage: 8Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /unused}}
END
    done | kubectl create -f - >/dev/null
    podman network create --subnet 10.1.0.0/24 pods >/dev/null
    # It keeps the network's name server running while there is no pod.
    run --detach --name anchor --network pods localhost/gridkv:"${VERSION:?}" --listen none --cores 1 >"$SANDBOX/said" 2>&1 ||
        skip "containers get no network here: $(tail -n 1 "$SANDBOX/said")"
    python3 -B tests/kubernetes/kubelet.py >"$SANDBOX/kubelet.log" 2>&1 &
}
