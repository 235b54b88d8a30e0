//! A holder runs random operations, valid or not. All that it then reads must equal what the node has,
//! and the shard must give each queued change the result that the holder has predicted.
//!
//! `DFS_HOLDER_SEEDS=N` runs more seeds than the first.

use super::fixture::{IDS, Process, Setup, create};
use crate::workload::cross_shard_rename::path;
use crate::workload::delegations::calls;
use crate::workload::edits::random_bytes;
use dfs_client::access::{Acl, AclChanges, AclEntry, AclKind, AclTag};
use dfs_client::{
    AttrChanges, Body, Client, Edit, EntryInfo, ListOptions, ModeChange, Op, PosixOptions, Removal,
    XattrChange,
};
use dfs_core::error::Result;
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{
    AccessTime, Content, DfsPath, FileId, Gid, Name, Precondition, ReadLevel, Replacement, Special,
    Timestamp, Uid, UploadId,
};
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

const ROOT: &str = "/top/d";
/// Each has a few operations and a comparison.
const ROUNDS: usize = 50;
const NAMES: [&str; 4] = ["a", "b", "f", "long"];
const MODES: [u16; 14] = [
    0o755, 0o755, 0o700, 0o777, 0o2775, 0o2755, 0o1777, 0o6755, 0o644, 0o555, 0o300, 0o200, 0,
    0o10_755,
];
/// More than a lookup lists at once.
const LARGE_DIR_ENTRIES: usize = 700;

#[test]
fn the_cache_of_a_user_equals_the_cluster() {
    run(Setup::READER, 0);
}

#[test]
fn the_cache_of_an_administrator_equals_the_cluster() {
    run(
        Setup {
            is_admin: true,
            ..Setup::READER
        },
        0,
    );
}

#[test]
fn the_queue_of_a_user_has_the_predicted_results() {
    run(Setup::WRITER, 0);
}

#[test]
fn the_queue_of_an_administrator_has_the_predicted_results() {
    run(
        Setup {
            is_admin: true,
            ..Setup::WRITER
        },
        0,
    );
}

#[test]
fn the_cache_of_a_large_directory_equals_the_cluster() {
    run(Setup::WRITER, LARGE_DIR_ENTRIES);
}

fn run(setup: Setup, files: usize) {
    let seeds = std::env::var("DFS_HOLDER_SEEDS").map_or(1, |text| text.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let (holder, other) = setup.start();
        populate(&holder, &other, setup, files);
        let mut test = Test {
            holder: &holder.client,
            plain: holder.client.without_delegations(),
            rng: StdRng::seed_from_u64(
                4 * seed + 2 * u64::from(setup.is_admin) + u64::from(setup.write_behind),
            ),
            files,
            touched: BTreeSet::new(),
        };
        for _ in 0..ROUNDS {
            holder.run(test.round());
            // A wrong prediction ends the delegation.
            let stats = holder.stats();
            assert_eq!(
                (stats.grants, stats.read_held + stats.write_held),
                (1, 1),
                "{stats:?}"
            );
        }
        let stats = holder.stats();
        assert!(
            stats.hits > ROUNDS as u64 && setup.write_behind == (stats.batches > 0),
            "{stats:?}"
        );
    }
}

/// Adds entries of another owner and another group, and then takes the delegation.
fn populate(holder: &Process, other: &Process, setup: Setup, files: usize) {
    let plain = holder.client.without_delegations();
    let creates =
        Vec::from_iter((0..files).map(|number| create(&format!("{ROOT}/{}", 2 * number))));
    for batch in creates.chunks(BATCH_ITEMS_MAX) {
        holder
            .run(plain.fs().change_many(batch.to_vec(), IDS))
            .unwrap();
    }
    // A user gets no write delegation with another's directory in it.
    let uid = setup.write_behind.then(|| plain.who_am_i().user.0);
    other.mkdir("/top/d/a");
    other.set_attrs(
        "/top/d/a",
        AttrChanges {
            uid,
            ..AttrChanges::mode(0o2777)
        },
    );
    for (file, mode) in [
        ("/top/d/a/a", 0o600),
        ("/top/d/a/b", 0o666),
        ("/top/d/a/f", 0o622),
    ] {
        other.create(file);
        other.set_attrs(file, AttrChanges::mode(mode));
    }
    if setup.write_behind {
        holder.acquire_to_write(ROOT);
    } else {
        holder.acquire(ROOT);
    }
}

