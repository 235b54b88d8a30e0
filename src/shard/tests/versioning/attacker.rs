//! No sequence of Bob's operations, with or without a signature, reads another user's content or
//! erases another user's versioned history that was denied at its start.

use super::moves::LIFECYCLE;
use super::support::{erase, on_version, purge, set_versioning};
use crate::read::{self, UserView};
use crate::testing::{
    TestShard, admin, ann, bob, hard_link, mkdir, named, path, put, remove, rename, undelete, write,
};
use crate::tests::access::chmod;
use crate::tests::attrs::chown;
use crate::tests::objects::delete;
use bytes::Bytes;
use dfs_access::{DocumentKind, Principal, Role, User};
use dfs_core::types::Precondition::{Any, Supersede};
use dfs_core::types::Replacement::{Exchange, Never, Posix};
use dfs_core::types::Versioning::{Enabled, Suspended};
use dfs_core::types::{Extent, FileVersion, Special, Uid, VersionId};
use dfs_proto::{Body, ExpiryState, Op, Removal, VersionStep};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const STEPS: usize = 60;
/// Ann's bucket is `/b`. Bob's is `/own`, and gives everything to everyone.
const DIRS: [&str; 7] = ["/b", "/b/d", "/b/d/s", "/b/p", "/b/t", "/out", "/out/d"];
const DIR_MODES: [u16; 7] = [0o777, 0o777, 0o777, 0o1777, 0o770, 0o755, 0o700];
/// Like the lifecycle rule, they let versions be erased only below `t/`.
const STATEMENTS: [&str; 11] = [
    "Allow * s3:GetObject b/p/*",
    "Allow * s3:GetObject b/*g",
    "Allow bob s3:GetObject b/*",
    "Allow bob s3:Get* b/*/s/*",
    "Allow bob s3:* b/t/*",
    "Allow * s3:DeleteObject b/*",
    "Allow * s3:PutObject b/*",
    "Allow * s3:Get* b/${aws:username}/*",
    "Deny bob s3:GetObject b/d/*",
    "Deny * s3:GetObject b/*/f",
    "Deny * s3:GetObjectVersion b/t/*",
];

struct Random {
    seed: u64,
    draws: u64,
}

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.draws += 1;
        xxh3_64_with_seed(&self.draws.to_le_bytes(), self.seed) as usize % end
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }
}

struct World {
    shard: TestShard,
    /// All paths that may have an entry or versions.
    paths: BTreeSet<String>,
    is_versioned: bool,
}

impl World {
    /// Each version of another user holds its first path and its number.
    fn new(random: &mut Random) -> World {
        let mut shard = TestShard {
            user: admin(),
            ..TestShard::default()
        };
        shard.op(chmod("/", 0o777));
        let mut paths = BTreeSet::from(["/own".to_owned()]);
        let owners = [ann().uid.0, ann().uid.0, 1_002];
        for dir in DIRS {
            shard.mkdir(dir);
            let owner = if dir == "/b" {
                owners[0]
            } else {
                random.pick(&owners)
            };
            shard.op(chown(dir, Some(owner), Some(bob().gid.0)));
            shard.op(chmod(dir, random.pick(&DIR_MODES)));
            let file = format!("{dir}/f");
            let owner = random.pick(&owners);
            for number in 1..=2 {
                shard.put(&file, &format!("{file} {number}"), Supersede);
                shard.op(chown(&file, Some(owner), None));
                shard.op(chmod(&file, random.pick(&[0o600, 0o622, 0o644, 0o666])));
            }
            shard.op(chmod(dir, random.pick(&DIR_MODES)));
            paths.extend([dir.to_owned(), file]);
        }
        let state = random.pick(&[None, Some(Enabled), Some(Suspended)]);
        if let Some(state) = state {
            shard.op(set_versioning("/b", state));
        }
        let statements = [(); 5].map(|()| random.pick(&STATEMENTS));
        shard.install_policy("/b", &ann(), &statements);
        shard.install_document("/b", &ann(), DocumentKind::Lifecycle, LIFECYCLE);
        shard.user = bob();
        shard.mkdir("/own");
        shard.install_policy("/own", &bob(), &["Allow * s3:* own/*"]);
        World {
            shard,
            paths,
            is_versioned: state.is_some(),
        }
    }

