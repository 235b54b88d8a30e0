//! Saves content that cannot become a version of its file: beside the file, else on the local disk.

use dfs_client::limits::NAME_BYTES_MAX;
use dfs_client::types::{DfsPath, Name};
use dfs_client::{AttrChanges, Code, Error, Result};

use crate::files::file::{Content, Home, OpenFile};
use crate::files::follow::is_transient;
use crate::files::table::Files;

/// Names to try, for conflicts of one file and host within a second.
const NAMES_MAX: u32 = 100;

impl Files {
    /// Separates an open file from its file for good, because of `cause`, and saves its content.
    pub(in crate::files) async fn divert(
        &self,
        file: &OpenFile,
        content: &mut Content,
        cause: &Error,
    ) {
        tracing::error!(error = %cause, "cannot commit the changes of an open file");
        if let Ok(path) = self.inodes.path(file.id.get()) {
            content.handle.set_path(path);
        }
        if let Some(export) = &self.inodes.export {
            export.outdate_verifier();
        }
        file.view.lock().home = Home::Copy;
        content.tokens.clear();
        self.inodes.retire(file.inode);
        self.inodes.changed(file.id.get(), None);
        self.expire_name(file.id.get());
        self.save(file, content).await;
    }

    /// Saves the unsaved changes of a diverted file, and logs where they are.
    pub(in crate::files) async fn save(&self, file: &OpenFile, content: &mut Content) {
        if !content.is_unsaved {
            file.view.lock().dirty_since = None;
            return;
        }
        let path = content.handle.path().clone();
        let saved = match self.bounded(self.save_in_cluster(file, content)).await {
            Ok(()) => Ok(()),
            Err(error) => {
                tracing::warn!(%error, "cannot store a conflict copy in the cluster");
                Box::pin(self.save_locally(content, &error)).await
            }
        };
        content.awaits_cluster = saved.as_ref().is_err_and(is_transient);
        match &saved {
            Ok(()) => content.is_unsaved = false,
            Err(_) if content.awaits_cluster => {}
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

    pub(in crate::files) fn name_of_copy(
        &self,
        path: &DfsPath,
        number: u32,
        bytes_max: usize,
    ) -> String {
        let system = rustix::system::uname();
        let host = system.nodename().to_string_lossy();
        let name = path.name();
        let name = name.as_ref().map_or("", Name::as_str);
        copy_name(name, &host, self.inodes.now().seconds(), number, bytes_max)
    }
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
    fn a_long_name_is_shortened_between_characters() {
        for host in ["a", "ab", "abc/d"] {
            let name = copy_name(&"€".repeat(85), host, 0, 1, NAME_BYTES_MAX);
            assert!(name.len() > NAME_BYTES_MAX - 3, "{name}");
            Name::parse(&name).unwrap();
        }
    }
}
