//! Builders and queries that the tests of versioning share.

use crate::read::{self, ResolvedContent, UserView};
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::state::content::pages;
use crate::testing::{mkdir, path, set_policy, write};
use crate::tests::access::chmod;
use crate::tests::content_support::data;
use crate::tests::objects::{on_key, put_object};
use crate::tests::shards::shard_set::ShardSet;
use dfs_core::error::Reason;
use dfs_core::types::Precondition::{Any, Matches, Supersede};
use dfs_core::types::{
    Compression, DefaultRetention, ETag, Extent, FileInfo, FileVersion, GroupId, Kind, Policy,
    RetentionMode, RouteKey, Timestamp, VersionId, Versioning,
};
use dfs_proto::{Body, NewLock, NewRetention, ObjectStep, Op, PutObject, Removal, VersionStep};

/// The duration of most retentions, in milliseconds.
pub const PERIOD: u64 = 10_000;
/// The directories that are shards, in the tests whose result must not depend on that.
pub const LAYOUTS: [&[&str]; 4] = [&[], &["/b"], &["/b/d"], &["/b", "/b/d"]];

/// Returns the tree with the directory `/b/d`. Without versioning, it would keep two old versions.
pub fn tree(state: Versioning, shards: &[&str]) -> ShardSet {
    let mut set = ShardSet::new();
    // So the checks cover the counters of owners.
    set.count_owners();
    for dir in ["/b", "/b/d"] {
        set.op(mkdir(dir));
        set.op(chmod(dir, 0o777));
    }
    for root in shards {
        set.split(root).unwrap();
    }
    set.op(set_versioning("/b", state));
    set
}

pub fn retaining(mode: RetentionMode) -> Versioning {
    Versioning::Locked(Some(DefaultRetention {
        mode,
        duration_ms: PERIOD,
        in_years: false,
    }))
}

pub fn set_versioning(dir: &str, state: Versioning) -> Op {
    let policy = Policy {
        versioning: Some(state),
        ..Policy::default()
    };
    set_policy(dir, policy)
}

pub fn put_locked(at: &str, text: &str, lock: NewLock) -> Op {
    let Op::Object(op) = put_object(at, text, Supersede) else {
        unreachable!()
    };
    let ObjectStep::Put(object) = op.step else {
        unreachable!()
    };
    on_key(at, ObjectStep::Put(PutObject { lock, ..object }))
}

pub fn on_version(at: &str, id: VersionId, step: VersionStep) -> Op {
    on_key(at, ObjectStep::Version(Some(id), step))
}

pub fn erase(at: &str, id: VersionId, bypass_governance: bool) -> Op {
    let step = VersionStep::Erase {
        precondition: Any,
        bypass_governance,
    };
    on_version(at, id, step)
}

pub fn retain(
    at: &str,
    id: VersionId,
    retention: Option<NewRetention>,
    bypass_governance: bool,
) -> Op {
    let step = VersionStep::SetRetention {
        retention,
        bypass_governance,
    };
    on_version(at, id, step)
}

pub fn hold(at: &str, id: VersionId, is_held: bool) -> Op {
    on_version(at, id, VersionStep::SetLegalHold(is_held))
}

/// Changes the attribute that `put_object` sets.
pub fn tag(at: &str, id: VersionId, value: Option<&str>) -> Op {
    let step = VersionStep::SetXattr {
        name: "user.text".into(),
        value: value.map(|text| text.to_owned().into()),
    };
    on_version(at, id, step)
}

pub fn purge(at: &str) -> Op {
    Op::Remove {
        path: path(at),
        what: Removal::Tree,
        precondition: Any,
        purge: true,
        posix: None,
    }
}

pub fn rewrite(at: &str, etag: ETag, extents: Vec<Extent>) -> Op {
    let body = Body::Rewrite {
        data: data(extents),
        compression: Compression::Off,
    };
    write(at, body, Matches(etag))
}

pub fn tag_of(content: &ResolvedContent) -> Option<String> {
    let value = content.xattrs.0.get("user.text")?;
    Some(String::from_utf8(value.to_vec()).unwrap())
}

impl ShardSet {
    /// Puts an object.
    #[track_caller]
    pub(super) fn add_version(&mut self, at: &str, text: &str) -> VersionId {
        VersionId::ETag(self.op(put_object(at, text, Supersede)).etag)
    }

    #[track_caller]
    pub(super) fn rejects(&mut self, op: Op, reason: impl Into<Reason>) {
        assert_eq!(
            self.try_op(op).map_err(|why| why.reason),
            Err(reason.into())
        );
    }

    #[track_caller]
    pub(super) fn rejects_as_retained(&mut self, op: Op) {
        let result = self.try_op(op.clone()).map_err(|why| why.reason);
        assert!(
            matches!(result, Err(Reason::Versioning(why)) if why.is_retained()),
            "{op:?}: {result:?}"
        );
    }

    /// Returns the retention that a client with a correct clock asks for.
    pub(super) fn retention(&self, mode: RetentionMode, ms: u64) -> NewRetention {
        let mut now = self.client.wall().wall_time();
        now.0 -= self.client.clock_error_ms;
        let now = Timestamp::from(now);
        NewRetention::new(mode, now.plus_ms(ms), now)
    }

    pub(super) fn shard_of_name(&self, at: &str) -> GroupId {
        self.owner(RouteKey::entry(&path(at)))
    }

    pub(super) fn stat_version(&self, at: &str, id: Option<VersionId>) -> Option<FileInfo> {
        let view = self.state(self.shard_of_name(at));
        UserView::unchecked(&view).stat_version(&path(at), id).ok()
    }

    /// Resolves a version, with the extents of all its pages.
    pub(super) fn open_version(&self, at: &str, number: FileVersion) -> ResolvedContent {
        let view = self.state(self.shard_of_name(at));
        let mut opened = read::resolve(&view, &path(at), Some(number)).unwrap();
        if let Some(stored) = &opened.stored {
            for page in &pages::list(&view, &stored.pages).unwrap()[1..] {
                let extents = read::page_extents(&view, page.id).unwrap();
                opened.extents.extend(extents.unwrap());
            }
        }
        opened
    }

    /// Checks all records. Returns the tags of a name's versions, oldest first, with `-` for a marker.
    pub(super) fn tags(&self, at: &str) -> String {
        self.check();
        let all =
            read::versions(&self.state(self.shard_of_name(at)), &path(at)).unwrap_or_default();
        let show = |file: &FileInfo| match file.kind() {
            Kind::DeleteMarker => "-".to_owned(),
            _ => tag_of(&self.open_version(at, file.version)).unwrap_or("?".into()),
        };
        all.iter().rev().map(show).collect()
    }

    /// Runs `gc --now`. Then names every row to the tasks, as a faulty or outdated leader might.
    pub(super) fn collect_everything(&mut self) {
        self.run_maintenance(true);
        for shard in self.ids() {
            let all = self.records(shard).0;
            let rows = |table| Vec::from_iter(all.keys().filter(|key| key[0] == table).cloned());
            let names = [rows(keys::ENTRIES), rows(keys::DELETED)].concat();
            self.run_task(shard, MaintenanceTask::ClearRetentions(names));
            let purge = MaintenanceTask::Purge {
                rows: rows(keys::DELETED),
                records: 100,
                now: true,
            };
            self.run_task(shard, purge);
        }
    }
}
