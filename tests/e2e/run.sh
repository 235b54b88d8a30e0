#!/usr/bin/env bash
# Tests `dfs mount` on three real nodes with system calls and real programs. The tests are in
# tests/mount. Pinned versions of the test suites are installed into ~/.cache/dfs-tools/.
#
# Usage: scripts/posix.sh [--quick] [PYTEST-ARGUMENT...]
#
#   --quick   leave out the tests marked `slow`. Installs only pytest and boto3, and needs
#             Python 3.11 or newer. Where FUSE is not available, says so and succeeds. Without
#             it, pjdfstest and fsx are built too.
#
# DFS names a dfs binary to use instead of a build (debug with --quick, otherwise release). Tests
# that act as several users, pjdfstest among them, need root.
#
# Example: scripts/posix.sh test_suites.py -k fsx

. "$(dirname "$0")/lib.sh"
. scripts/setup.sh

readonly PJDFSTEST_VERSION=0.2.2 FSX_VERSION=0.3.2
tests=$PWD/tests/mount

# Prints why this user cannot mount a FUSE file system, or nothing.
why_no_fuse() {
    if [ ! -c /dev/fuse ]; then
        echo "/dev/fuse is missing"
    elif ! (: <>/dev/fuse) 2>/dev/null; then
        echo "/dev/fuse cannot be opened"
    elif [ "$(id -u)" = 0 ]; then
        unshare --mount true 2>/dev/null || echo "root lacks the capability CAP_SYS_ADMIN"
    else
        command -v fusermount3 >/dev/null || echo "fusermount3 is missing"
    fi
}

install_pjdfstest() {
    [ -e /usr/include/sys/acl.h ] || install_package libacl1-dev pjdfstest
    cargo install --quiet --locked --debug --root "$prefix" "pjdfstest@$PJDFSTEST_VERSION"
}

install_fsx() { cargo install --quiet --locked --root "$prefix" "fsx@$FSX_VERSION"; }

# A package for the test of virtual environments to install.
install_wheel() {
    python3 -m pip download --quiet --no-deps --dest "$prefix" \
        --constraint tests/clients/requirements-quick.txt pygments
}

# Lets every user open /dev/fuse in this mount namespace, as most distributions do everywhere.
share_fuse_device() {
    mkdir "$work/dev"
    mount -t tmpfs devices "$work/dev"
    cp -a /dev/fuse "$work/dev/fuse"
    chmod 666 "$work/dev/fuse"
    mount --bind "$work/dev/fuse" /dev/fuse
}

# Detaches what killed tests have left mounted below $work, innermost first.
unmount_all() {
    local path
    while read -r path; do
        printf -v path %b "${path//\\/\\0}" # The kernel writes a space as \040.
        umount --lazy --no-canonicalize "$path" 2>/dev/null || fusermount3 -uz "$path"
    done < <(awk -v top="$work/" 'index($2, top) == 1 { print $2 }' /proc/self/mounts | tac)
}

reason=$(why_no_fuse)
if [ -n "$reason" ]; then
    [ "${1:-}" = --quick ] || fail "cannot mount: $reason"
    printf '%s\n' "########################################################################" \
        "# SKIPPED: NO TEST OF \`dfs mount\` HAS RUN, because $reason" \
        "########################################################################" >&2
    exit 0
fi

# In a mount namespace of its own, even a killed run leaves no mount behind.
if [[ $(id -u) == 0 && -z ${POSIX_SH_UNSHARED:-} ]]; then
    POSIX_SH_UNSHARED=1 exec unshare --mount --propagation slave "$script_path" "$@"
fi

need fusermount3 fuse3
need git git
need_pytest
if [ "${1:-}" = --quick ]; then
    shift
    pytest+=(-m "not slow")
    profile=dev
else
    need rsync rsync
    need sqlite3 sqlite3
    install_once pjdfstest install_pjdfstest <(echo "$PJDFSTEST_VERSION")
    PATH=$prefix/bin:$PATH
    install_once fsx install_fsx <(echo "$FSX_VERSION")
    PATH=$prefix/bin:$PATH
    install_once wheels install_wheel tests/clients/requirements-quick.txt
    export WHEELS=$prefix
    # `set_up` changes the home directory, in which cargo would look for its toolchain.
    export RUSTUP_HOME=${RUSTUP_HOME:-$HOME/.rustup}
    profile=release
fi
set_up "$profile"
on_exit unmount_all
# Other users must be able to reach the mount points.
chmod 711 "$work"
if [ "$(id -u)" = 0 ]; then share_fuse_device; fi

cd "$tests"
# As a job, so that the clean-up kills the nodes and mounts if the script is interrupted.
DFS=$dfs TMPDIR=$work "${pytest[@]}" "$@" &
wait $!
