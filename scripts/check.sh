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

# Runs at the lowest priority, in the processor time that the tests leave while they wait.
check_lints() {
    local flags=(--locked --profile ci --workspace)
    step nice -n 19 cargo clippy "${flags[@]}" --all-targets -- -D warnings
    RUSTDOCFLAGS="-D warnings" step nice -n 19 cargo doc "${flags[@]}" --no-deps --document-private-items --lib
    step nice -n 19 cargo test "${flags[@]}" --doc
}

# start_job FUNCTION: runs it in the background.
start_job() {
    "$1" &>"$work/job.log" &
    job=$!
}

# Waits for the background job and prints its output. Exits if it has failed.
finish_job() {
    local status=0
    wait "$job" || status=$?
    cat "$work/job.log"
    [ "$status" = 0 ] || exit "$status"
}

# A Rust test that this machine cannot run prints `SKIPPED: REASON` and passes.
record_rust_skips() {
    awk -F '"' '/<testcase name=/ { test = $2 } sub(/.*SKIPPED: /, "") { print test ": " $0 }' \
        target/nextest/default/junit.xml >>"$SKIPS_FILE"
}

step cargo fmt --all --check
start_job check_sources
step cargo test --locked --profile ci --workspace --no-run --quiet
finish_job
need_tools

# With this list, nextest does not wait for the lock that the lints hold on the build directory.
cargo nextest list --locked --cargo-profile ci --workspace --list-type binaries-only \
    --message-format json >"$work/binaries.json"
start_job check_lints
# Many tests of real clusters spend their time waiting for timeouts, so run more tests than cores.
step cargo nextest run --binaries-metadata "$work/binaries.json" --test-threads $(($(nproc) + 4))
record_rust_skips
# The integration tests have built this binary. Each of the three workers has one shared cluster.
DFS=${CARGO_TARGET_DIR:-target}/ci/dfs step tests/e2e/run.sh --quick -q -n 3 --dist loadfile --no-loadscope-reorder
finish_job
report_skips
