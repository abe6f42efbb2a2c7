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
    tests/judge/* | tests/lockstep/* | tests/simulator/*) say "gridkv-$second" ;;
    tests/tidy/* | tests/features/*) say "gridkv-$second::$second" ;;
    tests/*) say "gridkv-tests::$second" ;;
    engine/lua/* | engine/search/*) program_of "${1#engine/}" ;;
    *) if [ "$second" = tests ]; then say "gridkv-$first::${third%.rs}"; else say "gridkv-$first"; fi ;;
    esac
}

test_files() {
    grep -rlE --include '*.rs' --exclude-dir node_modules --exclude-dir fuzz '#\[(tokio::)?test' \
        src engine net cluster bin bench examples tests
}

# programs_with NAME: those with a test that may have this in its name: each word between `::` is in the path of its
# file, in a module of that file or around it, or in the function's name. Macros make some modules and tests, so without
# such a test it is enough that the code of a file of tests has each word that its path lacks.
programs_with() {
    local files file
    mapfile -t files < <(test_files)
    awk -v name="$1" 'BEGIN { count = split(name, words, "::") }
        # The main.rs of a test program may put files into further modules.
        FILENAME ~ /^tests\/[^\/]+\/main\.rs$/ && !is_second_pass {
            split(FILENAME, path, "/")
            if (/^mod .* \{$/) outer = $2
            if (/^ +mod .*;$/) around[path[2] "/" substr($2, 1, length($2) - 1)] = \
                around[path[2] "/" substr($2, 1, length($2) - 1)] " " outer
            next
        }
        FNR == 1 {
            modules = FILENAME
            sub(/^(tests\/[^\/]+|.*src)\//, "", modules)
            split(FILENAME, path, /[\/.]/)
            modules = modules around[path[2] "/" path[3]]
            for (n = 1; n <= count; n++) has[n] = words[n] == "" || index(modules, words[n])
        }
        /^ *(pub(\([a-z]+\))? )?mod [a-z0-9_]+ \{/ { modules = modules " " $(NF - 1) }
        /#\[(tokio::)?test/ { is_test = 1 }
        !/^ *(\/\/|#!?\[)/ {
            all = 1
            for (n = 1; n <= count; n++) {
                if (!has[n] && index($0, words[n])) has[n] = $0 ~ "(^|[^a-zA-Z0-9_])" words[n] "($|[^a-zA-Z0-9_])"
                all = all && has[n]
            }
            if (all) guessed[FILENAME]
        }
        is_test && match($0, /fn [a-zA-Z0-9_]+/) {
            is_test = 0
            for (n = 1; n <= count; n++) {
                text = modules (n == count ? substr($0, RSTART + 2, RLENGTH - 2) : "")
                if (words[n] != "" && !index(text, words[n])) next
            }
            if (!(FILENAME in found)) print FILENAME
            found[FILENAME] = is_found = 1
        }
        END { if (!is_found) for (file in guessed) print file }' tests/*/main.rs is_second_pass=1 "${files[@]}" |
        while read -r file; do program_of "$file"; done | sort -u
}

# remember_names NAME...: --failed repeats them until their tests are listed, also if those do not compile. It refuses
# what no test can be called.
remember_names() {
    local name
    for name; do
        [[ $name =~ ^[a-zA-Z0-9_]+(::[a-zA-Z0-9_]+)*(::)?$ && -n $(programs_with "$name") ]] ||
            die "no step is called '$name', and no test has that in its name; see scripts/test --help and --list"
    done
    mkdir -p "$TARGET/test-logs"
    printf '%s\n' "$@" >>"$UNFINISHED_NAMES"
}

# forget_lines FILE LINES: --failed does not repeat these.
forget_lines() {
    [ ! -f "$1" ] || { grep -vxF -- "$2" "$1" || true; } | sort -u -o "$1"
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
    if [ -n "$starts_nodes" ]; then
        build_node
        use_virtual_time
    fi
    "$CARGO" test --no-run "${BUILT[@]}"
}

# run_named NAME...: the tests that have one of these in their names. Call remember_names first.
run_named() {
    local name found='' programs filter='none()'
    mapfile -t programs < <(for name; do programs_with "$name"; done | sort -u)
    for name; do filter+=" | test(~$name)"; done
    if [ ${#programs[@]} -gt 0 ]; then
        build_programs "${programs[@]}"
        found=$(list_tests "${BUILT[@]}" --run-ignored all --filterset "$filter")
    fi
    [ -z "$found" ] || printf '%s\n' "$found" >>"$FAILED_TESTS"
    forget_lines "$UNFINISHED_NAMES" "$(printf '%s\n' "$@")"
    for name; do
        cut -d ' ' -f 2 <<<"$found" | grep -F -- "$name" >/dev/null || die "no test has '$name' in its name"
    done
    run_listed "$found"
}

# Runs the tests that have failed, or were named and have no result.
run_failed() {
    local programs found='' gone
    [ -s "$FAILED_TESTS" ] || return 0
    mapfile -t programs < <(test_files | while read -r file; do program_of "$file"; done | sort -u |
        grep -xFf <(cut -d ' ' -f 1 "$FAILED_TESTS"))
    if [ ${#programs[@]} -gt 0 ]; then
        build_programs "${programs[@]}"
        filters_of "$(awk 'FILENAME == ARGV[1] { known[$0]; next } NF == 2 && $1 in known' \
            <(printf '%s\n' "${programs[@]}") "$FAILED_TESTS")"
        found=$(list_tests "${BUILT[@]}" --run-ignored all "${FILTERS[@]}")
    fi
    gone=$(grep -vxF -- "$found" "$FAILED_TESTS") || true
    [ -z "$gone" ] || skip_part "renamed or removed: ${gone//$'\n'/, }"
    forget_lines "$FAILED_TESTS" "$gone"
    run_listed "$found"
}

# run_listed TESTS: those that can run here. Their programs are built.
run_listed() {
    local ignored absent tests
    [ -n "$1" ] || skip "none of these tests exists any more"
    filters_of "$1"
    ignored=$(ignored_tests "${BUILT[@]}" "${FILTERS[@]}")
    meet_needs "$ignored"
    absent=$(cut -d ' ' -f 1,2 <<<"$ignored" | grep -vxF -- "$READY") || true
    forget_lines "$FAILED_TESTS" "$absent"
    tests=$(grep -vxF -- "$absent" <<<"$1") || skip "none of these tests can run here"
    filters_of "$tests"
    run_nextest "${BUILT[@]}" --run-ignored all "${FILTERS[@]}"
}
