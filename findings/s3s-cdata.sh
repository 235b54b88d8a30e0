#!/usr/bin/env bash
# s3s drops the text of a CDATA section, so DeleteObjects names another key than the client has sent.
#
# Version:   s3s 0.17.0.
# Expected:  `<Key>a<![CDATA[&b]]></Key>` is the key "a&b" (XML 1.0, section 2.7).
# Behaviour: the section is skipped like a comment, without an error.
# Output:
#     key: "a"
#
# dfs rejects such a body: see src/gateway/s3/guard/xml.rs. Needs cargo, and builds for some minutes.
# Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/src"

cat >"$work/Cargo.toml" <<'TOML'
[package]
name = "finding"
edition = "2024"
rust-version = "1.100"

[dependencies]
s3s = "=0.17.0"
TOML

cat >"$work/src/main.rs" <<'RUST'
use s3s::dto::Delete;
use s3s::xml::{Deserialize, Deserializer};

fn main() {
    let xml = b"<Delete><Object><Key>a<![CDATA[&b]]></Key></Object></Delete>";
    let delete = Delete::deserialize(&mut Deserializer::new(xml)).unwrap();
    println!("key: {:?}", delete.objects[0].key);
}
RUST

cargo run --quiet --manifest-path "$work/Cargo.toml" | tee "$work/output"
sed -n '/^# Output:/,/^#$/s/^#     //p' "$0" | diff - "$work/output"
