//! Test helpers: an in-memory keyspace, and a shard that tests drive with operations.

use crate::bootstrap::bootstrap;
use crate::schema::command::{
    ApplyOutput, Command, MaintenanceProgress, MaintenanceTask, Principal, Proposal, Request,
};
use crate::schema::cross_shard::CrossShard;
use crate::schema::keys;
use crate::schema::records::{Header, encode};
use crate::state::changelog::Stamp;
use crate::state::content::pages;
use crate::state::dir_delta::attrs_hash;
use crate::state::entries;
use crate::state::subtree::{self, SubtreeIter};
use crate::state::write_batch::WriteBatch;
use crate::{apply, check, read};
use bytes::Bytes;
use dfs_access::{Document, DocumentKind, Documents, User};
use dfs_core::codec;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{
    Attrs, ChunkHash, DfsPath, ETag, Extensions, Extent, FileInfo, Gid, GroupId, Inode, Name,
    OpSeq, Policy, Precondition, Quota, QuotaChange, Replacement, SessionId, SessionSlot,
    ShardTime, SnapshotOrigin, Timestamp, Uid, WallTime,
};
use dfs_proto::{
    AttrChanges, Body, DirInfo, EntryInfo, LockToken, LockTokens, Mutation, Op, OpOutput, OpResult,
    Removal, SnapshotOp, SnapshotStep, Target, Write,
};
use dfs_store::{KeyspaceRead, RecordChange, VisitRecord};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// A keyspace whose records are in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemKeyspace(pub BTreeMap<Bytes, Bytes>);

impl KeyspaceRead for MemKeyspace {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()> {
        let to = to.map_or(Bound::Unbounded, Bound::Excluded);
        for (key, value) in self.0.range::<[u8], _>((Bound::Included(from), to)) {
            if !visit(key, value)? {
                break;
            }
        }
        Ok(())
    }
}

impl MemKeyspace {
    /// Applies the changes of a finished write batch.
    pub fn write(&mut self, changes: Vec<RecordChange>) {
        for (key, value) in changes {
            match value {
                Some(value) => self.0.insert(key, value),
                None => self.0.remove(&key),
            };
        }
    }
}

/// An in-memory shard with one client whose requests are numbered consecutively.
#[derive(Clone)]
pub struct TestShard {
    pub keyspace: MemKeyspace,
    /// The shard time of the next command, in milliseconds.
    pub time: u64,
    /// Milliseconds by which the leader's wall clock is ahead.
    pub clock_error_ms: i64,
    /// The sequence number of the last request.
    pub seq: u64,
    /// The user of the next request. Each user has one session.
    pub user: Principal,
    /// The lock tokens of the next requests.
    pub tokens: Vec<LockToken>,
}

impl Default for TestShard {
    fn default() -> TestShard {
        TestShard::new(Policy::default())
    }
}

impl TestShard {
    /// Creates the shard of `/` with an empty root that has this policy, and to which all users may
    /// write. The user is [`ann`].
    pub fn new(policy: Policy) -> TestShard {
        let mut keyspace = MemKeyspace::default();
        keyspace.write(bootstrap(GroupId::FIRST, policy, WallTime(1).into()));
        let mut root = read::dir_record(&keyspace, Inode::ROOT).unwrap();
        root.attrs.mode = 0o777;
        root.checksum = attrs_hash(Inode::ROOT, &mut root);
        keyspace.0.insert(keys::dir(Inode::ROOT), encode(&root));
        TestShard {
            keyspace,
            time: 1,
            clock_error_ms: 0,
            seq: 0,
            user: ann(),
            tokens: Vec::new(),
        }
    }

    /// Applies one command in its own write batch, then checks all records.
    pub fn command(&mut self, command: &Command) -> ApplyOutput {
        let mut batch = WriteBatch::new(&self.keyspace).unwrap();
        let applied = apply(&mut batch, command).unwrap();
        let changes = batch.finish().expect("an intact shard");
        assert!(
            changes.windows(2).all(|pair| pair[0].0 < pair[1].0),
            "changes are in key order"
        );
        self.keyspace.write(changes);
        self.check();
        applied
    }

