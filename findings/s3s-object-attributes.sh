#!/usr/bin/env bash
# s3s does not split the attribute names of GetObjectAttributes.
#
# Version:   s3s 0.17.0.
# Expected:  `x-amz-object-attributes: ETag,ObjectSize`, as boto3 sends it, gives two names.
# Behaviour: the list has one element with a comma.
# Output:
#     names: ["ETag,ObjectSize"]
#
# dfs splits the names: see src/gateway/s3/object/attributes.rs. Needs cargo,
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
use s3s::dto::{GetObjectAttributesInput, GetObjectAttributesOutput};
use s3s::{Body, S3, S3Request, S3Response, S3Result};

struct Store;

#[async_trait::async_trait]
impl S3 for Store {
    async fn get_object_attributes(
        &self,
        request: S3Request<GetObjectAttributesInput>,
    ) -> S3Result<S3Response<GetObjectAttributesOutput>> {
        let names = request.input.object_attributes.iter();
        println!("names: {:?}", names.map(|name| name.as_str()).collect::<Vec<_>>());
        Ok(S3Response::new(GetObjectAttributesOutput::default()))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let service = s3s::service::S3ServiceBuilder::new(Store).build();
    let request = http::Request::get("/bucket/key?attributes")
        .header("x-amz-object-attributes", "ETag,ObjectSize");
    service.call(request.body(Body::empty()).unwrap()).await.unwrap();
}
RUST

cargo run --quiet --manifest-path "$work/Cargo.toml" | tee "$work/output"
sed -n '/^# Output:/,/^#$/s/^#     //p' "$0" | diff - "$work/output"
