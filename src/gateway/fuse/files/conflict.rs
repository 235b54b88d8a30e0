//! Saves content that cannot become a version of its file: beside the file, else on the local disk.

use std::fs::{DirBuilder, File};
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dfs_client::limits::NAME_BYTES_MAX;
use dfs_client::names;
use dfs_client::types::{DfsPath, Name};
use dfs_client::{AttrChanges, Code, Error, FileHandle, Result};
use tokio::task::unconstrained;
use tokio::time::timeout;

use super::file::{Content, Home, OpenFile};
use super::follow::is_transient;
use super::table::Files;

/// Names to try, for conflicts of one file and host within a second.
const NAMES_MAX: u32 = 100;

/// Bytes that are copied to the local disk at a time.
const PIECE_BYTES: u64 = 1 << 20;

/// How long a local copy waits for a piece. The cluster may be the reason why it is needed.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);

/// What a local copy leaves free on its disk.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// Ends the name of a local copy until it has all the content.
const PARTIAL: &str = ".partial";

/// The extension of the file beside a partial copy that lists the ranges which it lacks.
const MISSING: &str = "missing";

/// Unreadable pieces after which a local copy stops asking the cluster: 16 chunks of the default
/// size. A revoked identity would otherwise send a request for each piece of a huge file.
const FAILURES_MAX: usize = 256;

/// A copy on the local disk that is being written.
struct LocalCopy<'a> {
    file: Arc<File>,
    path: &'a Path,
    /// Why it lacks some of the content.
    unreadable: Option<Error>,
    /// The ranges that it lacks.
    missing: Vec<Range<u64>>,
    /// Whether only the bytes in memory are still worth trying.
    has_given_up: bool,
}

impl Files {
    /// Separates an open file from its file for good, because of `cause`, and saves its content.
    pub(super) async fn divert(&self, file: &OpenFile, content: &mut Content, cause: &Error) {
        tracing::error!(error = %cause, "cannot commit the changes of an open file");
        if let Ok(path) = self.inodes.path(file.id.get()) {
            content.handle.set_path(path);
        }
        file.view.lock().home = Home::Copy;
        content.tokens.clear();
        self.inodes.retire(file.inode);
        self.inodes.changed(file.id.get(), None);
        self.expire_name(file.id.get());
        self.save(file, content).await;
    }

    /// Saves the unsaved changes of a diverted file, and logs where they are.
    pub(super) async fn save(&self, file: &OpenFile, content: &mut Content) {
        if !content.is_unsaved {
            file.view.lock().dirty_since = None;
            return;
        }
        let path = content.handle.path().clone();
        let saved = match self.bounded(self.save_in_cluster(file, content)).await {
            Ok(()) => Ok(()),
            Err(error) => {
                tracing::warn!(%error, "cannot store a conflict copy in the cluster");
                Box::pin(self.save_locally(content)).await
            }
        };
        match &saved {
            Ok(()) => content.is_unsaved = false,
            Err(error) => tracing::error!(
                %path,
                %error,
                "cannot save the uncommitted content; it is lost once the file is closed"
            ),
        }
        file.view.lock().dirty_since = saved.is_err().then(|| self.clock());
    }

    async fn save_in_cluster(&self, file: &OpenFile, content: &mut Content) -> Result<()> {
        let stat = file.view.lock().stat.clone();
        if self.inodes.is_under_policy(&stat) {
            let why =
                "a bucket policy could open its content under another name, or without its tags";
            return Err(Error::new(Code::Denied, why).at(content.handle.path()));
        }
        if content.is_on_copy {
            match content.handle.commit().await {
                // The copy itself was changed or removed.
                Err(error) if matches!(error.code, Code::Conflict | Code::NotFound) => {}
                done => return done.map(drop),
            }
        }
        let path = content.handle.path().clone();
        let staged = content.handle.take_attrs();
        content.handle.set_attrs(AttrChanges {
            mtime: staged.mtime,
            ..self.attrs_of_copy(file)
        });
        if let Some((parent, _)) = self.inodes.place(file.id.get()) {
            content.handle.set_parent(parent);
        }
        let mut number = 1;
        let copy = loop {
            let name = Name::parse(&self.name_of_copy(&path, number, NAME_BYTES_MAX))?;
            let copy = path.parent().unwrap_or_else(DfsPath::root).join(&name)?;
            match content.handle.commit_as(&copy).await {
                Ok(_) => break copy,
                Err(error) if error.code == Code::Exists && number < NAMES_MAX => number += 1,
                Err(error) => return Err(error),
            }
        };
        content.is_on_copy = true;
        self.inodes.counters.cluster_copies.inc();
        tracing::error!(%path, %copy, "saved the content as a conflict copy; compare the two");
        Ok(())
    }