    /// Asserts that the consistency check finds no problem, and that the subtree iterator returns
    /// every tree record once.
    pub fn check(&self) {
        let report = check::check(&self.keyspace).unwrap();
        assert_eq!(report.problems, Vec::<String>::new());
        let mut iter = SubtreeIter::new(self.header().root);
        let mut found: Vec<_> = std::iter::from_fn(|| iter.next(&self.keyspace).unwrap()).collect();
        found.sort();
        let mut stored = self.keyspace.0.clone();
        stored.retain(|key, _| subtree::TABLES.contains(&key[0]));
        assert_eq!(found, Vec::from_iter(stored), "the reachable records");
    }

    /// Returns the wall clock time of the next command.
    pub fn wall(&self) -> Timestamp {
        WallTime(1_000 + self.time as i64 + self.clock_error_ms).into()
    }

    /// Builds a proposal at the shard's current time.
    pub fn proposal(&self, requests: Vec<Request>, tasks: Vec<MaintenanceTask>) -> Command {
        Command::Propose(Proposal {
            time: ShardTime(self.time),
            wall: self.wall(),
            requests,
            tasks,
            steps: Vec::new(),
        })
    }

    /// Builds the client's next request.
    pub fn request(&mut self, ops: Vec<Op>) -> Request {
        self.seq += 1;
        let mut session = SessionId([7; 16]);
        session.0[12..].copy_from_slice(&self.user.uid.0.to_be_bytes());
        let mut extensions = Extensions::default();
        if !self.tokens.is_empty() {
            extensions.set(&LockTokens(self.tokens.clone()));
        }
        Request {
            mutation: Mutation {
                session,
                slot: SessionSlot(0),
                seq: OpSeq(self.seq),
                first_contact: ShardTime(0),
                digest: codec::with_encoded(&ops, xxhash_rust::xxh3::xxh3_64),
                atomic: false,
                ops,
                extensions,
            },
            user: self.user.clone(),
            pinned_at: None,
            cross_shard: CrossShard::default(),
        }
    }

    /// Builds the client's next request as an atomic batch.
    pub fn atomic(&mut self, ops: Vec<Op>) -> Request {
        let mut request = self.request(ops);
        request.mutation.atomic = true;
        request
    }

    /// Applies one request and returns its results.
    pub fn send(&mut self, request: Request) -> Vec<OpResult> {
        let command = self.proposal(vec![request], Vec::new());
        self.command(&command).requests.remove(0)
    }

    /// Applies one operation and returns its result.
    pub fn try_op(&mut self, op: Op) -> OpResult {
        let request = self.request(vec![op]);
        self.send(request).remove(0)
    }

    /// Applies one operation that must succeed.
    #[track_caller]
    pub fn op(&mut self, op: Op) -> OpOutput {
        self.try_op(op).unwrap()
    }

    /// Returns why an operation is rejected, and asserts that only the session slot changed.
    #[track_caller]
    pub fn rejected(&mut self, op: Op) -> Reason {
        let before = self.visible();
        let rejection = self.try_op(op).unwrap_err();
        assert_eq!(self.visible(), before, "a rejection changed records");
        rejection.reason
    }

    /// Like [`rejected`](Self::rejected), and asserts the reason.
    #[track_caller]
    pub fn rejected_with(&mut self, op: Op, reason: Reason) {
        assert_eq!(self.rejected(op), reason);
    }

    /// Returns all records except the header and the session slots, and the header without its time
    /// and slot count.
    pub fn visible(&self) -> (BTreeMap<Bytes, Bytes>, Header) {
        let hidden = [
            keys::HEADER,
            keys::SESSION_SLOTS,
            keys::SESSION_SLOTS_BY_AGE,
        ];
        let mut records = self.keyspace.0.clone();
        records.retain(|key, _| !hidden.contains(&key[0]));
        let mut header = self.header();
        header.time = ShardTime(0);
        header.session_slots = 0;
        (records, header)
    }

    /// Returns the shard's header.
    pub fn header(&self) -> Header {
        read::header(&self.keyspace).unwrap()
    }

    /// Changes the header without a command.
    pub fn edit_header(&mut self, edit: impl FnOnce(&mut Header)) {
        let mut header = self.header();
        edit(&mut header);
        self.keyspace.0.insert(keys::header(), encode(&header));
    }

