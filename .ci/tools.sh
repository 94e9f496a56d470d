# shellcheck shell=bash
# Installs the programs that the checks need. Source it in the root of the repository.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
tools=$target/tools
PATH=$tools/path:$PATH

# usage: install_debian_packages PROGRAM:PACKAGE...
# Installs each package whose program or file the machine lacks. An empty name is always lacking.
install_debian_packages() {
    local pair missing=() as_root=()
    for pair in "$@"; do
        case $pair in
            /*) [ -e "${pair%:*}" ] ;;
            *) command -v "${pair%:*}" >/dev/null ;;
        esac || missing+=("${pair#*:}")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    echo "installing ${missing[*]}"
    [ "$EUID" -eq 0 ] || as_root=(sudo)
    "${as_root[@]}" apt-get update -qq
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
}

# Installs the Debian packages that both .ci/run and .ci/release need.
install_test_programs() {
    local pairs=(
        make:make shellcheck:shellcheck redis-server:redis-server redis-benchmark:redis-tools
        sidekiq:ruby-sidekiq rubocop:rubocop luacheck:lua-check
        chromium:chromium openssl:openssl prometheus:prometheus ip:iproute2 strace:strace
        /usr/include/fuse3/fuse.h:libfuse3-dev mkfs.ext4:e2fsprogs
    )
    python3 -c 'import ensurepip, venv' 2>/dev/null || pairs+=(:python3-venv)
    command -v chromium >/dev/null || pairs+=(chromium:fonts-liberation)
    install_debian_packages "${pairs[@]}"
}

# usage: install_from_conda NAME PACKAGE=VERSION [PROGRAM]
# Puts one program of a conda-forge package on the PATH as NAME. The package's other programs might
# hide the machine's.
install_from_conda() {
    local name=$1 package=$2 program=${3:-$1}
    if ! command -v micromamba >/dev/null; then
        echo "$name ($package) is required, or micromamba to install it" >&2
        return 1
    fi
    micromamba create --yes --quiet --prefix "$tools/$name" --channel conda-forge "$package" || return
    mkdir -p "$tools/path"
    ln -sf "$tools/$name/bin/$program" "$tools/path/$name"
}

# Installs a program with install_from_conda, unless it is on the PATH.
require_from_conda() {
    command -v "$1" >/dev/null || install_from_conda "$@"
}

# Installs cargo-nextest, unless the machine has a version that tests/nextest.toml accepts.
require_nextest() {
    cargo nextest show-config version --config-file tests/nextest.toml >/dev/null 2>&1 ||
        install_from_conda cargo-nextest cargo-nextest=0.9.132
}
