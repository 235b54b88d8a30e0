#!/usr/bin/env bash
# Tests the web console of real nodes in headless Chromium. The tests are in tests/console. Installs
# Chromium from Debian, and a pinned version of Playwright into ~/.cache/dfs-tools/.
#
# Usage: scripts/console.sh [PYTEST-ARGUMENT...]
#
# DFS names a dfs binary to use instead of a release build.
#
# Example: scripts/console.sh test_files.py -k upload

. "$(dirname "$0")/lib.sh"
. scripts/setup.sh
need chromium chromium
need python3 python3

requirements=(tests/clients/requirements-quick.txt tests/console/requirements.txt)

install_playwright() {
    python3 -m pip --version >/dev/null 2>&1 || need pip3 python3-pip
    PIP_ROOT_USER_ACTION=ignore python3 -m pip install --quiet --no-deps --no-compile \
        --target "$prefix" "${requirements[@]/#/--requirement=}"
}

install_once console install_playwright "${requirements[@]}" <(python3 --version)
export PYTHONPATH=$prefix PYTHONPYCACHEPREFIX=$prefix/bytecode
python=$(python3 -c 'import sys; print(sys.executable)')
set_up release

export no_proxy='*' NO_PROXY='*'

cd tests/console
# As a job, so that the clean-up kills the nodes and the browser if the script is interrupted.
DFS=$dfs TMPDIR=$work "$python" -S -m pytest "$@" &
wait $!
