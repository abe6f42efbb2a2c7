# shellcheck shell=bash
# Finds the programs that have a test without building any, and builds and runs only those. Sourced after tests.sh,
# never run.

# Cargo chooses the features of each crate by the packages that a command names. With these it chooses as for the whole
# workspace, and so compiles nothing twice. tests/features checks that.
SAME_FEATURES=(--package gridkv-features --package gridkv-node --package gridkv-bench)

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

# build_programs PROGRAM...: builds them, and the node if one may start it. Sets TARGETS to cargo's flags for them.
build_programs() {
    local program target libraries=() others=() starts_nodes=
    for program; do
        target=${program#*::}
        case $program in
        *::*/*) others+=("--${target%/*}" "${target#*/}") ;;
        *::*) others+=(--test "$target") ;;
        *) libraries=(--lib) ;;
        esac
        case $program in gridkv-tests::* | gridkv::library) starts_nodes=1 ;; esac
        others+=(--package "${program%%::*}")
    done
    TARGETS=("${SAME_FEATURES[@]}" "${libraries[@]}" "${others[@]}")
    [ -z "$starts_nodes" ] || build_node
    "$CARGO" test --no-run "${TARGETS[@]}"
}

# run_named NAME...: the tests that have one of these in their names.
run_named() {
    local name found programs=() filter='none()'
    for name; do
        found=
        [[ ! $name =~ ^[a-zA-Z0-9_]+(::[a-zA-Z0-9_]+)*(::)?$ ]] || found=$(programs_with "$name")
        [ -n "$found" ] ||
            die "no step is called '$name', and no test has that in its name; see scripts/test --help and --list"
        mapfile -t -O ${#programs[@]} programs <<<"$found"
        filter+=" | test(~$name)"
    done
    run_programs "$filter" "${programs[@]}"
}

# run_listed TESTS: a line for each.
run_listed() {
    local programs
    mapfile -t programs < <(cut -d ' ' -f 1 <<<"$1" | sort -u)
    run_programs "$(filter_of "$1")" "${programs[@]}"
}

# run_programs FILTER PROGRAM...
run_programs() {
    build_programs "${@:2}"
    run_tests "$1" "$1" "${TARGETS[@]}"
}
