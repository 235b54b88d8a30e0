#!/usr/bin/env bash
# Runs everything that CI runs: formatting, dependency policy, lints, documentation and tests.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/setup.sh
need_cargo_tool cargo-deny 0.19.0
need_cargo_tool cargo-nextest 0.9.132

step() {
    local started=$SECONDS
    echo "== $*"
    "$@"
    echo "== done in $((SECONDS - started)) s"
}

step cargo fmt --all --check
step cargo deny --locked check licenses bans
step cargo clippy --locked --workspace --all-targets -- -D warnings
RUSTDOCFLAGS="-D warnings" step cargo doc --locked --workspace --no-deps --document-private-items --lib
# Many tests of real clusters spend their time waiting for timeouts, so run more tests than cores.
step cargo nextest run --locked --workspace --test-threads $(($(nproc) + 4))
step cargo test --locked --workspace --doc
# The integration tests have built this binary.
DFS=${CARGO_TARGET_DIR:-target}/debug/dfs step scripts/clients.sh --quick
DFS=${CARGO_TARGET_DIR:-target}/debug/dfs step scripts/posix.sh --quick
