# shellcheck shell=bash
# Builds and runs the tests that are written in Rust, with cargo-nextest; .config/nextest.toml says how. Sourced after
# common.sh, ensure.sh and steps.sh, never run.
#
# A test is named as nextest does, by its program and its path in it: `gridkv-tests::standalone kept::a_kill`.

. "$ROOT/scripts/lib/needs.sh"

# The exit code of nextest if tests have failed.
TESTS_HAVE_FAILED=100

# filter_behind PATTERN: the list of tests that follows this line of .config/nextest.toml, as a filter.
filter_behind() {
    say "($(sed -n "/$1/"',/^"""$/{/^test(/p}' "$ROOT/.config/nextest.toml" | tr '\n' ' '))"
}

# shellcheck disable=SC2034 # The steps read it.
SLOW_TESTS=$(filter_behind '^\[profile.slow\]')

# CI builds once, so it needs no incremental build. Elsewhere the programs name no commit, so that a commit alone
# compiles nothing again.
fit_build() {
    if [ -n "${CI:-}" ]; then
        export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
    else
        export GRIDKV_COMMIT=${GRIDKV_COMMIT-}
    fi
}

# has_changed PATH...: whether one differs from the commit $TEST_BASE, by default the last one that is a day older than
# HEAD. Without such a commit, everything counts as changed.
has_changed() {
    local base=${TEST_BASE:-} newest
    if [ -z "$base" ]; then
        newest=$(git -C "$ROOT" log -1 --format=%ct 2>/dev/null) || return 0
        base=$(git -C "$ROOT" log -1 --format=%H --before="@$((newest - 24 * 60 * 60))")
    fi
    [ -z "$base" ] || ! git -C "$ROOT" diff --quiet "$base" -- "$@" 2>/dev/null
}

# build_node [CARGO_FLAGS...]: the node that tests start. The test among the targets gives it their features.
# shellcheck disable=SC2120 # Most callers need no more.
build_node() {
    "$CARGO" build --workspace --bin gridkv-node --test tidy "$@"
}

OPTIMISED_NODE=$TARGET/optimised/gridkv-node

# Builds OPTIMISED_NODE. It keeps its assertions, and needs a fraction of the other node's CPU time.
#
# That takes one CPU for minutes. So it has a folder of its own, whose lock hinders no other build. The folder links to
# the compiled crates: all that both nodes share are built before, and the others differ in their names.
build_optimised_node() {
    local folder=${OPTIMISED_NODE%/*} shared
    build_node --quiet
    mkdir -p "$folder/debug"
    for shared in .fingerprint build deps; do ln -sfn "../../debug/$shared" "$folder/debug/$shared"; done
    build_node --config .config/optimised.toml --target-dir "$folder"
    install "$folder/debug/gridkv-node" "$OPTIMISED_NODE"
}

# use_virtual_time: lets run_nextest run the group `virtual-time` in lockstep, if that works here.
use_virtual_time() {
    local program=$TARGET/debug/gridkv-lockstep said code=0
    build_node --quiet --bin gridkv-lockstep
    said=$("$program" --program "$GRIDKV_NODE" --seed 1 -- "$GRIDKV_NODE" --version) || code=$?
    case $code in
    0) export LOCKSTEP=$program ;;
    "$SKIPPED") skip_part "virtual time, so its tests run alone in real time (${said#skipped: })" ;;
    *) die "lockstep cannot run the node: $said" ;;
    esac
}

# report_times FILE: makes a table of the lines of run-test, with the most CPU time first, and prints its head.
report_times() {
    local table
    table=$(LC_ALL=C awk '$4 ~ /^(real|virtual)$/ { gsub(",", "."); printf "%8.2f %8.2f  %-7s  %s %s\n", $2 + $3, $1, $4, $5, $6 }' "$1" |
        LC_ALL=C sort -rn)
    printf '%8s %8s  %-7s  %s\n%s\n' "CPU time" duration clock test "$table" >"$1"
    head -n 6 "$1"
    say "The seconds of all tests are in $1."
}

nextest() {
    local executor=()
    ensure_nextest >/dev/null
    [ "$("$CARGO" --which)" = glommio ] || executor=(--no-default-features --features glommio-ng)
    cargo-nextest nextest "$1" "${executor[@]}" "${@:2}"
}

# filters_of TESTS: sets FILTERS to nextest's flags for these lines. One argument could not hold a thousand tests.
filters_of() {
    mapfile -t FILTERS < <(awk 'BEGIN { print "--filterset=none()" }
        NF { printf "--filterset=binary_id(=%s) & test(=%s)\n", $1, $2 }' <<<"$1")
}

# ignored_tests FLAGS...: a line for each, with its reason. Only the program itself gives the reason, when
# it is asked to run the test.
ignored_tests() {
    local tests programs program path names
    tests=$(list_tests "$@" --run-ignored only) || return
    [ -n "$tests" ] || return 0
    programs=$(list_tests "$@" --list-type binaries-only --verbose) || return
    for program in $(cut -d ' ' -f 1 <<<"$tests" | uniq); do
        mapfile -t names < <(sed -n "s|^$program ||p" <<<"$tests")
        path=$(sed -n "s|^$program \[bin: \(.*\)\] \[build platform.*|\1|p" <<<"$programs")
        "$path" --exact "${names[@]}" --format pretty --color never |
            sed -nE "s|^test ([^ ]+).* \.\.\. ignored(, )?|$program \1 |p" || return
    done
}

# list_tests FLAGS...: a line for each test that run_nextest runs with these flags.
list_tests() {
    nextest list --profile quick --ignore-default-filter --cargo-quiet --message-format oneline "$@"
}

# run_nextest FLAGS...: runs tests, and keeps the list of the failed ones for `scripts/test --failed`. With
# NEXTEST_PART=2/3 it runs the second third of them.
run_nextest() {
    set -- "$@" ${NEXTEST_PART:+--partition "hash:$NEXTEST_PART"}
    local report=$ROOT/target/nextest/quick/junit.xml code=0 config=.config/nextest.toml
    local -x TEST_TIMES=${STEP_FILES:?run_step sets it}.times
    rm -f "$report"
    : >"$TEST_TIMES"
    if [ -n "${LOCKSTEP:-}" ]; then
        sed '/# only in real time$/d' "$config" >"$TARGET/nextest.toml"
        config=$TARGET/nextest.toml
    fi
    nextest run --profile quick --ignore-default-filter --test-threads "${TEST_THREADS:-$((2 * $(nproc)))}" \
        --config-file "$config" --config 'target."cfg(unix)".runner = "scripts/lib/run-test"' "$@" || code=$?
    report_times "$TEST_TIMES"
    [ "$code" != 0 ] || [ -f "$report" ] || die "cargo-nextest has ended without its report, $report"
    if [ -n "${FAILED_TESTS:-}" ] && [ -f "$report" ]; then
        touch "$FAILED_TESTS"
        awk -F '"' 'FILENAME == ARGV[1] { failed[$0]; next }
            /^ *<testcase name=/ { test = $4 " " $2; delete failed[test] }
            /^ *<(failure|error)/ { failed[test] }
            END { for (test in failed) print test }' "$FAILED_TESTS" "$report" | sort -o "$FAILED_TESTS"
        # The list stands for the step. Not so if the run was cut short, which leaves tests without a result.
        if [ "$code" = "$TESTS_HAVE_FAILED" ] && [ -s "$FAILED_TESTS" ] &&
            [ "$(grep -c '^ *<testcase name=' "$report")" = "$(list_tests "$@" | wc -l)" ]; then
            return "$FAILED_AND_LISTED"
        fi
    fi
    return "$code"
}

# run_tests FILTER CARGO_FLAGS...: the tests of the filter that need nothing, and all whose needs can be met here.
# `default()` means the tests of the first tier. The filter AMONG, if it is set, limits both kinds.
run_tests() {
    local plain="($1) & (${AMONG:-all()})" ignored
    shift
    ignored=$(ignored_tests "$@" --filterset "${AMONG:-all()}")
    meet_needs "$ignored"
    filters_of "$ignored"
    plain="($plain)$(printf ' - (%s)' "${FILTERS[@]#--filterset=}")"
    filters_of "$READY"
    run_nextest "$@" --run-ignored all --filterset "$plain" "${FILTERS[@]}"
}

# run_tests_that_need NEED CARGO_FLAGS...
run_tests_that_need() {
    local ignored
    ignored=$(ignored_tests --workspace "${@:2}")
    IS_LONG_RUN=1 meet_needs "$(grep -F "$1" <<<"$ignored")"
    [ -n "$READY" ] || skip "no test that needs $1 can run here"
    filters_of "$READY"
    run_nextest --workspace "${@:2}" --run-ignored only "${FILTERS[@]}"
}
