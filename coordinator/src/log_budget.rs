//! Enforces the budgets for log bytes (`docs/decisions/0071-budgets.md`). The limits come from the
//! replicated state, but each coordinator counts for itself what it admits, because its view does not
//! include the envelopes that are still on their way into the log.

use crate::clock::MonotonicClock;
use matrixai_state::{
    Refusal, Signer, State,
    budgets::ByteBucket,
    ids::{AccountId, Key},
};
use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
};
use tonic::{Code, Status};

/// The bytes that an envelope takes besides its payload, with its record for deduplication.
const ENVELOPE_BYTES: u64 = 256;
/// The bytes that the outcome of a command can take in the state until its envelope expires.
const OUTCOME_BYTES: u64 = 128;
/// The bytes that even the smallest artifact takes on a disk.
const ARTIFACT_BYTES_MIN: u64 = 4_096;
/// The size of a payload in bytes that has room for a cancellation, but not for a job.
const SMALL_PAYLOAD_BYTES: usize = 64;
/// The bytes by which small commands may exceed a key's budget, so that it can still cancel and pay.
const RESERVE_BYTES: u64 = 4 << 20;
/// The number of keys from which the buckets that have refilled are forgotten.
const KEYS_MIN: usize = 1_024;

/// The bytes that this coordinator has admitted lately.
#[derive(Debug)]
pub(crate) struct LogBudget {
    clock: MonotonicClock,
    buckets: Mutex<Buckets>,
}

#[derive(Debug, Default)]
struct Buckets {
    keys: HashMap<Key, ByteBucket>,
    /// The number of keys that were left when full buckets were last forgotten.
    kept: usize,
    unfunded: ByteBucket,
    /// The machines of unfunded accounts have a share of the same size, so that their regular reports
    /// cannot keep anybody from opening an account.
    unfunded_machines: ByteBucket,
}

/// The part of the unfunded accounts' shares that a request may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Share {
    /// The accounts' share without its last quarter.
    NewWork,
    /// The accounts' whole share, so that new jobs cannot keep the earlier ones from being cancelled.
    Whole,
    Machines,
}

impl LogBudget {
    pub(crate) fn new() -> Self {
        Self { clock: MonotonicClock::start(), buckets: Mutex::default() }
    }

    /// Charges an envelope with a payload of this many bytes and commands.
    ///
    /// # Errors
    /// Refuses with `log_budget` or `unfunded_budget`, and charges nothing. A machine gets `rate_limited`,
    /// because that is the only refusal after which every released worker sends its report again.
    pub(crate) fn charge_envelope(
        &self,
        state: &State,
        key: &Key,
        (payload_bytes, commands): (usize, usize),
    ) -> Result<(), Refusal> {
        let bytes = ENVELOPE_BYTES + payload_bytes as u64 + OUTCOME_BYTES * commands as u64;
        let is_machine = || matches!(state.key_role(key), Some(Signer::Machine(..)));
        self.charge(state, key, bytes, payload_bytes <= SMALL_PAYLOAD_BYTES)
            .map_err(|refusal| if is_machine() { Refusal::RateLimited } else { refusal })
    }

    /// Charges the records that are put into the log for an envelope of this key.
    ///
    /// # Errors
    /// Fails like [`Self::charge_envelope`].
    pub(crate) fn charge_recalls(
        &self,
        state: &State,
        key: &Key,
        bytes: usize,
    ) -> Result<(), Refusal> {
        self.charge(state, key, bytes as u64, true)
    }

    /// Charges an upload that is stored for an account, if that account is unfunded.
    ///
    /// # Errors
    /// Returns RESOURCE_EXHAUSTED to a machine that can try again, and otherwise PERMISSION_DENIED.
    pub(crate) fn charge_upload(
        &self,
        state: &State,
        (account, is_from_machine): (AccountId, bool),
        bytes: u64,
    ) -> Result<(), Status> {
        if !state.is_unfunded(account) {
            return Ok(());
        }
        let share = if is_from_machine { Share::Machines } else { Share::NewWork };
        let now_ms = self.clock.now_ms();
        let charged =
            self.lock().take_unfunded(state, now_ms, bytes.max(ARTIFACT_BYTES_MIN), share);
        charged.map_err(|refusal| {
            let (name, limit) = (refusal.name(), share.limit(state));
            if bytes > limit {
                return Status::permission_denied(format!(
                    "{name}: accounts without money can upload at most {limit} bytes at once, and \
                     this upload has {bytes}: add money to the account"
                ));
            }
            let code =
                if is_from_machine { Code::ResourceExhausted } else { Code::PermissionDenied };
            Status::new(code, format!("{name}: {refusal}"))
        })
    }

    fn charge(&self, state: &State, key: &Key, bytes: u64, is_small: bool) -> Result<(), Refusal> {
        let (is_unfunded, share) = match state.key_role(key) {
            Some(Signer::Node(_)) => return Ok(()),
            Some(Signer::Account(account) | Signer::Delegate(account, _)) => {
                (state.is_unfunded(account), if is_small { Share::Whole } else { Share::NewWork })
            }
            // A buyer pays for a rented machine, whose pay may depend on its reports and its moves.
            Some(Signer::Machine(machine, owner)) => {
                let has_stake = || {
                    state.machine(machine).is_some_and(|row| !row.is_free())
                        || state.disputes_of(machine).next().is_some()
                };
                (state.is_unfunded(owner) && !has_stake(), Share::Machines)
            }
            None => (state.is_unfunded(AccountId::of_key(state.cluster_id(), key)), Share::NewWork),
        };
        let (daily_bytes, now_ms) = (state.budgets().daily_log_bytes, self.clock.now_ms());
        let mut buckets = self.lock();
        let mut own = buckets.keys.get(key).copied().unwrap_or_default();
        let limit = daily_bytes.saturating_add(if is_small { RESERVE_BYTES } else { 0 });
        if daily_bytes > 0 && own.taken(now_ms, daily_bytes).saturating_add(bytes) > limit {
            return Err(Refusal::LogBudget);
        }
        if is_unfunded {
            buckets.take_unfunded(state, now_ms, bytes, share)?;
        }
        if daily_bytes > 0 {
            own.take(now_ms, daily_bytes, bytes);
            buckets.keys.insert(*key, own);
        }
        if buckets.keys.len() > KEYS_MIN.max(2 * buckets.kept) {
            buckets.keys.retain(|_, bucket| bucket.taken(now_ms, daily_bytes) > 0);
            buckets.kept = buckets.keys.len();
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Buckets> {
        self.buckets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Share {
    /// Returns the bytes that can be taken at once.
    fn limit(self, state: &State) -> u64 {
        let burst = state.budgets().unfunded_burst_bytes();
        if self == Self::NewWork { burst - burst / 4 } else { burst }
    }
}

impl Buckets {
    fn take_unfunded(
        &mut self,
        state: &State,
        now_ms: u64,
        bytes: u64,
        share: Share,
    ) -> Result<(), Refusal> {
        let daily_bytes = state.budgets().unfunded_daily_log_bytes;
        if daily_bytes == 0 {
            return Ok(());
        }
        let bucket =
            if share == Share::Machines { &mut self.unfunded_machines } else { &mut self.unfunded };
        if bucket.taken(now_ms, daily_bytes).saturating_add(bytes) > share.limit(state) {
            return Err(Refusal::UnfundedBudget);
        }
        bucket.take(now_ms, daily_bytes, bytes);
        Ok(())
    }
}
