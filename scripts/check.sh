#!/usr/bin/env bash
# Runs everything that CI runs: formatting, dependency policy, lints, documentation and tests.
# Ends with a list of the checks that this machine cannot run; FAIL_ON_SKIP=1 makes them a failure.
#
# Usage: scripts/check.sh [--all]
#
#   --all   runs rustdoc and the long tests (.config/nextest.toml) even if the checks then take over 40 minutes
. "$(dirname "$0")/lib.sh"
. scripts/setup.sh
[ "${1:---all}" = --all ] || usage_error
create_work_dir
mode=${1:-}

# The latest times at which the last two steps can start and still end within 40 minutes. Rustdoc takes
# about a tenth as long as all steps before it, and the long tests two thirds.
RUSTDOC_START_SECONDS_MAX=2100
LONG_TESTS_START_SECONDS_MAX=1400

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

# step_if_time_allows SECONDS WHAT COMMAND...
step_if_time_allows() {
    if [ "$mode" = --all ] || [ "$SECONDS" -le "$1" ]; then
        step "${@:3}"
    else
        skip "$2: this machine would need over 40 minutes in all; run scripts/check.sh --all"
    fi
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
        step shellcheck .ci/* {scripts,packaging,packaging/ansible,fuzz,tests/*}/*.sh packaging/debian/p*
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

# rust_tests PROFILE: a test that this machine cannot run prints `SKIPPED: REASON` and passes.
rust_tests() {
    # Many tests of real clusters spend their time waiting for timeouts, so run more tests than cores.
    cargo nextest run --locked --cargo-profile ci --workspace --profile "$1" --test-threads $(($(nproc) + 4))
    awk -F '"' '/<testcase name=/ { test = $2 } sub(/.*SKIPPED: /, "") { print test ": " $0 }' \
        "target/nextest/$1/junit.xml" >>"$SKIPS_FILE"
}

# In the background, so that the downloads overlap with compiling.
check_sources &>"$work/sources.log" &
sources_job=$!

step cargo fmt --all --check
step cargo clippy --locked --profile ci --workspace --all-targets -- -D warnings
finish_sources
step rust_tests short
step cargo test --locked --profile ci --workspace --doc
# Adds the Python extension. Naming a test gives the dependencies the features that they were built with.
step cargo build --locked --profile ci --workspace --lib --test tidy
export PYTHON_EXTENSION=${CARGO_TARGET_DIR:-target}/ci/libdfs_python.so
# The integration tests have built this binary. Each of the three workers has one shared cluster.
DFS=${CARGO_TARGET_DIR:-target}/ci/dfs step tests/e2e/run.sh --quick -q -n 3 --dist loadfile --no-loadscope-reorder
RUSTDOCFLAGS="-D warnings" step_if_time_allows "$RUSTDOC_START_SECONDS_MAX" "the lints of rustdoc" \
    cargo doc --locked --profile ci --workspace --no-deps --document-private-items --lib
step_if_time_allows "$LONG_TESTS_START_SECONDS_MAX" "the long tests" rust_tests long
report_skips
