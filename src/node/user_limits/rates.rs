//! Enforces one user's request and byte rates on this node, with one token bucket for each.
//!
//! A request is admitted, then executed, and its response is held back until the buckets have paid
//! for it. No data stays unread meanwhile, so a waiting request does not fill the flow-control
//! window that the user's lock renewals need. A request that would find a long queue is rejected
//! instead, and the client sends it again.
//!
//! A large request pays in installments and queues again for each. A small one therefore never
//! waits until a whole chunk is paid for.

use dfs_core::error::{Reason, Result};
use dfs_core::token_bucket::TokenBucket;
use dfs_core::types::Extent;
use dfs_net::Stream;
use dfs_proto::{ClientRequest, Op, RateLimits, RequestCost};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The capacity of a bucket: an idle user may use this much of the rate at once. It covers the
/// longest pause of a client between two attempts.
const BURST: Duration = Duration::from_secs(1);
/// An installment is this fraction of a second's worth.
const INSTALLMENTS_PER_SECOND: u64 = 10;
/// The longest queue that a request of one installment joins.
const QUEUE_MAX: Duration = Duration::from_secs(1);
/// The longest queue that a larger request joins. It admits about five of them, which covers the
/// chunks of one file in flight, and leaves the rest of `QUEUE_MAX` to small requests.
const LARGE_QUEUE_MAX: Duration = Duration::from_millis(400);
/// The least rate of renewals: enough for 2,000 locks with the default lease.
const RENEWALS_PER_SECOND_MIN: u64 = 100;
/// Interval between progress reports: a quarter of a client's shortest stall timeout.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// What a request takes from each bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cost {
    requests: u64,
    /// Bytes of file content.
    bytes: u64,
    /// Requests that keep or release a lease or a ticket. They have a bucket of their own, so that
    /// the user's other traffic cannot make them late.
    renewals: u64,
}

impl Cost {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn of(request: &ClientRequest) -> Cost {
        let (requests, bytes, renewals) = match request.facts().cost {
            RequestCost::Free => (0, 0, 0),
            RequestCost::Renewal => (0, 0, 1),
            RequestCost::Work { requests, bytes } => (requests, bytes, 0),
            RequestCost::Ops(ops) => {
                let count = ops.len().max(1) as u64;
                if ops.iter().all(|op| op.facts().is_renewal) {
                    (0, 0, count)
                } else {
                    (count, ops.iter().map(embedded_bytes).sum(), 0)
                }
            }
        };
        Cost {
            requests,
            bytes,
            renewals,
        }
    }

    /// Returns the bytes of file content.
    pub(crate) fn bytes(self) -> u64 {
        self.bytes
    }
}

/// Returns the bytes of content that an operation carries.
pub(crate) fn embedded_bytes(op: &Op) -> u64 {
    let bytes = op.extents().into_iter().map(|extent| match extent {
        Extent::Inline(bytes) => bytes.len() as u64,
        _ => 0,
    });
    bytes.sum()
}

/// One of a user's limits.
#[derive(Debug)]
struct Bucket {
    /// Tokens per second; 0: unlimited.
    rate: u64,
    tokens: TokenBucket<Instant>,
}

impl Default for Bucket {
    fn default() -> Bucket {
        let tokens = TokenBucket::per_second(0).with_burst(BURST);
        Bucket { rate: 0, tokens }
    }
}

impl Bucket {
    fn installment(&self) -> u64 {
        (self.rate / INSTALLMENTS_PER_SECOND).max(1)
    }

    fn admits(&self, tokens: u64, now: Instant) -> bool {
        let queue_max = if tokens <= self.installment() {
            QUEUE_MAX
        } else {
            LARGE_QUEUE_MAX
        };
        self.rate == 0 || tokens == 0 || self.tokens.delay(now) <= queue_max
    }

    /// Takes the next installments of a debt, as long as the previous one is paid for.
    fn collect(&mut self, debt: &mut Debt, now: Instant) {
        if self.rate == 0 {
            debt.tokens = 0;
            debt.paid_at = now;
        }
        self.tokens.set_rate(self.rate);
        while debt.tokens > 0 && debt.paid_at <= now {
            let tokens = debt.tokens.min(self.installment());
            debt.tokens -= tokens;
            debt.paid_at = now + self.tokens.take(tokens, now);
        }
    }
}

/// What one request owes to one bucket.
#[derive(Clone, Copy, Debug)]
struct Debt {
    /// The tokens that it has not taken yet.
    tokens: u64,
    /// When the tokens that it has taken are paid for.
    paid_at: Instant,
}

/// The index of the bucket for bytes. Those for requests and renewals are before and after it.
const BYTES: usize = 1;

