//! A buffer of written bytes, in the order of their arrival. It is filled, then sealed, and perhaps
//! spilled. Any task may do the last two, so an idle handle cannot keep memory from a busy one.

use crate::api::error::is_transient_or_offline;
use crate::handle::overflow::{Overflow, OverflowRange};
use crate::handle::place::{Place, Spilled};
use crate::transfer::memory::{MemoryPermit, MemoryShare, PooledBuffer};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use futures::FutureExt;
use futures::future::{Either, Shared};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Written bytes. Once it is sealed, they never change.
pub(super) struct Buffer {
    place: Arc<Place>,
    overflow: Option<Arc<Overflow>>,
    state: Mutex<State>,
}

/// The permit has the buffer's capacity in bytes.
enum State {
    Open(MemoryPermit, PooledBuffer),
    Sealed(MemoryPermit, Bytes, Option<Spilling>),
    Spilled(Arc<Spilled>),
    /// The cluster has refused the bytes.
    Local(Arc<OverflowRange>),
    /// Only while the state is locked.
    Changing,
}

/// The outcome of a spill that a task is working on.
#[derive(Clone)]
pub(super) struct Spilling(Shared<oneshot::Receiver<Result<()>>>);

/// The result of [`Buffer::push`].
pub(super) enum Pushed {
    /// The buffer has taken `len` bytes, which may be fewer than were offered.
    Taken {
        at: u64,
        len: usize,
        is_full: bool,
    },
    /// It must first grow by this many bytes.
    Needs(usize),
    Sealed,
}

impl Buffer {
    /// Returns an open buffer with the capacity of `permit`.
    pub(super) fn new(
        place: Arc<Place>,
        memory: &MemoryShare,
        permit: MemoryPermit,
        overflow: Option<Arc<Overflow>>,
    ) -> Buffer {
        let block = memory.buffer(permit.bytes() as usize);
        let state = Mutex::new(State::Open(permit, block));
        Buffer {
            place,
            overflow,
            state,
        }
    }

    /// Returns a buffer that another process has spilled.
    pub(super) fn of(place: Arc<Place>, spilled: Spilled) -> Buffer {
        let state = Mutex::new(State::Spilled(Arc::new(spilled)));
        Buffer {
            place,
            overflow: None,
            state,
        }
    }

    /// Adds the first bytes of `data`. The buffer is full at `bytes_max`.
    pub(super) fn push(&self, data: &[u8], bytes_max: usize) -> Pushed {
        let State::Open(permit, block) = &mut *self.state.lock() else {
            return Pushed::Sealed;
        };
        let at = block.bytes.len();
        let len = data.len().min(bytes_max - at);
        if at + len > permit.bytes() as usize {
            return Pushed::Needs((at + len).next_power_of_two() - permit.bytes() as usize);
        }
        block.bytes.extend_from_slice(&data[..len]);
        let is_full = at + len == bytes_max;
        let at = at as u64;
        Pushed::Taken { at, len, is_full }
    }

    /// Adds to the capacity, unless the buffer has been sealed meanwhile.
    pub(super) fn grow(&self, more: MemoryPermit) {
        if let State::Open(permit, block) = &mut *self.state.lock() {
            permit.merge(more);
            let spare = permit.bytes() as usize - block.bytes.len();
            block.bytes.reserve_exact(spare);
        }
    }

    /// Replaces bytes that were pushed. Returns false if the buffer is sealed.
    pub(super) fn overwrite(&self, at: u64, data: &[u8]) -> bool {
        let State::Open(_, block) = &mut *self.state.lock() else {
            return false;
        };
        block.bytes[at as usize..][..data.len()].copy_from_slice(data);
        true
    }

    pub(super) fn seal(&self) {
        self.state.lock().seal();
    }

