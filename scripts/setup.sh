#!/usr/bin/env bash
# Installs what the build needs, if it is missing, and defines `need` and similar functions for
# scripts that need more. The other scripts source this file. Debian packages are installed only
# for root; other users are told which package is missing.
set -euo pipefail

tools_cache=${XDG_CACHE_HOME:-$HOME/.cache}/dfs-tools

# install_package PACKAGE PURPOSE: installs the Debian package, or exits.
install_package() {
    if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
        echo "setup: installing $1 (for $2)"
        if [ -z "${dfs_apt_updated:-}" ]; then apt-get update -qq; dfs_apt_updated=1; fi
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq "$1" >/dev/null
    else
        echo "setup: install the package $1 (for $2)" >&2
        exit 1
    fi
}

# need COMMAND PACKAGE: installs the Debian package unless the command exists.
need() { command -v "$1" >/dev/null || install_package "$2" "$1"; }

# install_once NAME FUNCTION FILE...: sets $prefix to a directory in the user's cache that is named
# after the content of the files, and runs the function unless an earlier run has completed it.
install_once() {
    prefix=$tools_cache/$1-$(cat "${@:3}" | sha256sum | cut -c 1-12)
    mkdir -p "$tools_cache"
    {
        flock 9
        [ ! -e "$prefix/complete" ] || return 0
        echo "setup: installing into $prefix"
        rm -rf "$prefix"
        "$2"
        touch "$prefix/complete"
    } 9>"$prefix.lock"
}

install_pytest() {
    python3 -m pip --version >/dev/null 2>&1 || need pip3 python3-pip
    PIP_ROOT_USER_ACTION=ignore python3 -m pip install --quiet --no-deps --no-compile \
        --target "$prefix" --requirement tests/clients/requirements-quick.txt
}

# need_pytest: installs pytest and boto3 for the system's Python, and sets the array $pytest to the
# command that runs them.
need_pytest() {
    need python3 python3
    install_once clients install_pytest tests/clients/requirements-quick.txt <(python3 --version)
    export PYTHONPATH=$prefix PYTHONPYCACHEPREFIX=$prefix/bytecode
    # -S hides the packages of the system, among which may be pytest plug-ins or another botocore.
    # shellcheck disable=SC2034 # Read by the scripts.
    pytest=("$(python3 -c 'import sys; print(sys.executable)')" -S -m pytest)
}

# need_cargo_tool NAME VERSION: installs a cargo subcommand into the user's cache unless it exists.
# Takes the conda-forge build if micromamba is there; building from source takes several minutes.
need_cargo_tool() {
    local prefix=$tools_cache/$1-$2
    PATH=$PATH:$prefix/bin
    command -v "$1" >/dev/null && return
    echo "setup: installing $1 $2 into $prefix"
    if command -v micromamba >/dev/null; then
        micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "$1=$2" && return
    fi
    cargo install --locked --debug --root "$prefix" --version "$2" "$1"
}

# shellcheck source=/dev/null
if ! command -v cargo >/dev/null && [ -f "$HOME/.cargo/env" ]; then . "$HOME/.cargo/env"; fi
command -v cargo >/dev/null || {
    echo "setup: cargo is missing; install Rust 1.95 or newer (https://rustup.rs)" >&2
    exit 1
}
need cc gcc
need make make
need diff diffutils
need tar tar
