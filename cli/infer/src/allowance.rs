//! Keeps a serving job's allowance of tokens a little above its use
//! (`docs/decisions/0056-metered-streams.md`).
//!
//! The buyer counts the tokens on the stream itself. A machine can bill no more than the allowance,
//! so the headroom above that count is all that a dishonest machine can cost.

use crate::{
    budget::{self, Budget},
    market::Buyer,
};
use matrixai_answers::metering::{input_tokens, output_tokens};
use matrixai_client::{
    Error, Result,
    catalog::{CatalogListing, royalty_limit},
};
use matrixai_proto::v1::{self, command::Kind};
use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    rc::Rc,
    slice,
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

/// The least headroom in tokens, unless the budget is nearly spent.
const HEADROOM_MIN: u64 = 1_024;
/// The headroom covers the recent use of this much time, so a fast machine needs few commands.
const HEADROOM_TIME: Duration = Duration::from_secs(10);
/// The headroom takes at most one of this many parts of the remaining budget.
const BUDGET_PARTS: u128 = 8;
/// The first version of the ledger's rules that accepts the buyer's count of delivered tokens.
const RULES_WITH_DELIVERED: u32 = 6;
/// The number of cancelled sequences whose output may still be on its way.
const CANCELLED_MAX: usize = 4_096;

/// The buyer's count of the tokens on one stream.
#[derive(Debug, Default)]
struct Usage {
    /// The machine's meter, once it has loaded the model.
    meter: Vec<u8>,
    tokens: u64,
    /// The number of tokens that each sequence may still get. Others were not asked for.
    expected: BTreeMap<u64, u64>,
    cancelled: VecDeque<u64>,
}

impl Usage {
    fn on_sent(&mut self, input: &v1::SequenceInput) {
        self.tokens += input_tokens(input);
        self.expected.extend(input.start.as_ref().map(|of| (input.id, of.tokens_max.into())));
        self.cancelled.extend(input.cancel.then_some(input.id));
        if self.cancelled.len() > CANCELLED_MAX
            && let Some(oldest) = self.cancelled.pop_front()
        {
            self.expected.remove(&oldest);
        }
    }

    fn on_received(&mut self, output: &v1::SequenceOutput) {
        let Some(expected) = self.expected.remove(&output.id) else { return };
        let tokens = output_tokens(output).min(expected);
        self.tokens += tokens;
        if output.signature.is_empty() && output.aborted.is_empty() {
            self.expected.insert(output.id, expected - tokens);
        }
    }
}

/// The allowance of one job.
#[derive(Debug)]
pub(crate) struct Allowance {
    job: [u8; 20],
    listing: CatalogListing,
    fee_bp: u32,
    budget: Rc<RefCell<Budget>>,
    usage: watch::Sender<Usage>,
}

impl Allowance {
    pub(crate) fn new(
        job: [u8; 20],
        (listing, fee_bp): (CatalogListing, u32),
        budget: Rc<RefCell<Budget>>,
    ) -> Self {
        Self { job, listing, fee_bp, budget, usage: watch::Sender::default() }
    }

    pub(crate) fn on_sent(&self, request: &v1::ServingRequest) {
        self.usage.send_modify(|usage| request.inputs.iter().for_each(|of| usage.on_sent(of)));
    }

    pub(crate) fn on_received(&self, reply: &v1::ServingReply) {
        self.usage.send_modify(|usage| {
            if usage.meter.is_empty() {
                usage.meter.clone_from(&reply.meter);
            }
            reply.outputs.iter().for_each(|output| usage.on_received(output));
        });
    }

