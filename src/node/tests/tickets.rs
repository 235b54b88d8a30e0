//! Reads and uploads that go on by id, whatever happens to the name.

use crate::tests::support::ops::{embedded, extents_of, purge, rename, replace, reserve, write};
use crate::tests::support::script_client::put_chunk;
use crate::tests::support::user::{User, eventually};
use crate::tests::{INLINE_BYTES, bob, run, sample};
use bytes::Bytes;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::limits::{BATCH_ITEMS_MAX, PAGE_BYTES_MAX, PAGE_EXTENTS_MAX, PIN_TTL_MS};
use dfs_core::types::{Ack, Extent, Name, PinId, Precondition, ShardTime, UploadId};
use dfs_proto::{
    AttrChanges, Body, ClientRequest, ClientResponse, Edit, Effect, EntryRef, LocatedExtent, Op,
    ReadTicket, Removal, RenewalTicket, UploadRef,
};
use dfs_shard::testing::{mkdir, mkdir_all, path, remove, set_attrs};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Longer than everything that `gc --now` sets in motion for an unpinned version.
const AFTER_GC: Duration = Duration::from_secs(130);
const FILE: &str = "/a/d/f";

/// A read of a file of two pages.
struct Read {
    ticket: ReadTicket,
    content: Bytes,
}

impl Read {
    /// Creates the file and opens it. Each of its pages has a chunk of its own.
    async fn start(ann: &mut User) -> Read {
        let first = sample(1, 100);
        let last = sample(2, 200);
        for chunk in [&first, &last] {
            put_chunk(&ann.process, chunk).await.unwrap();
        }
        let mut chunks = vec![first; PAGE_EXTENTS_MAX];
        chunks.push(last);
        ann.change(replace(FILE, extents_of(&chunks))).await;
        Read {
            ticket: ann.open(FILE).await.ticket.unwrap(),
            content: chunks.concat().into(),
        }
    }

    async fn try_pin(&self, ann: &User, release: bool) -> Result<ClientResponse> {
        let ticket = self.ticket;
        let pin = PinId([1; 16]);
        ann.call(ClientRequest::Pin {
            ticket,
            pin,
            release,
        })
        .await
    }

    async fn finish(&self, ann: &User) -> Result<()> {
        let mut read = Vec::new();
        while read.len() < self.content.len() {
            let ticket = self.ticket;
            let offset = read.len() as u64;
            let response = ann.call(ClientRequest::Extents { ticket, offset }).await?;
            let ClientResponse::Extents(page) = response else {
                panic!("{response:?}");
            };
            assert_eq!(page.offset, offset);
            read.extend_from_slice(&ann.bytes_of(&page).await?);
        }
        assert!(read == self.content);
        Ok(())
    }

    /// Asserts that the version is reported as expired, and its chunks are deleted, within this many
    /// seconds.
    async fn assert_expires(&self, ann: &User, seconds: u64) {
        let store = ann.process.node.storage.chunk_store();
        eventually(seconds, async || store.totals().0 == 0).await;
        let expired = self.finish(ann).await.unwrap_err();
        assert!(expired.is(Reason::VersionExpired), "{expired}");
    }
}

/// Starts a node on which `/a` and `/b` are shards.
async fn start(seed: u64) -> User {
    let mut ann = User::start(seed).await;
    for dir in ["/a/d", "/b"] {
        ann.change(mkdir_all(dir)).await;
    }
    for dir in ["/a", "/b"] {
        ann.split(dir).await;
    }
    ann
}

/// Runs `disturb` during a pinned read, which must then survive `gc --now`. Afterwards the space
/// must come back.
fn assert_pin_holds(seed: u64, disturb: impl AsyncFnOnce(&mut User)) {
    run(async {
        let mut ann = start(seed).await;
        let read = Read::start(&mut ann).await;
        read.try_pin(&ann, false).await.unwrap();
        disturb(&mut ann).await;
        read.finish(&ann).await.unwrap();
        ann.gc_now().await;
        sleep(AFTER_GC).await;
        read.finish(&ann).await.unwrap();
        read.try_pin(&ann, true).await.unwrap();
        ann.gc_now().await;
        read.assert_expires(&ann, 320).await;
        ann.stop();
    });
}

