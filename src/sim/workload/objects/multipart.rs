//! Multipart uploads, which one client starts and others continue. An upload must keep its
//! acknowledged parts until it ends, and its object must consist of exactly the named ones.

use crate::checker::bucket::{Condition, Key, KeyOp, Reply};
use crate::checker::history::ContentId;
use crate::workload::objects::session::{Session, rejection, xattrs_of};
use crate::workload::objects::state::Multipart;
use dfs_client::{Completion, MultipartRef, PartDigests};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{Precondition, Xattrs};
use futures::stream;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeMap;

/// The highest part number. With so few, parts are often replaced.
const PARTS: u16 = 3;

/// Starts an upload with one part, and leaves it to the other clients.
pub async fn start(session: &Session, rng: &mut StdRng, key: Key) -> Result<()> {
    let dir = session.dir();
    let path = session.path(key);
    let index = session.objects.lock().start_upload(session.bucket, key);
    let created = (session.client)
        .objects()
        .create_multipart(&dir, &path, Xattrs::default(), 0);
    let id = match created.await {
        Err(error) if rejection(&error) == Some(Reply::Conflict) => {
            session.objects.lock().end_upload(session.bucket, index);
            return Ok(());
        }
        created => created?,
    };
    let mut upload = Multipart {
        key,
        reference: MultipartRef { path, id },
        index,
        client: session.number,
        parts: BTreeMap::new(),
    };
    let result = put_part(session, rng, &mut upload).await;
    leave(session, upload);
    result
}

/// Takes an upload that another client has worked on last.
pub fn take(session: &Session) -> Option<Multipart> {
    let mut state = session.objects.lock();
    let waiting = &mut state.buckets[session.bucket].waiting;
    let at = waiting.iter().position(|it| it.client != session.number)?;
    Some(waiting.remove(at))
}

fn leave(session: &Session, mut upload: Multipart) {
    upload.client = session.number;
    let mut state = session.objects.lock();
    state.buckets[session.bucket].waiting.push(upload);
}

/// Adds parts to an upload, and tries to complete or abort it.
pub async fn resume(
    session: &Session,
    rng: &mut StdRng,
    mut upload: Multipart,
    condition: Condition,
) -> Result<()> {
    if let Err(error) = add_parts(session, rng, &mut upload).await {
        leave(session, upload);
        return Err(error);
    }
    let ended = if rng.random_ratio(1, 6) {
        (session
            .client
            .objects()
            .abort_multipart(&upload.reference)
            .await)
            .map(|()| true)
    } else {
        complete(session, rng, &upload, condition).await
    };
    match &ended {
        Ok(true) => {
            (session.objects.lock()).end_upload(session.bucket, upload.index);
            session.get(upload.key).await?;
        }
        Err(error) if error.may_have_happened => {}
        Ok(false) | Err(_) => leave(session, upload),
    }
    ended.map(drop)
}

async fn add_parts(session: &Session, rng: &mut StdRng, upload: &mut Multipart) -> Result<()> {
    for _ in 0..rng.random_range(1..=2) {
        put_part(session, rng, upload).await?;
    }
    check_parts(session, upload).await
}

async fn put_part(session: &Session, rng: &mut StdRng, upload: &mut Multipart) -> Result<()> {
    let number = rng.random_range(1..=PARTS);
    let id = session.new_content(rng);
    let content = session.content(id);
    let digests = PartDigests {
        md5: content.checksum.md5,
        ..PartDigests::default()
    };
    let size = content.bytes.len() as u64;
    let body = stream::iter([Ok(content.bytes)]);
    let sent =
        (session.client)
            .objects()
            .upload_part(&upload.reference, number, body, size, |_| Ok(digests));
    let sent = Box::pin(sent).await;
    let part = upload.parts.entry(number).or_default();
    match &sent {
        Ok(()) => part.acknowledged.push(id),
        Err(error) if error.may_have_happened => part.in_doubt.push(id),
        Err(_) => {}
    }
    sent
}

/// Compares the parts that the cluster lists with those that were sent.
pub async fn check_parts(session: &Session, upload: &Multipart) -> Result<()> {
    let page = (session
        .client
        .objects()
        .list_parts(&upload.reference, 0, PARTS))
    .await?;
    for number in 1..=PARTS {
        let listed = page.parts.iter().find(|part| part.number == number);
        let listed = listed.map(|part| (part.digests.md5, part.size));
        let describe = |id: &ContentId| {
            let content = session.content(*id);
            (content.checksum.md5, content.bytes.len() as u64)
        };
        let is_valid = match upload.parts.get(&number) {
            None => listed.is_none(),
            Some(part) => {
                listed == part.acknowledged.last().map(describe)
                    || part.in_doubt.iter().any(|id| listed == Some(describe(id)))
            }
        };
        if !is_valid {
            session.violation(&format!("part {number} of {} is {listed:?}", upload.key));
        }
    }
    Ok(())
}

/// Completes an upload with most of its parts, and at times names one that was replaced. Returns
/// false if that is rejected.
async fn complete(
    session: &Session,
    rng: &mut StdRng,
    upload: &Multipart,
    condition: Condition,
) -> Result<bool> {
    let mut parts = Vec::new();
    let mut bytes = Vec::new();
    let mut is_outdated = false;
    let mut is_in_doubt = false;
    for (number, part) in &upload.parts {
        let id = match part.acknowledged[..] {
            [] => continue,
            _ if !parts.is_empty() && rng.random_ratio(1, 5) => continue,
            [.., replaced, _] if rng.random_ratio(1, 3) => {
                is_outdated = true;
                replaced
            }
            [.., latest] => latest,
        };
        is_in_doubt |= !part.in_doubt.is_empty();
        let content = session.content(id);
        parts.push((*number, content.checksum.md5));
        bytes.extend_from_slice(&content.bytes);
    }
    let id = (session.objects.lock()).add_content(bytes.into(), parts.len() as u16);
    let completion = Completion {
        parts,
        md5: session.content(id).checksum.md5,
        precondition: session.precondition(condition, Precondition::Supersede),
        xattrs: xattrs_of(id),
        acl: None,
    };
    let work = async {
        let completed = (session.client).objects().complete_multipart(
            &upload.reference,
            completion,
            Default::default(),
        );
        let etag = completed.await?.etag;
        session.note_etag(id, etag);
        Ok(Reply::Done)
    };
    let op = KeyOp::Put(upload.key, id, condition);
    match session.change(op, work).await {
        Ok(Reply::Done) => {
            if is_outdated {
                session.violation(&format!(
                    "{} was completed with a replaced part",
                    upload.key
                ));
            }
            session.recorder.checked("completed uploads");
            Ok(true)
        }
        Err(error) if matches!(error.reason, Some(Reason::InvalidPart { .. })) => {
            if is_outdated || is_in_doubt {
                Ok(false)
            } else {
                Err(error)
            }
        }
        rejected => rejected.map(|_| false),
    }
}
