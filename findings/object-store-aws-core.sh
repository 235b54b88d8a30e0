#!/usr/bin/env bash
# object_store does not compile with its documented feature `aws-core`, unless `aws-base` is on too.
#
# Version:   object_store 0.14.3.
# Expected:  `aws-core` builds the S3 client without MD5, as the table of feature flags says.
# Behaviour: src/aws/mod.rs imports a constant that exists only with `aws-base` or `gcp-base`.
# Output:
#     error[E0432]: unresolved import `crate::util::STRICT_PATH_ENCODE_SET`
#
# dfs enables `aws-base`. Needs cargo, and builds for some minutes. Fails if the behaviour changes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/src"
touch "$work/src/lib.rs"

cat >"$work/Cargo.toml" <<'TOML'
[package]
name = "finding"
edition = "2024"
rust-version = "1.100"

[dependencies]
object_store = { version = "=0.14.3", default-features = false, features = ["aws-core"] }
TOML

cargo check --quiet --color never --manifest-path "$work/Cargo.toml" 2>"$work/errors" || true
grep '^error\[' "$work/errors" | tee "$work/output"
sed -n '/^# Output:/,/^#$/s/^#     //p' "$0" | diff - "$work/output"
