# shellcheck shell=bash
# Lints the workflows in .github. Sourced after common.sh and ensure.sh, never run.

# Debian 12 has no actionlint, so this takes the build of conda-forge, or skips the step.
ensure_actionlint() {
    local own=$TARGET/tools/actionlint by_hand="put actionlint 1.7 on the PATH"
    PATH="$PATH:$own/bin"
    if have actionlint; then
        say "  have      actionlint"
        return
    fi
    have micromamba || skip "there is no actionlint, and no micromamba to fetch it; $by_hand"
    rm -rf "$own"
    micromamba create --yes --quiet --prefix "$own" --channel conda-forge actionlint=1.7 ||
        skip "micromamba could not fetch actionlint from conda-forge; $by_hand"
    say "  installed actionlint, in target/tools"
}

# The files are named, because actionlint finds them by itself only in a clone.
lint_workflows() {
    ensure_actionlint
    need shellcheck "actionlint checks the commands of a workflow with it" shellcheck
    actionlint .github/workflows/*.yml
}
