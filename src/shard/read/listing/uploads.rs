//! Pure: lists the unfinished uploads of a shard, native and multipart, for `dfs upload`.

use crate::read::metered::Metered;
use crate::read::paths::{UserView, history_path};
use crate::read::records::{header, stats};
use crate::schema::keys;
use crate::schema::multipart::MultipartKeys;
use crate::schema::records::{GrantedTtl, Upload, decode};
use crate::schema::reject::corrupt_record;
use crate::state::write_batch::WriteBatch;
use crate::state::{junctions, resolve};
use bytes::Bytes;
use dfs_access::{Action, Principal, Subject};
use dfs_core::error::{Code, Result};
use dfs_core::limits::MULTIPART_TTL_MS;
use dfs_core::types::{DfsPath, ShardTime, UploadId};
use dfs_proto::space::{UnfinishedUpload, UploadPage};
use dfs_proto::{EntryRef, UploadRef};
use dfs_store::KeyspaceRead;

/// Rows after which a page ends with the current upload. With the longest paths, it has 2 MiB.
const SCANNED_ROWS_MAX: usize = 512;

/// Which uploads to list.
#[derive(Clone, Debug)]
pub struct UploadFilter {
    /// Their targets are at or below this path.
    pub under: DfsPath,
    /// This user may list them, or has started them.
    pub user: Principal,
}

/// Returns a page of uploads as of `time`. Those in the trash are left out: they are purged with it.
///
/// # Errors
/// `busy` while the shard is frozen; `corrupt` for a corrupt record.
pub fn unfinished_uploads(
    view: &dyn KeyspaceRead,
    filter: &UploadFilter,
    from: Option<&Bytes>,
    time: ShardTime,
) -> Result<UploadPage> {
    let table = keys::table(keys::UPLOADS);
    let mut page = UploadPage::default();
    let end = [keys::UPLOADS + 1];
    let mut scanned = 0;
    let mut part_bytes = 0;
    let from = from.filter(|from| from.starts_with(&table));
    let metered = Metered::new(view);
    let seen = UserView::new(&metered, &filter.user);
    if stats(view)?.uploads > 0 {
        view.scan(from.unwrap_or(&table), Some(&end), &mut |key, row| {
            let row: Upload = decode(row)?;
            scanned += 1;
            // The parts precede the row of their upload.
            if let Some((_, _, Some(_))) = MultipartKeys::parse(key) {
                part_bytes += staged_bytes(&row);
                return Ok(true);
            }
            let parts = std::mem::take(&mut part_bytes);
            let found = match describe(&metered, key, &row, time) {
                // Its path has become too long, which must not fail the listings of other users.
                Err(error) if error.code == Code::Usage && row.user != filter.user.uid => None,
                found => found?,
            };
            if let Some(mut found) = found
                && found.path.is_at_or_below(&filter.under)
                && (may(&seen, Action::ListUploads, &found)?
                    || row.user == filter.user.uid && may(&seen, Action::AbortUpload, &found)?)
            {
                found.bytes += parts;
                page.uploads.push(found);
            }
            let is_full = scanned >= SCANNED_ROWS_MAX || metered.is_spent() || seen.is_spent();
            page.next = is_full.then(|| keys::successor(key));
            Ok(page.next.is_none())
        })?;
    }
    if page.next.is_none() {
        page.child_shards =
            junctions::children_towards(&mut WriteBatch::new(view)?, &filter.under)?;
    }
    Ok(page)
}

/// Returns one upload of either kind, without the bytes of its parts. `None`: the shard does not
/// have it, or the user may not abort it.
///
/// # Errors
/// As [`unfinished_uploads`].
pub fn unfinished_upload(
    view: &dyn KeyspaceRead,
    user: &Principal,
    upload: &UploadRef,
    time: ShardTime,
) -> Result<Option<UnfinishedUpload>> {
    let EntryRef { dir, name } = &upload.entry;
    let multipart = MultipartKeys::new(*dir, name, upload.id).upload();
    for key in [keys::upload(*dir, name, upload.id), multipart] {
        if let Some(row) = view.get(&key)?
            && let Some(found) = describe(view, &key, &decode(&row)?, time)?
            && may(&UserView::new(view, user), Action::AbortUpload, &found)?
        {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

fn may(seen: &UserView<'_>, action: Action, upload: &UnfinishedUpload) -> Result<bool> {
    let Some(dir) =
        resolve::history_dir(&mut WriteBatch::new(seen.view)?, upload.upload.entry.dir)?
    else {
        return Ok(false);
    };
    seen.at(upload.path.as_str(), &dir.ancestors)
        .may(action, Subject::Upload(upload.user))
}

fn staged_bytes(row: &Upload) -> u64 {
    let holes = row.pages.map_or(0, |pages| pages.hole_bytes());
    row.size.saturating_sub(holes)
}

/// Describes the upload of a row. `None`: its directory is removed, or another shard's.
fn describe(
    view: &dyn KeyspaceRead,
    key: &[u8],
    row: &Upload,
    time: ShardTime,
) -> Result<Option<UnfinishedUpload>> {
    let dir = keys::inode_of(key)?;
    let name = keys::name_of(key)?;
    let Some(parent) = history_path(view, dir)? else {
        return Ok(None);
    };
    let (id, multipart_created, ttl_ms) = match MultipartKeys::parse(key) {
        Some((_, id, _)) => (id, Some(row.details()?.created), MULTIPART_TTL_MS),
        None => {
            let id = key.last_chunk().copied().map(UploadId);
            let id = id.ok_or_else(|| corrupt_record("the key of an upload is too short"))?;
            let missing = || corrupt_record("an upload has no time to live");
            let GrantedTtl(ttl_ms) = row.extensions.get().ok_or_else(missing)?;
            (id, None, ttl_ms)
        }
    };
    // A rename above it can make the path too long. The upload still holds space.
    let path = parent.join(&name).unwrap_or(parent);
    let entry = EntryRef { dir, name };
    Ok(Some(UnfinishedUpload {
        shard: header(view)?.group,
        upload: UploadRef { entry, id },
        path,
        user: row.user,
        multipart_created,
        bytes: staged_bytes(row),
        // Each request sets the expiry to the full time to live.
        idle_ms: time.plus_ms(ttl_ms).since(row.expires),
        expires_in_ms: row.expires.since(time),
    }))
}
