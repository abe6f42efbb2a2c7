# shellcheck shell=bash
# Runs the steps of a test script: for each name in STEPS, the function step_NAME. Sourced after common.sh, never run.

# run_steps [STEP... | --list | --help]
run_steps() {
    local chosen=("${STEPS[@]}") step started code passed=0 failed=() skipped=()
    case "${1:-}" in
    --list)
        printf '%s\n' "${STEPS[@]}"
        exit 0
        ;;
    -h | --help)
        sed -n '2,/^set /s/^# \{0,1\}//p' "${BASH_SOURCE[1]}"
        exit 0
        ;;
    "") ;;
    *)
        for step in "$@"; do
            [[ " ${STEPS[*]} " == *" $step "* ]] || die "no step is called '$step'; there are: ${STEPS[*]}"
        done
        chosen=("$@")
        ;;
    esac

    mkdir -p "$TARGET/test-logs"
    for step in "${chosen[@]}"; do
        started=$SECONDS
        printf '\n==== %s\n' "$step"
        # In a shell of its own with -e: a step stops at its first failure, the run does not. (Not inside an `if`,
        # where bash would ignore -e.)
        set +e
        (
            set -e
            "step_$step"
        ) 2>&1 </dev/null | tee "$TARGET/test-logs/$step.log"
        code=${PIPESTATUS[0]}
        set -e
        if [ "$code" = 0 ]; then
            passed=$((passed + 1))
            printf '==== %s: passed in %d s\n' "$step" $((SECONDS - started))
        elif [ "$code" = "${SKIPPED:?common.sh sets it}" ]; then
            skipped+=("$step, $(tail -n 1 "$TARGET/test-logs/$step.log")")
            printf '==== %s: SKIPPED\n' "$step"
        else
            failed+=("$step")
            printf '==== %s: FAILED after %d s\n' "$step" $((SECONDS - started))
            # Nothing else can work without the tools.
            if [ "$step" = tools ]; then break; fi
        fi
        # A toolchain that the first step installed is on the PATH only from here on.
        if [ -d "${CARGO_HOME:-$HOME/.cargo}/bin" ]; then PATH="${CARGO_HOME:-$HOME/.cargo}/bin:$PATH"; fi
    done

    printf '\n'
    [ ${#failed[@]} -eq 0 ] || printf 'failed: %s (see %s)\n' "${failed[*]}" "$TARGET/test-logs"
    [ ${#skipped[@]} -eq 0 ] || printf '%s\n' "${skipped[@]}"
    printf '%d passed, %d failed%s\n' "$passed" "${#failed[@]}" "${skipped:+, ${#skipped[@]} skipped}"
    [ ${#failed[@]} -eq 0 ]
}
