//! Pure: finds the stage of each version in a listing, which has those of a key newest first.

use dfs_client::access::lifecycle::{Stage, last_modified};
use dfs_client::types::{FileInfo, FileVersion, Kind, WallTime};

/// A version that a rule may match.
#[derive(Debug)]
pub(super) struct Candidate {
    pub key: String,
    pub file: FileInfo,
    pub stage: Stage,
    /// When it has entered that stage.
    pub since: WallTime,
    /// The latest version of the key.
    pub latest: FileVersion,
}

/// What is remembered of the key that is being listed, however many versions it has.
#[derive(Default)]
pub(super) struct History(Option<OpenKey>);

struct OpenKey {
    latest: Candidate,
    /// When the version that was listed last was committed.
    successor: WallTime,
    /// The noncurrent versions with content so far, and the noncurrent markers.
    versions: u32,
    markers: u32,
}

impl History {
    /// Takes the next version. The latest of a key is returned only after its older ones.
    pub fn push(&mut self, key: String, file: FileInfo, is_latest: bool) -> Option<Candidate> {
        // Not the time of an import's source: any writer can claim that.
        let committed = file.committed().wall_time();
        let is_marker = file.kind() == Kind::DeleteMarker;
        if is_latest {
            let previous = self.finish();
            let latest = Candidate {
                key,
                stage: if is_marker {
                    Stage::LoneMarker
                } else {
                    Stage::Current
                },
                since: last_modified(&file).wall_time(),
                latest: file.version,
                file,
            };
            self.0 = Some(OpenKey {
                latest,
                successor: committed,
                versions: 0,
                markers: 0,
            });
            return previous;
        }
        let open = self.0.as_mut().filter(|open| open.latest.key == key)?;
        // Repeated deletes must not push out the versions that a rule keeps.
        let newer = open.versions + if is_marker { open.markers } else { 0 };
        open.markers += u32::from(is_marker);
        open.versions += u32::from(!is_marker);
        // If the name has got another history between two pages, the successor may seem older.
        let since = open.successor.max(committed);
        open.successor = committed;
        Some(Candidate {
            key,
            file,
            stage: Stage::Noncurrent(newer),
            since,
            latest: open.latest.latest,
        })
    }

    /// Ends the key. Returns its latest version, unless that is a marker with versions behind it.
    pub fn finish(&mut self) -> Option<Candidate> {
        let open = self.0.take()?;
        let is_alone = open.versions + open.markers == 0;
        (is_alone || open.latest.stage == Stage::Current).then_some(open.latest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_client::types::{Attrs, Content, FileId, Gid, Uid};

    /// Version N was committed at the time N, and claims to be much older.
    fn stages(versions: &[(u8, Content)]) -> Vec<(Stage, i64)> {
        let mut history = History::default();
        let mut found = Vec::new();
        for (number, content) in versions.iter().cloned() {
            let old = WallTime(0).into();
            let file = FileInfo {
                attrs: Attrs {
                    id: FileId(1),
                    uid: Uid(1),
                    gid: Gid(1),
                    mode: 0o644,
                    created: old,
                    ctime: old,
                    mtime: old,
                    xattrs: None,
                    extensions: Default::default(),
                },
                version: FileVersion(number.into()),
                incarnation: Default::default(),
                attr_changes: 0,
                author: Uid(1),
                rewritten: Some(WallTime(number.into()).into()),
                size: 0,
                content_hash: None,
                content,
            };
            found.extend(history.push("k".into(), file, number == versions[0].0));
        }
        found.extend(history.finish());
        found.iter().map(|it| (it.stage, it.since.0)).collect()
    }

    #[test]
    fn an_old_version_ages_from_the_commit_of_its_successor() {
        use Content::{DeleteMarker, Empty};
        use Stage::{Current, LoneMarker, Noncurrent};
        assert_eq!(
            stages(&[(9, Empty), (7, DeleteMarker), (5, Empty), (3, Empty)]),
            [
                (Noncurrent(0), 9),
                (Noncurrent(0), 7),
                (Noncurrent(1), 5),
                (Current, 9)
            ]
        );
        assert_eq!(
            stages(&[(7, DeleteMarker), (5, Empty)]),
            [(Noncurrent(0), 7)]
        );
        assert_eq!(stages(&[(7, DeleteMarker)]), [(LoneMarker, 7)]);
    }
}