#[test]
fn a_pinned_read_survives_overwrites() {
    assert_pin_holds(1, async |ann| {
        for salt in 0..5 {
            ann.change(embedded(FILE, &sample(salt, 10))).await;
        }
    });
}

#[test]
fn a_pinned_read_survives_a_rename_across_shards() {
    assert_pin_holds(2, async |ann| {
        ann.change(rename(FILE, "/b/f")).await;
        ann.change(purge("/b/f")).await;
        // The source shard keeps the file as it was for a while.
        sleep(Duration::from_millis(
            dfs_shard::schema::txn_record::EXPORT_RETENTION_MS + 2_000,
        ))
        .await;
    });
}

#[test]
fn a_pinned_read_survives_a_split() {
    assert_pin_holds(3, async |ann| {
        ann.split("/a/d").await;
        ann.change(purge(FILE)).await;
    });
}

#[test]
fn a_pinned_read_survives_a_merge() {
    assert_pin_holds(4, async |ann| {
        ann.merge("/a").await;
        ann.change(purge(FILE)).await;
    });
}

#[test]
fn a_pinned_read_survives_the_split_and_the_merge_of_its_range() {
    assert_pin_holds(16, async |ann| {
        ann.split_range("/a/d").await;
        ann.merge_range("/a/d").await;
        ann.change(purge(FILE)).await;
    });
}

#[test]
fn a_pinned_read_survives_the_removal_of_its_shard() {
    assert_pin_holds(5, async |ann| {
        ann.change(remove("/a", Removal::Tree)).await;
    });
}

/// The released index stays in the first shard, while the pages that newer versions share move on.
#[test]
fn a_read_follows_its_pages_through_several_splits() {
    run(async {
        let mut ann = start(6).await;
        let read = Read::start(&mut ann).await;
        for _ in 0..4 {
            let edit = Edit::Append(sample(3, 10).into());
            ann.change(write(FILE, Precondition::Any, Body::Edit(vec![edit])))
                .await;
        }
        ann.change(mkdir("/a/d/e")).await;
        ann.change(rename(FILE, "/a/d/e/f")).await;
        ann.split("/a/d").await;
        ann.split("/a/d/e").await;
        read.try_pin(&ann, false).await.unwrap();
        ann.change(purge("/a/d/e/f")).await;
        ann.gc_now().await;
        sleep(AFTER_GC).await;
        read.finish(&ann).await.unwrap();
        ann.stop();
    });
}

#[test]
fn an_unpinned_read_expires_and_the_space_returns_a_minute_after_gc() {
    run(async {
        let mut ann = start(7).await;
        let read = Read::start(&mut ann).await;
        ann.change(remove(FILE, Removal::File)).await;
        ann.gc_now().await;
        sleep(Duration::from_secs(50)).await;
        read.finish(&ann).await.unwrap();
        read.assert_expires(&ann, 25).await;
        ann.stop();
    });
}

#[test]
fn a_pin_that_is_not_renewed_expires() {
    run(async {
        let mut ann = start(8).await;
        let read = Read::start(&mut ann).await;
        read.try_pin(&ann, false).await.unwrap();
        ann.change(purge(FILE)).await;
        let shard = ann.process.node.replicas.shard_of(&path(FILE)).unwrap();
        let later = shard.proposer.time().plus_ms(PIN_TTL_MS);
        shard
            .proposer
            .start_clock(shard.proposer.leadership(), later);
        ann.gc_now().await;
        read.assert_expires(&ann, 100).await;
        let header = || dfs_shard::read::header(&shard.machine.view().unwrap()).unwrap();
        eventually(60, async || header().pins == 0).await;
        ann.stop();
    });
}

