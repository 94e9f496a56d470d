# shellcheck shell=bash
# The settings of the builds that only check kvd. .ci/run and .ci/release share them, so that neither
# compiles again what the other has built. Source it after tools.sh.

# Much of the time goes into compiling. Nothing here is rebuilt, debugged or measured.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CFLAGS='-g0 -O1'
export CARGO_PROFILE_RELEASE_DEBUG=false CARGO_PROFILE_RELEASE_OPT_LEVEL=0

build_jemalloc() {
    cargo build --release --locked --package tikv-jemalloc-sys
}

# The other builds link the jemalloc of the release profile, instead of compiling it again.
share_jemalloc() {
    # shellcheck disable=SC2154 # tools.sh sets it.
    local built=("$target"/release/build/tikv-jemalloc-sys/*/out/lib/libjemalloc_pic.a)
    [ ! -f "${built[0]}" ] || export JEMALLOC_OVERRIDE=${built[0]}
}

# Runs a command without these settings, and with a target folder of its own.
optimised=(
    env -u CFLAGS -u JEMALLOC_OVERRIDE -u CARGO_PROFILE_RELEASE_DEBUG
    -u CARGO_PROFILE_RELEASE_OPT_LEVEL "CARGO_TARGET_DIR=$target/optimised"
)

# Builds kvd and the plugins as the harness of the tests does.
build_for_tests() {
    cargo build --locked --workspace --lib --bins --test template
}

# usage: use_build NAME [CARGO_OPTION]...
# Makes an optimised build the one that the tests run. It is copied, because the next one replaces it.
# A run copies it only once, because other stages may be using it.
use_build() {
    share_jemalloc
    export KVD_BUILT=$target/optimised/$1
    # shellcheck disable=SC2154 # stages.sh sets it.
    local copied=$reports/$1.copied
    {
        flock 9
        if [ ! -e "$copied" ]; then
            "${optimised[@]}" cargo build --release --locked "${@:2}"
            rm -rf "$KVD_BUILT"
            mkdir -p "$KVD_BUILT"
            cp "$target"/optimised/release/{kvd,libkvd_*.so} "$KVD_BUILT"
            touch "$copied"
        fi
    } 9>"$reports/builds.lock"
}

use_shipped_build() { use_build shipped; }
use_failpoints_build() { use_build failpoints --features kvd/failpoints; }

last_release() {
    tests/releases/build --list | tail -1
}

# Runs the benchmark with these arguments.
benchmark() {
    "${optimised[@]}" cargo run --release --locked --manifest-path bench/Cargo.toml \
        --target-dir "$target/benchmark" -- "$@"
}