    /// Returns attributes that open the copy to no user who cannot read the file. Only an
    /// administrator can always give it the file's owner and group.
    fn attrs_of_copy(&self, file: &OpenFile) -> AttrChanges {
        let stat = file.view.lock().stat.clone();
        if self.inodes.ids.is_admin() {
            AttrChanges {
                uid: Some(stat.uid),
                gid: Some(stat.gid),
                acls: Some(Box::new(stat.acls.into())),
                ..AttrChanges::mode(stat.mode & 0o777)
            }
        } else {
            AttrChanges::mode(0o600)
        }
    }

    pub(super) fn name_of_copy(&self, path: &DfsPath, number: u32, bytes_max: usize) -> String {
        let system = rustix::system::uname();
        let host = system.nodename().to_string_lossy();
        let name = path.name();
        let name = name.as_ref().map_or("", Name::as_str);
        copy_name(name, &host, self.inodes.now().seconds(), number, bytes_max)
    }

    async fn save_locally(&self, content: &mut Content) -> Result<()> {
        let path = content.handle.path().clone();
        let Some(dir) = &self.inodes.options.state_dir else {
            let error = Error::failed("there is no local state directory");
            return Err(error.hint("set HOME or XDG_STATE_HOME for the mount"));
        };
        let copy = content.local_copy.get_or_insert_with(|| {
            self.inodes.counters.local_copies.inc();
            // Neither the second nor the node id tells the copies of one file apart.
            let name = self.name_of_copy(&path, 1, NAME_BYTES_MAX - 32);
            let name = format!("{name}-{:016x}", self.inodes.env.rng.u64());
            dir.join("conflicts").join(names::to_local(&name))
        });
        let copy = copy.clone();
        let handle = &content.handle;
        let mut partial = copy.clone().into_os_string();
        partial.push(PARTIAL);
        let partial = PathBuf::from(partial);
        let size = handle.size();
        let local = self.on_disk(&partial, move |path| create(path, size));
        let mut local = LocalCopy {
            file: Arc::new(local.await?),
            path: &partial,
            unreadable: None,
            missing: Vec::new(),
            has_given_up: false,
        };

        // Save the changed bytes first, because they exist nowhere else.
        let changed = handle.dirty_ranges();
        let mut start = 0;
        for bytes in &changed {
            let mut rest = bytes.clone();
            while !rest.is_empty() {
                rest.start = self.copy_piece(handle, rest.clone(), &mut local).await?;
            }
        }
        for next in changed.into_iter().chain(std::iter::once(size..size)) {
            while start < next.start && !local.has_given_up {
                start = self
                    .copy_piece(handle, start..next.start, &mut local)
                    .await?;
            }
            if start < next.start {
                local.missing.push(start..next.start);
            }
            start = next.end;
        }
        let missing_bytes: u64 = local.missing.iter().map(|it| it.end - it.start).sum();
        let missing = list_ranges(local.missing);
        let written = local.file;
        let target = copy.clone();
        let finished = self.on_disk(&partial, move |path| {
            finish(&written, path, &target, &missing)
        });
        finished.await?;
        match local.unreadable {
            None => {
                let copy = copy.display();
                tracing::error!(%path, %copy, "saved the content on this machine; copy it back");
            }
            Some(error) => {
                let copy = partial.display();
                let message = "saved only a part of the content on this machine; the .missing \
                               file beside it lists the ranges that read as zeros";
                tracing::error!(%path, %copy, missing_bytes, %error, "{message}");
            }
        }
        Ok(())
    }

