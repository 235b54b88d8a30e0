//! Writes a node's log from a thread of its own, so that a log on a hung disk, or a pipe that is not
//! read, cannot stop the node. Used by `logging`.
//!
//! The caller waits for its line as long as the output keeps up, so an exit loses none.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

/// How long a caller waits for the output. Well below the time after which a leader is given up.
const WAIT_MAX: Duration = Duration::from_millis(50);
/// Bytes that may wait for the output: several thousand lines. Further lines are dropped.
const QUEUED_BYTES_MAX: usize = 1 << 20;

/// The queue in front of the log's output. Each write must be one whole line.
#[derive(Default)]
pub(super) struct LogWriter {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    queue: Vec<u8>,
    /// Some lines are queued or being written.
    is_busy: bool,
    /// A caller has waited in vain, so none waits until the output has caught up.
    is_behind: bool,
    /// Lines that were dropped, and are not reported yet.
    dropped: u64,
}

impl LogWriter {
    /// Starts the thread, which runs until the process exits.
    ///
    /// # Errors
    /// The thread cannot be created.
    pub fn start(output: impl Write + Send + 'static) -> io::Result<Arc<LogWriter>> {
        let writer = Arc::<LogWriter>::default();
        let shared = writer.clone();
        let thread = std::thread::Builder::new().name("dfs-stderr".into());
        thread.spawn(move || shared.drain(output))?;
        Ok(writer)
    }

    fn drain(&self, mut output: impl Write) {
        let mut state = self.state.lock();
        loop {
            self.changed
                .wait_while(&mut state, |state| state.queue.is_empty());
            let text = std::mem::take(&mut state.queue);
            let lines = std::mem::take(&mut state.dropped);
            MutexGuard::unlocked(&mut state, || {
                // There is nowhere to report a failure.
                let _ = output.write_all(&text);
                if lines > 0 {
                    tracing::warn!(lines, "log lines were dropped while the output was blocked");
                }
            });
            if state.queue.is_empty() {
                state.is_busy = false;
                state.is_behind = false;
                self.changed.notify_all();
            }
        }
    }
}

impl Write for &LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.state.lock();
        if state.queue.len() >= QUEUED_BYTES_MAX {
            state.dropped += 1;
            return Ok(line.len());
        }
        state.queue.extend_from_slice(line);
        state.is_busy = true;
        self.changed.notify_all();
        if !state.is_behind {
            self.changed
                .wait_while_for(&mut state, |state| state.is_busy, WAIT_MAX);
            state.is_behind = state.is_busy;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};

    #[test]
    fn a_blocked_output_blocks_no_caller_and_gets_the_first_lines_later() {
        let (input, output) = io::pipe().unwrap();
        let writer = LogWriter::start(output).unwrap();
        for number in 0..4_000 {
            (&*writer)
                .write_all(format!("{number:1023}\n").as_bytes())
                .unwrap();
        }
        assert!(writer.state.lock().queue.len() <= QUEUED_BYTES_MAX);
        for (number, line) in BufReader::new(input).lines().take(1_000).enumerate() {
            assert_eq!(line.unwrap().trim(), number.to_string());
        }
    }
}
