//! Three ways in which processes coordinate through dfs. `docs/reference/consistency.md` has the
//! guarantees that they rely on.
//!
//! Start a cluster with `dfs serve`, then run each of these in several terminals:
//!
//! ```text
//! cargo run --example coordination -- counter /counter
//! cargo run --example coordination -- election /leader NAME
//! cargo run --example coordination -- mirror /dir NEW_LOCAL_DIR
//! ```

mod counter;
mod election;
mod mirror;

use dfs_client::types::DfsPath;
use dfs_client::{
    Client, ClientTls, ConnectOptions, Error, Identity, Result, default_identity_path, real_env,
};

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let identity = Identity::load(&default_identity_path()?)?;
    let tls = ClientTls::new(&identity.credentials)?;
    let env = real_env(tokio::runtime::Handle::current());
    let client = Client::connect(env, ConnectOptions::new(identity.addresses.clone(), tls)).await?;
    match args[..] {
        ["counter", path] => {
            let count = counter::increment(&client, &DfsPath::parse(path)?).await?;
            println!("{count}");
            Ok(())
        }
        ["election", path, name] => election::run(&client, &DfsPath::parse(path)?, name).await,
        ["mirror", path, to] => mirror::run(&client, &DfsPath::parse(path)?, to.as_ref()).await,
        _ => Err(Error::usage(
            "expected `counter PATH`, `election PATH NAME` or `mirror PATH LOCAL`",
        )),
    }
}