    /// Gives a directory a bucket document, without a command. Existing child shards do not get it.
    pub fn install_document(&mut self, at: &str, author: &User, kind: DocumentKind, text: &str) {
        if kind == DocumentKind::Policy {
            dfs_access::policy::Policy::parse(text, path(at).name().unwrap().as_str()).unwrap();
        }
        let inode = self.inode(at);
        let mut batch = WriteBatch::new(&self.keyspace).unwrap();
        let mut record = batch.dir(inode).unwrap().clone();
        let documents = record.settings.documents.take();
        let mut by_kind = documents.map(|it| it.by_kind().clone()).unwrap_or_default();
        let document = Document {
            text: text.to_owned(),
            author: author.clone(),
            path: path(at),
            owner: record.attrs.uid,
        };
        by_kind.insert(kind, document);
        record.settings.documents = Documents::new(by_kind).map(Arc::new);
        let stamp = Stamp {
            revision: self.header().revision,
            wall: self.wall(),
        };
        entries::update_dir(&mut batch, stamp, inode, record).unwrap();
        let changes = batch.finish().expect("an intact shard");
        self.keyspace.write(changes);
        self.check();
    }

    /// Like [`install_document`](Self::install_document), for a [`bucket_policy`].
    pub fn install_policy(&mut self, at: &str, author: &User, statements: &[&str]) {
        self.install_document(at, author, DocumentKind::Policy, &bucket_policy(statements));
    }

    /// Returns the keys of a table.
    pub fn keys(&self, table: u8) -> Vec<Bytes> {
        let all = self.keyspace.0.keys();
        all.filter(|key| key[0] == table).cloned().collect()
    }

    /// Applies one maintenance task.
    pub fn run_task(&mut self, task: MaintenanceTask) -> MaintenanceProgress {
        let command = self.proposal(Vec::new(), vec![task]);
        self.command(&command).tasks[0]
    }

    /// Purges all deletions, whatever their due time.
    pub fn purge_all(&mut self) {
        let purge = |shard: &TestShard| MaintenanceTask::Purge {
            rows: shard.keys(keys::DELETED),
            records: 100,
            now: true,
        };
        while self.run_task(purge(self)).more {}
        assert_eq!(self.header().deletions, 0);
    }

    /// Creates a directory.
    #[track_caller]
    pub fn mkdir(&mut self, at: &str) -> OpOutput {
        self.op(mkdir(at))
    }

    /// Writes an inline file.
    #[track_caller]
    pub fn put(&mut self, at: &str, text: &str, precondition: Precondition) -> OpOutput {
        self.op(put(at, text, precondition))
    }

    /// Returns the content of an inline file.
    pub fn text(&self, at: &str) -> String {
        let resolved = read::resolve(&self.keyspace, &path(at), None).unwrap();
        let bytes = resolved.extents.iter().flat_map(|extent| match extent {
            Extent::Inline(bytes) => bytes.to_vec(),
            other => panic!("{at} has the extent {other:?}"),
        });
        String::from_utf8(bytes.collect()).unwrap()
    }

    /// Returns the attributes of a file or directory.
    pub fn stat(&self, at: &str) -> EntryInfo {
        read::stat(&self.keyspace, &path(at)).unwrap()
    }

    /// Returns the current version of a file.
    pub fn file(&self, at: &str) -> FileInfo {
        match self.stat(at) {
            EntryInfo::File(file) => file,
            other => panic!("{at} is not a file: {other:?}"),
        }
    }

    /// Returns the attributes of a directory.
    pub fn dir(&self, at: &str) -> DirInfo {
        match self.stat(at) {
            EntryInfo::Dir(dir) => dir,
            other => panic!("{at} is not a directory: {other:?}"),
        }
    }

    /// Returns the ETag of a file.
    pub fn etag(&self, at: &str) -> ETag {
        self.file(at).etag()
    }

    /// Returns the number under which an entry is stored.
    pub fn inode(&self, at: &str) -> Inode {
        inode_of(&self.keyspace, &path(at))
    }

    /// Returns the names in a directory.
    pub fn names(&self, at: &str) -> Vec<String> {
        match read::list(&self.keyspace, &path(at), &read::ListQuery::default()).unwrap() {
            read::Listing::Page { entries, .. } => {
                entries.iter().map(|(name, _)| name.to_string()).collect()
            }
            read::Listing::NotModified => unreachable!("no tag was given"),
        }
    }
}

/// Returns an ordinary user: uid 1000, in the groups 1000 and 50.
pub fn ann() -> Principal {
    named(
        "ann",
        User {
            uid: Uid(1_000),
            gid: Gid(1_000),
            groups: vec![Gid(50)],
            admin: false,
        },
    )
}

/// Returns another ordinary user: uid 1001, in the groups 1001 and 50.
pub fn bob() -> Principal {
    named(
        "bob",
        User {
            uid: Uid(1_001),
            gid: Gid(1_001),
            ..ann().user
        },
    )
}

