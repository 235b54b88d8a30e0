//! Pure: turns LMDB's errors into those of dfs, with their hints.

use dfs_core::error::Error;
use heed::MdbError;
use std::io;
use std::path::Path;

pub(super) fn resync_error(path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::InvalidData => Error::corrupt(format!("cannot open the database ({error})"))
            .at(path.display())
            .hint(REJOIN_HINT),
        _ => Error::io("write the meta pages of", path, error),
    }
}

pub(super) fn open_error(path: &Path, error: &heed::Error) -> Error {
    let error = match error {
        heed::Error::Io(io) if io.kind() == io::ErrorKind::OutOfMemory => Error::failed(format!(
            "cannot map the database, which needs terabytes of address space but no memory ({io})"
        ))
        .hint(
            "lift the limit with `ulimit -v unlimited`, or LimitAS=infinity for systemd; on arm64, \
             use a kernel with virtual addresses of at least 47 bits",
        ),
        heed::Error::Io(io) => Error::io("open the database", path, io),
        heed::Error::Mdb(MdbError::Invalid | MdbError::Corrupted) => {
            Error::corrupt(format!("not a readable database ({error})")).hint(REJOIN_HINT)
        }
        // Not reported as `corrupt`: corruption handling must not trigger on every node during an
        // upgrade.
        heed::Error::Mdb(MdbError::VersionMismatch) => Error::failed(format!(
            "the database was written by another version of LMDB ({error})"
        ))
        .hint("start the version of dfs that wrote it"),
        _ => Error::failed(format!("cannot open the database ({error})")),
    };
    error.at(path.display())
}

/// Hint for a database that is unusable.
pub(super) const REJOIN_HINT: &str = "if the cluster has other nodes, remove this one (`dfs node rm N --force`) \
     and join again with an empty directory";

pub(super) fn commit_error(error: &heed::Error) -> Error {
    match error {
        // LMDB hit a corrupt page on the path to a modified key; a restart would hit it again.
        heed::Error::Mdb(MdbError::Corrupted | MdbError::PageNotFound) => {
            Error::corrupt(format!("cannot commit: the database is corrupt ({error})"))
                .hint(REJOIN_HINT)
        }
        _ => Error::failed(format!("cannot commit ({error})")),
    }
}

pub(super) fn read_error(error: &heed::Error) -> Error {
    match error {
        heed::Error::Mdb(MdbError::Corrupted | MdbError::PageNotFound) => {
            Error::corrupt(format!("cannot read the database ({error})"))
        }
        _ => Error::failed(format!("cannot read the database ({error})")),
    }
}
