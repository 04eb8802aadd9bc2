//! Admission control for keys that have no account. New keys are free, so envelopes that they could
//! send without limit share one global rate limit. Such an envelope must be small and must open or
//! recover an account. Envelopes that are paid for, or bounded by an account's own limit, are not
//! counted, so a flood of new keys cannot block them.

use crate::{
    config,
    ingress::{self, Rejection},
};
use matrixai_proto::v1::Envelope;
use matrixai_state::{Refusal, State, unknown_signers::RequestBound};
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Instant,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of concurrent checks of envelopes from unknown keys, each covering one
/// signature batch. They all share the same linearizable reads.
const CHECKS_MAX: usize = 64;

/// The rate and concurrency limits for keys without an account at this coordinator.
#[derive(Debug)]
pub(crate) struct NewKeyLimiter {
    bucket: Mutex<TokenBucket>,
    begun: Instant,
    permits: Arc<Semaphore>,
}

impl NewKeyLimiter {
    pub(crate) fn new(limits: &config::UnknownKeyLimits) -> Self {
        let permits = Arc::new(Semaphore::new(CHECKS_MAX));
        Self { bucket: Mutex::new(TokenBucket::new(limits)), begun: Instant::now(), permits }
    }

    /// Acquires a permit for one more concurrent check of envelopes from unknown keys, if a permit
    /// is available.
    pub(crate) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        self.permits.clone().try_acquire_owned().ok()
    }

    /// Validates an envelope whose key is unknown in a linearizable view, and charges it to the
    /// shared rate limit unless the state bounds it.
    pub(crate) fn admit(&self, envelope: &Envelope, state: &State) -> Result<(), Rejection> {
        if ingress::check_unknown_signer(envelope, state)? == RequestBound::State {
            return Ok(());
        }
        let now_ms = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut bucket = self.bucket.lock().unwrap_or_else(PoisonError::into_inner);
        if bucket.take(now_ms) { Ok(()) } else { Err(Rejection::Refused(Refusal::RateLimited)) }
    }
}

/// A token bucket that counts in thousandths of a token, so a rate of r per second adds r units per
/// millisecond.
#[derive(Debug)]
pub(crate) struct TokenBucket {
    per_s: u64,
    capacity: u64,
    level: u64,
    at_ms: u64,
}

impl TokenBucket {
    const TOKEN: u64 = 1_000;

    pub(crate) fn new(limits: &config::UnknownKeyLimits) -> Self {
        let capacity = u64::from(limits.burst) * Self::TOKEN;
        Self { per_s: limits.per_s.into(), capacity, level: capacity, at_ms: 0 }
    }

    /// Takes a token if one is available. A rate of 0 means unlimited.
    pub(crate) fn take(&mut self, now_ms: u64) -> bool {
        if self.per_s == 0 {
            return true;
        }
        let refill = now_ms.saturating_sub(self.at_ms).saturating_mul(self.per_s);
        (self.level, self.at_ms) = (self.level.saturating_add(refill).min(self.capacity), now_ms);
        match self.level.checked_sub(Self::TOKEN) {
            Some(left) => {
                self.level = left;
                true
            }
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_unknown_keys_share_one_bucket() {
        let mut bucket = TokenBucket::new(&config::UnknownKeyLimits { per_s: 2, burst: 3 });
        let taken = |bucket: &mut TokenBucket, at_ms| (0..9).filter(|_| bucket.take(at_ms)).count();
        assert_eq!(taken(&mut bucket, 0), 3);
        assert_eq!(taken(&mut bucket, 499), 0);
        assert_eq!(taken(&mut bucket, 500), 1);
        assert_eq!(taken(&mut bucket, 1_500), 2);
        assert_eq!(taken(&mut bucket, 1_000_000), 3, "no more than the burst");
        assert_eq!(
            taken(&mut TokenBucket::new(&config::UnknownKeyLimits { per_s: 0, burst: 1 }), 0),
            9,
            "no limit"
        );
    }
}
