# shellcheck shell=bash
# Lints every shell, Python and JavaScript file of the tree that unlinted.txt does not name. It needs no git.
# Sourced after common.sh and ensure.sh, never run.

UNLINTED=scripts/lib/unlinted.txt

# language_of FILE: shell, python, javascript or nothing, by the end of the name or else by the first line.
language_of() {
    local first=
    case ${1##*/} in
    *.sh | *.bash) say shell ;;
    *.py | *.pyi) say python ;;
    *.js | *.mjs | *.cjs) say javascript ;;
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
        -o -path ./fuzz/corpus -o -path ./fuzz/artifacts -o -path ./fuzz/seeds \) -prune -o -type f -printf '%P\0' | sort -z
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
    ensure_eslint
    tests/eslint/node_modules/.bin/eslint --config tests/eslint/eslint.config.js --max-warnings 0 -- "$@"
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

    for language in shell python javascript; do
        chosen=()
        for file in "${!languages[@]}"; do
            if [ "${languages[$file]}" = "$language" ]; then chosen+=("$file"); fi
        done
        say "Files in $language: ${#chosen[@]}"
        if [ ${#chosen[@]} -gt 0 ]; then "lint_$language" "${chosen[@]}" || failed+=("$language"); fi
    done
    [ ${#failed[@]} -eq 0 ] || die "mend what the linters say above about: ${failed[*]}"
}
