//! Pure: what S3 and a versioned tree know about a version, in the form in which a copy takes it over.

use dfs_access::{CannedAcl, HeldByAdmin, PublicObject, Superseded, User};
use dfs_core::types::{
    Attrs, ChargedTo, DfsPath, ETag, FileId, FileInfo, ImportedFrom, RetentionMode, Timestamp, Uid,
};

/// What S3 shows of a file, besides its ETag and its extended attributes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3Attrs {
    /// When the version was written; `None`: unknown.
    pub committed: Option<Timestamp>,
    /// What it is a copy of itself.
    pub imported_from: Option<ImportedFrom>,
    /// `None`: it is private.
    pub public: Option<Box<PublicAcl>>,
}

/// The public ACL of an object, which is in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicAcl {
    /// What it grants.
    pub acl: CannedAcl,
    /// The user whose rights it lends, with the ids of the source.
    pub author: User,
    /// The object's bucket in the source.
    pub bucket: DfsPath,
    /// The number of names in the object's key.
    pub key_depth: u16,
}

/// The place of a version or a delete marker in the history of its name, and its lock. All ids are those
/// of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionAttrs {
    /// See [`FileInfo::stable_id`].
    pub id: ETag,
    /// S3 shows the id `null` instead.
    pub is_null: bool,
    /// Equal for the versions of one file, of which the newest guards the others.
    pub file: FileId,
    /// The user who has written it.
    pub author: Uid,
    /// The user against whose quota it counts; `None`: its owner.
    pub charged_to: Option<Uid>,
    /// The mode and the date, which may have passed.
    pub retention: Option<(RetentionMode, Timestamp)>,
    /// It has a legal hold.
    pub legal_hold: bool,
    /// Only an administrator may release that.
    pub is_held_by_admin: bool,
    /// Only an old version with content has it.
    pub superseded: Option<Superseded>,
}

impl S3Attrs {
    /// Returns those of a file. `live_path` is its path, without `.snap/NAME`.
    pub fn of(file: &FileInfo, live_path: &DfsPath) -> S3Attrs {
        // An import believes the author of a copy, so the copy must not repeat what others claim.
        // The first administrator is the only user whom every import believes.
        let believed = |source: ImportedFrom| match file.author {
            Uid(0) => source,
            _ => ImportedFrom::time_only(source.modified),
        };
        S3Attrs {
            committed: Some(file.committed()),
            imported_from: file.attrs.extensions.get().map(believed),
            public: PublicAcl::of(&file.attrs, live_path).map(Box::new),
        }
    }

    /// Returns the field with which a copy has the same `Last-Modified`.
    pub(crate) fn last_modified(&self) -> Option<ImportedFrom> {
        let committed = self.committed?;
        Some(match self.imported_from {
            Some(source) if source.modified <= committed => source,
            _ => ImportedFrom::time_only(committed),
        })
    }
}

impl PublicAcl {
    /// Returns that of the entry at `live_path`, unless it is private or has left its bucket.
    pub fn of(attrs: &Attrs, live_path: &DfsPath) -> Option<PublicAcl> {
        let public = attrs.extensions.get::<PublicObject>();
        let public = public.filter(|it| live_path.is_at_or_below(&it.bucket))?;
        Some(PublicAcl {
            acl: public.acl,
            author: public.author,
            key_depth: u16::try_from(live_path.depth() - public.bucket.depth()).ok()?,
            bucket: public.bucket,
        })
    }

    /// Returns the bucket of a copy at `path`, of which the last `copied_depth` names are below the top of
    /// the copied tree. `None` unless that is the same bucket or its copy: no other gets a public object.
    pub(crate) fn bucket_of_copy(&self, path: &DfsPath, copied_depth: usize) -> Option<DfsPath> {
        let bucket = (0..self.key_depth).try_fold(path.clone(), |path, _| path.parent())?;
        (usize::from(self.key_depth) <= copied_depth || bucket == self.bucket).then_some(bucket)
    }
}

impl VersionAttrs {
    /// Returns those of a version.
    pub fn of(file: &FileInfo, is_null: bool) -> VersionAttrs {
        let fields = &file.attrs.extensions;
        VersionAttrs {
            id: file.stable_id(),
            is_null,
            file: file.attrs.id,
            author: file.author,
            charged_to: fields.get().map(|ChargedTo(user)| user),
            retention: file.retention().map(|it| (it.mode, it.until)),
            legal_hold: file.has_legal_hold(),
            is_held_by_admin: fields.contains::<HeldByAdmin>(),
            superseded: fields.get(),
        }
    }

    /// Returns whether it has a legal hold, or a retention that ends after `now`.
    pub(crate) fn is_locked(&self, now: Timestamp) -> bool {
        self.legal_hold || self.retention.is_some_and(|(_, until)| until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_public_only_in_its_bucket_or_in_a_copy_of_that() {
        let path = |text: &str| DfsPath::parse(text).unwrap();
        let public = PublicAcl {
            acl: CannedAcl::PublicRead,
            author: User::default(),
            bucket: path("/s3/b"),
            key_depth: 2,
        };
        let bucket = |copy, depth| public.bucket_of_copy(&path(copy), depth);
        assert_eq!(bucket("/s3/b/d/k", 0), Some(path("/s3/b")));
        assert_eq!(bucket("/s3/new/d/k", 2), Some(path("/s3/new")));
        assert_eq!(bucket("/s3/other/d/k", 1), None);
        assert_eq!(bucket("/k", 9), None);
    }
}
