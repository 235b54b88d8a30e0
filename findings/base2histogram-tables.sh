#!/usr/bin/env bash
# The first histogram of base2histogram takes 26 MiB, and openraft always creates one.
#
# Version:   base2histogram 0.2.4, as in 0.2.3. openraft 0.10.0-alpha.37 depends on it.
# Expected:  a histogram with the default 252 buckets takes a few KiB, and openraft has none without
#            its feature `runtime-stats`.
# Behaviour: the first `Histogram::new` builds the bucket tables of all 16 precisions, and they stay
#            for the life of the process. openraft calls it for every replica, whatever its features.
# Output:
#     first histogram: 26 MiB
#     second histogram: 0 MiB
#
# dfs replaces the crate with patches/base2histogram. Needs cargo. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
script=$(realpath "$0")
cd "$work"
cargo init --quiet --vcs none --name tables
cargo add --quiet base2histogram@=0.2.4

cat >src/main.rs <<'RUST'
fn anonymous_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

fn main() {
    for name in ["first", "second"] {
        let before = anonymous_kib();
        let _histogram = base2histogram::Histogram::<()>::new();
        println!("{name} histogram: {} MiB", (anonymous_kib() - before + 512) / 1024);
    }
}
RUST

seen=$(CARGO_TARGET_DIR=$work/target cargo run --quiet)
echo "$seen"
[ "$seen" = "$(sed -n 's/^#     \([a-z]\)/\1/p' "$script")" ]
