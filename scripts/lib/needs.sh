# shellcheck shell=bash
# What some tests need beyond Rust. Sourced after common.sh, ensure.sh and steps.sh, never run.
#
# A test that cannot run everywhere is marked `#[ignore = "needs A, B"]`, and fails if it runs without them. `provide`
# knows each such need. The test runs here if all its needs are met, and is otherwise named as skipped.

# provide NEED: installs it, or finds out that it is there, and sets the variables that tests read. Otherwise it skips.
provide() {
    case $1 in
    redis-cli | redis-benchmark) ensure_redis_tools ;;
    redis-server) ensure_redis_server ;;
    "Redis 7.0")
        ensure_redis_server
        [[ $(redis-server --version) == *v=7.0.* ]] || skip "the redis-server of this system has another version"
        ;;
    "Redis 8") ensure_redis_8 ;;
    Valkey) ensure_valkey ;;
    SeaweedFS) ensure_seaweedfs ;;
    "Python clients") ensure_python_client ;;
    "Node.js clients") ensure_node_client ;;
    go-redis) ensure_go_client ;;
    curl | openssl) need_or_skip "$1" "tests call it" "$1" ;;
    strace)
        need_or_skip strace "a test calls it" strace
        strace -o /dev/null true || skip "this system lets no process trace another"
        ;;
    root) [ "$(id -u)" = 0 ] || skip "this user is not root" ;;
    io_uring) can_use_io_uring || skip "a node cannot use io_uring here" ;;
    "Linux 6.15") version_at_least "$(uname -r)" 6.15 || skip "this kernel is $(uname -r)" ;;
    "the right to mount") can_mount || skip "this user may not mount a tmpfs" ;;
    "a control group") can_limit_memory || skip "this process cannot make a control group with a memory limit" ;;
    Prometheus)
        [ -n "${IS_LONG_RUN:-}" ] || skip "scripts/test-long dashboard runs it"
        ensure_promtool
        have prometheus || skip "promtool is here, but not the server prometheus"
        ;;
    "the programs of the releases") [ -n "${IS_LONG_RUN:-}" ] || skip "scripts/test-long upgrade builds them" ;;
    *) die "a test needs '$1', which \`provide\` in scripts/lib/needs.sh does not know" ;;
    esac
}

can_use_io_uring() {
    local log pid
    log=$(mktemp)
    "$GRIDKV_NODE" --io io_uring --cores 1 --listen 127.0.0.1:0 --http none --backend memory >"$log" 2>&1 &
    pid=$!
    until grep -q ready: "$log" || ! kill -0 "$pid" 2>/dev/null; do sleep 0.1; done
    rm "$log"
    kill "$pid" 2>/dev/null && wait "$pid"
}

can_mount() {
    local folder code=0
    folder=$(mktemp -d)
    { mount -t tmpfs tmpfs "$folder" && umount "$folder"; } 2>/dev/null || code=1
    rmdir "$folder"
    return "$code"
}

# In either version of control groups, below the group of this process.
can_limit_memory() {
    local group code=0
    group=$(sed -n 's|.*:memory:|/sys/fs/cgroup/memory|p' /proc/self/cgroup)
    group=${group:-$(sed -n 's|^0::|/sys/fs/cgroup|p' /proc/self/cgroup)}/gridkv-probe-$BASHPID
    mkdir "$group" 2>/dev/null || return 1
    [ -w "$group/memory.max" ] || [ -w "$group/memory.limit_in_bytes" ] || code=1
    rmdir "$group"
    return "$code"
}

# meet_needs TESTS: provides what these tests need. Each line has a test's program, its name, and the reason for which
# it is ignored. Sets READY to the lines of those that can run, and reports the others.
meet_needs() {
    local program name reason needs need code said
    local -A lacks=() counts=()
    READY=
    while read -r -u 3 program name reason; do
        [ -n "$name" ] || continue
        case $reason in
        "needs "*) IFS=, read -r -a needs <<<"${reason#needs}" ;;
        "no test: "*) continue ;;
        *) die "no script runs $name: mark it with #[ignore = \"needs …\"]" ;;
        esac
        for need in "${needs[@]# }"; do
            if [ -z "${lacks[$need]+known}" ]; then
                # First in a shell of its own, which a skip ends; then here, for its variables.
                set +e
                said=$(set -e && provide "$need" 2>&1)
                code=$?
                set -e
                case $code in
                0) lacks[$need]= && provide "$need" >/dev/null ;;
                "$SKIPPED") lacks[$need]="$need (${said##*skipped: })" ;;
                *) die "${said##*error: }" ;;
                esac
            fi
            if [ -n "${lacks[$need]}" ]; then
                say "test $name ... SKIPPED, needs ${lacks[$need]}"
                counts[$need]=$((${counts[$need]:-0} + 1))
                continue 2
            fi
        done
        READY+="$program $name"$'\n'
    done 3<<<"$1"
    for need in "${!counts[@]}"; do skip_part "${counts[$need]} of its tests, for want of ${lacks[$need]}"; done
}
