#!/usr/bin/env bash
# Builds the Python package for this machine's architecture: dist/dfs_client-VERSION-….whl. The wheel works
# with CPython 3.11 and newer. Its name has the oldest glibc that it supports.
#
# Usage: scripts/wheel.sh [MATURIN-OPTION...]
#
# DIST=DIR replaces dist/. PROFILE=NAME replaces the Cargo profile `dist`.

. "$(dirname "$0")/lib.sh"
. scripts/setup.sh

need_python wheel
maturin build --locked --manifest-path python/Cargo.toml --profile "${PROFILE:-dist}" --out "${DIST:-dist}" "$@"
