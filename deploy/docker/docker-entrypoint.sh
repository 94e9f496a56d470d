#!/bin/sh
# The entry point of the image that replaces Redis's. It is also that image's redis-server and
# valkey-server, so that a server which a shell starts gives up root as well.
set -eu

# The user and group of the official images.
redis_id=999

warn() {
    echo "docker-entrypoint.sh: warning: $1" >&2
}

# Whether a command with this first word consists of the server's arguments.
is_server_argument() {
    case $1 in
        '' | -* | *.conf | *.toml) true ;;
        *) [ -f "$1" ] && [ ! -x "$1" ] && ! command -v "$1" >/dev/null ;;
    esac
}

# The server opens a pipe again if its configuration is `-` or `<(...)`.
hand_over_pipes() {
    for file in "/proc/$$/fd"/*; do
        if [ -p "$file" ]; then
            chown "$redis_id" "$file" 2>/dev/null || true
        fi
    done
}

run_kvd() {
    # As in Redis, `dir` is the working directory unless it is configured.
    export KVD_DEFAULT_DIRECTORY="${KVD_DEFAULT_DIRECTORY:-$PWD}"
    # Otherwise every member of a cluster would be called "data".
    export KVD_DEFAULT_NAME="${KVD_DEFAULT_NAME:-$(uname -n)}"
    if [ "$(id -u)" = 0 ] && [ -z "${SKIP_DROP_PRIVS:-}" ]; then
        if setpriv --reuid "$redis_id" --regid "$redis_id" --clear-groups true 2>/dev/null; then
            hand_over_pipes
            if [ "$PWD" != / ] && [ -z "${SKIP_FIX_PERMS:-}" ]; then
                # Only kvd knows which files of the working directory it uses. It gives those to the
                # user, and gives up root before it starts.
                export KVD_HAND_OVER_TO="$redis_id"
                exec kvd "$@"
            fi
            exec setpriv --reuid "$redis_id" --regid "$redis_id" --clear-groups kvd "$@"
        fi
        warn 'kvd runs as root, because the container may not change its user'
    fi
    exec kvd "$@"
}

case ${0##*/} in
    redis-server | valkey-server) run_kvd redis-server "$@" ;;
esac

# Under this name kvd has the defaults and the syntax of Redis.
mode=redis-server

case ${1:-} in
    redis-server | valkey-server | */redis-server | */valkey-server) shift ;;
    kvd | */kvd)
        shift
        # Otherwise it is a subcommand.
        is_server_argument "${1:-}" || run_kvd "$@"
        mode=--redis-defaults
        ;;
    *) is_server_argument "${1:-}" || exec "$@" ;;
esac

# Valkey's image adds these words, which may hold the password.
set -f
# shellcheck disable=SC2086
set -- "$@" ${VALKEY_EXTRA_FLAGS:-}
set +f
run_kvd "$mode" "$@"
