//! Opens a data directory. An empty one becomes the first node of a new cluster, or joins an
//! existing cluster.
//!
//! # First start
//! The marker `DIR/first-start` is made durable first. Then everything else is written (the flushed
//! bootstrap state, the log's purge marks, the identities), with `DIR/node` last, and the marker is
//! removed. An interrupted first start leaves the marker without `DIR/node`; the next start deletes
//! the partial state and starts over. A directory with `DIR/node` is never bootstrapped, and one
//! with stores but neither file is rejected: missing metadata is an error, not a new file system.
//!
//! A joining node redeems its token once its stores are open, but before its first start completes.
//! Its marker therefore holds the secret from which its first key is derived, so that a retry
//! presents the same key and becomes the same node.

use crate::auth::ca::serial;
use crate::auth::dial_back;
use crate::auth::enroll::enroll;
use crate::boot::advertise::address_before_joining;
use crate::boot::assemble::{Core, CoreOptions, FirstNodeParams, KvEngines};
use crate::boot::settings_check::{ensure_joined_cluster_is_own, update_failure_domains};
use crate::boot::{chunk_disks, lost_db, preflight};
use crate::caller::ADMIN;
use crate::cluster::feature_level::ensure_nodes_supported;
use crate::cluster::view;
use bytes::Bytes;
use dfs_core::config::ServerSettings;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ClusterId, NodeId, Subject, WallTime};
use dfs_env::kv::{LmdbEngine, META_MAP_BYTES};
use dfs_env::{Env, OpenMode, Rng};
use dfs_identity::{
    ADMIN_DAYS, Authority, CA_DAYS, DirLock, Identity, JoinToken, KeyEncryptionKey, KeyRequest,
    NODE_DAYS, NodeFiles, NodeMeta, Validity,
};
use dfs_net::ListenSocket;
use dfs_proto::{JoinKind, NodeAddress};
use dfs_ring::weight_of;
use dfs_root::CaRecord;
use dfs_store::replace::replace;
use dfs_store::reserve::Reserve;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Marker file that exists from before the first write of a first start until `DIR/node` is
/// written.
const FIRST_START: &str = "first-start";
/// 2026-01-01, which is before this release. The CA and the first node's certificate are dated no
/// earlier, and later node certificates no earlier than their signer's. So they outlast the
/// correction of a clock that was never set.
const CREATED_AT_MIN: WallTime = WallTime(1_767_225_600_000);
/// Length of the secret in the marker.
const SECRET_BYTES: usize = 32;
/// The files and directories that a first start creates before `DIR/node`.
const FIRST_START_FILES: [&str; 14] = [
    "first-start.new",
    "cluster.view",
    "cluster.new",
    "images",
    "log",
    "meta",
    "chunks",
    "packs",
    "index",
    "starts",
    "starts.new",
    "replicas",
    "replicas.new",
    "reserve",
];

/// An opened data directory.
pub(crate) struct Opened {
    pub files: NodeFiles,
    pub core: Core,
    /// Units of capacity.
    pub weight: u32,
    /// Peer addresses, if the node has just joined.
    pub nodes: Vec<NodeAddress>,
    /// Held for as long as the process uses the directory.
    pub lock: DirLock,
}

/// Opens `settings.data`, initializing it if it is empty. If the disk is full, releases the
/// reserved space, so that the node can start and accept deletes. A lost database is quarantined if
/// other nodes have its contents.
pub(crate) async fn open(
    env: &Env,
    raft_env: &Env,
    settings: &ServerSettings,
    socket: &ListenSocket,
) -> Result<Opened> {
    let dir = &settings.data;
    // This also refuses a directory of another format, before even its lock file is written.
    let is_new = !dir.is_dir() || NodeMeta::load(dir).map_err(with_access_hint)?.is_none();
    if is_new {
        join_token(settings)?;
        preflight::check_mount(&chunk_disks::resolved(dir)?)?;
        dfs_identity::prepare_dir(dir).map_err(with_access_hint)?;
    } else {
        ensure_upgradable(env, dir).await?;
    }
    let open = || open_once(env, raft_env, settings, socket);
    match open().await {
        Err(error) if error.code == Code::Corrupt => {
            lost_db::quarantine(env, dir, error).await?;
            open().await
        }
        Err(error) if error.code == Code::NoSpace && !is_new => {
            tracing::warn!(%error, "not enough disk space to start; releasing the reserved space");
            Reserve::new(env.disk.clone(), dir).release().await?;
            open().await
        }
        opened => opened.map_err(with_access_hint),
    }
}

