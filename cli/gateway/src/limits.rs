//! The limits of an API key. This module does no I/O and reads no clock.
//!
//! A limit per minute is a token bucket that refills continuously. An answer is charged when it ends, and
//! may leave the bucket in debt. Every limit on tokens or money also counts the longest answers that the
//! running requests could still give, so that concurrent requests exceed it by at most one answer.

use matrixai_server::TokenDemand;
use serde::{Deserialize, Serialize};

pub(crate) const DAY_MS: u64 = 86_400_000;
const MINUTE_MS: u128 = 60_000;
const TOKENS_PER_MINUTE: &str = "tokens-per-minute";
/// Prices are for this many tokens, so a cost in tokens times price is in millionths of a minor unit.
pub(crate) const PRICED_TOKENS: u128 = 1_000_000;

/// The limits of a key. Days are those of UTC.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLimits {
    pub requests_per_minute: Option<u64>,
    pub tokens_per_minute: Option<u64>,
    pub tokens_per_day: Option<u64>,
    /// The most that the key's tokens may cost in a day, in minor units.
    pub daily_budget: Option<u128>,
}

/// A number of tokens, and their cost in millionths of a minor unit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Quantity {
    pub(crate) tokens: u128,
    pub(crate) cost_e6: u128,
}

/// The part of a key's limits that running requests may still use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Reservation {
    /// The prompts and the longest possible answers, which count against the daily limits.
    daily: Quantity,
    /// The tokens of the longest possible answers, which count against the limit per minute.
    rated_tokens: u128,
}

