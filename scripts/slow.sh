#!/usr/bin/env bash
# Runs the slow suite: the tests that scripts/check.sh leaves out. It takes hours, and needs root and
# micromamba for some tests.
#
# Usage: scripts/slow.sh [rust [NAME...] | models | e2e [PATH...]]
#
#   rust     only the Rust tests, which are in modules named `slow`; with NAME, those that contain it
#   models   only the models of a shard, with more cases than scripts/check.sh tries
#   e2e      only the end-to-end tests, which are marked `slow`; PATH is as for tests/e2e/run.sh
. "$(dirname "$0")/lib.sh"
. scripts/setup.sh
create_work_dir

rust() { step nextest --filterset 'test(slow::)' "$@"; }
models() { PROPTEST_CASES=128 step nextest --filterset 'package(dfs-shard) & test(/model::|comparison::|_agree_with_/)'; }
e2e() { step tests/e2e/run.sh "$@" -m slow; }

case ${1:-} in
    rust) rust "${@:2}" ;;
    models) models ;;
    e2e) e2e "${@:2}" ;;
    '')
        rust
        models
        e2e
        ;;
    *) usage_error ;;
esac
report_skips
