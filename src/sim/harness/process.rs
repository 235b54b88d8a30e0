//! The main task of a node process on a simulated host; it mirrors `dfs serve`. Started by the
//! simulated cluster.

use crate::harness::config::{CHUNK_BYTES, DIR, INLINE_BYTES, LARGE_CHUNK_BYTES, SimConfig};
use crate::harness::host::ProcessContext;
use crate::harness::socket::Sockets;
use dfs_client::{Client, ConnectOptions, admin};
use dfs_core::error::{Error, Result};
use dfs_core::types::{ClusterId, NodeId, Policy};
use dfs_env::OpenMode;
use dfs_net::ClientTls;
use dfs_node::testing::{self, NodeCredentials, SimNode, Sizes, StartParams};
use dfs_proto::TokenRole;
use dfs_root::CaRecord;
use dfs_store::chunks::{ChunkOptions, SimDisks};
use dfs_store::meta::FlushOptions;
use dfs_store::wal::WalOptions;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Created when a node's first start completes.
const MARKER: &str = "/node/node";

/// The nodes through which a new node enrolls, and the identity that requests its join token.
pub struct JoinConfig {
    pub tls: ClientTls,
    pub addresses: Vec<String>,
    /// The node to replace.
    pub predecessor: Option<NodeId>,
}

impl JoinConfig {
    /// Enrolls a node as an operator would: an administrator creates a token, and the new node
    /// redeems it.
    async fn enroll(&self, process: &ProcessContext, sockets: &Sockets) -> Result<NodeCredentials> {
        let at = |port| Sockets {
            at: std::net::SocketAddr::new(sockets.at.ip(), port),
            ..sockets.clone()
        };
        let options = ConnectOptions::new(self.addresses.clone(), self.tls.clone());
        let client =
            Client::connect_with_sockets(process.env.clone(), options, Box::new(at(20_001)))
                .await?;
        let request = admin::CreateToken {
            role: TokenRole::Node,
            ttl_ms: 60_000,
        };
        let (token, _) = client.admin().call(request).await?;
        let endpoint = at(20_002).endpoint(&process.env, None)?;
        testing::join(
            &process.env,
            &endpoint,
            &self.addresses,
            &token,
            self.predecessor,
        )
        .await
    }
}

/// Starts a node on a simulated host, enrolling it first if it has no credentials.
pub async fn run_node(
    process: &ProcessContext,
    start: impl FnOnce(NodeCredentials) -> StartParams,
    credentials: Arc<Mutex<Option<NodeCredentials>>>,
    join_config: JoinConfig,
    sockets: &Sockets,
    initialized: Arc<Mutex<bool>>,
    chunk_dirs: &[PathBuf],
) -> Result<SimNode> {
    let first = !*initialized.lock();
    let disk = &process.env.disk;
    let dir = Path::new(DIR);
    let marker = Path::new(MARKER);
    let failed = |e: std::io::Error| Error::io("create", marker, &e);
    if first {
        disk.create_dir(dir).await.map_err(failed)?;
        for chunk_dir in chunk_dirs {
            disk.create_dir(chunk_dir).await.map_err(failed)?;
        }
    } else if !disk.exists(marker).await.map_err(failed)? {
        return Err(Error::corrupt("the data directory of an initialized node is missing").at(DIR));
    }
    let known = credentials.lock().clone();
    let own = match known {
        Some(own) => own,
        None => join_config.enroll(process, sockets).await?,
    };
    let opened = testing::open(start(own.clone())).await?;
    if first {
        disk.open(marker, OpenMode::CreateNew)
            .await
            .map_err(failed)?;
        disk.sync_dir(dir).await.map_err(failed)?;
        *credentials.lock() = Some(own);
        *initialized.lock() = true;
    }
    let disks = Arc::new(SimDisks::new(process.handles.clone()));
    opened.attach_disks(disks, chunk_dirs).await?;
    let bind = |env: &dfs_env::Env, parts| sockets.endpoint(env, Some(parts));
    opened.serve(bind).await
}

/// Returns the parameters that a node starts with.
pub fn start_params(
    process: &ProcessContext,
    config: &SimConfig,
    cluster: ClusterId,
    credentials: NodeCredentials,
    address: String,
    first: Option<(Policy, CaRecord)>,
) -> StartParams {
    let dir = Path::new(DIR);
    StartParams {
        env: process.env.clone(),
        dir: dir.to_owned(),
        meta: process.handles.engine(&dir.join("meta")),
        index: process.handles.engine(&dir.join("index")),
        cluster,
        identity: credentials,
        address,
        first,
        sizes: sizes(config),
        split_entries: config.split_entries,
        on_exit: process.exit_callback(),
    }
}

/// Returns the policy of `/`.
pub fn policy(config: &SimConfig) -> Policy {
    Policy {
        inline_bytes: Some(INLINE_BYTES),
        chunk_bytes: Some(CHUNK_BYTES),
        keep_versions: Some(1_000),
        trash_ms: Some(config.grace_ms),
        upload_ttl_ms: Some(config.upload_ttl_ms),
        ..Policy::default()
    }
}

fn sizes(config: &SimConfig) -> Sizes {
    Sizes {
        wal: WalOptions {
            segment_bytes: config.segment_bytes,
            cache_bytes: 16 << 10,
            segments_kept: 3,
            sync_marker_after: Duration::from_millis(20),
            ..WalOptions::default()
        },
        chunks: chunk_options(config),
        flush: FlushOptions {
            bytes: 1 << 20,
            after: config.flush_after,
        },
    }
}

fn chunk_options(config: &SimConfig) -> ChunkOptions {
    let mut options = ChunkOptions {
        pack_chunk_bytes_max: 3_000,
        pack_outboard_above_bytes: 2_000,
        chunk_bytes_max: LARGE_CHUNK_BYTES,
        pack_bytes_max: 64 << 10,
        pack_records_max: 64,
        group_bytes: 1_024,
        slice_bytes: 4_096,
        queued_bytes_max: 64 << 10,
        index_changes_max: 64,
        disk_seeks: config.has_seeking_disks.then_some(true),
        ..ChunkOptions::default()
    };
    if config.packs_all_chunks {
        options.pack_chunk_bytes_max = LARGE_CHUNK_BYTES;
        options.queued_bytes_max = LARGE_CHUNK_BYTES;
        // Several large records share a pack.
        options.pack_bytes_max = 2 * LARGE_CHUNK_BYTES;
    }
    options
}