/// The buckets of one user.
#[derive(Debug, Default)]
pub(crate) struct Rates(Mutex<[Bucket; 3]>);

impl Rates {
    /// Admits a request under the user's current limits, which from now on also apply to the
    /// requests that are waiting.
    ///
    /// # Errors
    /// `Reason::RateLimited` if too many of them are waiting. The request then costs nothing.
    pub(crate) fn admit(&self, limits: RateLimits, cost: Cost) -> Result<Bill<'_>> {
        let renewals_per_second = match limits.requests_per_second {
            0 => 0,
            rate => rate.max(RENEWALS_PER_SECOND_MIN),
        };
        let now = Instant::now();
        let mut buckets = self.0.lock();
        let [requests, bytes, renewals] = &mut *buckets;
        requests.rate = limits.requests_per_second;
        bytes.rate = limits.bytes_per_second;
        renewals.rate = renewals_per_second;
        let tokens = [cost.requests, cost.bytes, cost.renewals];
        let mut wanted = buckets.iter().zip(tokens);
        if !wanted.all(|(bucket, tokens)| bucket.admits(tokens, now)) {
            return Err(Reason::RateLimited.into());
        }
        let mut debts = tokens.map(|tokens| Debt {
            tokens,
            paid_at: now,
        });
        for (bucket, debt) in buckets.iter_mut().zip(&mut debts) {
            bucket.collect(debt, now);
        }
        Ok(Bill(Some((self, debts))))
    }

    /// Lifts all limits, which ends the wait of the requests that were admitted under them.
    pub(crate) fn lift(&self) {
        *self.0.lock() = Default::default();
    }
}

/// What an admitted request has to pay before its response is sent. The default is nothing.
#[derive(Debug, Default)]
pub(crate) struct Bill<'a>(Option<(&'a Rates, [Debt; 3])>);

