# Short names for the project's scripts, which also work without `just`.

set positional-arguments

[private]
default:
    @just --list --unsorted

# Run the basic tests
test:
    scripts/test.sh

# Run everything that CI runs
check:
    scripts/check.sh

# Run the slow suite: [rust [NAME] | e2e [PATH]]
slow *args:
    scripts/slow.sh "$@"

# Store a tree on three nodes while the leader is killed
demo *args:
    scripts/demo.sh "$@"

# Build the static binary, its tarball and its Debian package
release *ARCHITECTURES:
    scripts/release.sh "$@"

# Render the documents into target/book
book:
    bash -c '. scripts/setup.sh; need_mdbook; mdbook build docs'

# Format the Rust and Python code
fmt:
    cargo fmt --all
    bash -c '. scripts/setup.sh; need_python lint; ruff check --select I --fix; ruff format'

# Run end-to-end tests: [--quick] [s3|http|mount|console|ops]
e2e *args:
    tests/e2e/run.sh "$@"

# Restart a cluster under load, and upgrade one from 0.31.0, which $OLD_DFS may name
upgrade: (e2e "ops/test_upgrade.py")

# Simulate clusters under faults: [--seeds A..B] [--trace]
sim *args:
    tests/faults/sim.sh "$@"

# Kill, partition and corrupt real nodes: [--minutes N]
torture *args:
    tests/faults/torture.sh "$@"

# Cut the power of a real file system, as root: [ROUNDS]
powercut *args:
    tests/faults/powercut.py "$@"

# Check that the tests find planted defects: [--sim|--check] [NAME]
planted *args:
    tests/faults/planted.sh "$@"

# Fuzz the decoders: [SECONDS] [TARGET]
fuzz *args:
    fuzz/run.sh "$@"

# Run one of the nightly suites; --help lists them
nightly suite:
    .ci/nightly "$@"

# Measure, and update docs/benchmarks.md: [--smoke] [SCENARIO]
bench *args:
    benches/run.py "$@"
