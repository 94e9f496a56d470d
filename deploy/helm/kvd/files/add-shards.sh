#!/bin/sh
# Adds the shards that are missing, and evens out the slots. It can be repeated at any point.
#
# Arguments  the flags that log in
# SEED       a client address of shard0
# SHARDS     a word for each further shard: its name and its members' addresses, joined by commas
# REBALANCE  a subcommand of `kvd shard` with its flags, or nothing
set -euf

# Repeats a command for some minutes, unless its flags are wrong. Even a refusal may pass, since pods
# start and restart meanwhile.
patiently() {
    attempts=0
    until "$@"; do
        code=$?
        attempts=$((attempts + 1))
        if [ "$code" -eq 2 ] || [ "$attempts" -eq 300 ]; then
            exit "$code"
        fi
        sleep 1
    done
}

patiently kvd status --addr="$SEED" "$@" >/dev/null
known=$(patiently kvd shard list --json --addr="$SEED" "$@")
for shard in ${SHARDS:?}; do
    name=${shard%%,*}
    case $known in *"\"$name\""*) continue ;; esac
    # A shard gets no slots before all its members have joined.
    for member in $(echo "${shard#*,}" | tr , ' '); do
        patiently kvd status --addr="$member" "$@" >/dev/null
    done
    patiently kvd shard add "$member" --name="$name" --yes --addr="$SEED" "$@"
done
if [ -n "$REBALANCE" ]; then
    # shellcheck disable=SC2086 # The schema allows no blank in any of its words.
    patiently kvd shard $REBALANCE --addr="$SEED" "$@"
fi
kvd shard list --addr="$SEED" "$@"
