//! One direction of a stream within a process. It passes buffers on without copying them, and ends
//! in the same ways as a QUIC stream: finished, reset by the writer, or stopped by the reader.

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{ReadError, VarInt, WriteError};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;

/// A write waits while this many bytes are unread. It lets the writer prepare one piece of a chunk
/// while the reader takes another.
const WINDOW_BYTES: usize = 1 << 20;

/// The writing end. It must be finished or reset before it is dropped.
pub(crate) struct PipeWriter(Arc<Pipe>);

/// The reading end. Dropping it stops the writer.
pub(crate) struct PipeReader(Arc<Pipe>);

#[derive(Default)]
struct Pipe {
    state: Mutex<State>,
    /// Notified after each change of `state`.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// No element is empty.
    unread: VecDeque<Bytes>,
    unread_bytes: usize,
    /// The first of these events. Later ones have no effect.
    end: Option<End>,
}

#[derive(Clone, Copy)]
enum End {
    Finished,
    Reset(VarInt),
    Stopped(VarInt),
}

pub(crate) fn pipe() -> (PipeWriter, PipeReader) {
    let pipe = Arc::<Pipe>::default();
    (PipeWriter(pipe.clone()), PipeReader(pipe))
}

impl Pipe {
    /// Waits until `step` returns a result. Cancel-safe.
    async fn wait_for<T>(&self, mut step: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            let result = step(&mut self.state.lock());
            if let Some(result) = result {
                return result;
            }
            changed.await;
        }
    }

    /// Like [`Pipe::wait_for`], for a step that changes the state.
    async fn update<T>(&self, step: impl FnMut(&mut State) -> Option<T>) -> T {
        let result = self.wait_for(step).await;
        self.changed.notify_waiters();
        result
    }

    /// Ends the pipe. Returns false if it had ended already.
    fn end(&self, end: End) -> bool {
        let mut state = self.state.lock();
        if state.end.is_some() {
            return false;
        }
        state.end = Some(end);
        if !matches!(end, End::Finished) {
            state.unread.clear();
        }
        drop(state);
        self.changed.notify_waiters();
        true
    }
}

impl PipeWriter {
    /// Takes all parts, and leaves them empty.
    pub(crate) async fn write(&mut self, parts: &mut [Bytes]) -> Result<(), WriteError> {
        let write = |state: &mut State| match state.end {
            Some(End::Stopped(code)) => Some(Err(WriteError::Stopped(code))),
            Some(End::Finished | End::Reset(_)) => Some(Err(WriteError::ClosedStream)),
            None if state.unread_bytes >= WINDOW_BYTES => None,
            None => {
                for part in parts.iter_mut().filter(|part| !part.is_empty()) {
                    state.unread_bytes += part.len();
                    state.unread.push_back(std::mem::take(part));
                }
                Some(Ok(()))
            }
        };
        self.0.update(write).await
    }

    /// Returns false if the pipe was reset or finished. As in QUIC, a stop is no error here.
    pub(crate) fn finish(&mut self) -> bool {
        self.0.end(End::Finished) || matches!(self.0.state.lock().end, Some(End::Stopped(_)))
    }

    /// Discards the unread bytes, unless the pipe is finished.
    pub(crate) fn reset(&mut self, code: VarInt) {
        self.0.end(End::Reset(code));
    }

    /// Resolves once the pipe has ended. Returns true if it was finished.
    pub(crate) fn ended(&self) -> impl Future<Output = bool> + use<> {
        let pipe = self.0.clone();
        async move { matches!(pipe.wait_for(|state| state.end).await, End::Finished) }
    }
}

impl PipeReader {
    /// Returns 1 to `max` bytes, or `None` after the last. Cancel-safe.
    pub(crate) async fn read(&mut self, max: usize) -> Result<Option<Bytes>, ReadError> {
        let read = |state: &mut State| {
            let Some(mut part) = state.unread.pop_front() else {
                return state.end.map(|end| match end {
                    End::Finished => Ok(None),
                    End::Reset(code) => Err(ReadError::Reset(code)),
                    End::Stopped(_) => Err(ReadError::ClosedStream),
                });
            };
            if part.len() > max {
                state.unread.push_front(part.split_off(max));
            }
            state.unread_bytes -= part.len();
            Some(Ok(Some(part)))
        };
        self.0.update(read).await
    }

    pub(crate) fn stop(&mut self, code: VarInt) {
        self.0.end(End::Stopped(code));
    }
}

impl Drop for PipeReader {
    fn drop(&mut self) {
        self.stop(VarInt::default());
    }
}
