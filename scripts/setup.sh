#!/usr/bin/env bash
# Installs what the build needs, if it is missing, and defines `need` and similar functions for
# scripts that need more. The other scripts source this file. Debian packages are installed only
# for root; other users are told which package is missing.
set -euo pipefail

# Exported, because `set_up` of scripts/lib.sh changes the home directory.
export TOOLS_CACHE=${TOOLS_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/dfs-tools}
export CARGO_HOME=${CARGO_HOME:-$HOME/.cargo} RUSTUP_HOME=${RUSTUP_HOME:-$HOME/.rustup}
# Huge pages make rustc about 6 % faster. The allocator of dfs does not read this variable.
export MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always}

# install_package PACKAGE PURPOSE: installs the Debian package, or fails.
install_package() {
    if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
        echo "setup: installing $1 (for $2)"
        # apt fails instead of waiting while another test installs a package.
        local apt_get=(flock --close /var/lib/apt apt-get -qq)
        if [ -z "${dfs_apt_updated:-}" ]; then "${apt_get[@]}" update; dfs_apt_updated=1; fi
        DEBIAN_FRONTEND=noninteractive "${apt_get[@]}" install -y --no-install-recommends "$1" >/dev/null
    else
        echo "setup: install the package $1 (for $2)" >&2
        return 1
    fi
}

# need COMMAND PACKAGE: installs the Debian package unless the command exists.
need() { command -v "$1" >/dev/null || install_package "$2" "$1"; }

# want COMMAND PACKAGE: like `need`, for a program without which some checks are skipped.
want() { need "$@" || true; }

# install_once NAME FUNCTION ARGUMENT...: sets $prefix to a directory in the user's cache that is
# named after the arguments, and puts its bin/ on the PATH. Calls the function with the arguments
# unless an earlier run has completed it.
install_once() {
    prefix=$TOOLS_CACHE/$1-$(sha256sum <<<"${*:3}" | cut -c 1-12)
    mkdir -p "$TOOLS_CACHE"
    {
        flock 9
        if [ ! -e "$prefix/complete" ]; then
            echo "setup: installing into $prefix"
            rm -rf "$prefix"
            # Package managers read their settings from the real home directory.
            HOME=${USER_HOME:-$HOME} "${@:2}"
            touch "$prefix/complete"
        fi
    } 9>"$prefix.lock"
    PATH=$prefix/bin:$PATH
}

install_conda() {
    if ! command -v micromamba >/dev/null; then
        echo "setup: install micromamba (for $*)" >&2
        return 1
    fi
    micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "$@"
}

# need_conda PACKAGE=VERSION...: installs programs from conda-forge.
need_conda() { install_once "${1%=*}" install_conda "$@"; }

install_crate() { cargo install --quiet --locked --root "$prefix" "$@"; }

# need_crate NAME@VERSION [CARGO-FLAG...]: builds a program from its crate.
need_crate() { install_once "${1%@*}" install_crate "$@"; }

install_cargo_tool() { install_conda "$1=$2" 2>/dev/null || install_crate --debug "$1@$2"; }

# need_cargo_tool NAME VERSION: installs a cargo subcommand unless it exists. Takes the conda-forge
# build if micromamba is there; building from source takes several minutes.
need_cargo_tool() { command -v "$1" >/dev/null || install_once "$1" install_cargo_tool "$@"; }

need_nextest() { need_cargo_tool cargo-nextest 0.9.132; }

need_mdbook() { need_cargo_tool mdbook 0.5.2; }

need_pip() {
    need python3 python3
    python3 -c 'import pip' 2>/dev/null || install_package python3-pip pip
}

install_python() {
    # An environment from an earlier call has no pip, so use the Python that it was made from.
    local PATH=$PATH
    python3 -c 'import pip' 2>/dev/null || PATH=$(python3 -c 'import sys; print(sys.base_prefix)')/bin:$PATH
    need_pip
    python3 -m venv --without-pip "$prefix"
    python3 -m pip --python "$prefix/bin/python3" install --quiet --no-compile \
        --disable-pip-version-check --requirement /dev/stdin <<<"$1"
}

