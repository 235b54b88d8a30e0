#!/usr/bin/env bash
# Runs everything that CI runs: formatting, dependency policy, lints, documentation and tests.
# Ends with a list of the checks that this machine cannot run; FAIL_ON_SKIP=1 makes them a failure.
. "$(dirname "$0")/lib.sh"
. scripts/setup.sh
create_work_dir

need_tools() {
    need_cargo_tool cargo-deny 0.19.0
    need_cargo_tool cargo-nextest 0.9.132
}

step() {
    local started=$SECONDS
    echo "== $*"
    "$@"
    echo "== done in $((SECONDS - started)) s"
}

# Installs the tools and runs the checks that need no compiler.
check_sources() {
    need_tools
    need_e2e_tools
    want_browser
    step cargo deny --locked check licenses bans
    step ruff check --quiet
    step ruff format --quiet --diff
    if need shellcheck shellcheck; then
        step shellcheck .ci/* {scripts,packaging,fuzz,tests/*}/*.sh
    else
        skip "the lints of shell scripts: shellcheck is missing"
    fi
    # Compiling mdbook would take minutes, and tests/tidy checks the links without it.
    if command -v mdbook micromamba >/dev/null; then
        need_mdbook
        step mdbook build docs
    else
        skip "rendering the book: mdbook is missing"
    fi
    step tests/faults/planted.sh --apply
    step benches/run.py --check
}

# Waits for `check_sources`, prints its output, and puts the tools on the PATH.
finish_sources() {
    local status=0
    wait "$sources_job" || status=$?
    cat "$work/sources.log"
    [ "$status" = 0 ] || exit "$status"
    need_tools
}

# A Rust test that this machine cannot run prints `SKIPPED: REASON` and passes.
record_rust_skips() {
    awk -F '"' '/<testcase name=/ { test = $2 } sub(/.*SKIPPED: /, "") { print test ": " $0 }' \
        target/nextest/default/junit.xml >>"$SKIPS_FILE"
}

# In the background, so that the downloads overlap with compiling.
check_sources &>"$work/sources.log" &
sources_job=$!

step cargo fmt --all --check
step cargo clippy --locked --profile ci --workspace --all-targets -- -D warnings
RUSTDOCFLAGS="-D warnings" step cargo doc --locked --profile ci --workspace --no-deps --document-private-items --lib
finish_sources
# Many tests of real clusters spend their time waiting for timeouts, so run more tests than cores.
step cargo nextest run --locked --cargo-profile ci --workspace --test-threads $(($(nproc) + 4))
record_rust_skips
step cargo test --locked --profile ci --workspace --doc
# The integration tests have built this binary. Each of the three workers has one shared cluster.
DFS=${CARGO_TARGET_DIR:-target}/ci/dfs step tests/e2e/run.sh --quick -q -n 3 --dist loadfile --no-loadscope-reorder
report_skips
