# shellcheck shell=bash
# Runs the stages of .ci/run and .ci/release, and reports every failure.
#
# A script defines a function `stage_NAME` for each stage, and calls `run_stages "$@"`. A stage ends at
# its first failed command, unless that runs under `check`. The other stages still run.

# The script sets these. `first` always runs. A whole run goes on with `alone`, and then with `stages`.
# An element of `stages` such as 'a b | c' runs a and then b, side by side with c. Meanwhile `beside`
# runs at a low priority, so that it gets the CPU time that `stages` leave.
first=()
alone=()
stages=()
beside=()

# records.sh replaces these, for a script that resumes.
begin_records() { :; }
is_recorded() { false; }
forget_pass() { :; }
record_pass() { :; }
report_records() { :; }

# Runs a command whose failure fails the stage, but does not end it.
check() {
    "$@" || echo "$*" >>"$reports/$stage.failed"
}

# Prints its input, and repeats it in the summary, below the stage's line.
add_to_summary() {
    sed 's/^/    /' | tee --append "$reports/$stage.summary"
}

# Copies a stage's output to a file. An interrupted stage can still write its last lines.
keep_output() {
    trap '' INT TERM
    exec tee "$reports/$1.output"
}

# Repeats how a stage's first tests have failed, since that is far from the end of a long log.
show_panics() {
    grep -a -m 30 -A 4 "^ *thread '.* panicked at " "$reports/$1.output" | cut -c 1-200 |
        sed 's/^/    | /' || true
}

run_stage() {
    local stage=$1 began=$SECONDS code outcome=passed
    printf '\n== %s\n' "$stage"
    forget_pass "$stage"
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
    [ $outcome = FAILED ] || record_pass "$stage"
    printf '== %s\n' "$(tr -s ' ' <"$reports/$stage.line")" >&3
}

is_selected() {
    [[ " ${selected[*]} " == *" $1 "* ]]
}

run_if_selected() {
    local stage
    for stage in "$@"; do
        if is_selected "$stage"; then
            run_stage "$stage"
        fi
    done
}

# usage: start_lane NICENESS [STAGE]...
# Runs stages in the background, and sets $lane to that job. Its output is kept until it ends.
start_lane() {
    # The job has its own process group, to be stopped whole.
    set -m
    (
        set +m
        [ "$1" -eq 0 ] || renice -n "$1" -p "$BASHPID" >/dev/null
        exec >"$reports/lane.$BASHPID" 2>&1
        run_if_selected "${@:2}"
    ) </dev/null &
    lane=$!
    set +m
    running_lanes[lane]=$lane
}

await_lane() {
    # The summary names a stage that has not ended.
    wait "$1" || true
    unset "running_lanes[$1]"
    cat "$reports/lane.$1"
}

# Runs an element of `stages`. The output of its first lane is shown as it comes.
run_side_by_side() {
    local lanes words names others=() lane
    IFS='|' read -ra lanes <<<"$1"
    for words in "${lanes[@]:1}"; do
        read -ra names <<<"$words"
        start_lane 0 "${names[@]}"
        others+=("$lane")
    done
    read -ra names <<<"${lanes[0]}"
    run_if_selected "${names[@]}"
    for lane in "${others[@]}"; do
        await_lane "$lane"
    done
}

run_schedule() {
    local element lane
    run_if_selected "${alone[@]}"
    start_lane 19 "${beside[@]}"
    for element in "${stages[@]}"; do
        run_side_by_side "$element"
    done
    await_lane "$lane"
}

# Prints each stage's outcome and time, and fails unless all have passed. It runs at the exit, so an
# interrupted run has its report too.
report_stages() {
    local code=$? stage lane failed=()
    trap '' INT TERM
    for lane in "${running_lanes[@]}"; do
        kill -- "-$lane" 2>/dev/null || true
        await_lane "$lane"
    done
    printf '\n== summary after %d s\n' "$SECONDS"
    for stage in "${known[@]}"; do
        is_selected "$stage" || continue
        if [ -e "$reports/$stage.line" ]; then
            cat "$reports/$stage.line"
        else
            printf '%-12s has not ended\n' "$stage"
        fi
        [ ! -e "$reports/$stage.summary" ] || cat "$reports/$stage.summary"
        if [ -e "$reports/$stage.failed" ]; then
            sed 's/^/    /' "$reports/$stage.failed"
            show_panics "$stage"
        fi
        if [ -e "$reports/$stage.failed" ] || [ ! -e "$reports/$stage.line" ]; then
            failed+=("$stage")
        fi
    done
    # A run of named stages answers only for those.
    report_records || ! $is_whole_run || code=1
    rm -rf "$reports"
    if [ ${#failed[@]} -gt 0 ]; then
        echo "to repeat what has failed: ${KVD_SEED:+KVD_SEED=$KVD_SEED }$0 ${failed[*]}" >&2
        exit 1
    fi
    exit "$code"
}

# Runs the stages that are named, one after the other. Without names, it runs all that are not
# recorded as passed.
run_stages() {
    local stage
    read -ra known <<<"${first[*]} ${alone[*]} ${stages[*]//|/ } ${beside[*]}"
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
    begin_records
    selected=("${first[@]}" "$@")
    is_whole_run=false
    if [ $# -eq 0 ]; then
        is_whole_run=true
        for stage in "${known[@]}"; do
            is_recorded "$stage" || selected+=("$stage")
        done
    fi
    reports=$(mktemp -d)
    running_lanes=()
    trap report_stages EXIT
    # Otherwise bash would go on after a command that handles Ctrl-C itself, as cargo-nextest does.
    trap 'exit 130' INT
    # A stage's outcome is shown at once, even if its output is kept for later.
    exec 3>&1
    run_if_selected "${first[@]}"
    if $is_whole_run; then
        run_schedule
    fi
    for stage in "$@"; do
        [[ " ${first[*]} " == *" $stage "* ]] || run_stage "$stage"
    done
}

script=$(realpath "$0")
