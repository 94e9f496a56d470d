# shellcheck shell=bash disable=SC2154 # stages.sh and tools.sh set these variables.
# Lets a script resume. Each stage that passes is recorded with a hash of its inputs, below the target
# folder. Source it after stages.sh and tools.sh, in the root of the repository.
#
# A stage's inputs are its function, the compiler, the caller's KVD_ and PROPTEST_ variables, and the
# files of the working tree. The seed is no input.

# The script sets these. The `optional` paths and variables are inputs only of the stages whose `inputs`
# name them. Every other file is an input of all stages, so that a new folder is not overlooked.
#
# Pages are inputs only of the stages that name `manual`. A stage that names HEAD also reads the
# committed files.
optional=()
declare -A inputs=()

records=$target/records
declare -A hashes_at_start=()

# Git's pathspecs are not used, because some versions match nothing if an exclusion is added.
list_files() {
    git -c core.quotePath=false ls-files --cached --others --exclude-standard | sort -u
}

# Prints the pages among the paths on its input, or with -v the other paths. A template is compiled in.
select_pages() {
    grep -P "$@" '^docs/|^(?!.*/template/).*\.md$' || true
}

# usage: select_below 1|0 PATH...
# Prints the paths on its input that are, or are not, one of these or below one of them.
select_below() {
    awk -v wanted="$1" -v roots="${*:2}" '
        BEGIN { count = split(roots, root, " ") }
        {
            found = 0
            for (n = 1; n <= count; n++) if (index($0 "/", root[n] "/") == 1) found = 1
            if (found == wanted) print
        }'
}

select_common() {
    select_pages -v | select_below 0 "${optional[@]}"
}

# Prints the mode and the contents' hash of each path on its input that exists.
describe_files() {
    local file files=()
    while IFS= read -r file; do
        [ ! -f "$file" ] || files+=("$file")
    done
    [ ${#files[@]} -gt 0 ] || return 0
    stat --format '%A %n' -- "${files[@]}"
    sha256sum -- "${files[@]}"
}

describe_inputs() {
    local word words
    declare -f "stage_$1"
    echo "$settings"
    list_files | select_common | describe_files
    read -ra words <<<"${inputs[$1]:-}"
    for word in "${words[@]}"; do
        case $word in
            manual) list_files | select_pages | describe_files ;;
            HEAD) git diff --name-only HEAD | select_common ;;
            KVD_*) echo "$word=${!word:-}" ;;
            *) list_files | select_pages -v | select_below 1 "$word" | describe_files ;;
        esac
    done
}

# A misspelt or moved path would leave a stage without that input.
check_input_paths() {
    local word words
    read -ra words <<<"${inputs[*]}"
    for word in "${words[@]}"; do
        if [[ $word != manual && $word != HEAD && $word != KVD_* && ! -e $word ]]; then
            echo "$0: the input $word does not exist" >&2
            exit 1
        fi
    done
}

# Prints the variables that change what every stage does.
common_variables() {
    local name
    for name in "${!KVD_@}" "${!PROPTEST_@}"; do
        [[ " KVD_SEED ${optional[*]} " == *" $name "* ]] || echo "$name=${!name}"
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
    local hold="echo locked && exec tail --pid=$$ --sleep-interval=0.1 --follow /dev/null >/dev/null"
    if ! read -r _ < <(exec flock --wait 2 "$records/lock" sh -c "$hold" 2>/dev/null); then
        echo "$0 is running already in this target folder" >&2
        exit 1
    fi
}

begin_records() {
    local stage
    # Without git every tree would have the same hash.
    git rev-parse --git-dir >/dev/null
    check_input_paths
    mkdir -p "$records"
    lock_records
    # The seed stays until every stage has passed, so that a second run cannot evade a failure.
    [ -s "$records/seed" ] || echo $((RANDOM * 1000)) >"$records/seed"
    [ -z "${KVD_SEED:-}" ] || echo "$KVD_SEED" >"$records/seed"
    KVD_SEED=$(cat "$records/seed")
    export KVD_SEED
    settings=$(rustc --version && common_variables)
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