impl Bill<'_> {
    /// Adds bytes that were not known when the request was admitted.
    pub(crate) fn add_bytes(&mut self, bytes: usize) {
        if let Some((_, debts)) = &mut self.0 {
            debts[BYTES].tokens += bytes as u64;
        }
    }

    /// Cancels the installments of bytes that are still to come, for a request that has failed. The
    /// client has to learn of that at once, to try another node.
    pub(crate) fn waive_bytes(&mut self) {
        if let Some((_, debts)) = &mut self.0 {
            debts[BYTES].tokens = 0;
        }
    }

    /// Takes the installments that are due. Returns when to call again; `None`: all is paid for.
    fn collect(&mut self) -> Option<Instant> {
        let (rates, debts) = self.0.as_mut()?;
        let now = Instant::now();
        for (bucket, debt) in rates.0.lock().iter_mut().zip(debts.iter_mut()) {
            bucket.collect(debt, now);
        }
        let times = debts.iter().map(|debt| debt.paid_at);
        times.filter(|at| *at > now).min()
    }

    /// Waits until all is paid for, and sends progress reports so that the client does not take the
    /// wait for a stall.
    ///
    /// # Errors
    /// The client has gone. The rest is then unpaid.
    pub(crate) async fn pay(&mut self, stream: &mut Stream) -> Result<()> {
        let mut next_report = None;
        while let Some(due) = self.collect() {
            let report_at = *next_report.get_or_insert_with(|| Instant::now() + REPORT_INTERVAL);
            // Boxed, so that the future of every request stays small.
            Box::pin(tokio::time::sleep_until(due.min(report_at))).await;
            if report_at <= due {
                Box::pin(stream.send_progress_report()).await?;
                next_report = Some(Instant::now() + REPORT_INTERVAL);
            }
        }
        Ok(())
    }

    /// Like [`Bill::pay`] for a request that has had its effect. It pays in full even if the client
    /// has gone, or a client could exceed its limits by not waiting for responses.
    pub(crate) async fn pay_in_full(&mut self, stream: &mut Stream) -> Result<()> {
        let paid = self.pay(stream).await;
        if paid.is_err() {
            Box::pin(self.pay_silently()).await;
        }
        paid
    }

    async fn pay_silently(&mut self) {
        while let Some(due) = self.collect() {
            tokio::time::sleep_until(due).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::limits::MIB;
    use dfs_core::types::{
        Ack, DfsPath, Extensions, FileId, GroupId, LeaseId, OpSeq, SessionId, SessionSlot,
        ShardTime,
    };
    use dfs_proto::{LeaseOp, LeaseTarget, LockScope, LockToken, Mutation};
    use futures::future::join_all;

    const LIMITS: RateLimits = RateLimits {
        requests_per_second: 20,
        bytes_per_second: MIB,
    };
    const RENEWAL: Cost = Cost {
        requests: 0,
        bytes: 0,
        renewals: 1,
    };

    fn cost(requests: u64, bytes: u64) -> Cost {
        Cost {
            requests,
            bytes,
            renewals: 0,
        }
    }

    /// Sends a request as a client does, and returns the seconds until its response.
    async fn send(rates: &Rates, cost: Cost) -> f64 {
        let started = Instant::now();
        loop {
            match rates.admit(LIMITS, cost) {
                Ok(mut bill) => break bill.pay_silently().await,
                Err(error) => assert!(error.is(Reason::RateLimited)),
            }
            tokio::time::sleep(Duration::from_millis(700)).await;
        }
        started.elapsed().as_secs_f64()
    }

    /// Returns the seconds in which `clients` send `count` requests each.
    async fn load(rates: &Rates, clients: usize, count: usize, cost: Cost) -> f64 {
        let started = Instant::now();
        let client = async |_| {
            for _ in 0..count {
                send(rates, cost).await;
            }
        };
        join_all((0..clients).map(client)).await;
        started.elapsed().as_secs_f64()
    }

    #[tokio::test(start_paused = true)]
    async fn any_number_of_clients_together_get_the_rate() {
        // Each load is 64 seconds' worth, of which the burst is one.
        for (clients, count, cost) in [
            (1, 1_280, cost(1, 0)),
            (128, 10, cost(1, 0)),
            (4, 2, cost(160, 0)),
            (1, 1, cost(1, 64 * MIB)),
            (32, 2, cost(1, MIB)),
            (64, 16, cost(1, MIB / 16)),
        ] {
            let seconds = load(&Rates::default(), clients, count, cost).await;
            assert!((62.9..64.0).contains(&seconds), "{cost:?}: {seconds}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn small_requests_do_not_wait_for_chunks() {
        let rates = Rates::default();
        let small = async {
            tokio::time::sleep(Duration::from_secs(10)).await;
            for _ in 0..20 {
                assert!(send(&rates, cost(1, 1_000)).await < 1.0);
                assert!(send(&rates, cost(1, 0)).await < 0.1);
            }
        };
        tokio::join!(load(&rates, 16, 1, cost(1, 16 * MIB)), small);
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_does_not_delay_renewals_but_they_have_a_limit_too() {
        let rates = Rates::default();
        let renew = async {
            for _ in 0..20 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                assert!(send(&rates, RENEWAL).await < 0.001);
            }
        };
        tokio::join!(load(&rates, 500, 1, cost(1, MIB / 16)), renew);
        assert!(load(&rates, 1, 1_100, RENEWAL).await >= 9.9);
    }

    #[tokio::test(start_paused = true)]
    async fn no_kind_of_open_is_admitted_while_the_bytes_are_overdrawn() {
        let rates = Rates::default();
        while rates.admit(LIMITS, cost(0, MIB / 16)).is_ok() {}
        for as_owner in [false, true] {
            let files = vec![(DfsPath::root(), None)];
            let open = Cost::of(&ClientRequest::Resolve { files, as_owner });
            rates.admit(LIMITS, open).unwrap_err();
        }
    }

    #[test]
    fn only_a_request_of_nothing_but_renewals_counts_as_one() {
        let path = DfsPath::root();
        let scope = LockScope::Entries;
        let token = LockToken {
            path: path.clone(),
            target: LeaseTarget::Lock {
                scope,
                dir: FileId(1),
            },
            id: LeaseId([1; 16]),
            fence: 1,
        };
        let renew = Op::Lease(Box::new(LeaseOp::Renew { token, ttl_ms: 1 }));
        let cost_of = |ops| {
            let mutation = Mutation {
                session: SessionId([0; 16]),
                slot: SessionSlot(0),
                seq: OpSeq(1),
                first_contact: ShardTime(0),
                digest: 0,
                atomic: false,
                ops,
                extensions: Extensions::default(),
            };
            Cost::of(&ClientRequest::Mutate {
                shard: GroupId::FIRST,
                mutation,
                proofs: Vec::new(),
                ack: Ack::default(),
            })
        };
        assert_eq!(cost_of(vec![renew.clone()]), RENEWAL);
        assert_eq!(cost_of(vec![renew, Op::Undelete { path }]), cost(2, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_limit_applies_to_a_request_that_is_waiting() {
        let rates = Rates::default();
        let lift = async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            rates.lift();
        };
        let (seconds, ()) = tokio::join!(send(&rates, cost(1, 64 * MIB)), lift);
        assert!((2.0..2.2).contains(&seconds), "{seconds}");
    }
}
