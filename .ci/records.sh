# shellcheck shell=bash disable=SC2154 # stages.sh and tools.sh set these variables.
# Lets a script resume. Each stage that passes is recorded with a hash of its inputs, below the target
# folder. Source it after stages.sh and tools.sh, in the root of the repository.
#
# A stage's inputs are its function, the compiler, the caller's KVD_ and PROPTEST_ variables, and the
# files of the working tree. The seed is no input.

# The script sets these. The `optional` paths are inputs only of the stages whose `inputs` name them.
# Every other file is an input of all stages, so that a new folder is not overlooked.
optional=()
declare -A inputs=()

# Pages are inputs only of the stages whose `inputs` have the word `manual`. A stage with the word
# HEAD reads the committed files, and not only the working tree.
manual=(':(glob)**/*.md' docs)

records=$target/records
declare -A hashes_at_start=()

# Prints the mode and the contents' hash of each file that the pathspecs match.
describe_files() {
    local file files=()
    while IFS= read -rd '' file; do
        [ ! -f "$file" ] || files+=("$file")
    done < <(git ls-files -z --cached --others --exclude-standard -- "$@" | sort -zu)
    [ ${#files[@]} -gt 0 ] || return 0
    stat --format '%A %n' -- "${files[@]}"
    sha256sum -- "${files[@]}"
}

describe_inputs() {
    local word words
    local without_manual=(':(exclude,glob)**/*.md' ':(exclude)docs')
    local common=(. "${optional[@]/#/:(exclude)}" "${without_manual[@]}")
    declare -f "stage_$1"
    echo "$settings"
    describe_files "${common[@]}"
    read -ra words <<<"${inputs[$1]:-}"
    for word in "${words[@]}"; do
        case $word in
            manual) describe_files "${manual[@]}" ;;
            HEAD) git diff HEAD -- "${common[@]}" ;;
            *) describe_files "$word" "${without_manual[@]}" ;;
        esac
    done
}

hash_inputs() {
    describe_inputs "$1" | sha256sum | cut -c 1-32
}

record_of() {
    echo "$records/$1.${hashes_at_start[$1]}"
}

# Two runs would replace each other's builds. A process of its own holds the lock until this script
# ends, because a server that a stage leaves behind would inherit a descriptor.
lock_records() {
    local hold="echo locked && exec tail --pid=$$ --sleep-interval=0.1 --follow /dev/null"
    if ! read -r _ < <(exec flock --wait 2 "$records/lock" sh -c "$hold" 2>/dev/null); then
        echo "$0 is running already in this target folder" >&2
        exit 1
    fi
}

begin_records() {
    local stage
    # Without git every tree would have the same hash.
    git rev-parse --git-dir >/dev/null
    mkdir -p "$records"
    lock_records
    # The seed stays until every stage has passed, so that a second run cannot evade a failure.
    [ -s "$records/seed" ] || echo $((RANDOM * 1000)) >"$records/seed"
    [ -z "${KVD_SEED:-}" ] || echo "$KVD_SEED" >"$records/seed"
    KVD_SEED=$(cat "$records/seed")
    export KVD_SEED
    settings=$(rustc --version && env | sed -nE '/^KVD_SEED=/d; /^(KVD|PROPTEST)_/p' | sort)
    for stage in "${known[@]}"; do
        hashes_at_start[$stage]=$(hash_inputs "$stage")
    done
}

is_recorded() {
    [ -e "$(record_of "$1")" ]
}

forget_pass() {
    rm -f "$(record_of "$1")"
}

record_pass() {
    local record
    # If a file has changed meanwhile, it is not known which version has passed.
    [ "$(hash_inputs "$1")" = "${hashes_at_start[$1]}" ] || return 0
    record=$(record_of "$1")
    echo "$(cat "$reports/$1.line")  on $(date '+%F %R'), KVD_SEED=$KVD_SEED" >"$record.partial"
    [ ! -e "$reports/$1.summary" ] || cat "$reports/$1.summary" >>"$record.partial"
    mv "$record.partial" "$record"
}

# Prints the earlier passes that still count. It fails unless every stage has passed on the tree as it
# is now.
report_records() {
    local stage record missing=()
    for stage in "${known[@]}"; do
        # These install programs, and run every time.
        if [[ " ${first[*]} " == *" $stage "* && ! -e $reports/$stage.failed ]]; then
            continue
        fi
        record=$records/$stage.$(hash_inputs "$stage")
        if [ ! -e "$record" ]; then
            missing+=("$stage")
        elif ! is_selected "$stage"; then
            cat "$record"
        fi
    done
    if [ ${#missing[@]} -gt 0 ]; then
        echo "not passed on this tree: ${missing[*]}"
        return 1
    fi
    rm -f "$records/seed"
    echo "every stage has passed on this tree"
}
