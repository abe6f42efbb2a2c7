# shellcheck shell=bash
# Runs the steps of a test script: for each name in STEPS, the function step_NAME. Sourced after common.sh and
# ensure.sh, never run.

# skip_part WHAT: the step goes on without something. The summary names it.
skip_part() { say "skipped: $*" | tee -a "${SKIPPED_PARTS:?run_steps sets it}"; }

# run_steps [STEP... | --list | --help]
run_steps() {
    local chosen=("${STEPS[@]}") step started code passed=0 failed=() skipped=() result part summary=()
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
        started=$SECONDS SKIPPED_PARTS=$TARGET/test-logs/$step.skipped
        : >"$SKIPPED_PARTS"
        # What a step installs or exports ends with its shell.
        choose_rust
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
            passed=$((passed + 1)) result=passed
        elif [ "$code" = "${SKIPPED:?common.sh sets it}" ]; then
            skipped+=("$step, $(tail -n 1 "$TARGET/test-logs/$step.log")") result=SKIPPED
        else
            failed+=("$step") result=FAILED
        fi
        while read -r part; do skipped+=("$step, $part"); done <"$SKIPPED_PARTS"
        printf '==== %s: %s in %d s\n' "$step" "$result" $((SECONDS - started))
        summary+=("$(printf '%-14s %-8s %5d s' "$step" "$result" $((SECONDS - started)))")
        # Nothing else can work without the tools.
        if [ "$step $result" = "tools FAILED" ]; then break; fi
    done

    printf '\n'
    printf '%s\n' "${summary[@]}" "$(printf '%-23s %5d s' all "$SECONDS")" ""
    [ ${#failed[@]} -eq 0 ] || printf 'failed: %s (see %s)\n' "${failed[*]}" "$TARGET/test-logs"
    [ ${#skipped[@]} -eq 0 ] || printf '%s\n' "${skipped[@]}"
    printf '%d passed, %d failed%s\n' "$passed" "${#failed[@]}" "${skipped:+, ${#skipped[@]} skipped}"
    [ ${#failed[@]} -eq 0 ]
}
