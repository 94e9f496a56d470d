# shellcheck shell=bash
# What the parts of tests/images/run share.

# The check's scratch folder, and the parent of its containers' cgroups. tests/images/run sets
# and removes both.
export work cgroup

# Generous, because other checks keep the machine busy.
wait_seconds_max=90

fail() {
    echo "tests/images/run: $1" >&2
    exit 1
}

# usage: quietly COMMAND...
# Shows the command's output only if it fails, and then ends the check.
quietly() {
    "$@" >"$work/output" 2>&1 && return
    cat "$work/output" >&2
    fail "failed: $*"
}

# usage: wait_until CONDITION_IN_WORDS COMMAND...
wait_until() {
    local deadline=$((SECONDS + wait_seconds_max)) output
    until output=$("${@:2}" 2>&1); do
        [ "$SECONDS" -lt "$deadline" ] || fail "waited $wait_seconds_max s until $1: $output"
        sleep 0.2
    done
}

# Fails unless this network namespace has nothing but its loopback, and so no way out of the machine.
assert_isolated() {
    local routes links
    routes=$(ip -4 route show default table all && ip -6 route show default table all)
    [ -z "$routes" ] || fail "the network namespace has a default route: $routes"
    links=$(ip -brief link show up | cut -d' ' -f1)
    [ "$links" = lo ] || fail "the network namespace has other links than the loopback: $links"
}

# usage: base_of STAGE
# Prints the image that a stage of the Dockerfile starts from.
base_of() {
    sed -n "s/^FROM \(.*\) AS $1\$/\1/p" deploy/docker/Dockerfile | grep .
}