    /// Raises the allowance whenever half of its headroom is used.
    ///
    /// # Errors
    /// Fails once the allowance is used up and cannot be raised.
    pub(crate) async fn maintain(&self, buyer: &Buyer) -> Result<Infallible> {
        let mut usage = self.usage.subscribe();
        let counts_delivered = buyer.client.policy().await?.rules_version >= RULES_WITH_DELIVERED;
        // The count at the start of the period from which the headroom is taken.
        let (mut period, mut allowance, mut raise_after) = ((Instant::now(), 0), 0, 0);
        loop {
            let due = usage.wait_for(|of| of.tokens > raise_after).await;
            let (meter, used) =
                due.map(|of| (of.meter.clone(), of.tokens)).expect("this value has the sender");
            let periods = period.0.elapsed().div_duration_f64(HEADROOM_TIME).max(1.0);
            let headroom = (((used - period.1) as f64 / periods) as u64).max(HEADROOM_MIN);
            if periods > 1.0 {
                period = (Instant::now(), used);
            }
            let raised = async {
                let total = self.claim(used, headroom)?;
                let command = v1::ReserveTokens {
                    job: self.job.into(),
                    meter,
                    allowance: total,
                    delivered: counts_delivered.then_some(used),
                };
                buyer.client.submit_one(&buyer.signer, Kind::ReserveTokens(command)).await?;
                Ok::<_, Error>(total)
            };
            match raised.await {
                Ok(total) => {
                    allowance = total.max(allowance);
                    raise_after = used.midpoint(allowance);
                }
                Err(_) if used <= allowance => raise_after = allowance,
                Err(error) => {
                    if budget::is_final(&error) {
                        self.budget.borrow_mut().end = Some(error.clone());
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Takes the price of `used` tokens and of up to `headroom` more from the budget, and returns
    /// their number.
    fn claim(&self, used: u64, mut headroom: u64) -> Result<u64> {
        let price = |tokens| royalty_limit(slice::from_ref(&self.listing), tokens, self.fee_bp);
        let mut budget = self.budget.borrow_mut();
        let reserved = budget.royalty(&self.job);
        let spare = (budget.left_for_royalties() + reserved).checked_sub(price(used));
        let limit = price(used) + spare.ok_or_else(budget::spent)? / BUDGET_PARTS;
        while price(used + headroom) > limit {
            headroom /= 2;
        }
        budget.set_royalty(self.job, price(used + headroom).max(reserved));
        Ok(used + headroom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requested_tokens_count_even_if_they_cross_a_cancellation() {
        let start =
            Some(v1::InferenceRequest { prompt: vec![1; 5], tokens_max: 4, ..Default::default() });
        let output = |id, tokens| {
            let answer =
                v1::Answer { tokens: vec![Default::default(); tokens], ..Default::default() };
            v1::SequenceOutput { id, answer: Some(answer), ..Default::default() }
        };
        let mut usage = Usage::default();
        usage.on_sent(&v1::SequenceInput { id: 1, start, ..Default::default() });
        usage.on_sent(&v1::SequenceInput { id: 1, cancel: true, ..Default::default() });
        let counts = [output(2, 50), output(1, 3), output(1, 50), output(1, 1)].map(|output| {
            usage.on_received(&output);
            usage.tokens
        });
        assert_eq!(counts, [5, 8, 9, 9]);
    }

    #[test]
    fn replicas_share_what_the_rent_leaves_of_the_budget() {
        let (kind, price) = ("model".to_owned(), "1000000".to_owned());
        let terms = v1::PublishListing { kind, price, ..Default::default() };
        let listing = CatalogListing { entry: Default::default(), terms };
        let budget = Rc::new(RefCell::new(Budget::default()));
        budget.borrow_mut().set_total(12_000);
        budget.borrow_mut().set_rent([1; 20], 2_000);
        let [first, second] =
            [1, 2].map(|job| Allowance::new([job; 20], (listing.clone(), 0), Rc::clone(&budget)));
        assert_eq!(first.claim(100, 1_000).ok(), Some(1_100));
        assert_eq!(second.claim(6_000, 1_000).ok(), Some(6_250));
        assert!(first.claim(3_751, 1_000).is_err_and(|error| budget::is_final(&error)));
        assert_eq!(first.claim(3_750, 1_000).ok(), Some(3_750));
        assert_eq!(budget.borrow().left_for_rent(), 0);
    }
}
