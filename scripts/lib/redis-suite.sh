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
    "$program" --listen "127.0.0.1:$port" --http "127.0.0.1:$http" --peer-listen none \
        --cores "$(cores_up_to 2)" >"$log" 2>&1 &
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
