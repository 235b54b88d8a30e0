//! Keeps a counter in a file, through the handle for positional reads and writes.
//!
//! Start a cluster with `dfs serve`, then run this a few times, also concurrently:
//!
//! ```text
//! cargo run --example file_handle -- /counter
//! ```
//!
//! The counter is 1 GiB into the file. The bytes before it are a hole, which takes no space.

use dfs_client::types::DfsPath;
use dfs_client::{
    Client, ClientTls, Code, ConnectOptions, FileHandle, HandleOptions, Identity, Result,
    default_identity_path, real_env,
};

const COUNTER_OFFSET: u64 = 1 << 30;

#[tokio::main]
async fn main() -> Result<()> {
    let path = DfsPath::parse(&std::env::args().nth(1).unwrap_or("/counter".into()))?;
    let identity = Identity::load(&default_identity_path()?)?;
    let tls = ClientTls::new(&identity.credentials)?;
    let env = real_env(tokio::runtime::Handle::current());
    let client = Client::connect(env, ConnectOptions::new(identity.addresses.clone(), tls)).await?;

    // All handles that are opened with these options share one cache.
    let options = HandleOptions::default();
    loop {
        let mut file = match client.files().open(&path, &options).await {
            Err(error) if error.code == Code::NotFound => client.files().create(&path, &options),
            opened => opened?,
        };
        let count = increment(&mut file).await?;
        let committed = file.commit().await;
        file.close().await;
        match committed {
            Ok(etag) => {
                println!("{path} is at {count} (ETag {etag})");
                return Ok(());
            }
            // Another process has committed first, and no increment is lost: start again.
            Err(error) if error.current_etag().is_some() => {}
            Err(error) => return Err(error),
        }
    }
}

/// Changes the counter in the handle only, and returns its new value.
async fn increment(file: &mut FileHandle) -> Result<u64> {
    let stored = file.read_at(COUNTER_OFFSET, 8).await?;
    let count = stored[..].try_into().map_or(0, u64::from_le_bytes) + 1;
    file.write_at(COUNTER_OFFSET, &count.to_le_bytes()).await?;
    Ok(count)
}
