#!/usr/bin/env bash
# Fuzzes the decoders with libFuzzer.
#
# Usage: fuzz/run.sh [SECONDS] [TARGET...]
#
#   SECONDS   time per target (default: 60)
#   TARGET    a name from fuzz/fuzz_targets (default: all)
#
# The seed inputs are in testdata/fuzz/TARGET. New inputs go to fuzz/corpus/TARGET, which is not
# in the repository, and failing inputs to fuzz/artifacts/TARGET. Commit a failing input to
# testdata/fuzz/TARGET with its fix: `cargo test --test integration corpora::` then replays it.

. "$(dirname "$0")/../scripts/lib.sh"
. scripts/setup.sh

seconds=${1:-60}
[[ $seconds =~ ^[0-9]+$ ]] || usage_error
targets=("${@:2}")
[ ${#targets[@]} -gt 0 ] || mapfile -t targets < <(basename -s .rs fuzz/fuzz_targets/*.rs)

command -v cargo-fuzz >/dev/null || need_crate cargo-fuzz@0.13.2 --debug

# Lets the stable compiler accept the instrumentation flags.
export RUSTC_BOOTSTRAP=1
# No sanitizer: the decoders contain no unsafe code, and fuzzing is several times faster without.
cargo fuzz build --sanitizer none
failed=()
for target in "${targets[@]}"; do
    echo "== $target, $seconds s"
    mkdir -p "fuzz/corpus/$target" "testdata/fuzz/$target"
    cargo fuzz run --sanitizer none "$target" "fuzz/corpus/$target" "testdata/fuzz/$target" -- \
        -max_total_time="$seconds" -max_len=65536 -timeout=10 -rss_limit_mb=2048 -verbosity=0 ||
        failed+=("$target")
done
[ ${#failed[@]} -eq 0 ] || fail "failing targets: ${failed[*]}"