#[test]
fn without_a_leader_a_pin_fails_soon_and_the_read_goes_on() {
    run(async {
        let mut ann = start(9).await;
        let read = Read::start(&mut ann).await;
        let shard = ann.process.node.replicas.shard_of(&path(FILE)).unwrap();
        for raft in [&shard.raft, &ann.process.root().raft] {
            raft.shutdown().await.unwrap();
        }
        let began = Instant::now();
        let rejected = read.try_pin(&ann, false).await.unwrap_err();
        assert_eq!(rejected.code, Code::Unavailable, "{rejected}");
        assert!(began.elapsed() < Duration::from_secs(7));
        read.finish(&ann).await.unwrap();
        ann.process.stop();
    });
}

#[test]
fn a_ticket_serves_only_its_user_and_is_renewed_after_it_has_expired() {
    run(async {
        let mut ann = start(10).await;
        let mut read = Read::start(&mut ann).await;
        let renew = ClientRequest::RenewTicket(read.ticket);
        let owner = std::mem::replace(&mut ann.caller, bob());
        let results = [
            read.finish(&ann).await,
            read.try_pin(&ann, false).await.map(drop),
            read.try_pin(&ann, true).await.map(drop),
            ann.call(renew.clone()).await.map(drop),
        ];
        assert!(
            results
                .map(Result::unwrap_err)
                .iter()
                .all(|it| it.is(Reason::BadProof))
        );
        ann.caller = owner;

        ann.process
            .node
            .cluster
            .peers()
            .clock()
            .advance_to(read.ticket.expires);
        assert!(
            read.finish(&ann)
                .await
                .unwrap_err()
                .is(Reason::TicketExpired)
        );
        match ann.call(renew).await.unwrap() {
            ClientResponse::ReadTicket(ticket) => read.ticket = ticket,
            other => panic!("{other:?}"),
        }
        read.finish(&ann).await.unwrap();
        ann.stop();
    });
}

#[test]
fn the_directory_of_an_upload_is_found_after_splits_and_renames() {
    run(async {
        let mut ann = start(11).await;
        let Effect::Reserved { dir, origin, .. } = ann.change(reserve(1, FILE)).await.effect else {
            panic!("not reserved");
        };
        ann.change(rename("/a/d", "/b/e")).await;
        let find = ClientRequest::FindDir { origin, dir };
        let found = ann.call(find.clone()).await.unwrap();
        let shard = ann.shard_of(&path("/b/e"));
        let path = path("/b/e");
        assert_eq!(found, ClientResponse::Dir { shard, path });

        let name = Name::parse("f").unwrap();
        let entry = EntryRef { dir, name };
        let id = UploadId([1; 16]);
        let renew = ClientRequest::UploadTicket(UploadRef { entry, id });
        let moved = ann.call_shard(origin.shard, renew.clone()).await;
        assert_eq!(moved.unwrap_err().code, Code::Redirect);
        ann.call_shard(shard, renew.clone()).await.unwrap();
        let owner = std::mem::replace(&mut ann.caller, bob());
        let foreign = ann.call_shard(shard, renew).await.unwrap_err();
        assert!(foreign.is(Reason::NoSuchUpload), "{foreign}");
        ann.caller = owner;

        ann.change(remove("/b", Removal::Tree)).await;
        let removed = async || {
            ann.call(find.clone())
                .await
                .is_err_and(|it| it.is(Reason::DirRemoved))
        };
        assert!(removed().await);
        ann.stop();
    });
}

/// Runs `ops` as ann, and then renews bob's ticket.
async fn renewal_after(
    ann: &mut User,
    ticket: &RenewalTicket,
    ops: Vec<Op>,
) -> Result<(ReadTicket, RenewalTicket)> {
    for op in ops {
        ann.change(op).await;
    }
    let owner = std::mem::replace(&mut ann.caller, bob());
    let renewed = ann.call(ClientRequest::RenewRead(Box::new(ticket.clone())));
    let renewed = renewed.await;
    ann.caller = owner;
    match renewed? {
        ClientResponse::ReadRenewed(read, renewal) => Ok((read, *renewal)),
        other => panic!("{other:?}"),
    }
}

