//! Downloads one file to a local path.

use crate::client::Files;
use crate::download::options::GetOptions;
use crate::download::place::{Download, Plan};
use crate::local::Entry;
use crate::transfer::progress::Progress;
use crate::transfer::report::GetReport;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, Kind};
use futures::future::BoxFuture;
use std::path::Path;

impl<'a> Files<'a> {
    /// Downloads a remote file, or a range of it, to `local`, with its holes, permissions and
    /// modification time. A symbolic link becomes a local link.
    ///
    /// Writes a part file next to `local` and renames it when complete; the file is not synced. If
    /// `local` is a link, the link itself is replaced. An interrupted download of an entire file of
    /// several chunks is resumed. Renaming, replacing or removing the remote file does not disturb
    /// a download that has started.
    ///
    /// # Errors
    /// `exists` if `local` exists and `force` is not set; `usage`, naming the size, for a range
    /// beyond the end; `corrupt` if a chunk has no intact copy or the content does not match the
    /// file's hash; `conflict` if `local` is a directory, another get is writing it, the version
    /// has expired, or it is a special file and `archive` is not set.
    pub fn get_file(
        self,
        path: &'a DfsPath,
        local: &'a Path,
        options: &'a GetOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<GetReport>> {
        Box::pin(async move {
            let local = local.to_owned();
            let force = options.force;
            let target = self
                .client
                .env()
                .run_blocking(move || target(&local, force));
            let target = target.await?;
            let open = self.client.fs().open_source(path, options);
            let version = self.rpc.pool().racing_during(open).await?;
            let kind = version.file.kind();
            let download = Download::new(self.client, options, progress);
            let (plan, bytes) = download.plan(version, target).await?;
            progress.expect(1, bytes);
            let report = match plan {
                Plan::Paged(write) => download.write_paged(write).await?,
                Plan::Local(write) => {
                    let result = download.write_local(vec![write]).await.remove(0);
                    result?.ok_or_else(|| left_out(kind, options).at(path))?
                }
            };
            progress.got(&report);
            Ok(report)
        })
    }
}

/// Returns the entry at a path that the user has named, if a file may be placed there.
///
/// # Errors
/// `usage` if it is a device or the like, or leads to one, so that `/dev/null` and `/dev/stdout`
/// are never replaced.
fn target(local: &Path, force: bool) -> Result<Entry> {
    if std::fs::metadata(local).is_ok_and(|meta| !meta.is_file() && !meta.is_dir()) {
        return Err(Error::usage("not a regular file")
            .at(local.display())
            .hint("use - for standard output, or another name"));
    }
    let target = Entry::at(local)?;
    target.ensure_replaceable(force).map(|()| target)
}

fn left_out(kind: Kind, options: &GetOptions) -> Error {
    if options.archive {
        let message = format!("cannot create a {} here (not permitted)", kind.noun());
        Error::new(Code::Denied, message).hint("run it as root, on a local file system")
    } else {
        Error::from(Reason::NotRegularFile { kind }).hint("use -a to create it locally")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_and_directories_are_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let place = |name| dir.path().join(name);
        let code = |path: &Path, force| target(path, force).err().map(|error| error.code);
        let _socket = std::os::unix::net::UnixListener::bind(place("socket")).unwrap();
        std::fs::write(place("file"), b"one").unwrap();
        for (link, to) in [("good", "file"), ("bad", "none"), ("device", "/dev/null")] {
            std::os::unix::fs::symlink(to, place(link)).unwrap();
        }
        for path in [place("socket"), place("device"), "/dev/null".into()] {
            assert_eq!(code(&path, true), Some(Code::Usage), "{path:?}");
        }
        for path in [place("file"), place("good"), place("bad")] {
            assert_eq!(code(&path, false), Some(Code::Exists), "{path:?}");
            assert_eq!(code(&path, true), None);
        }
        assert_eq!(code(&place("free"), false), None);
        assert_eq!(code(&place("free/f"), true), Some(Code::NotFound));
        assert_eq!(code(dir.path(), true), Some(Code::Conflict));
    }
}
