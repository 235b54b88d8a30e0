//! The ways a command can fail, and the formatting of errors. Used by every command; no other
//! module writes errors to standard error.

use crate::output::text::Escaped;
use dfs_core::error::{Code, Error, Reason};
use dfs_core::text::escape_document;
use dfs_core::types::Kind;
use dfs_json::{ErrorDocument, ErrorJson};
use std::io::{self, Write};

/// The result of a command.
pub type Outcome<T = ()> = Result<T, Failure>;

/// The reason that a command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// An error that is not reported yet. Its code determines the exit status.
    Error(Error),
    /// All errors are already reported; only the exit status remains.
    Reported(Code),
    /// The reader of standard output closed the pipe. The command exits without a message.
    PipeClosed,
    /// A local command has ended with this exit status, or has not started because of this error.
    Command(u8, Option<Error>),
}

impl Failure {
    /// The exit status that a shell reports for a process killed by SIGPIPE.
    const SIGPIPE_STATUS: u8 = 141;

    pub fn exit_status(&self) -> u8 {
        match self {
            Failure::Error(error) => error.code.exit_status(),
            Failure::Reported(code) => code.exit_status(),
            Failure::PipeClosed => Self::SIGPIPE_STATUS,
            Failure::Command(status, _) => *status,
        }
    }

    /// Converts the error of a write to standard output.
    pub fn output(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::PipeClosed,
            _ => Failure::Error(Error::failed(format!(
                "cannot write to standard output ({error})"
            ))),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Error(error)
    }
}

/// Returns the hint to use if the error does not already have one.
fn default_hint(error: &Error) -> Option<&'static str> {
    match error.reason? {
        Reason::NoSuchEntry => Some("run `dfs ls` on the parent directory to see its entries"),
        Reason::IsDir => Some("specify a file inside it"),
        Reason::AncestorNotDir { kind, .. }
        | Reason::NotDir { kind }
        | Reason::NotRegularFile { kind }
            if kind == Kind::Symlink =>
        {
            Some("links are never followed: use the path of the target")
        }
        _ => None,
    }
}

/// Formats an error as one line, `dfs: PATH: what is wrong (cause); what to do`, or as a JSON
/// document.
pub fn render_error(error: &Error, json: bool) -> String {
    let with_hint = default_hint(error).map(|step| error.clone().hint(step));
    let error = with_hint.as_ref().unwrap_or(error);
    if !json {
        let unknown_outcome_note = if error.may_have_happened {
            "; it may have happened"
        } else {
            ""
        };
        // Names can come from other users, so escape terminal control characters.
        return format!(
            "dfs: {}{unknown_outcome_note}\n",
            Escaped::always(&error.to_string())
        );
    }
    let document = ErrorDocument {
        error: ErrorJson::new(error),
    };
    let line =
        serde_json::to_string(&document).expect("strings and numbers always serialize to JSON");
    format!("{}\n", escape_document(&line))
}

/// Writes an error to standard error.
pub fn report(error: &Error, json: bool) {
    // If standard error is closed, there is no way to report that.
    let _ = io::stderr().write_all(render_error(error, json).as_bytes());
}

/// Writes an informational line to standard error.
pub fn print_note(text: impl std::fmt::Display) {
    let line = format!("dfs: {}\n", Escaped::always(&text.to_string()));
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Reports the directories of a tree that a command skips because it cannot read them.
pub struct Denials {
    json: bool,
    has_any: bool,
}

impl Denials {
    pub fn new(json: bool) -> Denials {
        let has_any = false;
        Denials { json, has_any }
    }

    pub fn report(&mut self, error: &Error) {
        self.has_any = true;
        report(error, self.json);
    }

    /// Returns the result of the command: `partial` if anything was reported.
    pub fn finish(self) -> Outcome {
        if self.has_any {
            return Err(Failure::Reported(Code::Partial));
        }
        Ok(())
    }
}

/// Replaces the hint of an error, such as the shard's, with one that fits the command.
pub fn replace_hint(mut error: Error, hint: &str) -> Error {
    error.hint = Some(hint.into());
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ETag;

    #[test]
    fn common_errors_get_a_default_hint() {
        let missing = Reason::NoSuchEntry.at("/a");
        assert_eq!(
            render_error(&missing, false),
            "dfs: /a: no such file or directory; run `dfs ls` on the parent directory to see \
             its entries\n"
        );
        let directory = Reason::IsDir.at("/d");
        assert!(render_error(&directory, true).contains("\"hint\":\"specify a file inside it\""));
        let known = directory.hint("use get -r");
        assert!(render_error(&known, false).ends_with("; use get -r\n"));
    }

    #[test]
    fn text_is_one_line_with_path_cause_and_next_step() {
        let error = Error::new(Code::Exists, "the name is taken (version 3)")
            .at("/a")
            .hint("use --overwrite");
        assert_eq!(
            render_error(&error, false),
            "dfs: /a: the name is taken (version 3); use --overwrite\n"
        );
    }

    #[test]
    fn json_has_every_field_in_order() {
        let current = ETag::parse("7-42").unwrap();
        let error = Error::new(Code::Conflict, "version moved on (it is 7)")
            .at("/a")
            .hint("get it again")
            .because(Reason::VersionMismatch { current });
        assert_eq!(
            render_error(&error, true),
            "{\"error\":{\"code\":\"conflict\",\"path\":\"/a\",\
             \"message\":\"version moved on (it is 7)\",\"current_version\":7,\
             \"current_etag\":\"7-42\",\"hint\":\"get it again\",\"may_have_happened\":false}}\n"
        );
    }

    #[test]
    fn an_unknown_outcome_appears_in_text_and_json() {
        let error = Error::unavailable("no quorum").unknown_outcome();
        assert_eq!(
            render_error(&error, false),
            "dfs: no quorum; it may have happened\n"
        );
        assert!(render_error(&error, true).contains("\"may_have_happened\":true"));
    }

    #[test]
    fn control_characters_of_a_name_do_not_reach_the_terminal() {
        let error = Error::not_found("no such file").at("/a\x1b[31m\nb");
        assert_eq!(
            render_error(&error, false),
            "dfs: /a\\u{1b}[31m\\nb: no such file\n"
        );
    }

    #[test]
    fn a_closed_pipe_is_quiet() {
        let closed = Failure::output(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(closed, Failure::PipeClosed);
        assert_eq!(closed.exit_status(), 141);
        let full = Failure::output(io::Error::from(io::ErrorKind::StorageFull));
        assert_eq!(full.exit_status(), 1);
    }
}