/// Creates `FILE` and opens it as bob.
async fn opened_by_bob(ann: &mut User) -> (Read, RenewalTicket) {
    let content = Read::start(ann).await.content;
    let owner = std::mem::replace(&mut ann.caller, bob());
    let opened = ann.open(FILE).await;
    ann.caller = owner;
    let ticket = opened.ticket.unwrap();
    let renewal = opened.file.attrs.extensions.get().unwrap();
    (Read { ticket, content }, renewal)
}

fn chmod(at: &str, mode: u16) -> Op {
    set_attrs(at, AttrChanges::mode(mode))
}

#[test]
fn a_renewal_checks_permission_after_any_moves_between_shards() {
    run(async {
        let mut ann = start(13).await;
        let (_, first) = opened_by_bob(&mut ann).await;
        let assert_checked_at = async |ann: &mut User, old: &RenewalTicket, at: &str, ops| {
            let (_, newest) = renewal_after(ann, old, ops).await.unwrap();
            assert_eq!(newest.right.path, path(at));
            let top = &at[..2];
            for (entry, open) in [(at, 0o644), (top, 0o755)] {
                for (ticket, ops) in [(old, vec![chmod(entry, 0o700)]), (&newest, Vec::new())] {
                    let denied = renewal_after(ann, ticket, ops).await.unwrap_err();
                    assert!(denied.is(Reason::ReadRevoked), "{entry}: {denied}");
                }
                ann.change(chmod(entry, open)).await;
            }
            newest
        };
        assert_checked_at(&mut ann, &first, FILE, Vec::new()).await;
        let moves = vec![rename("/a/d", "/b/d"), rename("/b/d/f", "/b/d/g")];
        let in_b = assert_checked_at(&mut ann, &first, "/b/d/g", moves).await;
        let moves = vec![rename("/b/d/g", "/b/d/h"), rename("/b", "/c")];
        let in_c = assert_checked_at(&mut ann, &in_b, "/c/d/h", moves).await;
        // `/b` leads to the first shard again, whose rows show the directory's creation.
        assert_checked_at(&mut ann, &first, "/c/d/h", Vec::new()).await;
        ann.split("/c/d").await;
        let moves = vec![rename("/c/d/h", "/c/d/i")];
        let (_, in_d) = renewal_after(&mut ann, &in_c, moves).await.unwrap();
        assert_checked_at(&mut ann, &first, "/c/d/i", Vec::new()).await;
        ann.merge("/c/d").await;
        let moves = vec![rename("/c/d/i", "/c/j")];
        let (_, merged) = renewal_after(&mut ann, &in_d, moves).await.unwrap();
        assert_eq!(merged.right.path, path("/c/j"));
        let removal = vec![remove("/c", Removal::Tree)];
        let (_, removed) = renewal_after(&mut ann, &merged, removal).await.unwrap();
        assert_eq!(removed.right.seen, None);

        let clock = ann.process.node.cluster.peers().clock();
        clock.advance_to(removed.expires);
        let expired = renewal_after(&mut ann, &removed, Vec::new()).await;
        assert!(expired.unwrap_err().is(Reason::OpenFileLost));
        ann.stop();
    });
}

/// The old path then leads to the first shard, where the merge looks like a removal.
#[test]
fn a_renewal_checks_permission_after_a_merge_and_a_rename_of_the_parent_shard() {
    assert_renewal_follows_merge(
        async |ann| _ = ann.split("/a/d").await,
        async |ann| ann.merge("/a/d").await,
    );
    assert_renewal_follows_merge(
        async |ann| ann.split_range("/a/d").await,
        async |ann| ann.merge_range("/a/d").await,
    );
}

