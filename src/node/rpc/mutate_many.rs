//! Serves a `MutateMany`. Each of its mutations takes the steps of `exchange`, and has its own
//! caller, bill, audit record and sample. Only the stream is shared.

use crate::caller::{Caller, Cancellation};
use crate::node::Node;
use crate::rpc::exchange::{decode, encoded, failure_of, reject, reply};
use crate::status::metrics::Sample;
use crate::user_limits::rates::Bill;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_net::{Account, Incoming, Peer};
use dfs_proto::{ClientRequest, ClientResponse};
use futures::future::join_all;
use std::net::SocketAddr;
use std::sync::Arc;

/// The memory that each mutation of a `MutateMany` is charged: as much as a stream of its own with
/// a small file.
const MUTATION_CHARGE_BYTES: usize = 6 << 10;

/// What the mutations of one `MutateMany` have in common.
pub(crate) struct Sender<'a> {
    pub peer: &'a Peer,
    pub remote: SocketAddr,
    pub account: Option<Arc<Account>>,
    pub cancellation: Cancellation,
}

/// One mutation of a `MutateMany`, once it has been executed or rejected.
pub(crate) struct Served<'a> {
    pub response: ClientResponse,
    /// `None`: it could not be decoded.
    sample: Option<Sample>,
    bill: Bill<'a>,
}

impl Served<'_> {
    fn rejected(error: Error, sample: Option<Sample>) -> Self {
        Served {
            response: ClientResponse::Failed(error),
            sample,
            bill: Bill::default(),
        }
    }
}

impl Node {
    /// Serves the mutations of a `MutateMany` concurrently. One task queues them all, so they usually
    /// share a log entry.
    pub(super) async fn serve_many(&self, frames: &[Bytes], incoming: &mut Incoming) -> Result<()> {
        let stream = &mut incoming.stream;
        let charge = frames.len() * MUTATION_CHARGE_BYTES;
        if let Err(error) = stream.charge_response(charge).await {
            self.status.metrics().record_unread(error.code);
            return reject(stream, error).await;
        }
        let started = self.env.clock.now();
        let sender = Sender {
            peer: &incoming.peer,
            remote: incoming.remote,
            account: incoming.account.clone(),
            cancellation: Cancellation::armed(),
        };
        let mut callers: Vec<Option<Caller>> = vec![None; frames.len()];
        let mut changes = Vec::with_capacity(frames.len());
        for (frame, caller) in frames.iter().zip(&mut callers) {
            changes.push(Box::pin(self.serve_mutation(
                &sender,
                frame.clone(),
                caller,
            )));
        }
        let handling = Box::pin(join_all(changes));
        let served = self
            .run_change(stream, &sender.cancellation, handling)
            .await;
        let mut responses = Vec::with_capacity(served.len());
        let mut samples = Vec::with_capacity(served.len());
        let mut paid: Result<()> = Ok(());
        for mut one in served {
            // Every bill is paid, even if the client has gone.
            let own = one.bill.pay_in_full(stream).await;
            paid = paid.and(own);
            if let Some(sample) = one.sample {
                samples.push((sample, failure_of(&one.response)));
            }
            responses.push(Bytes::from(encoded(one.response, None)));
        }
        paid?;
        let response = codec::encode(&ClientResponse::MutatedMany(responses));
        let dropped = reply(stream, response, &mut Bill::default()).await?;
        let took = self.env.clock.now().saturating_sub(started);
        for (sample, failure) in samples {
            self.status
                .metrics()
                .record(sample, took, dropped.or(failure));
        }
        Ok(())
    }

    /// Serves one mutation of a `MutateMany`. `caller` receives its caller, from which the bill
    /// borrows.
    pub(crate) async fn serve_mutation<'a>(
        &self,
        sender: &Sender<'_>,
        frame: Bytes,
        caller: &'a mut Option<Caller>,
    ) -> Served<'a> {
        let peer = sender.peer;
        let (header, call, mut audited) = match decode(frame, peer) {
            Ok(decoded) => decoded,
            Err(error) => return Served::rejected(error, None),
        };
        let sample = Sample::of(&call);
        // This bounds the work and the response, and the memory of the decoded requests.
        if !matches!(&call, ClientRequest::Mutate { mutation, .. } if mutation.ops.len() == 1) {
            let error = Error::usage("only changes of one operation can share a request");
            return Served::rejected(error, Some(sample));
        }
        let identifying = self.identify(peer, sender.remote, sender.account.clone(), &header);
        let caller: &'a Caller = match identifying.await {
            Ok(mut identified) => {
                identified.cancellation = sender.cancellation.clone();
                caller.insert(identified)
            }
            Err(error) => {
                let served = Served::rejected(error, Some(sample));
                self.audit(peer, sender.remote, None, audited, &served.response);
                return served;
            }
        };
        let mut bill = match self.admit(caller, &call, &mut audited) {
            Ok(bill) => bill,
            Err(error) => return Served::rejected(error, Some(sample)),
        };
        let samplers = self.status.samplers();
        let targets = samplers.targets(&call);
        let result = self.handle_client_request(caller, &header, call).await;
        let response = self.response_of(result, &mut bill, false);
        self.audit(peer, sender.remote, Some(caller), audited, &response);
        samplers.record(caller.uid, sample, targets, &response);
        Served {
            response,
            sample: Some(sample),
            bill,
        }
    }
}
