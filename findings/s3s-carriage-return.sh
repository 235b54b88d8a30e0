#!/usr/bin/env bash
# s3s does not escape a carriage return in XML, so clients read another key than the one listed.
#
# Version:   s3s 0.17.0.
# Expected:  the key "a\rb" is written as `a&#13;b`. XML 1.0 (section 2.11) has a parser replace a
#            literal carriage return with a line feed.
# Behaviour: it is written as it is. pyarrow, obstore and s5cmd, which do not ask for
#            `encoding-type=url`, see the key "a\nb".
# Output:
#     key in the XML: "a\rb"
#
# dfs escapes it afterwards: see `escape_carriage_returns` in src/gateway/s3/service.rs. Needs cargo,
# and builds for some minutes. Fails if the behaviour changes.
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
use s3s::dto::{ListObjectsV2Input, ListObjectsV2Output, Object};
use s3s::{Body, S3, S3Request, S3Response, S3Result};

struct Store;

#[async_trait::async_trait]
impl S3 for Store {
    async fn list_objects_v2(
        &self,
        _: S3Request<ListObjectsV2Input>,
    ) -> S3Result<S3Response<ListObjectsV2Output>> {
        let key = Some("a\rb".to_owned());
        Ok(S3Response::new(ListObjectsV2Output {
            contents: Some(vec![Object { key, ..Default::default() }]),
            ..Default::default()
        }))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let service = s3s::service::S3ServiceBuilder::new(Store).build();
    let request = http::Request::get("/bucket?list-type=2");
    let response = service.call(request.body(Body::empty()).unwrap()).await.unwrap();
    let xml = String::from_utf8(response.body().bytes().unwrap().to_vec()).unwrap();
    let key = xml.split_once("<Key>").unwrap().1.split_once("</Key>").unwrap().0;
    println!("key in the XML: {key:?}");
}
RUST

cargo run --quiet --manifest-path "$work/Cargo.toml" | tee "$work/output"
sed -n '/^# Output:/,/^#$/s/^#     //p' "$0" | diff - "$work/output"
