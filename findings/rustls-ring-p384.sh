#!/usr/bin/env bash
# A patch release of rustls has made the slowest key exchange of ring its first choice.
#
# Version:   rustls 0.23.46 and 0.23.49, with ring 0.17.14.
# Expected:  a client starts with X25519, as it did before.
# Behaviour: the default provider of 0.23.49 starts with P-384, for which ring has only portable
#            code. A short QUIC connection then spends most of its processor time on the key exchange.
# Output:
#     0.23.46: X25519 is first; over ten times as slow as X25519: false
#     0.23.49: secp384r1 is first; over ten times as slow as X25519: true
#
# The choice is deliberate: the source of rustls ranks the 256-bit curves as weaker. So dfs keeps it; see
# docs/design/security/overview.md. Needs cargo. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/src"

cat >"$work/src/main.rs" <<'RUST'
#![allow(deprecated)]
use rustls::crypto::{SupportedKxGroup, ring};
use std::time::{Duration, Instant};

/// Returns the shortest of 50 key exchanges, with the work of both sides.
fn time(group: &dyn SupportedKxGroup) -> Duration {
    let run = |_| {
        let start = Instant::now();
        let client = group.start().unwrap();
        let server = group.start_and_complete(client.pub_key()).unwrap();
        client.complete(&server.pub_key).unwrap();
        start.elapsed()
    };
    (0..50).map(run).min().unwrap()
}

fn main() {
    let first = ring::default_provider().kx_groups[0];
    let [default, x25519] = [first, ring::kx_group::X25519].map(time);
    eprintln!("{default:?} against {x25519:?}");
    let is_slow = default > 10 * x25519;
    println!("{:?} is first; over ten times as slow as X25519: {is_slow}", first.name());
}
RUST

for version in 0.23.46 0.23.49; do
    cat >"$work/Cargo.toml" <<TOML
[package]
name = "finding"
edition = "2024"
rust-version = "1.100"

[dependencies]
ring = "=0.17.14"
rustls = { version = "=$version", default-features = false, features = ["ring", "std"] }

[profile.release.package.rustls]
opt-level = 0
TOML
    echo "$version: $(cargo run --quiet --release --manifest-path "$work/Cargo.toml")"
done | tee "$work/output"
sed -n '/^# Output:/,/^#$/s/^#     //p' "$0" | diff - "$work/output"
