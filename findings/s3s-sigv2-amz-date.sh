#!/usr/bin/env bash
# s3s rejects a signature of version 2 whose `x-amz-date` is an HTTP date, which is what s3cmd sends.
#
# Version:   s3s 0.17.0. 0.14.1 accepted such requests.
# Expected:  in version 2, `x-amz-date` replaces `Date` and has the same format.
# Behaviour: it is parsed in the format of version 4, such as 20270108T100000Z, before the key is looked up.
# Output:
#     date: 403 Forbidden: no such key
#     x-amz-date: 400 Bad Request: invalid x-amz-date
#
# dfs signs such a request again: see src/gateway/s3/guard/version_2.rs. Needs cargo, and builds for some
# minutes. Fails if the behaviour changes.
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
async-trait = "0.1"
http = "1"
s3s = "=0.17.0"
tokio = { version = "1", features = ["macros", "rt"] }
TOML

cat >"$work/src/main.rs" <<'RUST'
use s3s::auth::{S3Auth, SecretKey};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::{Body, S3, S3Result, s3_error};
use std::sync::Arc;

struct Store;

impl S3 for Store {}

#[async_trait::async_trait]
impl S3Auth for Store {
    async fn get_secret_key(&self, _: &str) -> S3Result<SecretKey> {
        Err(s3_error!(InvalidAccessKeyId, "no such key"))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let now = std::env::args().nth(1).unwrap();
    let mut config = S3Config::default();
    config.enable_sig_v2 = true;
    let mut builder = s3s::service::S3ServiceBuilder::new(Store);
    builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
    builder.set_auth(Store);
    let service = builder.build();
    for name in ["date", "x-amz-date"] {
        let request = http::Request::get("/bucket")
            .header(name, &now)
            .header("authorization", "AWS KEY:AAAAAAAAAAAAAAAAAAAAAAAAAAA=");
        let response = service.call(request.body(Body::empty()).unwrap()).await.unwrap();
        let xml = String::from_utf8(response.body().bytes().unwrap().to_vec()).unwrap();
        let message = xml.split_once("<Message>").unwrap().1.split_once('<').unwrap().0;
        println!("{name}: {}: {message}", response.status());
    }
}
RUST

cargo build --quiet --manifest-path "$work/Cargo.toml"
now=$(LC_ALL=C date -u '+%a, %d %b %Y %T GMT')
cargo run --quiet --manifest-path "$work/Cargo.toml" -- "$now" | tee "$work/output"
sed -n '/^# Output:/,/^#$/s/^#     //p' "$0" | diff - "$work/output"
