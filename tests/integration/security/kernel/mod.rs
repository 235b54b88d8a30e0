//! A differential test of permissions: random users run random operations on random trees, against
//! the Linux kernel and against a node whose tree is split into shards. Both must give the same
//! verdict and leave the same owner, group, mode, ACLs and size.
//!
//! It needs root; without it, it prints that it was skipped and passes. `DFS_KERNEL_SEEDS=A..B`
//! runs other trees, and `differences` lists what is meant to differ.

mod acls;
mod differences;
mod linux;
mod model;
mod remote;

use crate::support::cluster::Cluster;
use crate::support::host::without_syncs;
use dfs_client::types::Replacement;
use dfs_client::{Client, ClientTls, Code, ConnectOptions, Identity, admin, real_env};
use differences::INTENDED;
use model::{Call, Case, Entry, Failure, Kind, Outcome, User};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

/// Each seed is one tree.
const SEEDS: Range<u64> = 0..3;
const ENTRIES: usize = 24;
const SPLITS: usize = 3;
const OPERATIONS: usize = 300;
/// The users besides the administrator, with their groups.
const USERS: [(&str, &[&str]); 3] = [
    ("ann", &["red", "green"]),
    ("bob", &["green"]),
    ("cat", &["blue", "red"]),
];
/// The id of no user and no group.
const UNKNOWN_ID: u32 = 4_000;

#[test]
fn random_operations_get_the_same_verdict_as_from_the_kernel() {
    run(SEEDS, false);
}

#[test]
fn random_acl_operations_get_the_same_verdict_as_from_the_kernel() {
    run(0..2, true);
}

mod slow {
    #[test]
    fn ten_thousand_acl_operations_get_the_same_verdict_as_from_the_kernel() {
        assert!(super::run(2..40, true).is_none_or(|operations| operations >= 10_000));
    }
}

/// Returns the number of operations that were compared; `None` if the test was skipped.
fn run(seeds: Range<u64>, has_acls: bool) -> Option<usize> {
    let seeds = std::env::var("DFS_KERNEL_SEEDS").map_or(seeds, |text| {
        let (from, to) = text.split_once("..").expect("DFS_KERNEL_SEEDS is A..B");
        from.parse().unwrap()..to.parse().unwrap()
    });
    let dir = tempfile::tempdir().unwrap();
    // In a thread of its own, whose ids and working directory change.
    let test = || match linux::enter(dir.path()) {
        Ok(()) => {
            let cluster = start_cluster();
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().build().unwrap();
            Some(runtime.block_on(compare(&cluster, seeds, has_acls)))
        }
        Err(error) => {
            eprintln!("SKIPPED: needs root, extended attributes and ACLs ({error})");
            None
        }
    };
    std::thread::scope(|scope| scope.spawn(test).join().unwrap())
}

fn start_cluster() -> Cluster {
    let prepare = Box::new(|_, command: &mut std::process::Command| without_syncs(command));
    let mut cluster = Cluster::empty(&[]).with_prepare(prepare);
    cluster.join();
    for (name, groups) in USERS {
        let mut add = vec!["user", "add", name];
        add.extend(groups.iter().flat_map(|group| ["--group", group]));
        cluster.dfs(&add).ok();
        let token = cluster.token(&["--user", name]);
        let address = &cluster.members[0].address;
        let login = ["login", address, "--token", &token, "--identity", name];
        cluster.dfs(&login).ok();
    }
    cluster
}

async fn connect(cluster: &Cluster, identity: &Path) -> Client {
    let tls = ClientTls::new(&Identity::load(identity).unwrap().credentials).unwrap();
    let options = ConnectOptions::new(vec![cluster.members[0].address.clone()], tls);
    let env = real_env(tokio::runtime::Handle::current());
    Client::connect(env, options).await.unwrap()
}

