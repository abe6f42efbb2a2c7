# shellcheck shell=bash
# Lints every file in the languages below that unlinted.txt does not name. It needs no git.
# Sourced after common.sh and ensure.sh, never run.

UNLINTED=scripts/lib/unlinted.txt
LINTED_LANGUAGES=(shell python javascript cpp go perl php ruby)

# language_of FILE: one of those languages or nothing, by the end of the name or else by the first line.
language_of() {
    local first=
    case ${1##*/} in
    *.sh | *.bash) say shell ;;
    *.py | *.pyi) say python ;;
    *.js | *.mjs | *.cjs) say javascript ;;
    *.cpp) say cpp ;;
    *.go) say go ;;
    *.pl) say perl ;;
    *.php) say php ;;
    *.rb) say ruby ;;
    *)
        IFS= read -r -n 100 first <"$1" || true
        if [[ $first =~ ^#!.*[/\ ](ba|da)?sh($|\ ) ]]; then
            say shell
        elif [[ $first =~ ^#!.*[/\ ]python ]]; then
            say python
        elif [[ $first =~ ^#!.*[/\ ]node($|\ ) ]]; then
            say javascript
        fi
        ;;
    esac
}

# The files of the project, each ended by a zero byte: no builds, no installed packages, no inputs of the fuzzer.
project_files() {
    find . -type d \( -name .git -o -name target -o -path "./${TARGET#"$ROOT"/}" -o -name .venv -o -name node_modules \
        -o -path ./tests/fuzz/corpus -o -path ./tests/fuzz/artifacts -o -path ./tests/fuzz/seeds \) -prune -o -type f -printf '%P\0' | sort -z
}

lint_shell() {
    need shellcheck "lints shell scripts" shellcheck
    shellcheck --external-sources --source-path=SCRIPTDIR -- "$@"
}

lint_python() {
    local file code=0
    ensure_python_client
    ensure_python_lints
    .venv/bin/ruff format --no-cache --check -- "$@" || code=1
    .venv/bin/ruff check --no-cache -- "$@" || code=1
    # One by one: mypy refuses two files of the same name.
    for file; do
        case ${file##*/} in
        test_*.py | *_test.py | conftest.py) ;;
        *) .venv/bin/mypy --strict --follow-imports silent --no-error-summary --cache-dir "$TARGET/mypy" -- "$file" || code=1 ;;
        esac
    done
    return "$code"
}

lint_javascript() {
    local code=0
    (ensure_eslint) || code=$?
    if [ "$code" = "$SKIPPED" ]; then skip_part "eslint, which needs Node.js $NODE_WANTED" && return; fi
    [ "$code" = 0 ] || return "$code"
    tests/eslint/node_modules/.bin/eslint --config tests/eslint/eslint.config.js --max-warnings 0 -- "$@"
}

lint_cpp() {
    need cppcheck "lints C++" cppcheck
    cppcheck --quiet --std=c++17 --enable=style --error-exitcode=1 "$@"
}

# All Go files are built in one module, a folder at a time.
lint_go() (
    local folder
    ensure_go_client
    go_environment
    [ -z "$("$(go env GOROOT)/bin/gofmt" -d "$@" 2>&1 | tee -a /dev/stderr)" ] || return
    cd tests/clients/go || return
    dirname -- "$@" | sort -u | while read -r folder; do go vet "$ROOT/$folder"/*.go || exit; done
)

lint_perl() {
    need perlcritic "lints Perl" libperl-critic-perl
    perlcritic --quiet --stern "$@"
}

lint_php() {
    need phpcs "lints PHP" php-codesniffer
    phpcs --standard=PSR12 "$@"
}

lint_ruby() {
    need rubocop "lints Ruby" rubocop
    rubocop --lint --cache false --disable-pending-cops --format quiet -- "$@"
}

# lint_crate FOLDER: one outside the workspace.
lint_crate() {
    ensure_rust_lints fmt
    ensure_rust_lints clippy
    cargo fmt --check --manifest-path "$1/Cargo.toml"
    cargo clippy --quiet --locked --manifest-path "$1/Cargo.toml" --target-dir "$TARGET/tools/linted" -- --deny warnings
}

# Each linter runs, even if an earlier one has found something.
lint_scripts() {
    local file language chosen failed=()
    local -A exempt=() languages=()
    while read -r file; do
        [ -f "$file" ] || die "$UNLINTED names $file, which is gone: remove the line"
        exempt[$file]=1
    done < <(grep -v '^#\|^$' "$UNLINTED")
    while IFS= read -r -d '' file; do
        [ -n "${exempt[$file]:-}" ] || languages[$file]=$(language_of "$file")
    done < <(project_files)

    for language in "${LINTED_LANGUAGES[@]}"; do
        chosen=()
        for file in "${!languages[@]}"; do
            if [ "${languages[$file]}" = "$language" ]; then chosen+=("$file"); fi
        done
        say "Files in $language: ${#chosen[@]}"
        if [ ${#chosen[@]} -gt 0 ]; then "lint_$language" "${chosen[@]}" || failed+=("$language"); fi
    done
    [ ${#failed[@]} -eq 0 ] || die "mend what the linters say above about: ${failed[*]}"
}
