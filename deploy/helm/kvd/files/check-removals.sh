#!/bin/sh
# Fails if an upgrade would delete a pod that is still a member of a shard.
#
# Arguments  the flags that log in
# SEED       a client address of shard0
# KEPT       the pods after the upgrade
# DEPLOYED   the pods before it; unset if there are none
set -euf

leaving=
for pod in ${DEPLOYED:-}; do
    case " $KEPT " in *" $pod "*) ;; *) leaving="$leaving $pod" ;; esac
done
# The cluster is not asked, so that an upgrade can repair one that is down.
[ -n "$leaving" ] || exit 0

# A fenced shard may have an outdated list.
if ! kvd status --addr="$SEED" "$@" >/dev/null ||
    ! shards=$(kvd shard list --json --addr="$SEED" "$@") ||
    echo "$shards" | grep -q '"fenced":"'; then
    echo "refused: shard0 cannot say whether these pods are still members:$leaving" >&2
    exit 1
fi
members=
for pod in $leaving; do
    # As a member's name, or as the start of its address.
    case $shards in *\""$pod"[\".]*) members="$members $pod" ;; esac
done
if [ -n "$members" ]; then
    echo "refused: the upgrade would delete these members:$members" >&2
    echo "first run 'kvd shard remove' for a shard, or 'kvd member remove' for a member" >&2
    exit 1
fi
