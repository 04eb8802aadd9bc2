//! Asks the job's buyer, through the aggregator, for the rewards of the groups that this member samples.

use super::board::Board;
use matrixai_kernels::{Stopped, Throttle};
use matrixai_language::objective::BuyerRewardSource;
use matrixai_proto::v1::member_message::Kind;
use matrixai_protocol::language::{RewardAnswer, SampledGroup};
use std::{
    collections::BTreeMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// The time after which a wait looks for a change of the deal, and lets the background thread run.
/// Starting that thread for a shorter wait would delay the step.
const PATIENCE: Duration = Duration::from_millis(100);

/// The source of the foreground thread's rewards.
#[derive(Debug)]
pub(super) struct RewardRequests<'a> {
    board: &'a Board,
    /// The entry with which the example at each position was last computed.
    entries: Mutex<BTreeMap<u32, Vec<u8>>>,
    has_invalid: AtomicBool,
}

impl<'a> RewardRequests<'a> {
    pub(super) fn new(board: &'a Board) -> Self {
        Self { board, entries: Mutex::default(), has_invalid: AtomicBool::new(false) }
    }

    /// Returns the concatenated entries of a share's examples.
    pub(super) fn entries_of(&self, examples: &[u32]) -> Vec<u8> {
        let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        examples.iter().filter_map(|position| entries.get(position)).flatten().copied().collect()
    }

    /// Returns whether the aggregator has sent an entry that the buyer has not signed.
    pub(super) fn has_invalid(&self) -> bool {
        self.has_invalid.load(Ordering::Relaxed)
    }

    fn request(
        &self,
        group: &SampledGroup,
        throttle: &mut dyn Throttle,
    ) -> Result<Vec<u8>, Stopped> {
        let (board, digest) = (self.board, group.digest());
        {
            let state = board.lock();
            let connection = state.connection.as_ref().ok_or(Stopped)?.number;
            state.send(connection, Kind::Sampled(group.clone().into()));
        }
        loop {
            // The throttle cancels the wait when the stream or the deal has been replaced.
            throttle.tick()?;
            let entry = board.wait_at_most(PATIENCE, |state| {
                let rewards = state.connection.as_ref()?.rewards.as_ref()?;
                (rewards.group == digest).then(|| rewards.entry.clone())
            });
            match entry {
                Some(entry) => return Ok(entry),
                None => board.update(|state| state.foreground_waits = true),
            }
        }
    }
}

impl BuyerRewardSource for RewardRequests<'_> {
    fn answer(
        &self,
        group: SampledGroup,
        throttle: &mut dyn Throttle,
    ) -> Result<RewardAnswer, Stopped> {
        let entry = self.request(&group, throttle);
        self.board.lock().foreground_waits = false;
        let (entry, context) = (entry?, &self.board.context);
        let terms = context.spec.language().and_then(|language| language.options.buyer_rewards);
        // A share with an invalid entry would convict this member.
        let answer = terms.and_then(|terms| terms.open(&context.job, &group, &entry));
        self.has_invalid.fetch_or(answer.is_none(), Ordering::Relaxed);
        self.entries.lock().unwrap_or_else(PoisonError::into_inner).insert(group.position, entry);
        answer.ok_or(Stopped)
    }
}