struct Test<'a> {
    holder: &'a Client,
    /// The same user. Its stale reads recall nothing, and are current on the only node.
    plain: Client,
    rng: StdRng,
    /// The root has started with this many files, named by the even numbers.
    files: usize,
    /// The paths to compare at the end of the round.
    touched: BTreeSet<DfsPath>,
}

/// A path with what the holder knows about it.
struct Subject {
    path: DfsPath,
    entry: Option<EntryInfo>,
    dir: Option<FileId>,
}

impl Test<'_> {
    async fn round(&mut self) {
        for _ in 0..self.rng.random_range(1..12) {
            let mut ops = vec![self.random_op().await];
            while self.one_in(8) {
                ops.push(self.random_op().await);
            }
            let results = join_all(
                ops.iter()
                    .map(|op| self.holder.fs().change_shared(op.clone())),
            )
            .await;
            let queued = self.holder.delegations().stats().queued_changes;
            for (number, (op, result)) in ops.iter().zip(results).enumerate() {
                println!(
                    "{number}: {:.600}\n  {result:?}; {queued} queued",
                    format!("{op:?}")
                );
            }
        }
        self.subject().await;
        let paths = Vec::from_iter(std::mem::take(&mut self.touched));
        let after = self.one_in(2).then(|| self.name());
        let limit = self.pick(&[1, 2, 20, 20]);
        let view = |at, is_cached| self.view(at, after.as_ref(), limit, is_cached);
        let cached = join_all(paths.iter().map(|at| view(at, true))).await;
        (self.holder.delegations().flush(&DfsPath::root()).await).unwrap();
        let stored = join_all(paths.iter().map(|at| view(at, false))).await;
        for ((at, cached), stored) in paths.iter().zip(cached).zip(stored) {
            assert_eq!(
                cached.map_err(|it| it.reason),
                stored.map_err(|it| it.reason),
                "{at}"
            );
        }
    }

    /// Describes an entry, and its content or up to `limit` of its entries.
    async fn view(
        &self,
        at: &DfsPath,
        after: Option<&Name>,
        limit: usize,
        is_cached: bool,
    ) -> Result<Vec<String>> {
        let (client, level, info) = if is_cached {
            (
                self.holder,
                ReadLevel::Linearizable,
                self.holder.fs().stat_without_ranges(at).await?,
            )
        } else {
            (
                &self.plain,
                ReadLevel::Stale,
                self.plain.fs().stat(at, ReadLevel::Stale).await?,
            )
        };
        let mut lines = vec![describe(&info)];
        if let EntryInfo::File(_) = info {
            lines.push(match calls::read(client, at, level).await {
                Ok((file, content)) => format!(
                    "{} {}",
                    describe(&EntryInfo::File(file)),
                    blake3::hash(&content)
                ),
                Err(error) => format!("{:?}", error.reason),
            });
            return Ok(lines);
        }
        let options = ListOptions {
            attrs: true,
            level,
            ..ListOptions::default()
        };
        let mut after = after.cloned();
        while lines.len() <= limit {
            let left = (limit + 1 - lines.len()) as u32;
            let page = if is_cached {
                client.fs().list_cached(at, after.as_ref(), left).await
            } else {
                client
                    .fs()
                    .list_page(at, after.as_ref(), left, None, &options)
                    .await
            };
            let Ok(Some(page)) = page else {
                lines.push(format!("{:?}", page.map_err(|error| error.reason)));
                break;
            };
            lines.extend(
                page.entries
                    .iter()
                    .map(|(name, info)| format!("{name}: {}", describe(info))),
            );
            after = page.entries.last().map(|(name, _)| name.clone());
            if !page.more {
                break;
            }
        }
        Ok(lines)
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.rng.random_ratio(1, count)
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all.choose(&mut self.rng).unwrap().clone()
    }

    fn name(&mut self) -> Name {
        if self.files == 0 {
            return Name::parse(self.pick(&NAMES)).unwrap();
        }
        Name::parse(&self.rng.random_range(0..2 * self.files).to_string()).unwrap()
    }

    /// Walks down from the root. Sometimes it skips a lookup, or continues below a file.
    async fn subject(&mut self) -> Subject {
        let mut path = path(ROOT);
        let mut dir = None;
        loop {
            self.touched.insert(path.clone());
            let mut entry = None;
            if !self.one_in(16) {
                entry = self.holder.fs().stat_without_ranges(&path).await.ok();
            }
            let enters = matches!(entry, Some(EntryInfo::Dir(_))) && !self.one_in(3);
            if path.as_str() != ROOT && !enters && !self.one_in(16) {
                return Subject { path, entry, dir };
            }
            dir = entry.as_ref().map(EntryInfo::id);
            path = path.join(&self.name()).unwrap();
        }
    }

    /// Returns the id that an operation expects: mostly the right one.
    fn expected(&mut self, id: Option<FileId>) -> Option<FileId> {
        match self.rng.random_range(0..40) {
            0 => Some(FileId(u64::MAX)),
            1..10 => None,
            _ => id,
        }
    }

    async fn random_op(&mut self) -> Op {
        let Subject { path, entry, dir } = self.subject().await;
        let id = entry.as_ref().map(EntryInfo::id);
        let mut options = PosixOptions {
            dir: self.expected(dir),
            entry: self.expected(id),
            ..PosixOptions::default()
        };
        let creates = entry.is_none() != self.one_in(12);
        let is_dir = matches!(entry, Some(EntryInfo::Dir(_))) != self.one_in(12);
        let op = match self.rng.random_range(0..20) {
            0..7 if creates => Op::Mkdir {
                path,
                parents: false,
                attrs: self.attrs(6),
                posix: None,
            },
            7 if creates => Op::Reserve {
                path,
                upload: UploadId(self.rng.random()),
                precondition: Precondition::Absent,
                posix: None,
            },
            _ if creates => self.write(path, Precondition::Absent),
            0..4 => calls::remove(
                path,
                if is_dir {
                    Removal::EmptyDir
                } else {
                    Removal::File
                },
            ),
            4..9 => {
                let to = self.subject().await;
                options.to_dir = self.expected(to.dir);
                options.to_entry = self.expected(to.entry.as_ref().map(EntryInfo::id));
                let replace = self.pick(&[
                    Replacement::Posix,
                    Replacement::Posix,
                    Replacement::Never,
                    Replacement::Exchange,
                ]);
                Op::Rename {
                    from: path,
                    to: to.path,
                    replace,
                    posix: None,
                }
            }
            9 => {
                let to = path.parent().unwrap().join(&self.name()).unwrap();
                self.touched.insert(to.clone());
                Op::Link {
                    from: path,
                    to,
                    posix: None,
                }
            }
            choice => {
                options.dir = None;
                options.keeps_generation = self.one_in(2);
                options.touch = self.one_in(8);
                let mut precondition = id.map_or(Precondition::Any, Precondition::Is);
                if is_dir || choice < 13 {
                    return Op::SetAttrs {
                        path,
                        precondition,
                        attrs: self.attrs(3),
                        posix: None,
                    }
                    .posix(options);
                }
                if let Some(EntryInfo::File(file)) = entry.filter(|_| !self.one_in(4)) {
                    precondition = Precondition::Matches(file.etag());
                    options.discards = self.one_in(2).then(|| file.etag());
                }
                self.write(path, precondition)
            }
        };
        if self.one_in(30) {
            op
        } else {
            op.posix(options)
        }
    }

    fn write(&mut self, file: DfsPath, precondition: Precondition) -> Op {
        let len = self.pick(&[0, 1, 9, 9, 30, 700, 5_000]);
        let content = random_bytes(&mut self.rng, len);
        let mut op = match self.rng.random_range(0..16) {
            0 | 1 => {
                let target = self.pick(&["a", "../b", "/c", "", "nul\0"]);
                calls::write(
                    file,
                    precondition,
                    Body::Special(Special::Symlink(target.into())),
                )
            }
            2 => {
                let body = self.pick(&[
                    Body::Special(Special::Fifo),
                    Body::Edit(vec![Edit::Truncate(len)]),
                ]);
                calls::write(file, precondition, body)
            }
            3 => calls::append(file, precondition, content),
            4..10 if precondition != Precondition::Absent => {
                calls::append(file, precondition, content)
            }
            _ => calls::put(file, precondition, content),
        };
        if let Op::Write(write) = &mut op {
            write.attrs = self.attrs(6);
        }
        op
    }

    /// Returns changes of about one in `rarity` attributes.
    fn attrs(&mut self, rarity: u32) -> AttrChanges {
        let hello = self.holder.who_am_i();
        let time = Timestamp::new(self.rng.random_range(0..1 << 32), 7);
        let xattr = XattrChange::Set {
            name: "user.x".to_owned(),
            value: "y".into(),
        };
        let mode = self
            .one_in(rarity.div_ceil(2))
            .then(|| ModeChange::to(self.pick(&MODES)));
        AttrChanges {
            mode: mode.unwrap_or_default(),
            uid: self
                .one_in(2 * rarity)
                .then(|| self.pick(&[hello.user.0, Uid(77)])),
            gid: self
                .one_in(2 * rarity)
                .then(|| self.pick(&[hello.group.0, Gid(77)])),
            mtime: time.filter(|_| self.one_in(rarity)),
            atime: time.filter(|_| self.one_in(rarity)),
            xattrs: self.one_in(5 * rarity).then(|| Box::new(xattr)),
            acls: self.one_in(3 * rarity).then(|| self.acls()),
            umask: self.pick(&[0, 0o027]),
            source: None,
        }
    }

    fn acls(&mut self) -> Box<AclChanges> {
        let tags = [
            AclTag::Owner,
            AclTag::OwningGroup,
            AclTag::Mask,
            AclTag::Other,
        ];
        let rights = [7, 4, self.pick(&[5, 7]), 1];
        let entries = tags.into_iter().zip(rights);
        let acl = Acl::new(entries.map(|(tag, rights)| AclEntry { tag, rights }));
        let acl = acl.ok().filter(|_| !self.one_in(4));
        AttrChanges::acl(self.pick(&AclKind::ALL), acl)
            .acls
            .unwrap_or_default()
    }
}

/// Returns all that a mount uses of an entry.
fn describe(info: &EntryInfo) -> String {
    let mut attrs = info.attrs().cloned();
    let atime = attrs
        .as_mut()
        .and_then(|it| std::mem::take(&mut it.extensions).get::<AccessTime>());
    let details = match info {
        EntryInfo::File(file) => {
            let special = matches!(file.content, Content::Special(_)).then_some(&file.content);
            let version = (
                file.etag(),
                file.generation(),
                file.attr_changes,
                file.author,
                file.rewritten,
            );
            format!(
                "{version:?} {:?}",
                (file.size, file.hole_bytes(), file.links(), special)
            )
        }
        EntryInfo::Dir(dir) => format!("{} dirs, readable: {}", dir.stats.dirs, dir.is_readable()),
        EntryInfo::Bare { .. } => format!("{info:?}"),
    };
    format!("{attrs:?} {:?} {details}", atime.map(|it| it.0))
}
