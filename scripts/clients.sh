#!/usr/bin/env bash
# Tests the S3 and HTTP gateways of real nodes with other projects' clients. The tests are in
# tests/clients. Pinned versions of the clients are installed into ~/.cache/dfs-tools/.
#
# Usage: scripts/clients.sh [--quick] [PYTEST-ARGUMENT...]
#
#   --quick   leave out the tests marked `slow`. Installs only pytest and boto3, and needs
#             Python 3.11 or newer. Without it, all clients are installed, which needs micromamba.
#
# DFS names a dfs binary to use instead of a build (debug with --quick, otherwise release).
#
# Example: scripts/clients.sh test_tools.py -k restic

. "$(dirname "$0")/lib.sh"
. scripts/setup.sh
need openssl openssl
need curl curl

tests=$PWD/tests/clients

# The libraries get a virtual environment, because aws-cli needs other versions of some of them.
install_all() {
    command -v micromamba >/dev/null || fail "micromamba is missing; install it, or use --quick"
    micromamba create --quiet --yes --prefix "$prefix/programs" --channel conda-forge \
        --file "$tests/programs.txt"
    "$prefix/programs/bin/python" -m venv "$prefix/libraries"
    "$prefix/libraries/bin/pip" install --quiet --no-compile --requirement "$tests/requirements.txt"
}

if [ "${1:-}" = --quick ]; then
    shift
    need_pytest
    pytest+=(-m "not slow")
    set_up dev
else
    need faketime faketime
    install_once clients install_all "$tests"/{programs,requirements,requirements-quick}.txt
    PATH=$prefix/libraries/bin:$prefix/programs/bin:$PATH
    export PYTHONPYCACHEPREFIX=$prefix/bytecode
    pytest=(python -m pytest)
    set_up release
fi

# Keep the clients away from the user's own account and proxy.
for name in $(compgen -e AWS_); do unset "$name"; done
export no_proxy='*' NO_PROXY='*'

cd "$tests"
# As a job, so that the clean-up kills the nodes if the script is interrupted.
DFS=$dfs TMPDIR=$work "${pytest[@]}" "$@" &
wait $!
