//! The directory of a demo: a data directory and a log for each node, and `demo.json`.

use super::node::NAMES;
use dfs_core::error::{Code, Error, Result};
use dfs_env::Env;
use dfs_identity::{DirLock, ensure_dir_format};
use serde::{Deserialize, Serialize};
use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Marks a directory as a demo's, and holds its [`Saved`] state.
const STATE_FILE: &str = "demo.json";
/// The start of the name of a temporary directory.
const TEMPORARY_PREFIX: &str = "dfs-demo-";

/// What a demo remembers between runs.
#[derive(Serialize, Deserialize)]
pub struct Saved {
    pub nodes: u8,
    /// Yields the same access key in every run, so it is as secret as the key.
    pub key_nonce: [u8; 16],
    /// The directory is removed when the demo ends.
    temporary: bool,
}

/// A locked demo directory. A temporary one is removed on drop.
pub struct Directory {
    pub path: PathBuf,
    pub saved: Saved,
    _lock: DirLock,
}

impl Directory {
    /// Opens or creates the directory `named`, or else a temporary one. `nodes` is `None` if the
    /// user has not chosen a number.
    ///
    /// # Errors
    /// `usage` if the directory holds something else, or more nodes; `locked` if a demo runs in it;
    /// `failed` if its nodes have another format.
    pub fn open(env: &Env, named: Option<&Path>, nodes: Option<u8>) -> Result<Directory> {
        let path = match named {
            Some(path) => std::path::absolute(path).map_err(|e| Error::io("find", path, &e))?,
            None => new_temporary_path(env),
        };
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        created.map_err(|e| Error::io("create the directory", &path, &e))?;
        let old = load(&path);
        if old.is_none() {
            ensure_empty(&path)?;
        }
        for name in NAMES {
            ensure_dir_format(&path.join(name))?;
        }
        let lock = DirLock::acquire(&path).map_err(|error| match error.code {
            Code::Locked => Error::new(Code::Locked, "another demo is running in this directory")
                .at(path.display())
                .hint("stop it, or choose another directory"),
            _ => error,
        })?;
        let before = old.as_ref().map(|old| old.nodes);
        if let Some(before) = before.filter(|before| nodes.is_some_and(|now| now < *before)) {
            let error = Error::usage(format!("this demo has {before} nodes, and cannot shrink"));
            return Err(error.at(path.display()).hint("leave out --nodes"));
        }
        let saved = Saved {
            nodes: nodes.or(before).unwrap_or(3),
            key_nonce: old.map_or_else(|| env.rng.bytes16(), |old| old.key_nonce),
            temporary: named.is_none(),
        };
        let directory = Directory {
            path,
            saved,
            _lock: lock,
        };
        directory.save()?;
        Ok(directory)
    }

    pub fn is_temporary(&self) -> bool {
        self.saved.temporary
    }

    fn save(&self) -> Result<()> {
        let path = self.path.join(STATE_FILE);
        let text = serde_json::to_vec(&self.saved).expect("numbers always serialize to JSON");
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let written = options.open(&path).and_then(|mut file| {
            file.write_all(&text)?;
            file.sync_all()
        });
        written.map_err(|e| Error::io("write", &path, &e))
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if self.saved.temporary {
            // The next demo removes what is left.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

fn load(dir: &Path) -> Option<Saved> {
    serde_json::from_slice(&std::fs::read(dir.join(STATE_FILE)).ok()?).ok()
}

fn ensure_empty(dir: &Path) -> Result<()> {
    let entries = std::fs::read_dir(dir).map_err(|e| Error::io("list", dir, &e))?;
    let mut names = entries.flatten().map(|entry| entry.file_name());
    // A demo may have been killed right after it took its lock.
    let Some(name) = names.find(|name| name != "lock") else {
        return Ok(());
    };
    let why = format!(
        "not the directory of a demo (it holds `{}`)",
        name.display()
    );
    let hint = "name a new or empty directory; `dfs serve` starts a node on its own directory";
    Err(Error::usage(why).at(dir.display()).hint(hint))
}

/// Returns an unused path, and removes the temporary directories of demos that were killed.
fn new_temporary_path(env: &Env) -> PathBuf {
    // `/tmp` is often in memory, and each node allocates some 400 MiB.
    let disk = Path::new("/var/tmp");
    let is_usable = rustix::fs::access(disk, rustix::fs::Access::WRITE_OK).is_ok();
    let parent = match std::env::var_os("TMPDIR").filter(|dir| !dir.is_empty()) {
        Some(dir) => std::path::absolute(&dir).unwrap_or_else(|_| dir.into()),
        None if is_usable => disk.to_owned(),
        None => "/tmp".into(),
    };
    for entry in std::fs::read_dir(&parent).into_iter().flatten().flatten() {
        let path = entry.path();
        let user = rustix::process::geteuid().as_raw();
        if entry
            .file_name()
            .to_string_lossy()
            .starts_with(TEMPORARY_PREFIX)
            && entry
                .metadata()
                .is_ok_and(|it| it.is_dir() && it.uid() == user)
            && load(&path).is_some_and(|saved| saved.temporary)
            && let Ok(_lock) = DirLock::acquire(&path)
        {
            let _ = std::fs::remove_dir_all(&path);
        }
    }
    parent.join(format!("{TEMPORARY_PREFIX}{:012x}", env.rng.u64() >> 16))
}
