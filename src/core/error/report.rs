//! The error type.

use crate::error::code::Code;
use crate::error::reason::Reason;
use crate::values::ETag;
use serde::{Deserialize, Serialize};

/// The result of any fallible operation in dfs.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failure, with everything a user needs to act on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Error {
    pub code: Code,
    /// The remote or local path that the error concerns, if any.
    pub path: Option<String>,
    /// What failed and why, in the form `problem (cause)`.
    pub message: String,
    /// What the user can do about it.
    pub hint: Option<String>,
    /// The exact cause, if it has a type. Code branches on this or on `code`, never on `message`.
    pub reason: Option<Reason>,
    /// The request may have been executed despite this error.
    pub may_have_happened: bool,
}

impl Error {
    /// Creates an error without a path or hint.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Error {
            code,
            path: None,
            message: message.into(),
            hint: None,
            reason: None,
            may_have_happened: false,
        }
    }

    /// Creates a [`Code::Failed`] error.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(Code::Failed, message)
    }

    /// Creates a [`Code::Usage`] error.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::Usage, message)
    }

    /// Creates a [`Code::NotFound`] error.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(Code::NotFound, message)
    }

    /// Creates a [`Code::Unavailable`] error.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(Code::Unavailable, message)
    }

    /// Creates a [`Code::Corrupt`] error.
    pub fn corrupt(message: impl Into<String>) -> Self {
        Self::new(Code::Corrupt, message)
    }

    /// Sets the path, unless a lower layer already set one.
    pub fn at(mut self, path: impl ToString) -> Self {
        self.path.get_or_insert_with(|| path.to_string());
        self
    }

    /// Sets the hint, unless a lower layer already set one.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint.get_or_insert_with(|| hint.into());
        self
    }

    /// Sets the typed cause, and leaves the code and the wording as they are.
    pub fn because(mut self, reason: Reason) -> Self {
        self.reason = Some(reason);
        self
    }

    /// Clears `may_have_happened`, for a request that changes nothing visible.
    pub fn without_effect(mut self) -> Self {
        self.may_have_happened = false;
        self
    }

    /// Returns whether the error has exactly this cause.
    pub fn is(&self, reason: Reason) -> bool {
        self.reason == Some(reason)
    }

    /// Returns whether a chunk of the file is lost or offline. Other files may still be readable.
    pub fn is_unreadable_chunk(&self) -> bool {
        self.is(Reason::ChunkLost) || self.is(Reason::ChunkOffline)
    }

    /// Returns whether a quota has rejected the change.
    pub fn exceeds_quota(&self) -> bool {
        matches!(self.reason, Some(Reason::QuotaExceeded(_)))
    }

    /// Returns the value of `error.code` in JSON output. Only scripts see `quota_exceeded`: on the
    /// wire it is [`Code::NoSpace`], which every client can decode, and reacts to in the right way.
    pub fn code_name(&self) -> &'static str {
        if self.exceeds_quota() {
            "quota_exceeded"
        } else if self.is_retained() {
            "retained"
        } else {
            self.code.name()
        }
    }

    /// Returns whether a retention or a legal hold forbids the change.
    pub fn is_retained(&self) -> bool {
        matches!(self.reason, Some(Reason::Versioning(why)) if why.is_retained())
    }

    /// Returns the current version of the file that a conflict is about.
    pub fn current_etag(&self) -> Option<ETag> {
        self.reason?.current_etag()
    }

    /// Marks the request as possibly executed.
    pub fn unknown_outcome(mut self) -> Self {
        self.may_have_happened = true;
        self
    }

    /// Attributes the error of a request on `count` paths to the first one, `path`, and adds the
    /// number of others to the message.
    pub fn at_first_of(mut self, path: impl ToString, count: usize) -> Self {
        if count > 1 && self.path.is_none() {
            self.message = format!("{} (the same for {} more)", self.message, count - 1);
        }
        self.at(path)
    }

    /// Wraps an I/O error with the failed action and the file. A limit of the operating system gets
    /// its remedy as the hint.
    pub fn io(verb: &str, path: impl AsRef<std::path::Path>, source: &std::io::Error) -> Self {
        use std::io::ErrorKind as K;
        let code = match source.kind() {
            K::NotFound => Code::NotFound,
            K::PermissionDenied => Code::Denied,
            K::AlreadyExists => Code::Exists,
            K::StorageFull | K::QuotaExceeded => Code::NoSpace,
            _ => Code::Failed,
        };
        Error {
            hint: remedy(source).map(str::to_owned),
            ..Self::new(code, format!("cannot {verb} ({source})")).at(path.as_ref().display())
        }
    }
}

/// Linux's numbers for the errors that have no `ErrorKind`.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;
const ENOLCK: i32 = 37;

/// Returns what lifts the limit that an I/O error stands for, if it stands for one.
fn remedy(error: &std::io::Error) -> Option<&'static str> {
    use std::io::ErrorKind as K;
    Some(match (error.kind(), error.raw_os_error()?) {
        (_, EMFILE) => "raise the limit on open files (`ulimit -n`, or LimitNOFILE= for systemd)",
        (_, ENFILE) => "raise the system's limit on open files (`sysctl fs.file-max`)",
        (_, ENOLCK) => "use a local file system, because this one grants no file locks",
        (K::OutOfMemory, _) => {
            "free memory, or raise the limit on address space (`ulimit -v`, or LimitAS= for systemd)"
        }
        (K::FileTooLarge, _) => {
            "raise the limit on file size (`ulimit -f`, or LimitFSIZE= for systemd), or use a file \
             system that allows larger files"
        }
        (K::ReadOnlyFilesystem, _) => {
            "mount it read-write (`dmesg` tells whether disk errors made it read-only), or add the \
             path to ReadWritePaths= for systemd"
        }
        (K::QuotaExceeded, _) => "delete files, or raise this user's disk quota (`edquota`)",
        _ => return None,
    })
}

impl std::fmt::Display for Error {
    /// Writes `PATH: problem (cause); hint`, without the program name.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(path) = &self.path {
            write!(f, "{path}: ")?;
        }
        f.write_str(&self.message)?;
        if let Some(hint) = &self.hint {
            write!(f, "; {hint}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_about_many_paths_names_the_first() {
        let error = |count| Error::unavailable("no quorum").at_first_of("/a", count);
        assert_eq!(error(1).to_string(), "/a: no quorum");
        assert_eq!(error(3).to_string(), "/a: no quorum (the same for 2 more)");
        let named = Error::unavailable("no quorum").at("/b");
        assert_eq!(named.clone().at_first_of("/a", 3), named);
    }

    #[test]
    fn text_names_path_cause_and_next_step() {
        let error = Error::new(Code::Exists, "the name is taken (version 3)")
            .at("/a")
            .hint("use --overwrite");
        assert_eq!(
            error.to_string(),
            "/a: the name is taken (version 3); use --overwrite"
        );
    }

    #[test]
    fn a_limit_of_the_operating_system_has_its_remedy() {
        let hint = |errno| Error::io("open", "/f", &std::io::Error::from_raw_os_error(errno)).hint;
        for (errno, part) in [
            (EMFILE, "ulimit -n"),
            (ENOLCK, "file locks"),
            (12, "ulimit -v"),
            (27, "ulimit -f"),
            (30, "read-write"),
        ] {
            assert!(hint(errno).unwrap().contains(part), "{errno}");
        }
        assert_eq!(hint(2), None);
    }
}