    /// Returns the memory that it holds, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        match &*self.state.lock() {
            State::Open(permit, _) | State::Sealed(permit, ..) => permit.bytes(),
            State::Spilled(_) | State::Local(_) | State::Changing => 0,
        }
    }

    /// Returns whether it is in the overflow file.
    pub(super) fn is_local(&self) -> bool {
        matches!(*self.state.lock(), State::Local(_))
    }

    /// Returns its chunks, once it is spilled.
    pub(super) fn spilled(&self) -> Option<Arc<Spilled>> {
        match &*self.state.lock() {
            State::Spilled(spilled) => Some(spilled.clone()),
            _ => None,
        }
    }

    /// Returns the spill that is in progress, if any.
    pub(super) fn spilling(&self) -> Option<Spilling> {
        match &*self.state.lock() {
            State::Sealed(_, _, spilling) => spilling.clone(),
            _ => None,
        }
    }

    /// Seals the buffer and spills it in the background, unless that is in progress. `None`: it is
    /// spilled. The bytes leave memory only once the shard refers to their chunks, or has refused
    /// them and they are in the overflow file. After any other failure they stay.
    pub(super) fn spill(self: &Arc<Self>) -> Option<Spilling> {
        let (done, outcome) = oneshot::channel();
        let (bytes, spilling) = {
            let mut state = self.state.lock();
            state.seal();
            let State::Sealed(_, bytes, spilling @ None) = &mut *state else {
                drop(state);
                return self.spilling();
            };
            let spilling = spilling.insert(Spilling(outcome.shared()));
            (bytes.clone(), spilling.clone())
        };
        let buffer = self.clone();
        let task = async move {
            let stored = buffer.store(bytes).await;
            let _ = done.send(buffer.end_spill(stored));
        };
        let env = self.place.client.env();
        env.spawn.spawn("spill", Box::pin(task));
        Some(spilling)
    }

    async fn store(&self, bytes: Bytes) -> Result<State> {
        let refusal = match self.place.spill(bytes.clone()).await {
            Ok(spilled) => return Ok(State::Spilled(Arc::new(spilled))),
            Err(error) => error,
        };
        let overflow = self.overflow.clone();
        let Some(overflow) = overflow.filter(|_| !is_transient_or_offline(&refusal)) else {
            return Err(refusal);
        };
        *self.place.refusal.lock() = Some(refusal.clone());
        let env = self.place.client.env();
        match env.run_blocking(move || overflow.store(&bytes)).await {
            Ok(range) => Ok(State::Local(Arc::new(range))),
            Err(error) => {
                tracing::warn!(%error, "cannot move refused writes to the local disk");
                Err(refusal)
            }
        }
    }

    fn end_spill(&self, stored: Result<State>) -> Result<()> {
        let mut state = self.state.lock();
        if let State::Sealed(_, _, spilling) = &mut *state {
            *spilling = None;
        }
        *state = stored?;
        Ok(())
    }

    /// Returns `len` bytes from `at` on, in consecutive parts.
    pub(super) async fn read(&self, at: u64, len: u64) -> Result<Vec<Bytes>> {
        let wanted = at as usize..(at + len) as usize;
        let stored = match &*self.state.lock() {
            State::Open(_, block) => return Ok(vec![Bytes::copy_from_slice(&block.bytes[wanted])]),
            State::Sealed(_, bytes, _) => return Ok(vec![bytes.slice(wanted)]),
            State::Spilled(spilled) => Either::Left(spilled.clone()),
            State::Local(range) => Either::Right(range.clone()),
            State::Changing => unreachable!("the state is locked while it changes"),
        };
        match stored {
            Either::Left(spilled) => self.place.read(&spilled, at, len).await,
            Either::Right(range) => {
                let env = self.place.client.env();
                let read = env.run_blocking(move || range.read(at, len as usize)).await;
                let failed = |e| Error::failed(format!("cannot read the overflow file ({e})"));
                Ok(vec![read.map_err(failed)?])
            }
        }
    }
}

impl State {
    fn seal(&mut self) {
        *self = match std::mem::replace(self, State::Changing) {
            State::Open(permit, block) => State::Sealed(permit, block.freeze(), None),
            other => other,
        };
    }
}

impl Spilling {
    /// Waits for the outcome.
    pub(super) async fn wait(self) -> Result<()> {
        let stopped = |_| Error::unavailable("the client is stopping");
        self.0.await.map_err(stopped)?
    }
}