/// The reason why a request is refused. Each variant has the name of the limit's option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exceeded {
    /// The limit admits the request after this many ms.
    Rate(&'static str, u64),
    /// The limit is used up until the day ends in this many ms.
    Day(&'static str, u64),
    /// The key's running requests might use up the rest of the limit.
    Reserved(&'static str),
    /// The request would not fit even on a new day.
    Always(&'static str),
}

/// The state of one key's limits, apart from its usage of the day.
#[derive(Debug, Default)]
pub(crate) struct Limiter {
    /// The recent requests and tokens, times the ms of a minute, so that a ms drains a whole number.
    levels: [u128; 2],
    drained_ms: u64,
    reserved: Reservation,
}

impl Quantity {
    pub(crate) fn of(tokens: u64, price: u128) -> Self {
        Self { tokens: tokens.into(), cost_e6: price.saturating_mul(tokens.into()) }
    }
}

impl Limiter {
    /// Admits a request to a model of this price, given the key's usage of the day. Returns the reservation,
    /// which must be passed to [`Self::finish`].
    pub(crate) fn admit(
        &mut self,
        (limits, used): (&KeyLimits, Quantity),
        (demand, price): (&TokenDemand<'_>, u128),
        now_ms: u64,
    ) -> Result<Reservation, Exceeded> {
        let most = demand.prompt_tokens + demand.answer_tokens_max;
        let needed = Quantity::of(most - demand.longest_answer.saturating_sub(1), price);
        let budget_e6 = limits.daily_budget.map(|budget| budget.saturating_mul(PRICED_TOKENS));
        for (name, limit, used, reserved, needed) in [
            (
                "tokens-per-day",
                limits.tokens_per_day.map(u128::from),
                used.tokens,
                self.reserved.daily.tokens,
                needed.tokens,
            ),
            ("daily-budget", budget_e6, used.cost_e6, self.reserved.daily.cost_e6, needed.cost_e6),
        ] {
            match limit.filter(|_| needed > 0) {
                Some(limit) if needed > limit => return Err(Exceeded::Always(name)),
                Some(limit) if used + needed > limit => {
                    return Err(Exceeded::Day(name, DAY_MS - now_ms % DAY_MS));
                }
                Some(limit) if used + reserved + needed > limit => {
                    return Err(Exceeded::Reserved(name));
                }
                _ => {}
            }
        }
        // A batch would use up the rates that the key's interactive requests need.
        let rated_tokens = if demand.is_batch {
            0
        } else {
            self.admit_by_rates(limits, demand, now_ms)?;
            u128::from(demand.answer_tokens_max)
        };
        let daily = Quantity::of(most, price);
        self.reserved.daily.tokens += daily.tokens;
        self.reserved.daily.cost_e6 += daily.cost_e6;
        self.reserved.rated_tokens += rated_tokens;
        Ok(Reservation { daily, rated_tokens })
    }

    /// Returns a reservation, and charges the tokens of an interactive request's answers to the rate.
    pub(crate) fn finish(
        &mut self,
        (limits, reservation): (&KeyLimits, Reservation),
        answer_tokens: u64,
        now_ms: u64,
    ) {
        self.reserved.daily.tokens -= reservation.daily.tokens;
        self.reserved.daily.cost_e6 -= reservation.daily.cost_e6;
        self.reserved.rated_tokens -= reservation.rated_tokens;
        self.drain(limits, now_ms);
        self.levels[1] += u128::from(answer_tokens) * MINUTE_MS;
    }

    /// Checks a request against the limits per minute, and charges it and its prompt to them.
    fn admit_by_rates(
        &mut self,
        limits: &KeyLimits,
        demand: &TokenDemand<'_>,
        now_ms: u64,
    ) -> Result<(), Exceeded> {
        let [request_rate, token_rate] = self.drain(limits, now_ms);
        let prompt_tokens = u128::from(demand.prompt_tokens);
        // Only the longest answer may exceed the limit.
        let other_answers = u128::from(demand.answer_tokens_max - demand.longest_answer);
        if token_rate.is_some_and(|rate| other_answers > rate) {
            return Err(Exceeded::Always(TOKENS_PER_MINUTE));
        }
        let needed_tokens = prompt_tokens + other_answers;
        let waits = [
            (wait_ms(request_rate, self.levels[0], 1), "requests-per-minute"),
            (wait_ms(token_rate, self.levels[1], needed_tokens), TOKENS_PER_MINUTE),
        ];
        if let Some((wait, name)) = waits.into_iter().max().filter(|(wait, _)| *wait > 0) {
            return Err(Exceeded::Rate(name, wait));
        }
        let reserved_level = self.levels[1] + self.reserved.rated_tokens * MINUTE_MS;
        if wait_ms(token_rate, reserved_level, needed_tokens) > 0 {
            return Err(Exceeded::Reserved(TOKENS_PER_MINUTE));
        }
        self.levels[0] += MINUTE_MS;
        self.levels[1] += prompt_tokens * MINUTE_MS;
        Ok(())
    }

    /// Lets the time pass, and returns the rates per minute.
    fn drain(&mut self, limits: &KeyLimits, now_ms: u64) -> [Option<u128>; 2] {
        let rates = [limits.requests_per_minute, limits.tokens_per_minute]
            .map(|rate| rate.map(|rate| u128::from(rate.max(1))));
        let elapsed =
            u128::from(now_ms.saturating_sub(std::mem::replace(&mut self.drained_ms, now_ms)));
        for (level, rate) in self.levels.iter_mut().zip(rates) {
            *level = rate.map_or(0, |rate| level.saturating_sub(rate * elapsed));
        }
        rates
    }
}

/// Returns the time after which a bucket at this level has room for an amount. An amount that is larger
/// than the bucket waits for a whole minute's allowance.
fn wait_ms(rate: Option<u128>, level: u128, amount: u128) -> u64 {
    rate.map_or(0, |rate| {
        let excess = level.saturating_sub(rate.saturating_sub(amount) * MINUTE_MS);
        u64::try_from(excess.div_ceil(rate)).unwrap_or(u64::MAX)
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const fn demand(prompt_tokens: u64, choices: u64, longest_answer: u64) -> TokenDemand<'static> {
        TokenDemand {
            model: "m",
            prompt_tokens,
            answer_tokens_max: choices * longest_answer,
            longest_answer,
            is_batch: false,
        }
    }

    #[test]
    fn a_rate_admits_a_request_exactly_when_it_says_so() {
        let limits = KeyLimits {
            requests_per_minute: Some(3),
            tokens_per_minute: Some(600),
            ..KeyLimits::default()
        };
        let (mut limiter, small) = (Limiter::default(), demand(10, 1, 5_000));
        let mut admit = |demand, now_ms| {
            let admitted = limiter.admit((&limits, Quantity::default()), (&demand, 0), now_ms);
            admitted.map(|reservation| limiter.finish((&limits, reservation), 0, now_ms)).err()
        };
        assert_eq!(
            [0; 4].map(|now_ms| admit(small, now_ms)),
            [None, None, None, Some(Exceeded::Rate("requests-per-minute", 20_000))]
        );
        assert_eq!([19_999, 20_000].map(|now_ms| admit(small, now_ms).is_none()), [false, true]);
        assert_eq!(admit(TokenDemand { is_batch: true, ..small }, 20_000), None);
        assert_eq!(admit(demand(10, 8, 100), 100_000), Some(Exceeded::Always("tokens-per-minute")));
        // The prompt exceeds the whole bucket, and its debt takes two minutes to repay.
        assert_eq!(admit(demand(1_200, 1, 1), 100_000), None);
        assert_eq!(admit(small, 100_000), Some(Exceeded::Rate("tokens-per-minute", 61_000)));
    }

    #[test]
    fn concurrent_requests_exceed_the_tokens_per_minute_by_at_most_one_answer() {
        let limits = KeyLimits { tokens_per_minute: Some(100), ..KeyLimits::default() };
        let admit = |limiter: &mut Limiter, request: TokenDemand<'_>| {
            limiter.admit((&limits, Quantity::default()), (&request, 0), 0)
        };
        let reserved = Err(Exceeded::Reserved("tokens-per-minute"));
        // The last request that is admitted has room for everything except its longest answer.
        for (request, expected) in [
            (demand(21, 1, 8_000), 1),
            (demand(10, 1, 20), 4),
            (demand(10, 2, 20), 2),
            (demand(10, 3, 25), 1),
        ] {
            let mut limiter = Limiter::default();
            let admitted = [(); 8].map(|()| admit(&mut limiter, request));
            assert_eq!(admitted.iter().flatten().count(), expected, "{request:?}");
            assert_eq!(admitted[expected], reserved, "{request:?}");
        }

        let (mut limiter, long) = (Limiter::default(), demand(10, 1, 8_000));
        admit(&mut limiter, TokenDemand { is_batch: true, ..long }).unwrap();
        let running = admit(&mut limiter, long).unwrap();
        assert_eq!(admit(&mut limiter, long), reserved);
        // An answer that ends early returns the rest of its reservation.
        limiter.finish((&limits, running), 30, 0);
        assert!(admit(&mut limiter, long).is_ok());
    }

    #[test]
    fn concurrent_requests_exceed_a_daily_limit_by_at_most_one_answer() {
        let (limits, price) = (KeyLimits { daily_budget: Some(2), ..KeyLimits::default() }, 2_000);
        let (mut limiter, request) = (Limiter::default(), demand(100, 2, 150));
        let admitted: Vec<_> = (0..50)
            .map(|_| limiter.admit((&limits, Quantity::default()), (&request, price), 0))
            .collect();
        assert_eq!(
            (admitted.iter().flatten().count(), admitted[2]),
            (2, Err(Exceeded::Reserved("daily-budget")))
        );
        admitted
            .into_iter()
            .flatten()
            .for_each(|reservation| limiter.finish((&limits, reservation), 300, 0));
        let mut admit = |demand, price| {
            limiter.admit((&limits, Quantity::of(800, 2_000)), (&demand, price), DAY_MS - 7).err()
        };
        assert_eq!(admit(request, price), Some(Exceeded::Day("daily-budget", 7)));
        assert_eq!(admit(demand(100, 128, 150), price), Some(Exceeded::Always("daily-budget")));
        assert_eq!([admit(demand(199, 1, 150), price), admit(request, 0)], [None; 2]);
    }
}