    /// Copies the first piece of `bytes` that is no hole to the same offset of a local file, or
    /// records it as missing. Returns the offset at which to continue.
    ///
    /// # Errors
    /// Only those of the local disk.
    async fn copy_piece(
        &self,
        handle: &FileHandle,
        bytes: Range<u64>,
        local: &mut LocalCopy<'_>,
    ) -> Result<u64> {
        let mut start = bytes.start;
        let piece = async {
            let data = handle.seek_data(start).await?;
            start = data.unwrap_or(bytes.end).min(bytes.end);
            let len = PIECE_BYTES.min(bytes.end - start) as usize;
            handle.read_at(start, len).await
        };
        let wait = if local.has_given_up {
            Duration::ZERO
        } else {
            PIECE_TIMEOUT
        };
        let piece = timeout(wait, unconstrained(piece)).await;
        let end = bytes.end.min(start + PIECE_BYTES);
        let late = |_| Err(Error::unavailable("the cluster does not respond"));
        match piece.unwrap_or_else(late) {
            Ok(data) => {
                let file = local.file.clone();
                let written = self.on_disk(local.path, move |_| {
                    ensure_space(&file)?;
                    file.write_all_at(&data, start)
                });
                written.await?;
            }
            Err(error) => {
                local.missing.push(start..end);
                local.has_given_up |= is_transient(&error) || local.missing.len() >= FAILURES_MAX;
                local.unreadable.get_or_insert(error);
            }
        }
        Ok(end)
    }

    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        path: &Path,
        work: impl FnOnce(&Path) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let owned = path.to_owned();
        let done = self.inodes.env.run_blocking(move || work(&owned)).await;
        done.map_err(|error| Error::io("write", path, &error))
    }
}

pub(super) fn create(path: &Path, size: u64) -> std::io::Result<File> {
    if let Some(dir) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }
    let mut options = File::options();
    let options = options.write(true).create(true).truncate(true).mode(0o600);
    let file = options.open(path)?;
    file.set_len(size)?;
    Ok(file)
}

/// Fails before a copy fills the local disk: a file in the cluster can be far larger than that.
fn ensure_space(file: &File) -> std::io::Result<()> {
    let disk = rustix::fs::fstatvfs(file)?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN {
        Err(std::io::ErrorKind::StorageFull.into())
    } else {
        Ok(())
    }
}

/// Returns a line `OFFSET LENGTH` for each run of adjacent ranges, in order.
fn list_ranges(mut ranges: Vec<Range<u64>>) -> String {
    ranges.sort_unstable_by_key(|range| range.start);
    let line = |run: &[Range<u64>]| {
        let start = run[0].start;
        format!("{start} {}\n", run[run.len() - 1].end - start)
    };
    ranges.chunk_by(|a, b| a.end == b.start).map(line).collect()
}

/// Makes a local copy durable: under the name `target` if it is complete, and else together with the
/// list of its `missing` ranges.
pub(super) fn finish(
    file: &File,
    path: &Path,
    target: &Path,
    missing: &str,
) -> std::io::Result<()> {
    file.sync_all()?;
    let list = path.with_extension(MISSING);
    if missing.is_empty() {
        std::fs::rename(path, target)?;
        // It exists only if an earlier attempt was partial.
        let _ = std::fs::remove_file(list);
    } else {
        let mut list = create(&list, 0)?;
        list.write_all(missing.as_bytes())?;
        list.sync_all()?;
    }
    (path.parent()).map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

/// Returns `NAME.conflict-HOST-TIME`, with `-NUMBER` from 2 on. Shortens NAME to fit.
fn copy_name(name: &str, host: &str, seconds: i64, number: u32, bytes_max: usize) -> String {
    let is_plain = |c: &char| c.is_ascii_alphanumeric() || *c == '-';
    let host: String = host.chars().take_while(is_plain).collect();
    let time = jiff::Timestamp::from_second(seconds).unwrap_or_default();
    let mut suffix = format!(".conflict-{host}-{}", time.strftime("%Y%m%dT%H%M%SZ"));
    if number > 1 {
        suffix += &format!("-{number}");
    }
    let kept = name.floor_char_boundary(bytes_max.saturating_sub(suffix.len()));
    format!("{}{suffix}", &name[..kept])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_named_after_its_file_host_and_time() {
        let name = |number| copy_name("a.txt", "web-1.example.org", 86_461, number, 255);
        assert_eq!(name(1), "a.txt.conflict-web-1-19700102T000101Z");
        assert_eq!(name(2), "a.txt.conflict-web-1-19700102T000101Z-2");
    }

    #[test]
    fn missing_ranges_are_sorted_and_joined() {
        assert_eq!(list_ranges(vec![9..10, 4..6, 1..4]), "1 5\n9 1\n");
    }

    #[test]
    fn a_long_name_is_shortened_between_characters() {
        for host in ["a", "ab", "abc/d"] {
            let name = copy_name(&"€".repeat(85), host, 0, 1, NAME_BYTES_MAX);
            assert!(name.len() > NAME_BYTES_MAX - 3, "{name}");
            Name::parse(&name).unwrap();
        }
    }
}