async fn compare(cluster: &Cluster, seeds: Range<u64>, has_acls: bool) -> usize {
    let admin = connect(cluster, &cluster.members[0].data.join("admin.dfs")).await;
    let names = admin.fs().all_account_names().await.unwrap();
    let uid = 0;
    let gids = vec![0];
    let mut users = vec![(User { uid, gids }, admin)];
    for (name, groups) in USERS {
        let uid = names.uid(name).unwrap().0;
        let gids = groups.iter().map(|it| names.gid(it).unwrap().0).collect();
        let client = connect(cluster, &cluster.path(name)).await;
        users.push((User { uid, gids }, client));
    }
    let mut tally = Tally::default();
    let mut listed = Tree::new(&users, &mut tally, "listed".into(), 0);
    listed.run_listed().await;
    for seed in seeds.clone() {
        let mut tree = Tree::new(&users, &mut tally, format!("seed{seed}"), seed);
        tree.run(has_acls).await;
    }
    eprintln!("{} operations", tally.operations);
    assert!(tally.faults.is_empty(), "{}", tally.faults.join("\n"));
    cluster.dfs(&["fsck"]).ok();
    let listed = INTENDED.iter().map(|difference| difference.what);
    let unused: Vec<_> = listed.filter(|it| !tally.intended.contains(it)).collect();
    assert!(unused.is_empty(), "never occurred: {unused:#?}");
    if has_acls {
        assert!(tally.allowed.contains("SetAcl") && tally.denied.contains("SetAcl"));
    } else if seeds == SEEDS {
        assert_eq!(tally.allowed.len(), 17, "{:?}", tally.allowed);
        assert_eq!(tally.denied, tally.allowed);
    }
    tally.operations
}

#[derive(Default)]
struct Tally {
    operations: usize,
    faults: Vec<String>,
    intended: BTreeSet<&'static str>,
    /// The kinds of operation that an ordinary user was allowed, and denied.
    allowed: BTreeSet<String>,
    denied: BTreeSet<String>,
}

/// One tree, which both sides have.
struct Tree<'a> {
    /// The first is the administrator, who is root to the kernel.
    users: &'a [(User, Client)],
    tally: &'a mut Tally,
    rng: StdRng,
    top: String,
    /// The kernel's entries below `top`.
    entries: BTreeMap<String, Entry>,
    /// The two sides no longer have the same tree.
    has_diverged: bool,
}