/// Returns the first administrator.
pub fn admin() -> Principal {
    named(
        "admin",
        User {
            admin: true,
            ..User::default()
        },
    )
}

/// Returns a user whom a policy can name, and who may configure Object Lock.
pub fn named(name: &str, user: User) -> Principal {
    Principal {
        name: name.to_owned(),
        is_in_lock_group: true,
        ..Principal::from(user)
    }
}

/// Returns a bucket policy from statements such as `Allow bob s3:GetObject b/*`. A fifth word is the
/// condition, in JSON.
pub fn bucket_policy(statements: &[&str]) -> String {
    let statements = statements.iter().map(|statement| {
        let words = Vec::from_iter(statement.splitn(5, ' '));
        let condition = words.get(4).map(|it| format!(r#","Condition":{it}"#));
        format!(
            r#"{{"Effect":"{}","Principal":{{"AWS":"{}"}},"Action":"{}","Resource":"arn:aws:s3:::{}"{}}}"#,
            words[0], words[1], words[2], words[3], condition.unwrap_or_default()
        )
    });
    format!(
        r#"{{"Statement":[{}]}}"#,
        Vec::from_iter(statements).join(",")
    )
}

/// Parses a path that is known to be valid.
pub fn path(text: &str) -> DfsPath {
    DfsPath::parse(text).unwrap()
}

/// Builds an `Op::Mkdir`.
pub fn mkdir(at: &str) -> Op {
    Op::Mkdir {
        path: path(at),
        parents: false,
        attrs: AttrChanges::default(),
        posix: None,
    }
}

/// Builds an `Op::Mkdir` that also creates missing ancestors.
pub fn mkdir_all(at: &str) -> Op {
    Op::Mkdir {
        path: path(at),
        parents: true,
        attrs: AttrChanges::default(),
        posix: None,
    }
}

/// Builds an `Op::Write` that replaces a file's content with embedded text.
pub fn put(at: &str, text: &str, precondition: Precondition) -> Op {
    let body = Body::Replace {
        data: Bytes::copy_from_slice(text.as_bytes()).into(),
        hash: Some(ChunkHash::of(text.as_bytes())),
        checksum: None,
    };
    write(at, body, precondition)
}

/// Builds an `Op::Write` without attribute changes.
pub fn write(at: &str, body: Body, precondition: Precondition) -> Op {
    Op::Write(Box::new(Write {
        target: Target::Path(path(at)),
        precondition,
        attrs: AttrChanges::default(),
        body,
        skip_if_equal: false,
        posix: None,
    }))
}

/// Builds an `Op::Remove` without a precondition.
pub fn remove(at: &str, what: Removal) -> Op {
    Op::Remove {
        path: path(at),
        what,
        precondition: Precondition::Any,
        purge: false,
        posix: None,
    }
}

/// Builds an `Op::Rename`.
pub fn rename(from: &str, to: &str, replace: Replacement) -> Op {
    let from = path(from);
    let to = path(to);
    Op::Rename {
        from,
        to,
        replace,
        posix: None,
    }
}

/// Builds an `Op::Link`.
pub fn hard_link(from: &str, to: &str) -> Op {
    let from = path(from);
    let to = path(to);
    Op::Link {
        from,
        to,
        posix: None,
    }
}

/// Builds an `Op::Undelete`.
pub fn undelete(at: &str) -> Op {
    Op::Undelete { path: path(at) }
}

/// Builds an `Op::SetAttrs` without a precondition.
pub fn set_attrs(at: &str, attrs: AttrChanges) -> Op {
    Op::SetAttrs {
        path: path(at),
        precondition: Precondition::Any,
        attrs,
        posix: None,
    }
}

/// Builds an `Op::SetPolicy` that leaves the other fields as they are.
pub fn set_policy(at: &str, set: Policy) -> Op {
    Op::SetPolicy {
        path: path(at),
        set: Box::new(set),
        reset: false,
    }
}

/// Builds an `Op::SetQuota` that sets both limits.
pub fn set_quota(at: &str, quota: Quota) -> Op {
    Op::SetQuota {
        path: path(at),
        change: QuotaChange::to(quota),
    }
}

/// Builds an `Op::Snapshot`.
pub fn snapshot_op(dir: &str, step: SnapshotStep) -> Op {
    let path = path(dir);
    Op::Snapshot(Box::new(SnapshotOp { path, step }))
}

/// Builds the operation of `dfs snapshot create`.
pub fn create_snapshot(dir: &str, name: &str) -> Op {
    let step = SnapshotStep::Create {
        name: Some(Name::parse(name).unwrap()),
        origin: SnapshotOrigin::Manual,
        temporary: false,
    };
    snapshot_op(dir, step)
}

/// Builds the operation of `dfs snapshot rm`.
pub fn remove_snapshot(dir: &str, name: &str) -> Op {
    let step = SnapshotStep::Remove {
        name: Name::parse(name).unwrap(),
        id: None,
        force: false,
    };
    snapshot_op(dir, step)
}

/// Describes all that users can see at and below a path, in a tree that consists of these shards:
/// all versions with their extents and attributes, policies and the trash. Paths are relative to
/// `at`. Ids, times and directory versions are included only if `exact` is set. The ctime of `at`
/// itself is left out, because a rename sets it.
pub fn describe(shards: &[&dyn KeyspaceRead], at: &str, exact: bool) -> Vec<String> {
    let mut lines = Vec::new();
    let mut todo = vec![path(at)];
    while let Some(next) = todo.pop() {
        let shown = &next.as_str()[at.trim_end_matches('/').len()..];
        let attrs = |attrs: &Attrs| {
            let ctime = (!shown.is_empty()).then_some(attrs.ctime);
            let exact = exact.then_some((attrs.id, attrs.created, ctime, attrs.mtime));
            format!(
                "{shown}: {:o} {} {exact:?} {:?}",
                attrs.mode, attrs.uid, attrs.extensions
            )
        };
        let is_owner = |view: &&dyn KeyspaceRead| {
            let found = read::lookup(*view, &next);
            found.is_ok_and(|found| !matches!(found, read::LookupResult::Junction { .. }))
        };
        let parts: Vec<_> = shards.iter().copied().filter(is_owner).collect();
        let mut owners = parts.clone();
        owners.retain(|view| parts.len() == 1 || read::header(*view).unwrap().names.is_none());
        let [view] = owners[..] else {
            panic!("{} shards have {next}", owners.len());
        };
        let EntryInfo::Dir(dir) = read::stat(view, &next).unwrap() else {
            for file in read::versions(view, &next).unwrap() {
                let found = read::resolve(view, &next, Some(file.version)).unwrap();
                let list = file
                    .content
                    .pages()
                    .map(|it| pages::list(view, it).unwrap());
                let all = list
                    .iter()
                    .flatten()
                    .map(|it| pages::get(view, it.id).unwrap());
                let all = codec::encode(&(found.extents, all.collect::<Vec<_>>(), found.xattrs));
                let attrs = attrs(&file.attrs);
                let content = ChunkHash::of(&all);
                lines.push(format!(
                    "{attrs} {:?} {} {content}",
                    file.kind(),
                    file.version
                ));
            }
            continue;
        };
        let own = (dir.own_policy(), dir.origin(), dir.has_markers());
        let version = exact.then_some(dir.version);
        let xattrs = read::xattrs(view, &next);
        let keep = read::settings_at(view, &next).unwrap().keep_versions;
        lines.push(format!(
            "{} {own:?} {version:?} {xattrs:?} keeps {keep}",
            attrs(&dir.attrs)
        ));
        let mut trash = Vec::from_iter(
            parts
                .iter()
                .flat_map(|it| read::deleted(*it, &next).unwrap()),
        );
        trash.sort_by(|one, other| one.name.cmp(&other.name));
        lines.extend(
            trash
                .iter()
                .map(|row| format!("{shown}: had {} {:?}", row.name, row.kind)),
        );
        let record = |view| read::dir_record(view, inode_of(view, &next)).unwrap();
        let entries = keys::rows_of(keys::ENTRIES, inode_of(view, &next));
        for part in parts {
            assert_eq!(record(part).inherited(), record(view).inherited());
            let mut visit = |key: &[u8], _: &[u8]| {
                todo.push(next.join(&keys::name_of(key)?)?);
                Ok(true)
            };
            (part.scan(&entries, keys::after(&entries).as_deref(), &mut visit)).unwrap();
        }
        todo.sort();
    }
    lines
}

fn inode_of(view: &dyn KeyspaceRead, at: &DfsPath) -> Inode {
    use read::LookupResult::{Dir, File, Junction};
    let (Dir { inode, .. } | File { inode, .. } | Junction { inode, .. }) =
        read::lookup(view, at).unwrap();
    inode
}