/// Checks the versions that this node and its peers ran last, as the saved view has them. Writes
/// nothing. Without a view, only the check of the shards in [`Core::open`] remains.
pub(crate) async fn ensure_upgradable(env: &Env, dir: &Path) -> Result<()> {
    let Ok(Some(saved)) = view::load(env, dir).await else {
        return Ok(());
    };
    ensure_nodes_supported(&saved.nodes).map_err(|error| error.at(dir.display()))
}

/// Adds the remedy to a denied access to a local file.
fn with_access_hint(error: Error) -> Error {
    if error.code == Code::Denied && error.path.is_some() {
        error.hint(
            "run the node as the user who owns the directory, or change its owner with `chown -R`",
        )
    } else {
        error
    }
}

async fn open_once(
    env: &Env,
    raft_env: &Env,
    settings: &ServerSettings,
    socket: &ListenSocket,
) -> Result<Opened> {
    let dir = &settings.data;
    let lock = DirLock::acquire(dir)?;
    remove_incomplete_first_start(env, dir).await?;
    let known = NodeFiles::load(dir)?;
    let disks = chunk_disks::check(env, settings, known.as_ref().map(|files| &files.meta)).await?;
    let weight = weight(env, settings, disks.capacity()).await?;
    let new = known.is_none();
    if new {
        preflight::check_space(env, dir).await?;
        mark_first_start(env, dir).await?;
    }
    let (files, created) = match known {
        Some(mut files) => {
            ensure_joined_cluster_is_own(env, &files, settings).await?;
            update_failure_domains(&mut files, settings);
            (Some(files), None)
        }
        None if settings.join.is_empty() => {
            ensure_no_join_started(dir)?;
            let (files, created) = new_cluster(env, settings)?;
            (Some(files), Some(created))
        }
        None => (None, None),
    };
    let engines = KvEngines {
        meta: Arc::new(LmdbEngine::open_with(
            &dir.join(lost_db::META_DIR),
            META_MAP_BYTES,
            settings.lmdb_parser,
        )?),
        index: Arc::new(chunk_disks::open_index(
            &dir.join("index"),
            settings.lmdb_parser,
        )?),
    };
    let founder = files.as_ref().zip(created.as_ref());
    let first = founder.map(|(files, created)| FirstNodeParams {
        cluster: files.meta.cluster,
        node: files.meta.node,
        policy: settings.policy,
        ca: created.ca.clone(),
        zone: settings.zone.clone(),
        rack: settings.rack.clone(),
        weight,
    });
    let options = core_options(settings);
    let core = Core::open(env, raft_env, dir, engines, options, first.as_ref()).await?;
    if core.is_intact() {
        lost_db::remove_quarantined(dir);
    }
    // Join last: everything before can fail without the cluster knowing of this node.
    let (files, nodes) = match files {
        Some(files) => (files, Vec::new()),
        None => join(env, settings, socket, weight).await?,
    };
    if new {
        if let Some(created) = &created {
            tracing::warn!(
                "creating a new cluster, because {} holds no node and --join was not given",
                dir.display()
            );
            // Save it before `DIR/node`: it could not be recreated if it were lost.
            created.admin.save(&dir.join("admin.dfs"))?;
        }
        files.create(dir)?;
    }
    unmark_first_start(env, dir).await?;
    // After `DIR/node`, because a first start that is repeated may give the node another id.
    let owner = chunk_disks::owner(&files.meta);
    core.chunks.attach(disks, owner).await?;
    Ok(Opened {
        files,
        core,
        weight,
        nodes,
        lock,
    })
}

/// Returns the node's weight, from the configured capacity or else the size of its disks.
async fn weight(env: &Env, settings: &ServerSettings, chunk_disks: Option<u64>) -> Result<u32> {
    let bytes = match settings.capacity.or(chunk_disks) {
        Some(bytes) => bytes,
        None => {
            let space = env.disk.space(&settings.data).await;
            let failed = |e: std::io::Error| Error::io("get the free space of", &settings.data, &e);
            space.map_err(failed)?.total
        }
    };
    Ok(weight_of(bytes))
}

/// Deletes the remains of an interrupted first start. They contain no acknowledged data, because
/// `DIR/node` is written before the node serves.
async fn remove_incomplete_first_start(env: &Env, dir: &Path) -> Result<()> {
    let exists = |name: &'static str| {
        let path = dir.join(name);
        async move {
            env.disk
                .exists(&path)
                .await
                .map_err(|e| Error::io("look for", &path, &e))
        }
    };
    if !exists(FIRST_START).await? || exists("node").await? {
        return Ok(());
    }
    for name in FIRST_START_FILES {
        let path = dir.join(name);
        let removed = match path.symlink_metadata() {
            Ok(found) if found.is_dir() => std::fs::remove_dir_all(&path),
            Ok(_) => std::fs::remove_file(&path),
            Err(_) => Ok(()),
        };
        removed.map_err(|e| Error::io("remove", &path, &e))?;
    }
    Ok(())
}