impl<'a> Tree<'a> {
    fn new(users: &'a [(User, Client)], tally: &'a mut Tally, top: String, seed: u64) -> Tree<'a> {
        Tree {
            users,
            tally,
            rng: StdRng::seed_from_u64(seed),
            top,
            entries: BTreeMap::new(),
            has_diverged: false,
        }
    }

    /// Causes each intended difference, and other cases that random operations seldom do.
    async fn run_listed(&mut self) {
        let top = self.top.clone();
        let rename = |to: &str| Call::Rename(format!("{top}{to}"), Replacement::Never);
        let root = 0;
        let ann = 1;
        for (user, path, call) in [
            (root, "", Call::Mkdir(0o1777)),
            (root, "/f", Call::Create(0o6666)),
            (root, "/f", Call::Append("1".into())),
            (root, "/f", Call::Chmod(0o2644)),
            (root, "/f", Call::Chown(None, Some(UNKNOWN_ID))),
            (root, "/f", rename("/f")),
            (root, "/f", Call::SetXattr("trusted.a", "1".into())),
            (root, "/f", Call::SetXattr("user.a", "1".into())),
            (ann, "/f", Call::GetXattr("trusted.a")),
            (ann, "/f", Call::GetXattr("user.a")),
            (root, "/d", Call::Mkdir(0o2700)),
            (root, "/d/f", Call::Create(0o644)),
            (root, "/d", Call::Symlink),
            (root, "/d", rename("/d/x/y")),
            (ann, "/d", Call::GetXattr("trusted.a")),
            (ann, "/none", rename("/d/x")),
        ] {
            self.step(user, format!("{top}{path}"), call).await;
        }
        let dir = format!("{top}/d");
        assert!(!self.ensure_shard(&dir).await);
        for call in [Call::Unlink, Call::Rmdir] {
            self.step(ann, dir.clone(), call).await;
        }
    }

    async fn run(&mut self, has_acls: bool) {
        let mode = self.pick(&[0o777, 0o1777]);
        self.step(0, self.top.clone(), Call::Mkdir(mode)).await;
        for number in 0..ENTRIES {
            let path = self.new_path();
            let create = if number < ENTRIES / 2 {
                Call::Mkdir(0o755)
            } else {
                Call::Overwrite(path.clone())
            };
            let chown = Call::Chown(Some(self.uid()), Some(self.gid()));
            for call in [create, chown, Call::Chmod(self.mode())] {
                self.step(0, path.clone(), call).await;
            }
            if has_acls {
                let call = self.set_acl(&path);
                self.step(0, path, call).await;
            }
        }
        for number in 0..OPERATIONS {
            if number % (OPERATIONS / 2) == 0 {
                self.split().await;
            }
            // The administrator acts half as often as each other user.
            let mut user = self.rng.random_range(1..2 * self.users.len()) / 2;
            let (mut path, mut call) = self.operation(number);
            if has_acls && self.rng.random_bool(0.3) {
                path = self.existing(None);
                call = self.set_acl(&path);
                // Most attempts come from the owner, so that they have an effect.
                let uid = self.entries.get(&path).map(|entry| entry.uid);
                let owner = self.users.iter().position(|(it, _)| Some(it.uid) == uid);
                user = owner.filter(|_| self.rng.random_bool(0.7)).unwrap_or(user);
            }
            self.step(user, path, call).await;
        }
        let stored = remote::tree(&self.users[0].1, &self.top).await;
        assert!(self.has_diverged || stored == self.entries, "{stored:#?}");
    }

    async fn split(&mut self) {
        for _ in 0..SPLITS {
            let dir = self.existing(Some(Kind::Dir));
            self.ensure_shard(&dir).await;
        }
    }

    /// Makes a directory the root of a shard, and returns whether it was one already.
    async fn ensure_shard(&self, dir: &str) -> bool {
        let split = admin::SplitShard(remote::absolute(dir));
        let Err(error) = self.users[0].1.admin().call(split).await else {
            return false;
        };
        assert!(error.code == Code::Exists || self.has_diverged, "{error}");
        true
    }

    /// Runs one operation on both sides, and compares them.
    async fn step(&mut self, user: usize, path: String, call: Call) {
        let target = match &call {
            Call::Rename(to, _) => Some(to.clone()),
            _ => None,
        };
        let paths = [Some(path.clone()), target];
        let local = || paths.each_ref().map(|it| linux::lstat(it.as_ref()?).ok());
        let before = local();
        let is_link = before[0].is_some_and(|entry| entry.kind == Kind::Symlink);
        if self.has_diverged || is_link && call.follows_links() {
            return;
        }
        let (user, client) = &self.users[user];
        let admin = &self.users[0].1;
        let may_reach = |path: &String| linux::run(user, path, &Call::Stat) != Err(Failure::Denied);
        let is_reachable = paths.iter().flatten().all(may_reach);
        let linux = Outcome {
            verdict: linux::run(user, &path, &call),
            after: local(),
        };
        let mut dfs = Outcome {
            verdict: remote::run(client, &path, &call).await,
            after: before,
        };
        // A failed change that had an effect shows in the final comparison of the trees.
        if !call.is_read() && dfs.verdict.is_ok() {
            for (entry, path) in dfs.after.iter_mut().zip(paths.iter().flatten()) {
                *entry = remote::lstat(admin, path).await;
            }
        }
        let mut source_alone = None;
        let mut has_shard_root = false;
        if linux.verdict.is_err() && dfs.verdict.is_err() && linux.verdict != dfs.verdict {
            let dir_of = |path| Path::new(path).parent();
            if matches!(&call, Call::Rename(to, _) if dir_of(to) != dir_of(&path)) {
                source_alone = linux::try_move(user, &path);
            }
            if linux.verdict == Err(Failure::Denied) && !call.is_read() {
                for (path, entry) in paths.iter().flatten().zip(before) {
                    let is_dir = entry.is_some_and(|entry| entry.kind == Kind::Dir);
                    has_shard_root |= is_dir && self.ensure_shard(path).await;
                }
            }
        }
        let user = user.clone();
        self.check(&Case {
            user,
            path,
            call,
            before,
            is_reachable,
            source_alone,
            has_shard_root,
            linux,
            dfs,
        });
    }

    fn check(&mut self, case: &Case) {
        let tally = &mut *self.tally;
        let Case { linux, dfs, .. } = case;
        tally.operations += 1;
        match dfs.verdict {
            Ok(_) if !case.user.is_root() => tally.allowed.insert(case.call.name()),
            Err(Failure::Denied) => tally.denied.insert(case.call.name()),
            _ => false,
        };
        if linux != dfs {
            match differences::find(case) {
                Some(difference) => drop(tally.intended.insert(difference.what)),
                None => tally.faults.push(format!("{case:?}")),
            }
        }
        if let (Some(entry), true) = (dfs.after[0], linux.after != dfs.after) {
            // Continue from the mode that dfs has, if that is all that differs.
            let chmod = Call::Chmod(entry.mode);
            let changed = linux::run(&self.users[0].0, &case.path, &chmod);
            self.has_diverged =
                changed.is_err() || [linux::lstat(&case.path).ok(), linux.after[1]] != dfs.after;
        } else {
            self.has_diverged = linux.after != dfs.after;
        }
        if linux.verdict.is_ok() && !case.call.is_read() {
            self.entries = linux::tree(&self.top);
        }
    }

    fn operation(&mut self, number: usize) -> (String, Call) {
        let text = number.to_string();
        let file = Some(Kind::File);
        let dir = Some(Kind::Dir);
        let xattr = self.pick(&["user.a", "user.a", "user.a", "trusted.a"]);
        let (path, call) = match self.rng.random_range(0..22) {
            0 => (self.existing(None), Call::Stat),
            1 => (self.existing(dir), Call::List),
            2 => (self.existing(file), Call::Read),
            3 => (self.new_path(), Call::Create(self.mode())),
            4 => (self.existing(file), Call::Overwrite(text)),
            5 => (self.existing(file), Call::Append(text)),
            6 => (self.new_path(), Call::Mkdir(self.mode())),
            7 => (self.new_path(), Call::Symlink),
            8 => (self.existing(file), Call::Unlink),
            9 => (self.existing(dir), Call::Rmdir),
            10..=13 => {
                let ways = [
                    Replacement::Never,
                    Replacement::Posix,
                    Replacement::Exchange,
                ];
                let (to, replace) = if self.rng.random() {
                    (self.new_path(), self.pick(&ways[..2]))
                } else {
                    (self.any_path(), self.pick(&ways))
                };
                (self.existing(None), Call::Rename(to, replace))
            }
            14 | 15 => (self.existing(None), Call::Chmod(self.mode())),
            16 | 17 => {
                let uid = Some(self.uid());
                let gid = Some(self.gid());
                let (uid, gid) = self.pick(&[(uid, gid), (uid, None), (None, gid), (None, gid)]);
                (self.existing(None), Call::Chown(uid, gid))
            }
            18 => (self.existing(None), Call::Utimes),
            _ => {
                let calls = [
                    Call::GetXattr(xattr),
                    Call::SetXattr(xattr, text.clone()),
                    Call::SetXattr(xattr, text),
                    Call::RemoveXattr(xattr),
                ];
                (self.existing(None), self.pick(&calls))
            }
        };
        if self.rng.random_bool(0.15) {
            (self.any_path(), call)
        } else {
            (path, call)
        }
    }

    fn set_acl(&mut self, path: &str) -> Call {
        let is_dir = self
            .entries
            .get(path)
            .is_some_and(|it| it.kind == Kind::Dir);
        let uids = [self.uid(), self.uid()];
        let gids = [self.gid(), self.gid(), self.gid()];
        acls::random_change(&mut self.rng, is_dir, &uids, &gids)
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.rng).unwrap().clone()
    }

    fn paths(&self, wanted: impl Fn(Kind) -> bool) -> Vec<String> {
        let entries = self.entries.iter().filter(|(_, entry)| wanted(entry.kind));
        entries.map(|(path, _)| path.clone()).collect()
    }

    /// Returns an entry of this kind or of any, if there is one.
    fn existing(&mut self, wanted: Option<Kind>) -> String {
        match self.paths(|kind| wanted.is_none_or(|wanted| kind == wanted)) {
            paths if paths.is_empty() => self.new_path(),
            paths => self.pick(&paths),
        }
    }

    /// Returns a name in a directory that is probably free.
    fn new_path(&mut self) -> String {
        let mut dirs = self.paths(|kind| kind == Kind::Dir);
        dirs.extend([self.top.clone(), self.top.clone()]);
        format!("{}/{}", self.pick(&dirs), self.rng.random_range(0..100))
    }

    /// Returns a path that may be unsuitable in any way, except that no link is above it.
    fn any_path(&mut self) -> String {
        match self.rng.random_range(0..8) {
            0 => self.new_path(),
            1 => self.new_path() + "/x/y",
            2 => self.existing(Some(Kind::File)) + "/x",
            _ => self.existing(None),
        }
    }

    fn uid(&mut self) -> u32 {
        let known = self.users.iter().map(|(user, _)| user.uid);
        let uids: Vec<u32> = known.chain([UNKNOWN_ID]).collect();
        self.pick(&uids)
    }

    fn gid(&mut self) -> u32 {
        let known = self.users.iter().flat_map(|(user, _)| user.gids.clone());
        let gids: Vec<u32> = known.chain([UNKNOWN_ID]).collect();
        self.pick(&gids)
    }

    /// Search permission is the most likely, so that many operations get past the ancestors.
    fn mode(&mut self) -> u16 {
        let chance = |bit: &u16| match bit {
            9.. => 0.3,
            0 | 3 | 6 => 0.85,
            _ => 0.7,
        };
        let bits = (0..12).filter(|bit| self.rng.random_bool(chance(bit)));
        bits.map(|bit| 1 << bit).sum()
    }
}
