# shellcheck shell=bash
# Builds and runs the tests that are written in Rust. Sourced after common.sh, ensure.sh and steps.sh, never run.
#
# A test that cannot run everywhere is marked `#[ignore = "needs A, B"]`, and fails if it runs without them. `provide`
# knows each such need. The test runs here if all its needs are met, and is otherwise named as skipped.

# The one compilation of all tests, and of the programs that they start. Without a test among its targets, cargo would
# choose other features for the same crates, and compile them again.
build_for_tests() {
    "$CARGO" build --workspace --bins --tests
}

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
    *) die "a test needs '$1', which \`provide\` in scripts/lib/tests.sh does not know" ;;
    esac
}

can_use_io_uring() {
    local log pid
    log=$(mktemp)
    "$GRIDKV_NODE" --io io_uring --cores 1 --listen 127.0.0.1:0 --http none --peer-listen none >"$log" 2>&1 &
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

# ignored_tests CARGO_FLAGS...: a line for each, with its name, a tab and its reason. The harness gives the reason only
# when it is asked to run the test.
ignored_tests() {
    local names
    mapfile -t names < <("$CARGO" test --workspace "$@" --quiet -- --list --ignored | sed -n 's/: test$//p')
    [ ${#names[@]} -gt 0 ] || return 0
    "$CARGO" test --workspace "$@" -- --exact "${names[@]}" --format pretty --color never 2>/dev/null |
        sed -nE 's/^test ([^ ]+).* \.\.\. ignored(, )?/\1\t/p'
}

# choose_tests CARGO_FLAGS...: provides what the ignored tests need. Sets LEFT_OUT to the flags of the harness that
# leave out those which cannot run, and reports them. ONLY_WITH limits that to the tests with one need.
choose_tests() {
    local ignored name reason needs need code said
    local -A lacks=() counts=()
    LEFT_OUT=() CHOSEN=()
    ignored=$(ignored_tests "$@")
    while IFS=$'\t' read -r -u 3 name reason; do
        [ -n "$name" ] || continue
        case $reason in
        "needs "*) IFS=, read -r -a needs <<<"${reason#needs}" ;;
        "no test: "*) LEFT_OUT+=(--skip "$name") && continue ;;
        *) die "no script runs $name: mark it with #[ignore = \"needs …\"]" ;;
        esac
        [[ -z ${ONLY_WITH:-} || $reason == *"$ONLY_WITH"* ]] || continue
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
                LEFT_OUT+=(--skip "$name")
                counts[$need]=$((${counts[$need]:-0} + 1))
                continue 2
            fi
        done
        CHOSEN+=("$name")
    done 3<<<"$ignored"
    for need in "${!counts[@]}"; do skip_part "${counts[$need]} of its tests, for want of ${lacks[$need]}"; done
}

# run_tests CARGO_FLAGS...: all tests of these targets that can run here. With more at a time than there are CPUs, a
# node may take a slow client of a test for one that has stalled.
run_tests() {
    choose_tests "$@"
    "$CARGO" test --workspace --no-fail-fast "$@" -- --include-ignored --exact "${LEFT_OUT[@]}" \
        --test-threads "${TEST_THREADS:-$(nproc)}"
}

# run_tests_that_need NEED CARGO_FLAGS...
run_tests_that_need() {
    ONLY_WITH=$1 IS_LONG_RUN=1 choose_tests "${@:2}"
    [ ${#CHOSEN[@]} -gt 0 ] || skip "no test that needs $1 can run here"
    "$CARGO" test --workspace --no-fail-fast "${@:2}" -- --ignored --exact "${CHOSEN[@]}"
}
