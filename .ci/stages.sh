# shellcheck shell=bash
# Runs the stages of .ci/run and .ci/release, and reports every failure.
#
# A script defines a function `stage_NAME` for each stage, and calls `run_stages "$@"`. A stage ends at
# its first failed command, unless that runs under `check`. The other stages still run.

# The script sets these. `first` always runs. In a whole run, `beside` runs at a low priority while
# `stages` do, so that it gets the CPU time that they leave.
first=()
stages=()
beside=()

# Runs a command whose failure fails the stage, but does not end it.
check() {
    "$@" || echo "$*" >>"$reports/$stage.failed"
}

# Copies a stage's output to a file. An interrupted stage can still write its last lines.
keep_output() {
    trap '' INT TERM
    exec tee "$reports/$1.output"
}

# Repeats how a stage's first tests have failed, since that is far from the end of a long log.
show_panics() {
    grep -a -m 30 -A 4 "^thread '.* panicked at " "$reports/$1.output" | cut -c 1-200 |
        sed 's/^/    | /' || true
}

run_stage() {
    local stage=$1 began=$SECONDS code outcome=passed
    printf '\n== %s\n' "$stage"
    # A subshell in a condition would ignore `set -e`.
    set +e
    (
        set -e
        "stage_$stage"
    ) > >(keep_output "$stage") 2>&1
    code=$?
    set -e
    [ $code -eq 0 ] || echo "the stage ended with exit code $code" >>"$reports/$stage.failed"
    [ ! -e "$reports/$stage.failed" ] || outcome=FAILED
    printf '%-12s %-7s %5d s\n' "$stage" "$outcome" $((SECONDS - began)) >"$reports/$stage.line"
    printf '== %s\n' "$(tr -s ' ' <"$reports/$stage.line")" >&3
}

run_all_stages() {
    local stage
    # This job has its own process group, to be stopped whole.
    set -m
    (
        set +m
        renice -n 19 -p "$BASHPID" >/dev/null
        for stage in "${beside[@]}"; do
            run_stage "$stage"
        done
    ) </dev/null >"$reports/beside.log" 2>&1 &
    beside_job=$!
    set +m
    for stage in "${stages[@]}"; do
        run_stage "$stage"
    done
    wait "$beside_job"
    beside_job=''
}

# Prints each stage's outcome and time, and fails unless all have passed. It runs at the exit, so an
# interrupted run has its report too.
report_stages() {
    local code=$? stage failed=()
    trap '' INT TERM
    [ -z "$beside_job" ] || kill -- "-$beside_job" 2>/dev/null || true
    [ ! -e "$reports/beside.log" ] || cat "$reports/beside.log"
    printf '\n== summary after %d s\n' "$SECONDS"
    for stage in "${known[@]}"; do
        [[ " ${selected[*]} " == *" $stage "* ]] || continue
        if [ -e "$reports/$stage.line" ]; then
            cat "$reports/$stage.line"
        else
            printf '%-12s has not ended\n' "$stage"
        fi
        if [ -e "$reports/$stage.failed" ]; then
            sed 's/^/    /' "$reports/$stage.failed"
            show_panics "$stage"
        fi
        if [ -e "$reports/$stage.failed" ] || [ ! -e "$reports/$stage.line" ]; then
            failed+=("$stage")
        fi
    done
    rm -rf "$reports"
    if [ ${#failed[@]} -gt 0 ]; then
        echo "to repeat what has failed: ${KVD_SEED:+KVD_SEED=$KVD_SEED }$0 ${failed[*]}" >&2
        exit 1
    fi
    exit "$code"
}

# Runs the stages that are named, or else all of them.
run_stages() {
    local stage
    known=("${first[@]}" "${stages[@]}" "${beside[@]}")
    for stage in "$@"; do
        if [ "$stage" = -h ] || [ "$stage" = --help ]; then
            # The script's header is its help.
            sed -n '2,/^[^#]/s/^# \?//p' "$script"
            exit
        fi
        if [[ $stage == *' '* || " ${known[*]} " != *" $stage "* ]]; then
            echo "usage: $0 [STAGE]...; the stages are: ${known[*]}" >&2
            exit 2
        fi
    done
    selected=("${first[@]}" "${@:-${known[@]}}")
    reports=$(mktemp -d)
    beside_job=''
    trap report_stages EXIT
    # A stage's outcome is shown at once, even if its output is kept for later.
    exec 3>&1
    for stage in "${first[@]}"; do
        run_stage "$stage"
    done
    [ $# -gt 0 ] || run_all_stages
    for stage in "$@"; do
        [[ " ${first[*]} " == *" $stage "* ]] || run_stage "$stage"
    done
}

script=$(realpath "$0")