fn assert_renewal_follows_merge(split: impl AsyncFnOnce(&User), merge: impl AsyncFnOnce(&User)) {
    run(async {
        let mut ann = start(15).await;
        split(&ann).await;
        let (read, ticket) = opened_by_bob(&mut ann).await;
        let owner = std::mem::replace(&mut ann.caller, bob());
        read.try_pin(&ann, false).await.unwrap();
        ann.caller = owner;
        merge(&ann).await;
        let renewed = renewal_after(&mut ann, &ticket, vec![rename("/a", "/c")]).await;
        assert_eq!(renewed.unwrap().1.right.path, path("/c/d/f"));
        let denied = renewal_after(&mut ann, &ticket, vec![chmod("/c/d/f", 0o600)]).await;
        assert!(denied.unwrap_err().is(Reason::ReadRevoked));
        ann.stop();
    });
}

#[test]
fn no_right_outlives_the_ticket_once_permission_is_gone() {
    run(async {
        let mut ann = start(14).await;
        let (mut read, renewal) = opened_by_bob(&mut ann).await;
        ann.change(chmod(FILE, 0o600)).await;
        let owner = std::mem::replace(&mut ann.caller, bob());
        let ticket = read.ticket;
        let offset = 0;
        let node = ann.process.node.clone();
        let clock = node.cluster.peers().clock();
        clock.advance_to(ShardTime(ticket.expires.0 - 60_000));
        let renewed = ann.call(ClientRequest::RenewTicket(ticket)).await;
        assert_eq!(renewed.unwrap(), ClientResponse::ReadTicket(ticket));
        let page = ann.call(ClientRequest::Extents { ticket, offset }).await;
        let Ok(ClientResponse::Extents(page)) = page else {
            panic!("{page:?}");
        };
        let LocatedExtent::Chunk { proof, .. } = page.extents[0] else {
            panic!("not a chunk");
        };
        assert_eq!(proof.expires, ticket.expires);
        let proofs = vec![proof];
        let ack = Ack::All;
        let confirmed = ann.call(ClientRequest::Confirm { proofs, ack }).await;
        assert_eq!(
            confirmed.unwrap(),
            ClientResponse::Proofs(vec![Some(proof)])
        );

        clock.advance_to(ticket.expires);
        let results = [
            read.finish(&ann).await,
            read.try_pin(&ann, false).await.map(drop),
            ann.call(ClientRequest::RenewTicket(ticket)).await.map(drop),
            ann.bytes_of(&page).await.map(drop),
        ];
        for result in results {
            assert!(result.unwrap_err().is(Reason::TicketExpired));
        }
        ann.caller = owner;
        let denied = renewal_after(&mut ann, &renewal, Vec::new()).await;
        assert!(denied.unwrap_err().is(Reason::ReadRevoked));
        let reopen = vec![chmod(FILE, 0o644)];
        read.ticket = renewal_after(&mut ann, &renewal, reopen).await.unwrap().0;
        ann.caller = bob();
        read.finish(&ann).await.unwrap();
        ann.stop();
    });
}

#[test]
fn resolving_many_files_stops_when_the_response_is_large() {
    run(async {
        let mut ann = start(12).await;
        let content = sample(1, INLINE_BYTES);
        ann.change(replace(FILE, vec![Extent::Inline(content)]))
            .await;
        let mut files = vec![(path(FILE), None); BATCH_ITEMS_MAX];
        files[1].0 = path("/a/missing");
        files[2].0 = path("/b/f");
        let response = ann
            .call(ClientRequest::Resolve {
                files,
                as_owner: false,
            })
            .await
            .unwrap();
        let bytes = dfs_core::codec::encoded_len(&response);
        assert!(
            (PAGE_BYTES_MAX / 2..PAGE_BYTES_MAX * 5 / 4).contains(&bytes),
            "{bytes}"
        );
        let ClientResponse::Resolved(files) = response else {
            panic!("not resolved");
        };
        let codes = [0, 1, 2, 3].map(|at| files[at].as_ref().err().map(|error| error.code));
        assert_eq!(
            codes,
            [None, Some(Code::NotFound), Some(Code::Redirect), None]
        );
        ann.stop();
    });
}
