//! Restores hostile repositories to a real directory.

use crate::format::{BackupEntry, Base64, Hex, Manifest};
use crate::repository::{BackupSession, BlobKind, Repository, RepositoryOptions};
use crate::restore::RestoreSource;
use dfs_client::{NoProgress, RestoreOptions, TreeReport};
use dfs_core::limits::DEPTH_MAX;
use dfs_core::types::{DfsPath, Kind, Name};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A directory with `repository`, an empty `outside`, and later `target`.
struct Sandbox {
    dir: TempDir,
    repository: Repository,
    session: BackupSession,
}

impl Sandbox {
    async fn new() -> Sandbox {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("outside")).unwrap();
        let env = dfs_env::real::env(tokio::runtime::Handle::current());
        let location = dir.path().join("repository").display().to_string();
        let repository = Repository::new(env, &location, RepositoryOptions::default()).unwrap();
        let session = repository.begin_backup().await.unwrap();
        Sandbox {
            dir,
            repository,
            session,
        }
    }

    /// Stores a directory with one part for each line, without any check.
    async fn store_dir(&self, name: &str, lines: &[Value]) -> Value {
        let parts = lines
            .iter()
            .map(|line| format!("{line}\n").into())
            .collect();
        let mut dir = line(name, Kind::Dir);
        dir["parts"] = json!(
            self.session
                .writer
                .add(BlobKind::Listing, parts)
                .await
                .unwrap()
        );
        dir
    }

    /// Commits a backup that claims to have 1,000 entries, and restores it with all options.
    async fn restore(&self, root: Value) -> TreeReport {
        let manifest = json!({
            "cluster": Hex([7; 16]), "path": "/", "created": 0, "user": "admin", "excludes": [],
            "root": root, "files": 0, "dirs": 1_000, "bytes": 0, "failed": 0, "failures": [], "index": [],
        });
        let manifest = Manifest::decode(manifest.to_string().as_bytes()).unwrap();
        let backup = self.session.commit(manifest).await.unwrap();
        let options = RestoreOptions {
            archive: true,
            overwrite: true,
            window_bytes: 1 << 20,
            bytes_per_second: None,
            jobs: 2,
            dry_run: false,
        };
        let source = RestoreSource::open(&self.repository, &backup, DfsPath::root(), options).await;
        let target = self.dir.path().join("target");
        source
            .unwrap()
            .write_local(&target, false, &NoProgress)
            .await
            .unwrap()
    }

    fn count_entries(&self, dir: &str) -> usize {
        std::fs::read_dir(self.dir.path().join(dir))
            .unwrap()
            .count()
    }
}

fn line(name: &str, kind: Kind) -> Value {
    let mut line = json!(BackupEntry::new(Name::parse("valid").unwrap(), kind));
    line["name"] = json!(name);
    line["mode"] = json!(0o755);
    line
}

#[tokio::test]
async fn hostile_names_and_links_write_nothing_outside_the_target() {
    let sandbox = Sandbox::new().await;
    let absolute = sandbox
        .dir
        .path()
        .join("outside/file")
        .display()
        .to_string();
    let names = ["", ".", "../outside/file", ".snap", &absolute, "a\0"];
    let mut lines = names.map(|name| line(name, Kind::File)).to_vec();
    let file = [line("file", Kind::File)];
    let mut link = line("link", Kind::Symlink);
    link["target"] = json!(Base64("../outside".into()));
    let dir_named_like_link = sandbox.store_dir("link", &file).await;
    lines.insert(2, sandbox.store_dir("..", &file).await);
    lines.extend([
        link,
        dir_named_like_link.clone(),
        line("link/file", Kind::File),
        line("valid", Kind::File),
    ]);

    let report = sandbox
        .restore(sandbox.store_dir("root", &lines).await)
        .await;
    assert_eq!(
        (report.files, report.symlinks, report.failures()),
        (1, 1, 9)
    );
    // The next backup finds the link in place.
    let report = sandbox
        .restore(sandbox.store_dir("root", &[dir_named_like_link]).await)
        .await;
    assert_eq!((report.files, report.failures()), (0, 1));
    assert_eq!(
        ["", "target", "outside"].map(|dir| sandbox.count_entries(dir)),
        [3, 2, 0]
    );
}

#[tokio::test]
async fn listings_that_double_at_each_level_end_at_the_limits() {
    let sandbox = Sandbox::new().await;
    let mut dir = line("a", Kind::Dir);
    for _ in 0..DEPTH_MAX + 5 {
        let mut twin = dir.clone();
        twin["name"] = json!("b");
        dir = sandbox.store_dir("a", &[dir, twin]).await;
    }
    let report = sandbox.restore(dir).await;
    // The root, the entries that the manifest allows, and the error that ends the walk.
    assert_eq!(report.dirs + report.failures(), 1_002);
    assert_eq!(
        sandbox.count_entries(&format!("target{}", "/a".repeat(DEPTH_MAX))),
        0
    );
}
