//! Passes the client's warnings to Python's logger `dfs`. They wait for a calling thread, because
//! the runtime's threads must not enter the interpreter.

use parking_lot::Mutex;
use pyo3::prelude::*;

/// Further warnings are dropped until the program makes a call.
const PENDING_MAX: usize = 64;

static PENDING: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Receives each warning in one write.
struct Queue;

impl std::io::Write for Queue {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let mut pending = PENDING.lock();
        if pending.len() < PENDING_MAX {
            pending.push(String::from_utf8_lossy(line).trim().to_owned());
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

pub fn install() {
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::WARN)
        .with_writer(|| Queue)
        .with_ansi(false)
        .with_level(false)
        .with_target(false)
        .without_time();
    // This fails only if the module was imported before.
    let _ = subscriber.try_init();
}

pub fn forward(py: Python<'_>) -> PyResult<()> {
    let lines = std::mem::take(&mut *PENDING.lock());
    for line in lines {
        let logger = py.import("logging")?.call_method1("getLogger", ("dfs",))?;
        logger.call_method1("warning", (line,))?;
    }
    Ok(())
}