    fn any_op(&self, random: &mut Random) -> Op {
        let exists = |at: &&str| {
            let view = &self.shard.keyspace;
            read::lookup(view, &path(at)).is_ok() || read::versions(view, &path(at)).is_ok()
        };
        let all = Vec::from_iter(self.paths.iter().map(String::as_str));
        let existing = Vec::from_iter(all.iter().copied().filter(exists));
        let at = random.pick(&existing);
        let name = random.pick(&["f", "g", "s", "p", "t", "bob"]);
        let new = &format!("{}/{name}", random.pick(&existing).trim_end_matches("/f"));
        match random.below(20) {
            0 => mkdir(new),
            1 => put(at, "bob", Supersede),
            2 => write(at, Body::Special(Special::Symlink("x".into())), Supersede),
            3 => chmod(at, 0o777),
            4 => remove(at, Removal::Tree),
            5 => delete(at, Any, None),
            6 => purge(at),
            7 => undelete(random.pick(&all)),
            8 => set_versioning(at, random.pick(&[Enabled, Suspended])),
            9 => hard_link(at, &format!("{at}g")),
            10 | 11 => erase(
                at,
                VersionId::Number(FileVersion(random.pick(&[1, 2, 3]))),
                false,
            ),
            12 | 13 => rename(at, random.pick(&existing), random.pick(&[Exchange, Posix])),
            _ => rename(at, new, Never),
        }
    }

    fn note_paths(&mut self, op: &Op) {
        if let Op::Rename { from, to, .. } = op {
            for known in self.paths.clone() {
                for (old, new) in [(from, to), (to, from)] {
                    if path(&known).is_at_or_below(old) {
                        self.paths
                            .insert(known.replacen(old.as_str(), new.as_str(), 1));
                    }
                }
            }
        }
        self.paths
            .extend(op.facts().paths().map(|it| it.as_str().to_owned()));
    }

    fn run_lifecycle(&mut self) {
        self.shard.user = Principal {
            role: Role::Lifecycle,
            ..admin()
        };
        for at in self.paths.iter().filter(|it| it.starts_with("/b/t/")) {
            let versions = read::versions(&self.shard.keyspace, &path(at)).unwrap_or_default();
            for file in versions.iter().skip(1) {
                let state = ExpiryState::Noncurrent {
                    newer: versions[0].version,
                    newer_noncurrent_min: 0,
                };
                let step = VersionStep::Expire {
                    state,
                    attr_changes: file.attr_changes,
                };
                _ = self
                    .shard
                    .try_op(on_version(at, VersionId::Number(file.version), step));
            }
        }
    }

    /// Returns the contents of other users that any of these principals can read.
    fn readable(&self, users: &[Principal]) -> BTreeSet<Bytes> {
        let mut found = BTreeSet::new();
        let view = &self.shard.keyspace;
        for at in self.paths.iter().map(|it| path(it)) {
            let versions = read::versions(view, &at).unwrap_or_default();
            for number in versions.iter().map(|it| Some(it.version)).chain([None]) {
                for user in users {
                    if let Ok(opened) = UserView::new(view, user).resolve(&at, number)
                        && let [Extent::Inline(text)] = &opened.extents[..]
                        && text.starts_with(b"/")
                    {
                        found.insert(text.clone());
                    }
                }
            }
        }
        found
    }
}

/// Returns the number of operations that were permitted.
fn attack(seed: u64) -> usize {
    let random = &mut Random { seed, draws: 0 };
    let mut world = World::new(random);
    let unsigned = User {
        uid: Uid::ANONYMOUS,
        ..User::default()
    };
    let attackers = [
        bob(),
        Principal {
            role: Role::Anonymous,
            ..named("", unsigned)
        },
    ];
    let open = world.readable(&attackers);
    let mut history = world.readable(&[Principal::NODE]);
    history.retain(|it| world.is_versioned && it.starts_with(b"/b/") && !it.starts_with(b"/b/t/"));
    let mut done = Vec::new();
    for _ in 0..STEPS {
        let op = world.any_op(random);
        world.shard.user = attackers[random.pick(&[0, 0, 0, 1])].clone();
        if world.shard.try_op(op.clone()).is_err() {
            continue;
        }
        world.note_paths(&op);
        done.push((world.shard.user.uid, op));
        let gained = &world.readable(&attackers) - &open;
        assert!(
            gained.is_empty(),
            "attack({seed}) reads {gained:?} after {done:?}"
        );
        if random.below(2) == 0 {
            world.run_lifecycle();
        }
        let lost = &history - &world.readable(&[Principal::NODE]);
        assert!(
            lost.is_empty(),
            "attack({seed}) erases {lost:?} by {done:?}"
        );
    }
    done.len()
}

mod slow {
    #[test]
    fn no_operations_gain_content_or_erase_history() {
        let permitted: usize = (0..40).map(super::attack).sum();
        assert!(
            permitted > 100,
            "only {permitted} operations were permitted"
        );
    }

    /// A seed takes about 3 s. In one test, all would come close to the time limit of nextest.
    fn attack_all(seeds: std::ops::Range<u64>) {
        for seed in seeds {
            super::attack(seed);
        }
    }

    #[test]
    fn nor_do_those_of_the_seeds_up_to_150() {
        attack_all(40..150);
    }

    #[test]
    fn nor_do_those_of_the_seeds_up_to_260() {
        attack_all(150..260);
    }

    #[test]
    fn nor_do_those_of_the_seeds_up_to_380() {
        attack_all(260..380);
    }

    #[test]
    fn nor_do_those_of_the_seeds_up_to_500() {
        attack_all(380..500);
    }
}
