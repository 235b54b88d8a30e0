#!/usr/bin/env bash
# Runs the end-to-end tests with pytest. Installs pinned versions of what they need into
# ~/.cache/dfs-tools/.
#
# Usage: tests/e2e/run.sh [--quick] [PATH...] [PYTEST-OPTION...]
#
#   --quick   leave out the tests marked `slow`. Without it, all but console need micromamba
#   PATH      s3, http, mount, console, python, ops, servers, kubernetes, or a file or test in one
#             of them (default: all)
#
# DFS names a dfs binary to use instead of a build (debug with --quick, otherwise release).
# PYTHON_EXTENSION likewise names a libdfs_python.so, and NEXT_DFS a build of scripts/next-level.sh.
# MOUNT_FLAGS=--write-behind runs the mounts in that mode, and MOUNT_PID_NAMESPACE=1 each in a
# pid namespace of its own, as in a container.
# DFS_BLESS=1 extends the golden lists of metrics, flags, settings and the Python API.
# FAIL_ON_SKIP=1 fails the run if a test is skipped, for example without root, FUSE or a browser.
#
# Example: tests/e2e/run.sh s3/test_programs.py -k restic

. "$(dirname "$0")/../../scripts/lib.sh"
. scripts/setup.sh

# In a mount namespace of its own, even a killed run leaves no mount behind.
unshare=(unshare --mount --propagation slave)
if [[ $EUID == 0 && -z ${E2E_UNSHARED:-} ]] && "${unshare[@]}" true 2>/dev/null; then
    E2E_UNSHARED=1 exec "${unshare[@]}" "$script_path" "$@"
fi

# A package for the test of virtual environments to install.
install_wheel() { python3 -m pip download --quiet --no-deps --dest "$prefix" "$1"; }

need_mount_programs() {
    need sqlite3 sqlite3
    need borg borgbackup
    need dotlockfile liblockfile-bin
    need gpg-agent gnupg
    need lockfile procmail
    need ostree ostree
    need rsnapshot rsnapshot
    need ssh-keygen openssh-client
    need xauth xauth
    [ -e /usr/include/sys/acl.h ] || install_package libacl1-dev pjdfstest
    need_crate pjdfstest@0.2.2 --debug
    need_crate fsx@0.3.2
    need_pip
    install_once wheels install_wheel pygments==2.21.1
    export WHEELS=$prefix
}

# Lets every user open /dev/fuse in this mount namespace, as most distributions do everywhere.
share_fuse_device() {
    mkdir "$work/dev"
    mount -t tmpfs devices "$work/dev"
    cp -a /dev/fuse "$work/dev/fuse"
    chmod 666 "$work/dev/fuse"
    mount --bind "$work/dev/fuse" /dev/fuse
}

is_selected() { [[ ${#paths[@]} == 0 || " ${paths[*]}" == *" $1"* ]]; }

profile=release options=() paths=() groups=()
if [ "${1:-}" = --quick ]; then
    profile=dev options=(-m "not slow")
    shift
fi
while [[ $# -gt 0 && $1 != -* ]]; do
    paths+=("${1#tests/e2e/}")
    shift
done

if [ "$profile" = release ]; then
    if is_selected mount; then
        need_mount_programs
        need_conda python=3.12
        groups+=(links)
    fi
    if is_selected s3 || is_selected http; then
        need_conda awscli=2.36.47 litestream=0.5.10 minio-client=2025.08.13.08.35.41 python=3.12 rclone=1.73.3 restic=0.18.1 s5cmd=2.3.0
        groups+=(clients)
    fi
    if is_selected python; then
        need_conda python=3.12
        groups+=(dataframes)
    fi
fi
if is_selected kubernetes || is_selected ops; then groups+=(kubernetes); fi
if is_selected console; then want_browser; fi
if is_selected console || is_selected ops || is_selected s3; then need_oidc_provider; fi
need_e2e_tools "${groups[@]}"

bless=${DFS_BLESS:-}
set_up "$profile"
if is_selected python || is_selected mount; then stage_python_package "$profile"; fi
# Other users must be able to reach the mount points.
chmod 711 "$work"
if [[ -n ${E2E_UNSHARED:-} && -c /dev/fuse ]]; then share_fuse_device; fi
if [ -n "${OLD_DFS:-}" ]; then OLD_DFS=$(realpath -e "$OLD_DFS"); fi
if [ -n "${NEXT_DFS:-}" ]; then NEXT_DFS=$(realpath -e "$NEXT_DFS"); fi
if [ -n "${ARM64_DFS:-}" ]; then ARM64_DFS=$(realpath -e "$ARM64_DFS"); fi
# Keep the clients away from the user's own account, and loopback requests away from a proxy.
for name in $(compgen -e AWS_); do unset "$name"; done
export no_proxy=127.0.0.1,localhost,.test${no_proxy:+,$no_proxy}
export NO_PROXY=$no_proxy

# As a job, so that the clean-up kills the nodes and mounts if the script is interrupted.
# PYTHONSAFEPATH keeps the directory http/ from hiding Python's own package of that name.
PYTHONSAFEPATH=1 DFS=$dfs DFS_BLESS=$bless TMPDIR=$work \
    env -C tests/e2e python3 -m pytest "${options[@]}" "${paths[@]}" "$@" &
wait $!
report_skips
