//! Standard output, which carries results and nothing else. All writes share one lock and one
//! buffer. A closed pipe ends the command without a message.

use crate::output::error::{Failure, Outcome};
use dfs_core::text::escape_document;
use parking_lot::Mutex;
use serde::Serialize;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;

/// Size of the output buffer: about one page of a listing.
const BUFFER_BYTES: usize = 128 << 10;

/// The buffered writer for results.
pub struct Output {
    writer: Mutex<BufWriter<Box<dyn Write + Send>>>,
    /// What [`Output::add_fields`] has set: `"name":value,…`, or nothing.
    added_fields: Mutex<String>,
    /// The output is a terminal: names are escaped and every write is flushed.
    pub terminal: bool,
}

impl Output {
    pub fn stdout() -> Self {
        let stdout = io::stdout();
        let terminal = stdout.is_terminal();
        // Bypass the standard library's buffer. It is flushed at process exit, which would block
        // until the output is read.
        let duplicate = stdout.as_fd().try_clone_to_owned();
        let writer: Box<dyn Write + Send> = match duplicate {
            Ok(duplicate) => Box::new(File::from(duplicate)),
            Err(_) => Box::new(stdout),
        };
        Output::new(writer, terminal)
    }

    fn new(writer: Box<dyn Write + Send>, terminal: bool) -> Self {
        let writer = Mutex::new(BufWriter::with_capacity(BUFFER_BYTES, writer));
        Output {
            writer,
            added_fields: Mutex::default(),
            terminal,
        }
    }

    /// Runs `write` with the lock held, so that its output is not interleaved. A terminal gets no
    /// control characters but line feeds and tabs, whatever `write` produces.
    pub fn write(&self, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Outcome {
        let mut writer = self.writer.lock();
        if !self.terminal {
            return write(&mut *writer).map_err(Failure::output);
        }
        let mut bytes = Vec::new();
        write(&mut bytes).map_err(Failure::output)?;
        let text = String::from_utf8_lossy(&bytes);
        let written = writer.write_all(escape_document(&text).as_bytes());
        written
            .and_then(|()| writer.flush())
            .map_err(Failure::output)
    }

    /// Writes one JSON document on its own line.
    pub fn json(&self, document: &impl Serialize) -> Outcome {
        let text = serde_json::to_string(document).map_err(|it| Failure::output(it.into()))?;
        self.json_text(&text)
    }

    /// Writes the text of a JSON document, or of its end, and ends the line.
    pub fn json_text(&self, text: &str) -> Outcome {
        let added = self.added_fields.lock();
        match text.strip_suffix('}') {
            Some(open) if !added.is_empty() => self.line(format_args!("{open},{added}}}")),
            _ => self.line(text),
        }
    }

    /// Adds the fields of a struct to each later document, in place of those of an earlier call.
    pub fn add_fields(&self, fields: &impl Serialize) -> Outcome {
        let text = serde_json::to_string(fields).map_err(|it| Failure::output(it.into()))?;
        *self.added_fields.lock() = text[1..text.len() - 1].to_owned();
        Ok(())
    }

    /// Writes one line of text.
    pub fn line(&self, line: impl std::fmt::Display) -> Outcome {
        self.write(|out| writeln!(out, "{line}"))
    }

    /// Writes text that ends its own lines, such as a table.
    pub fn text(&self, text: impl std::fmt::Display) -> Outcome {
        self.write(|out| write!(out, "{text}"))
    }

    /// Replaces what a terminal shows. Lines that are too long are cut.
    pub fn redraw(&self, text: &str) -> Outcome {
        const CLEAR_AND_STOP_WRAPPING: &str = "\x1b[H\x1b[J\x1b[?7l";
        const RESUME_WRAPPING: &str = "\x1b[?7h";
        let text = escape_document(text);
        let mut writer = self.writer.lock();
        write!(writer, "{CLEAR_AND_STOP_WRAPPING}{text}{RESUME_WRAPPING}")
            .and_then(|()| writer.flush())
            .map_err(Failure::output)
    }

    /// Flushes the buffer.
    pub fn flush(&self) -> Outcome {
        self.writer.lock().flush().map_err(Failure::output)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[derive(Clone, Default)]
    struct Shared(Arc<Mutex<Vec<u8>>>);

    impl Write for Shared {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    struct Closed;

    impl Write for Closed {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Err(io::ErrorKind::BrokenPipe.into())
        }
    }

    #[test]
    fn documents_and_lines_end_with_a_newline() {
        let shared = Shared::default();
        let output = Output::new(Box::new(shared.clone()), false);
        output.json(&[1, 2]).unwrap();
        output.line("x").unwrap();
        assert!(shared.0.lock().is_empty(), "output to a pipe is buffered");
        output.flush().unwrap();
        assert_eq!(&shared.0.lock()[..], b"[1,2]\nx\n");
    }

    #[test]
    fn a_terminal_gets_no_escape_sequence_and_json_keeps_its_meaning() {
        let name = "a\x1b[2J\u{9b}2J\u{202e}";
        let shared = Shared::default();
        let output = Output::new(Box::new(shared.clone()), true);
        output.line(name).unwrap();
        output.json(&name).unwrap();
        let text = String::from_utf8(shared.0.lock().clone()).unwrap();
        let (line, json) = text.split_once('\n').unwrap();
        assert_eq!(line, r"a\u001b[2J\u009b2J\u202e");
        assert!(json.is_ascii());
        assert_eq!(serde_json::from_str::<String>(json).unwrap(), name);
    }

    #[test]
    fn a_broken_pipe_becomes_pipe_closed() {
        let output = Output::new(Box::new(Closed), true);
        assert_eq!(output.line("x"), Err(Failure::PipeClosed));
        let output = Output::new(Box::new(Closed), false);
        let numbers: Vec<u32> = (0..100_000).collect();
        assert_eq!(output.json(&numbers), Err(Failure::PipeClosed));
    }
}