async fn mark_first_start(env: &Env, dir: &Path) -> Result<()> {
    let path = dir.join(FIRST_START);
    let failed = |e: std::io::Error| Error::io("create", &path, &e);
    if !env.disk.exists(&path).await.map_err(failed)? {
        env.disk
            .open(&path, OpenMode::CreateNew)
            .await
            .map_err(failed)?;
    }
    env.disk.sync_dir(dir).await.map_err(failed)
}

/// Ensures that a directory in which a join has failed does not become a cluster of its own, as it
/// would when a service manager starts the node without `--join`.
fn ensure_no_join_started(dir: &Path) -> Result<()> {
    match dir.join(FIRST_START).metadata() {
        Ok(marker) if marker.len() > 0 => Err(Error::usage(
            "an earlier start in this directory tried to join a cluster, and did not finish",
        )
        .at(dir.display())
        .hint("repeat it with --join and --token, or empty the directory to create a new cluster")),
        _ => Ok(()),
    }
}

/// Returns the key for which the token is redeemed. It is durable on return, and stays the same
/// until the first start completes. A different token, of any cluster, yields a different key.
async fn join_key(env: &Env, dir: &Path, token: &JoinToken) -> Result<KeyRequest> {
    let path = dir.join(FIRST_START);
    let failed = |e: std::io::Error| Error::io("read", &path, &e);
    let mark = env.disk.open(&path, OpenMode::Read).await.map_err(failed)?;
    let saved = mark.read_at(0, SECRET_BYTES).await.map_err(failed)?;
    let secret = match <[u8; SECRET_BYTES]>::try_from(&saved[..]) {
        Ok(secret) => secret,
        // The marker is still empty.
        Err(_) => {
            let mut secret = [0; SECRET_BYTES];
            env.rng.fill(&mut secret);
            replace(&*env.disk, &path, Bytes::copy_from_slice(&secret)).await?;
            secret
        }
    };
    let mut hasher = blake3::Hasher::new_keyed(&secret);
    hasher.update(&token.secret_hash());
    KeyRequest::new(&KeyBytes(hasher))
}

/// Deterministic key material: yields the same bytes on every call.
struct KeyBytes(blake3::Hasher);

impl Rng for KeyBytes {
    fn fill(&self, out: &mut [u8]) {
        self.0.finalize_xof().fill(out);
    }
}

async fn unmark_first_start(env: &Env, dir: &Path) -> Result<()> {
    let path = dir.join(FIRST_START);
    let failed = |e: std::io::Error| Error::io("remove", &path, &e);
    if env.disk.exists(&path).await.map_err(failed)? {
        env.disk.remove(&path).await.map_err(failed)?;
    }
    Ok(())
}

/// What a new cluster needs in addition to its first node's files.
struct NewCluster {
    ca: CaRecord,
    admin: Identity,
}

/// Creates the identities of a new cluster: the CA with its encrypted key, the first node and the
/// first administrator.
fn new_cluster(env: &Env, settings: &ServerSettings) -> Result<(NodeFiles, NewCluster)> {
    let cluster = ClusterId(env.rng.bytes16());
    let node = NodeId(1);
    let now = env.clock.wall();
    let created_at = now.max(CREATED_AT_MIN);
    let authority = Authority::create(&*env.rng, cluster, Validity::until(created_at, CA_DAYS))?;
    let node_validity = Validity::until(created_at, NODE_DAYS);
    let admin_validity = Validity::until(now, ADMIN_DAYS);
    let addresses = settings.advertise.as_slice();
    let issue = |subject: &Subject, validity, addresses: &[String]| {
        authority.issue(&*env.rng, subject, serial(env), validity, addresses)
    };
    let kek = KeyEncryptionKey::create(&*env.rng);
    let created = NewCluster {
        ca: CaRecord {
            certificate: authority.certificate().to_vec().into(),
            encrypted: kek.seal(&*env.rng, &authority).into(),
        },
        admin: Identity {
            addresses: Vec::new(),
            credentials: issue(&Subject::user(ADMIN, ADMIN, true)?, admin_validity, &[])?,
        },
    };
    let files = NodeFiles {
        meta: NodeMeta {
            cluster,
            node,
            zone: settings.zone.clone(),
            rack: settings.rack.clone(),
        },
        credentials: issue(&Subject::Node(node), node_validity, addresses)?,
        kek: Some(kek),
    };
    Ok((files, created))
}

/// Returns the token of a first start; `None` if it creates a cluster.
fn join_token(settings: &ServerSettings) -> Result<Option<JoinToken>> {
    match &settings.token {
        Some(token) => JoinToken::parse(token).map(Some),
        None if settings.join.is_empty() => Ok(None),
        None => Err(no_token()),
    }
}