# need_python GROUP...: makes `python3` a virtual environment with these dependency groups of
# tests/e2e/pyproject.toml.
need_python() {
    local requirements
    need python3 python3
    requirements=$(python3 -c '
import sys, tomllib
groups = tomllib.load(sys.stdin.buffer)["dependency-groups"]
print(f"# {sys.base_prefix} {sys.hexversion}")
for name in sys.argv[1:]:
    print(*groups[name], sep="\n")' "$@" <tests/e2e/pyproject.toml)
    install_once python install_python "$requirements"
}

# need_e2e_tools [GROUP...]: installs what the quick end-to-end tests need, and further groups.
need_e2e_tools() {
    need curl curl
    need git git
    need openssl openssl
    need rsync rsync
    need setfacl acl
    want fusermount3 fuse3
    need_python base backup console lint "$@"
}

want_browser() { want "${CHROMIUM:-chromium}" chromium; }

install_npm() { npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$prefix" "$@"; }

# is_at_least MINIMUM VERSION: compares two version numbers.
is_at_least() { printf '%s\n' "$1" "$2" | sort -CV; }

# Takes Node.js and npm from conda-forge unless they are installed and new enough. Debian's are too old.
need_node() {
    local major=26
    if hash node npm 2>/dev/null && is_at_least $major "$(node --print process.versions.node)"; then return; fi
    if ! command -v micromamba >/dev/null; then
        echo "setup: install Node.js $major or newer with npm (https://nodejs.org), or micromamba" >&2
        return 1
    fi
    need_conda nodejs=$major
}

# An OpenID Connect provider, for the tests of signing in.
need_oidc_provider() {
    need_node
    install_once oidc-provider install_npm oidc-provider@9.17.0
    export OIDC_MODULES=$prefix/node_modules
}

# Unpacks the Debian package, because installing it would also start a server.
install_prometheus() {
    [ "$EUID" != 0 ] || apt-get update -qq
    mkdir "$prefix"
    (cd "$prefix" && apt-get download -qq prometheus && dpkg --extract prometheus_*.deb .)
    # Newer distributions have a separate package.
    [ -e "$prefix/usr/bin/promtool" ] ||
        (cd "$prefix" && apt-get download -qq promtool && dpkg --extract promtool_*.deb .)
    rm "$prefix"/*.deb
    ln -s usr/bin "$prefix/bin"
}

need_prometheus() {
    hash prometheus promtool 2>/dev/null || install_once prometheus install_prometheus "$(</etc/os-release)"
}

# Debian keeps the programs of PostgreSQL's server outside the PATH.
need_postgres() {
    hash initdb pg_amcheck 2>/dev/null && return
    compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || install_package postgresql PostgreSQL
    local found=(/usr/lib/postgresql/*/bin/initdb)
    PATH=${found[-1]%/*}:$PATH
}

need_podman() {
    local name
    for name in runc buildah podman podman-compose iptables; do need "$name" "$name"; done
    for name in netavark aardvark-dns; do
        compgen -G "/usr/lib*/podman/$name" >/dev/null || install_package "$name" "podman's networks"
    done
    need ip iproute2
}

need_containerd() {
    need runc runc
    need containerd containerd
    [ -e /usr/lib/cni/bridge ] || install_package containernetworking-plugins "the network of pods"
}

# For container images without libraries.
need_static_busybox() {
    if ! command -v busybox >/dev/null || ldd "$(command -v busybox)" &>/dev/null; then
        install_package busybox-static busybox
    fi
}

need_pgbackrest() {
    need pgbackrest pgbackrest
    need_postgres
}

# unpack_packages SOURCES PACKAGE...: unpacks Debian packages into $prefix.
# SOURCES is empty or a further line of sources.list. The machine's own package lists do not change.
unpack_packages() (
    local apt=$prefix/apt package
    local options=(-qq -o "Dir::State::lists=$apt/lists" -o "Dir::Cache=$apt" -o APT::Sandbox::User=root
        -o "Dir::Etc::sourcelist=$apt/sources.list")
    mkdir -p "$apt/lists/partial" "$prefix/bin"
    cd "$apt"
    { echo "$1" && { cat /etc/apt/sources.list 2>/dev/null || true; }; } >sources.list
    apt-get "${options[@]}" update
    apt-get "${options[@]}" download "${@:2}"
    for package in *.deb; do dpkg --extract "$package" "$prefix"; done
    rm -r "$apt"
)

need_samba() {
    need smbd samba
    need smbclient smbclient
    need smbtorture samba-testsuite
    compgen -G '/usr/lib/*/samba/vfs/shadow_copy2.so' >/dev/null || install_package samba-vfs-modules Samba
}

install_user_mode_linux() {
    unpack_packages "" user-mode-linux
    mkdir -p "$prefix/lib"
    ln -s ../usr/lib/uml/modules "$prefix/lib/modules"
    depmod --basedir "$prefix" "$(ls "$prefix/lib/modules")"
    ln -s ../usr/bin/linux.uml "$prefix/bin/"
}

# A kernel that runs as a process, with the NFS server and the NFS and SMB clients.
need_guest() {
    need ip iproute2
    need depmod kmod
    need rpcbind rpcbind
    need mount.nfs nfs-common
    need exportfs nfs-kernel-server
    install_once user-mode-linux install_user_mode_linux "$(</etc/os-release)"
}

need_arm64_compiler() {
    need aarch64-linux-gnu-gcc gcc-aarch64-linux-gnu
    [ -e /usr/aarch64-linux-gnu/lib/libc.a ] || install_package libc6-dev-arm64-cross "the arm64 build"
}

# Lets cargo build for arm64 on another machine.
need_arm64_toolchain() {
    local target=aarch64-unknown-linux-gnu
    need_arm64_compiler
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
    [ -d "$(rustc --print target-libdir --target $target)" ] || rustup target add $target
}

install_qemu_backport() {
    local mirror
    [ "$EUID" != 0 ] || apt-get update -qq
    # shellcheck disable=SC2016 # apt expands it.
    mirror=$(apt-get indextargets --format '$(REPO_URI)' "Release: $1" "Origin: Debian" | sed -n 1p)
    unpack_packages "deb $mirror $1-backports main" "qemu-user/$1-backports"
    mv "$prefix/usr/bin/qemu-aarch64" "$prefix/bin/"
    rm -r "${prefix:?}/usr"
}

# QEMU 7 of Debian 12 keeps a record for each mapped page, and a node maps terabytes.
need_qemu_aarch64() {
    if grep -qx VERSION_CODENAME=bookworm /etc/os-release; then
        install_once qemu install_qemu_backport bookworm
    else
        need qemu-aarch64 qemu-user
    fi
}

install_old_dfs() {
    mkdir -p "$prefix"/{bin,source}
    git archive "$1" | tar -x -C "$prefix/source"
    (cd "$prefix/source" && CARGO_PROFILE_DEV_DEBUG=0 cargo build --locked --bin dfs --target-dir target)
    mv "$prefix/source/target/debug/dfs" "$prefix/bin/dfs-old"
    rm -rf "$prefix/source"
}

# need_old_dfs COMMIT: builds that commit of this repository as the command `dfs-old`.
need_old_dfs() { install_once dfs install_old_dfs "$1"; }

# shellcheck source=/dev/null
if ! command -v cargo >/dev/null && [ -f "$HOME/.cargo/env" ]; then . "$HOME/.cargo/env"; fi
command -v cargo >/dev/null || {
    echo "setup: cargo is missing; install Rust 1.100 or newer (https://rustup.rs)" >&2
    exit 1
}
need cc build-essential
need make make
need diff diffutils
need tar tar
# The scripts end their children with pgrep, and the tests signal nodes with the program `kill`.
need pgrep procps
# Cargo needs root certificates to download crates, and a minimal Debian system has none.
if [[ -e /etc/debian_version && ! -e /etc/ssl/certs/ca-certificates.crt ]]; then
    install_package ca-certificates "Cargo's downloads" || true
fi
