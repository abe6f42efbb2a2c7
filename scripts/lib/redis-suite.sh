# shellcheck shell=bash
# Runs Redis's own test-suite against a node. Sourced after common.sh and ensure.sh, never run.

# test_redis_suite PROGRAM FLAGS...: those of run.py. The node has two cores, if there are two.
test_redis_suite() {
    local program=$1 port http log=$TARGET/test-logs/redis-suite-node.log code=0
    shift
    ensure_python_client
    ensure_redis_suite
    port=$(free_port)
    http=$(free_port "$port")
    # The suite has transactions with DEBUG, CONFIG SET and CLIENT PAUSE, which run only in parts.
    "$program" --listen "127.0.0.1:$port" --http "127.0.0.1:$http" --peer-listen none --backend memory \
        --refuse-parts=no --cores "$(cores_up_to 2)" >"$log" 2>&1 &
    # Not local: the trap runs when the function is over.
    pid=$!
    trap 'kill "$pid" 2>/dev/null || true' EXIT
    wait_for_node "$pid" "$http" 30 "$log"
    "$ROOT/.venv/bin/python" "$ROOT/tests/redis-suite/run.py" --port "$port" "$@" || code=$?
    if ! kill -0 "$pid" 2>/dev/null; then
        say "the node did not survive; the end of its log:"
        tail -n 20 "$log"
        return 1
    fi
    kill "$pid"
    wait "$pid" || { say "the node ended with $?, not 0"; return 1; }
    return "$code"
}

# test_redis_suite_on_cluster PROGRAM FLAGS...: the same through one of three nodes.
test_redis_suite_on_cluster() {
    local program=$1 n port=0 http=0 peer=0 seeds=() log
    shift
    ensure_python_client
    ensure_redis_suite
    # Not local: the trap runs when the function is over.
    pids=()
    trap 'kill -KILL "${pids[@]}" 2>/dev/null || true' EXIT
    for n in 1 2 3; do
        port=$(free_port "$peer")
        http=$(free_port "$port")
        peer=$(free_port "$http")
        log=$TARGET/test-logs/redis-suite-node-$n.log
        "$program" --listen "127.0.0.1:$port" --http "127.0.0.1:$http" --peer-listen "127.0.0.1:$peer" "${seeds[@]}" \
            --backend memory --insecure --refuse-parts=no --cores "$(cores_up_to 2)" >"$log" 2>&1 &
        pids+=($!)
        wait_for_node $! "$http" 30 "$log"
        seeds=(--seed "127.0.0.1:$peer")
    done
    until http_ok "$http" /safe-to-restart; do
        kill -0 "${pids[@]}" || die "a node has ended; see $log"
        sleep 0.2
    done
    "$ROOT/.venv/bin/python" "$ROOT/tests/redis-suite/run.py" --port "$port" "$@"
    for n in "${pids[@]}"; do kill -0 "$n" || die "a node did not survive; see $log"; done
}
