//! Turns the cluster's errors into error numbers, and logs the details that a number loses.

use crate::kernel::Caller;
use dfs_client::limits::NAME_BYTES_MAX;
use dfs_client::types::Name;
use dfs_client::{AclReason, names};
use dfs_client::{Code, Error, Reason, VersioningReason};
use fuser::Errno;
use std::ffi::OsStr;

/// The result of a request of the kernel.
pub type Result<T> = std::result::Result<T, Errno>;

/// Returns the error number that a local file system gives in the same situation.
pub fn of(error: &Error) -> Errno {
    if error.may_have_happened {
        // An unknown outcome is EIO, because any other errno would claim that nothing has changed.
        return Errno::EIO;
    }
    let errno = (error.reason.and_then(of_reason)).unwrap_or_else(|| of_code(error.code));
    let is_outage = errno == Errno::EIO && matches!(error.code, Code::Unavailable | Code::Busy);
    if is_outage && Caller::is_nfsd() {
        // The server then tells its client to try again. It would call a handle stale after EIO.
        return Errno::ETIMEDOUT;
    }
    errno
}

/// Like [`of`], and logs the error of the system call `call` unless its number says everything.
pub fn report(call: &str, error: &Error) -> Errno {
    let errno = of(error);
    if !needs_log(error, errno) {
        tracing::debug!("{call} failed: {error}");
        return errno;
    }
    tracing::warn!(errno = errno.code(), "{call} failed: {error}");
    errno
}

/// Returns the name in the cluster for a name from the kernel.
///
/// # Errors
/// `ENAMETOOLONG` beyond 255 bytes in the cluster; `EILSEQ` if it is the escaped form of another name.
pub fn name(name: &OsStr) -> Result<Name> {
    if names::escape(name).len() > NAME_BYTES_MAX {
        return Err(Errno::ENAMETOOLONG);
    }
    names::from_local(name).map_err(|_| Errno::EILSEQ)
}

fn needs_log(error: &Error, errno: Errno) -> bool {
    let is_rejected_identity = error.code == Code::Denied && error.reason.is_none();
    let limits = [
        Errno::ENOSPC,
        Errno::EDQUOT,
        Errno::ENOLCK,
        Errno::EBUSY,
        Errno::EIO,
    ];
    is_rejected_identity
        || limits.contains(&errno)
        || matches!(
            error.reason,
            Some(
                Reason::OpenFileLost
                    | Reason::VersionExpired
                    | Reason::ReadRevoked
                    | Reason::DirRemoved
                    | Reason::ReservedName
                    | Reason::HasSnapshots
                    | Reason::Acl(_)
                    | Reason::Versioning(_)
                    | Reason::NoSuchSnapshot
                    | Reason::PathTooLong
                    | Reason::TooDeep
                    | Reason::DepthUnknown
                    | Reason::TooManyUserShards { .. }
            )
        )
}

/// Returns `None` if the reason's code decides.
fn of_reason(reason: Reason) -> Option<Errno> {
    use Reason as R;
    Some(match reason {
        R::AncestorNotDir { .. } | R::NotDir { .. } => Errno::ENOTDIR,
        R::IsDir => Errno::EISDIR,
        R::NotRegularFile { .. } => Errno::EINVAL,
        R::IsRoot | R::Locked { .. } | R::LockedBelow | R::TokenBelow => Errno::EBUSY,
        R::PathTooLong | R::TooDeep => Errno::ENAMETOOLONG,
        // `mv` then copies the tree.
        R::DepthUnknown | R::TooManyUserShards { .. } => Errno::EXDEV,
        R::StalePath
        | R::Replaced { .. }
        | R::DirReplaced
        | R::ExpectedFileGone
        | R::NoSuchVersion { .. }
        | R::VersionExpired
        | R::OpenFileLost => Errno::ESTALE,
        // Not ENOENT, which the C library takes for the end of a listing.
        R::NoSuchSnapshot => Errno::ESTALE,
        R::SnapshotReadOnly | R::Versioning(VersioningReason::ReadOnlyMount) => Errno::EROFS,
        R::Versioning(VersioningReason::MustCopy) => Errno::EXDEV,
        R::Versioning(why) if why.is_retained() => Errno::EPERM,
        R::FileTooLarge => Errno::EFBIG,
        R::QuotaExceeded(_) => Errno::EDQUOT,
        R::XattrsTooLarge { .. } | R::Acl(AclReason::TooLong) => Errno::E2BIG,
        R::NoSuchXattr => Errno::ENODATA,
        R::OnlyAdminGivesAway
        | R::OnlyAdminCreatesDevices
        | R::OnlyAdminSetsPrivilegedXattrs
        | R::OnlyOwnerSetsSetId
        | R::StickyDir
        | R::NotOwner
        | R::NoUserXattrs => Errno::EPERM,
        R::RangeLocked { .. } => Errno::EAGAIN,
        R::TooManyLeases { .. } => Errno::ENOLCK,
        // These are EIO and not EINVAL, because the caller's arguments did not cause them.
        R::NoSuchUpload
        | R::BadProof
        | R::TicketExpired
        | R::UnalignedEdit
        | R::TooManyExtents
        | R::OverBudget
        | R::OpIdReused => Errno::EIO,
        _ => return None,
    })
}

fn of_code(code: Code) -> Errno {
    match code {
        Code::Usage => Errno::EINVAL,
        Code::NotFound => Errno::ENOENT,
        Code::Exists => Errno::EEXIST,
        Code::NotEmpty => Errno::ENOTEMPTY,
        Code::Denied => Errno::EACCES,
        Code::NoSpace => Errno::ENOSPC,
        Code::Interrupted => Errno::EINTR,
        Code::Failed
        | Code::Conflict
        | Code::Unavailable
        | Code::Locked
        | Code::Corrupt
        | Code::Partial
        | Code::Busy
        | Code::Redirect
        | Code::NotStored
        | Code::HistoryGone => Errno::EIO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStrExt;

    #[test]
    fn a_reason_wins_over_its_code() {
        assert_eq!(of(&Reason::NoSuchEntry.into()), Errno::ENOENT);
        assert_eq!(of(&Reason::NoSuchXattr.into()), Errno::ENODATA);
        assert_eq!(of(&Reason::NoWritePermission.into()), Errno::EACCES);
        assert_eq!(of(&Reason::StickyDir.into()), Errno::EPERM);
        assert_eq!(of(&Reason::LeaseLost.into()), Errno::EIO);
        assert_eq!(of(&Error::corrupt("no good copy")), Errno::EIO);
    }

    #[test]
    fn an_unknown_outcome_is_always_an_io_error() {
        let denied = Error::new(Code::Denied, "the user was removed");
        assert_eq!(of(&denied), Errno::EACCES);
        assert_eq!(of(&denied.unknown_outcome()), Errno::EIO);
    }

    #[test]
    fn names_have_at_most_255_bytes_in_the_cluster() {
        let checked = |bytes: &[u8]| name(OsStr::from_bytes(bytes)).err();
        assert_eq!(checked(&[b'a'; 255]), None);
        assert_eq!(checked(&[b'a'; 256]), Some(Errno::ENAMETOOLONG));
        assert_eq!(checked(&[0xe9; 85]), None);
        assert_eq!(checked(&[0xe9; 86]), Some(Errno::ENAMETOOLONG));
        assert_eq!(checked("\u{efe9}".as_bytes()), Some(Errno::EILSEQ));
    }
}
