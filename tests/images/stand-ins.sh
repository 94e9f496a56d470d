# shellcheck shell=bash
# Stand-ins for the official images of Debian, Rust and Redis, made of the packages that the machine's
# apt can reach. A part of build-and-run, whose `isolated` and `build_offline` it uses.

# shellcheck source=tests/images/common.sh
source tests/images/common.sh

suite=bookworm
# What the stand-ins and kvd's Dockerfile install.
packages=(binutils ca-certificates redis-server redis-tools)

# usage: load_stand_ins DEBIAN_IMAGE RUST_IMAGE REDIS_IMAGE
# Gives podman images of these names, and sets `stand_ins` to their folder in the cache.
load_stand_ins() {
    local cache key lock
    cache=$(realpath -m "${CARGO_TARGET_DIR:-target}/images")
    key=$(echo "$@" | cat - "${BASH_SOURCE[0]}" tests/images/stand-ins/* | sha256sum | cut -c1-16)
    mkdir -p "$cache"
    exec {lock}>"$cache/lock"
    flock "$lock"
    if [ ! -d "$cache/$key" ]; then
        echo "making the stand-in bases"
        stand_ins=$cache/partial
        rm -rf "$stand_ins"
        mkdir "$stand_ins"
        make_stand_ins "$@"
        sync --file-system "$stand_ins"
        mv "$stand_ins" "$cache/$key"
    fi
    exec {lock}>&-
    stand_ins=$cache/$key
    quietly isolated podman load --input "$stand_ins/images.tar"
}

make_stand_ins() {
    local root=$work/debian mirror
    # shellcheck disable=SC2016 # It is apt's variable.
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    [ -n "$mirror" ] || fail "apt knows no Debian mirror; run apt-get update, or set KVD_REGISTRY"
    quietly debootstrap --variant=minbase "$suite" "$root" "$mirror"
    download_packages "$root"

    # The builds have no network, so apt reads a mounted folder.
    echo 'deb [trusted=yes] file:/packages ./' >"$root/etc/apt/sources.list"
    # As in the official image, no package may start its service.
    printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$root/usr/sbin/policy-rc.d"
    rm -rf "$root"/var/{cache/apt,lib/apt/lists}/* "$root"/usr/share/{doc,info,locale}/*
    tar -cf "$root.tar" -C "$root" .
    quietly isolated podman import \
        --change 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' \
        "$root.tar" "localhost/$1"

    local from_debian=(--build-arg "DEBIAN=$1" tests/images/stand-ins)
    quietly build_offline --target rust -t "$2" "${from_debian[@]}"
    quietly build_offline --target redis -t "$3" "${from_debian[@]}"
    quietly isolated podman save --multi-image-archive --output "$stand_ins/images.tar" "$@"
}

# usage: download_packages ROOT
# Makes an apt repository of `packages`, and of their dependencies that ROOT lacks.
download_packages() {
    local root=$1 file
    local apt=(apt-get -o "Dir::State=$root/var/lib/apt" -o "Dir::State::status=$root/var/lib/dpkg/status"
        -o "Dir::Cache=$root/var/cache/apt" -o "Dir::Etc::SourceList=$root/etc/apt/sources.list"
        -o Dir::Etc::SourceParts=/dev/null)
    rm "$root"/var/cache/apt/archives/*.deb
    quietly "${apt[@]}" update --error-on=any
    quietly "${apt[@]}" install --yes --download-only --no-install-recommends "${packages[@]}"
    mkdir "$stand_ins/packages"
    for file in "$root"/var/cache/apt/archives/*.deb; do
        cp "$file" "$stand_ins/packages"
        dpkg-deb --field "$file"
        printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' \
            "${file##*/}" "$(stat -c %s "$file")" "$(sha256sum <"$file" | cut -d' ' -f1)"
    done >"$stand_ins/packages/Packages"
}
