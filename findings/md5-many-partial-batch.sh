#!/usr/bin/env bash
# md5-many takes longer for six messages than for eight, and longer than for one after the other.
#
# Version:   md5-many 0.1.0-alpha.4, on x86-64 with AVX2 and without AVX-512.
# Expected:  a batch that does not fill the eight lanes takes at most as long as a full one.
# Behaviour: `update_many` took 0.28 s for each GiB of eight messages, 5.4 s for six, and 2.3 s for
#            eight of which one is shorter. Hashing them one by one took 1.55 s.
# Output:
#     six take over twice as long as eight: true
#     six take longer than one by one: true
#     eight take over twice as long if one is shorter: true
#
# dfs passes only full batches of equal length: see src/client/transfer/md5.rs. Needs cargo.
# Fails if the behaviour changes, and exits with 2 on another kind of processor.
set -euo pipefail
if ! grep -qw avx2 /proc/cpuinfo || grep -qw avx512f /proc/cpuinfo; then exit 2; fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/src"

cat >"$work/Cargo.toml" <<'TOML'
[package]
name = "finding"
edition = "2024"
rust-version = "1.100"

[dependencies]
md5-many = "=0.1.0-alpha.4"
TOML

cat >"$work/src/main.rs" <<'RUST'
use md5_many::{Md5Many, Md5State};
use std::time::{Duration, Instant};

/// Returns the shortest of five runs.
fn time(inputs: &[&[u8]]) -> Duration {
    let run = |_| {
        let mut states = vec![Md5State::new(); inputs.len()];
        let start = Instant::now();
        Md5Many::new().update_many(&mut states, inputs);
        std::hint::black_box(states);
        start.elapsed()
    };
    (0..5).map(run).min().unwrap()
}

fn main() {
    let message = vec![7; 8 << 20];
    let mut inputs = [&message[..]; 8];
    let [one, six, eight] = [1, 6, 8].map(|count| time(&inputs[..count]));
    inputs[1] = &message[..4 << 20];
    let uneven = time(&inputs);
    println!("six take over twice as long as eight: {}", six > 2 * eight);
    println!("six take longer than one by one: {}", six > 6 * one);
    println!("eight take over twice as long if one is shorter: {}", uneven > 2 * eight);
}
RUST

cargo run --quiet --release --manifest-path "$work/Cargo.toml" | tee "$work/output"
sed -n '/^# Output:/,/^#$/s/^#     //p' "$0" | diff - "$work/output"
