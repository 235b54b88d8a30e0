#!/usr/bin/env bash
# A quinn connection keeps receive memory for each stream that it allows, even if only one is ever open.
#
# Version:   quinn 0.11.12 with quinn-proto 0.11.19.
# Expected:  once a stream is read to its end and dropped, its memory is freed or serves the next stream.
# Behaviour: the list in which a stream has queued its packets keeps its capacity, and is reused only after
#            all other stream slots have had their turn. So a connection that receives one stream after
#            the other grows until each slot has such a list, and stays at that size until it is closed.
# Output:
#     10 streams allowed: the idle connection has gained over 2 MB: false
#     200 streams allowed: the idle connection has gained over 2 MB: true
#
# The gains were 0.4 and 7.9 MB. dfs starts a connection with 32 streams and allows more only on demand. In
# the torture test these lists take about 6 MiB of a node. Needs cargo. Fails if the behaviour changes.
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
cap = "=0.1.2"
quinn = { version = "=0.11.12", default-features = false, features = ["runtime-tokio", "rustls-ring"] }
quinn-proto = { version = "=0.11.19", default-features = false }
rcgen = { version = "0.14", default-features = false, features = ["ring"] }
tokio = { version = "1", features = ["macros", "rt"] }
TOML

cat >"$work/src/main.rs" <<'RUST'
use quinn::rustls::{RootCertStore, pki_types::PrivatePkcs8KeyDer};
use quinn::{ClientConfig, Endpoint, ServerConfig};
use std::{alloc::System, error::Error, sync::Arc};

#[global_allocator]
static HEAP: cap::Cap<System> = cap::Cap::new(System, usize::MAX);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let allowed: u32 = std::env::args().nth(1).unwrap().parse()?;
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let mut config = ServerConfig::with_single_cert(vec![made.cert.der().clone()], key.into())?;
    let transport = Arc::get_mut(&mut config.transport).unwrap();
    transport.max_concurrent_uni_streams(allowed.into());
    let server = Endpoint::server(config, "127.0.0.1:0".parse()?)?;
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone())?;
    let config = ClientConfig::with_root_certificates(Arc::new(roots))?;
    let client = Endpoint::client("127.0.0.1:0".parse()?)?;
    let connecting = client.connect_with(config, server.local_addr()?, "localhost")?;
    let (sender, receiver) = tokio::try_join!(connecting, async { server.accept().await.unwrap().await })?;

    let (data, mut before) = (vec![0; 1_000_000], None);
    for _ in 0..250 {
        let mut stream = sender.open_uni().await?;
        stream.write_all(&data).await?;
        stream.finish()?;
        // The whole stream has arrived before it is read.
        stream.stopped().await?;
        receiver.accept_uni().await?.read_to_end(data.len()).await?;
        before.get_or_insert(HEAP.allocated());
    }
    let gained = HEAP.allocated().saturating_sub(before.unwrap());
    eprintln!("{gained} bytes");
    println!("{allowed} streams allowed: the idle connection has gained over 2 MB: {}", gained > 2_000_000);
    Ok(())
}
RUST

for allowed in 10 200; do
    cargo run --quiet --manifest-path "$work/Cargo.toml" "$allowed"
done | tee "$work/output"
sed -n '/^# Output:/,/^#$/s/^#     //p' "$0" | diff - "$work/output"