fn no_token() -> Error {
    Error::usage("joining a cluster requires a token")
        .hint("create one with `dfs token create` and pass it with --token or --token-file")
}

/// Joins the configured cluster as a new node.
async fn join(
    env: &Env,
    settings: &ServerSettings,
    socket: &ListenSocket,
    weight: u32,
) -> Result<(NodeFiles, Vec<NodeAddress>)> {
    let token = join_token(settings)?.ok_or_else(no_token)?;
    let key = join_key(env, &settings.data, &token).await?;
    let address = address_before_joining(env, settings, socket.local_addr()).await;
    let (answering, pin) = dial_back::answer(env, socket)?;
    let kind = JoinKind::Node {
        pin: address.is_some().then_some(pin),
        address: address.unwrap_or_default(),
        zone: settings.zone.clone(),
        rack: settings.rack.clone(),
        weight,
        version: env!("CARGO_PKG_VERSION").into(),
    };
    let enrolled = enroll(env, &settings.join, &token, key, kind, None).await;
    answering.close(Duration::ZERO).await;
    let (credentials, joined) = enrolled?;
    let node = joined
        .node
        .ok_or_else(|| Error::failed("the join response contains no node id"))?;
    // Save the peer addresses: the node may restart before it receives a cluster view.
    let initial_view = view::initial(joined.cluster, joined.ca.into(), &joined.nodes);
    let saved = view::save(env, &settings.data.join(view::FILE), &initial_view).await;
    if let Err(error) = saved {
        tracing::warn!(%error, "cannot save the peer addresses for the next start");
    }
    let files = NodeFiles {
        meta: NodeMeta {
            cluster: joined.cluster,
            node,
            zone: settings.zone.clone(),
            rack: settings.rack.clone(),
        },
        credentials,
        kek: None,
    };
    Ok((files, joined.nodes))
}

fn core_options(settings: &ServerSettings) -> CoreOptions {
    let mut options = CoreOptions {
        accept_lost_tail: settings.accept_lost_tail,
        ..CoreOptions::default()
    };
    // Saturate if the configured memtable size exceeds the address space.
    options.flush.bytes = usize::try_from(settings.flush_bytes).unwrap_or(usize::MAX);
    options.flush.after = settings.flush_after;
    options.wal.cache_bytes = settings.memory.log_cache_bytes();
    options.wal.segment_bytes = settings.segment_bytes;
    options
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::boot::chunk_disks::open_index;
    use dfs_env::kv::{KvEngine, KvOp};
    use dfs_env::real;
    use dfs_identity::request_key_hash;
    use std::os::unix::fs::PermissionsExt;
    use tokio::runtime::Handle;

    #[test]
    fn a_corrupt_pack_index_is_recreated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("index");
        let put = KvOp::Put(Bytes::from("key"), Bytes::from("value"));
        open_index(&path, true).unwrap().commit(vec![put]).unwrap();
        let found = |engine: LmdbEngine| engine.begin_read().unwrap().get(b"key").unwrap();
        assert!(found(open_index(&path, true).unwrap()).is_some());
        std::fs::write(path.join("data.mdb"), vec![7; 64 << 10]).unwrap();
        assert!(found(open_index(&path, true).unwrap()).is_none());
    }

    /// Runs a first start up to presenting the token, and returns the hash of its key.
    async fn begin(env: &Env, dir: &Path, token: &JoinToken) -> [u8; 32] {
        remove_incomplete_first_start(env, dir).await.unwrap();
        assert!(NodeFiles::load(dir).unwrap().is_none());
        mark_first_start(env, dir).await.unwrap();
        let key = join_key(env, dir, token).await.unwrap();
        request_key_hash(key.request_der()).unwrap()
    }

    #[tokio::test]
    async fn an_interrupted_join_retries_with_the_same_key() {
        let env = real::env(Handle::current());
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let [one, other] = [1, 2].map(|id| JoinToken::create(&*env.rng, id, b"a CA"));
        // Interrupted before the secret was written.
        mark_first_start(&env, dir).await.unwrap();
        std::fs::write(dir.join("first-start.new"), "half").unwrap();
        let first = begin(&env, dir, &one).await;
        let mode = std::fs::metadata(dir.join(FIRST_START)).unwrap();
        assert_eq!(mode.permissions().mode() & 0o777, 0o600);
        // Interrupted after the token was redeemed.
        std::fs::create_dir(dir.join("log")).unwrap();
        assert_ne!(begin(&env, dir, &other).await, first);
        assert_eq!(begin(&env, dir, &one).await, first);
        // The next first start is that of a different node.
        unmark_first_start(&env, dir).await.unwrap();
        assert_eq!(std::fs::read_dir(dir).unwrap().count(), 0);
        assert_ne!(begin(&env, dir, &one).await, first);
    }
}
