# shellcheck shell=bash
# Runs the steps of a test script: for each name in STEPS, the function step_NAME. A step NAME.PART is that
# function with the argument PART. Sourced after common.sh and ensure.sh, never run.

# skip_part WHAT: the step goes on without something. The summary names it.
skip_part() { say "skipped: $*" | tee -a "${SKIPPED_PARTS:?run_steps sets it}"; }

# The steps of this script that have failed, or were asked for and have not ended, a line for each.
UNFINISHED_STEPS=$TARGET/test-logs/unfinished-steps-of-${0##*/}
# A step ends with this code if only tests have failed, and they are listed for --failed: it need not run again whole.
FAILED_AND_LISTED=78

# unfinished_steps: in the order of STEPS.
unfinished_steps() {
    [ ! -f "$UNFINISHED_STEPS" ] || printf '%s\n' "${STEPS[@]}" | grep -xFf "$UNFINISHED_STEPS" || true
}

is_step() { [[ $1 != *" "* && " ${STEPS[*]} " == *" $1 "* ]]; }

# run_steps [STEP... | --failed | --list | --help]
run_steps() {
    local chosen=("${STEPS[@]}") name step
    case "${1:-}" in
    --list)
        printf '%s\n' "${STEPS[@]}"
        exit 0
        ;;
    -h | --help)
        sed -n '2,/^set /s/^# \{0,1\}//p' "$ROOT/scripts/${0##*/}"
        exit 0
        ;;
    --failed) mapfile -t chosen < <(unfinished_steps) ;;
    "") ;;
    *)
        chosen=()
        for name; do
            [[ " ${STEPS[*]} ${STEPS[*]%%.*} " == *" $name "* && $name != *" "* ]] ||
                die "no step is called '$name'; there are: ${STEPS[*]}"
            for step in "${STEPS[@]}"; do
                if [[ $step == "$name" || $step == "$name".* ]]; then chosen+=("$step"); fi
            done
        done
        ;;
    esac
    run_each "${chosen[@]}"
}

# run_step STEP: prints its output, and leaves its exit code, its seconds and its CPU seconds in STEP.result.
run_step() {
    local files=$TARGET/test-logs/$1 code TIMEFORMAT='%0R %0U %0S' seconds user system
    # shellcheck disable=SC2034 # tests.sh reads it.
    STEP_FILES=$files SKIPPED_PARTS=$files.skipped
    : >"$SKIPPED_PARTS"
    # What a step installs or exports ends with its shell.
    choose_rust
    # In a shell of its own with -e: a step stops at its first failure, the run does not. (Not inside an `if`,
    # where bash would ignore -e.)
    set +e
    {
        time (
            set -e
            "step_${1%%.*}" "${1#*.}"
        ) 2>&1 </dev/null | tee "$files.log"
        code=${PIPESTATUS[0]}
    } 2>"$files.clock"
    set -e
    # A tool may end with the same codes, and mean something else.
    if [ "$code" = "${SKIPPED:?common.sh sets it}" ] && ! grep -q 'skipped: ' "$files.log"; then code=1; fi
    if [ "$code" = "$FAILED_AND_LISTED" ] && [ ! -s "${FAILED_TESTS:-}" ]; then code=1; fi
    read -r seconds user system < <(tail -n 1 "$files.clock")
    say "$code $seconds $((user + system))" >"$files.result"
}

# run_beside STEP OTHER...: runs the others one after another beside the step, whose output alone is printed.
run_beside() {
    local other
    # A pipeline, because Ctrl-C would not end a job in the background.
    for other in "${@:2}"; do IS_BESIDE=1 run_step "$other" >/dev/null; done | run_step "$1"
}

# If this step runs beside another, its rest gets only the CPU time that no other process wants.
yield_cpu() {
    local shell=$BASHPID
    [ -n "${IS_BESIDE:-}" ] || return 0
    chrt --idle --pid 0 "$shell" 2>/dev/null || renice -n 19 -p "$shell" >/dev/null || true
}

# run_each GROUP...: runs them, and prints the summary. A group is a step, or several with blanks, for run_beside.
run_each() {
    local group members step files code seconds cpu passed=0 failed=() skipped=() result part summary=()
    if [ $# = 0 ]; then say "Nothing is left to repeat." && return; fi
    mkdir -p "$TARGET/test-logs"
    tr ' ' '\n' <<<"$*" >>"$UNFINISHED_STEPS"
    for group; do
        read -r -a members <<<"$group"
        printf '\n==== %s\n' "${group/ /, and beside it: }"
        run_beside "${members[@]}"
        for step in "${members[@]}"; do
            files=$TARGET/test-logs/$step
            if [ "$step" != "${members[0]}" ]; then printf '\n==== %s\n' "$step" && cat "$files.log"; fi
            read -r code seconds cpu <"$files.result"
            rm "$files.result" "$files.clock"
            if [ "$code" = 0 ]; then
                passed=$((passed + 1)) result=passed
            elif [ "$code" = "$SKIPPED" ]; then
                skipped+=("$step, $(tail -n 1 "$files.log")") result=SKIPPED
            else
                failed+=("$step") result=FAILED
            fi
            if [ "$result" != FAILED ] || [ "$code" = "$FAILED_AND_LISTED" ]; then sed -i "/^$step\$/d" "$UNFINISHED_STEPS"; fi
            while read -r part; do skipped+=("$step, $part"); done <"$files.skipped"
            printf '==== %s: %s in %d s\n' "$step" "$result" "$seconds"
            summary+=("$(printf '%-22s %-8s %5d s %5d s of CPU time' "$step" "$result" "$seconds" "$cpu")")
        done
        # Later steps would fail for the same reason, or try an old program.
        if [[ " ${failed[*]} " =~ \ (tools|build|build-rest|optimise)\  ]]; then break; fi
    done

    # A service may keep only the end of a long output.
    for step in "${failed[@]}"; do
        if [ ${#summary[@]} -gt 1 ]; then
            printf '\n==== the end of %s\n' "$step" && tail -n 12 "$TARGET/test-logs/$step.log" | cut -c 1-300
        fi
    done
    printf '\n'
    printf '%s\n' "${summary[@]}" "$(printf '%-31s %5d s' all "$SECONDS")" ""
    [ ${#failed[@]} -eq 0 ] || printf 'failed: %s (see %s; --failed repeats it)\n' "${failed[*]}" "$TARGET/test-logs"
    [ ${#skipped[@]} -eq 0 ] || printf '%s\n' "${skipped[@]}"
    printf '%d passed, %d failed%s\n' "$passed" "${#failed[@]}" "${skipped:+, ${#skipped[@]} skipped}"
    [ ${#failed[@]} -eq 0 ]
}
