//! The bytes below a stream's frames: a QUIC stream, or a pair of pipes within the process. Framing,
//! budgets and timeouts are the same for both.

use crate::stream::pipe::{PipeReader, PipeWriter, pipe};
use bytes::Bytes;
use futures::FutureExt;
use quinn::{ReadError, RecvStream, SendStream, VarInt, WriteError};

/// Both directions at one end of a stream.
pub(crate) struct RawStream(pub(super) RawSend, pub(super) RawRecv);

pub(super) enum RawSend {
    Quic(SendStream),
    Local(PipeWriter),
}

pub(super) enum RawRecv {
    Quic(RecvStream),
    Local(PipeReader),
}

impl RawStream {
    /// Returns the two ends of a stream within the process.
    pub(crate) fn local_pair() -> [RawStream; 2] {
        let (request_writer, request_reader) = pipe();
        let (response_writer, response_reader) = pipe();
        [
            (request_writer, response_reader),
            (response_writer, request_reader),
        ]
        .map(|(send, recv)| RawStream(RawSend::Local(send), RawRecv::Local(recv)))
    }
}

impl From<(SendStream, RecvStream)> for RawStream {
    fn from((send, recv): (SendStream, RecvStream)) -> RawStream {
        RawStream(RawSend::Quic(send), RawRecv::Quic(recv))
    }
}

impl RawSend {
    /// Sends at least one byte, and removes what it has sent from `parts`. Cancel-safe.
    pub(super) async fn write(&mut self, parts: &mut [Bytes]) -> Result<(), WriteError> {
        match self {
            RawSend::Quic(stream) => stream.write_chunks(parts).await.map(drop),
            RawSend::Local(pipe) => pipe.write(parts).await,
        }
    }

    /// Streams of a higher priority are sent first. A pipe shares nothing, and needs none.
    pub(super) fn set_priority(&self, priority: i32) {
        if let RawSend::Quic(stream) = self {
            // Fails only if the direction has ended, which the next write reports.
            let _ = stream.set_priority(priority);
        }
    }

    /// Ends the direction. Returns false if this side has ended it before.
    pub(super) fn finish(&mut self) -> bool {
        match self {
            RawSend::Quic(stream) => stream.finish().is_ok(),
            RawSend::Local(pipe) => pipe.finish(),
        }
    }

    /// Aborts the direction, unless it has ended.
    pub(super) fn reset(&mut self, code: VarInt) {
        match self {
            RawSend::Quic(stream) => drop(stream.reset(code)),
            RawSend::Local(pipe) => pipe.reset(code),
        }
    }

    /// Resolves once nothing more will be delivered. Returns true if that is because the peer has
    /// received the end of the stream.
    pub(super) fn delivered(&self) -> impl Future<Output = bool> + use<> {
        match self {
            RawSend::Quic(stream) => (stream.stopped())
                .map(|stopped| matches!(stopped, Ok(None)))
                .left_future(),
            RawSend::Local(pipe) => pipe.ended().right_future(),
        }
    }
}

impl RawRecv {
    /// Returns 1 to `max` bytes, or `None` at the end. Cancel-safe.
    pub(super) async fn read(&mut self, max: usize) -> Result<Option<Bytes>, ReadError> {
        match self {
            RawRecv::Quic(stream) => Ok(stream.read_chunk(max, true).await?.map(|it| it.bytes)),
            RawRecv::Local(pipe) => pipe.read(max).await,
        }
    }

    /// Fills the first of these empty parts with what has arrived, and none at the end. Cancel-safe.
    pub(super) async fn read_many(&mut self, parts: &mut [Bytes]) -> Result<(), ReadError> {
        match self {
            RawRecv::Quic(stream) => _ = stream.read_chunks(parts).await?,
            RawRecv::Local(pipe) => parts[0] = pipe.read(usize::MAX).await?.unwrap_or_default(),
        }
        Ok(())
    }

    /// Tells the peer to stop sending, unless the direction has ended.
    pub(super) fn stop(&mut self, code: VarInt) {
        match self {
            RawRecv::Quic(stream) => drop(stream.stop(code)),
            RawRecv::Local(pipe) => pipe.stop(code),
        }
    }
}
