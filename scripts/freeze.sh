#!/usr/bin/env bash
# Has a release write three small data directories with every feature, and stores them with what it has
# read from them as testdata/frozen/LEVEL.tar.zst, and likewise a backup in backups/ there. Each later build
# must read the same. Run it once for each feature level, and never again once that level is released.
#
# Usage: scripts/freeze.sh BINARY
#
#   BINARY   a dynamically linked build, because libfaketime sets its clock
. "$(dirname "$0")/lib.sh"
. scripts/setup.sh
[ $# = 1 ] || usage_error

need faketime faketime
need_oidc_provider
need_e2e_tools kubernetes
# The nodes record the paths of their chunk disks, which must not name the user.
export TMPDIR=/tmp
set_up none "$1"
# The nodes must not learn this machine's name.
unshare=(unshare --uts)
[ $EUID = 0 ] || unshare+=(--map-root-user)
PYTHONPATH=tests TMPDIR=$work "${unshare[@]}" python3 -m e2e.ops.frozen "$dfs"
