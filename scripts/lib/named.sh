# shellcheck shell=bash
# Finds the programs that have a test without building any, and builds and runs only those. Sourced after tests.sh,
# never run.

# Cargo chooses the features of each crate by the packages that a command names. With these it chooses as for the whole
# workspace, and so compiles nothing twice. tests/features checks that.
SAME_FEATURES=(--package gridkv-features --package gridkv-node --package gridkv-bench)
# For --failed: a line for each test, and for each name whose programs are not built yet.
FAILED_TESTS=$TARGET/test-logs/failed-tests
UNFINISHED_NAMES=$TARGET/test-logs/unfinished-names

# program_of FILE: nextest's name for the program that has the tests of this file.
program_of() {
    local first second third
    IFS=/ read -r first second third _ <<<"$1"
    case $1 in
    src/*) say gridkv ;;
    bin/src/*) say gridkv-node::bin/gridkv-node ;;
    bench/src/*) say gridkv-bench::bin/gridkv-bench ;;
    examples/shared/*) say gridkv-examples ;;
    examples/*/tests.rs) say "gridkv-examples::$second" ;;
    examples/*) say "gridkv-examples::example/${second%.rs}" ;;
    tests/library/*) say gridkv::library ;;
    tests/releases/*) say gridkv-releases::released_programs ;;
    tests/support/*) say gridkv-tests ;;
    tests/tidy/* | tests/features/*) say "gridkv-$second::$second" ;;
    tests/*) say "gridkv-tests::$second" ;;
    *) if [ "$second" = tests ]; then say "gridkv-$first::${third%.rs}"; else say "gridkv-$first"; fi ;;
    esac
}

# programs_with NAME: those with a test that may have this in its name: each word between `::` is in the path of its
# file, in a module of that file, or in the function's name. Macros make some modules and tests, so without such a test
# it is enough that a file of tests has the last word anywhere.
programs_with() {
    local files found file last=${1%::}
    mapfile -t files < <(grep -rlE --include '*.rs' --exclude-dir node_modules '#\[(tokio::)?test' \
        src engine net cluster lua judge simulator bin bench examples tests)
    found=$(awk -v name="$1" 'BEGIN { count = split(name, words, "::") }
        FNR == 1 { modules = FILENAME; sub(/^(tests\/[^\/]+|.*src)\//, "", modules) }
        $1 == "mod" && $3 == "{" { modules = modules " " $2 }
        /#\[(tokio::)?test/ { is_test = 1 }
        is_test && match($0, /fn [a-zA-Z0-9_]+/) {
            is_test = 0
            for (n = 1; n <= count; n++) {
                text = modules (n == count ? substr($0, RSTART + 2, RLENGTH - 2) : "")
                if (words[n] != "" && !index(text, words[n])) next
            }
            print FILENAME
        }' "${files[@]}" | uniq)
    [ -n "$found" ] || found=$(grep -lF -- "${last##*::}" "${files[@]}") || true
    for file in $found; do program_of "$file"; done | sort -u
}

# build_programs PROGRAM...: builds them, and the node if one may start it. Sets BUILT to cargo's flags for them.
build_programs() {
    local program name libraries=() others=() starts_nodes=
    for program; do
        name=${program#*::}
        case $program in
        *::*/*) others+=("--${name%/*}" "${name#*/}") ;;
        *::*) others+=(--test "$name") ;;
        *) libraries=(--lib) ;;
        esac
        case $program in gridkv-tests::* | gridkv::library) starts_nodes=1 ;; esac
        others+=(--package "${program%%::*}")
    done
    BUILT=("${SAME_FEATURES[@]}" "${libraries[@]}" "${others[@]}")
    [ -z "$starts_nodes" ] || build_node
    "$CARGO" test --no-run "${BUILT[@]}"
}

# run_named NAME...: the tests that have one of these in their names.
run_named() {
    local name found programs=() filter='none()'
    rm -f "$UNFINISHED_NAMES"
    for name; do
        found=
        [[ ! $name =~ ^[a-zA-Z0-9_]+(::[a-zA-Z0-9_]+)*(::)?$ ]] || found=$(programs_with "$name")
        [ -n "$found" ] ||
            die "no step is called '$name', and no test has that in its name; see scripts/test --help and --list"
        mapfile -t -O ${#programs[@]} programs <<<"$found"
        filter+=" | test(~$name)"
    done
    # From here on --failed repeats them, also if they do not compile.
    printf '%s\n' "$@" >"$UNFINISHED_NAMES"
    build_programs "${programs[@]}"
    found=$(list_tests "${BUILT[@]}" --run-ignored all --filterset "$filter")
    rm "$UNFINISHED_NAMES"
    for name; do
        cut -d ' ' -f 2 <<<"$found" | grep -F -- "$name" >/dev/null || die "no test has '$name' in its name"
    done
    printf '%s\n' "$found" >>"$FAILED_TESTS"
    run_listed "$found"
}

# Runs the tests that have failed, or were named and have no result.
run_failed() {
    local programs found gone
    [ -s "$FAILED_TESTS" ] || return 0
    mapfile -t programs < <(cut -d ' ' -f 1 "$FAILED_TESTS" | sort -u)
    build_programs "${programs[@]}"
    filters_of "$(cat "$FAILED_TESTS")"
    found=$(list_tests "${BUILT[@]}" --run-ignored all "${FILTERS[@]}")
    gone=$(grep -vxF -- "$found" "$FAILED_TESTS") || true
    [ -z "$gone" ] || skip_part "renamed or removed: ${gone//$'\n'/, }"
    forget_tests "$gone"
    run_listed "$found"
}

# forget_tests TESTS: --failed does not repeat these.
forget_tests() {
    { grep -vxF -- "$1" "$FAILED_TESTS" || true; } | sort -o "$FAILED_TESTS"
}

# run_listed TESTS: those that can run here. Their programs are built.
run_listed() {
    local ignored absent tests
    filters_of "$1"
    ignored=$(ignored_tests "${BUILT[@]}" "${FILTERS[@]}")
    meet_needs "$ignored"
    absent=$(cut -d ' ' -f 1,2 <<<"$ignored" | grep -vxF -- "$READY") || true
    forget_tests "$absent"
    tests=$(grep -vxF -- "$absent" <<<"$1") || skip "none of these tests can run here"
    filters_of "$tests"
    run_nextest "${BUILT[@]}" --run-ignored all "${FILTERS[@]}"
}
