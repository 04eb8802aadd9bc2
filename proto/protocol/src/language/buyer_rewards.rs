//! Rewards that the buyer's computer supplies, which are signed inputs of a training (§2.13).
//!
//! An *entry* is the encoded answer to one group. It consists of a status byte, each completion's
//! reward in millionths as a little-endian i32, and the buyer's signature. An entry of zeros says that
//! no answer has arrived within the time limit.

use super::{LanguageSpec, REWARD_MAX};
use crate::{
    Hash, Sha256,
    blocks::is_signed,
    limit::{SpecError, check, require},
    sha256,
};
use serde::{Deserialize, Serialize};

/// The first rules version with rewards that the buyer signs.
pub const BUYER_REWARDS_RULES_VERSION: u32 = 7;
/// The largest value of [`BuyerRewards::wait_s`].
pub const REWARD_WAIT_S_MAX: u32 = 3_600;
/// The maximum number of tokens in a group's completions, which travel in one message.
pub const SAMPLED_TOKENS_MAX: u32 = 1 << 17;
/// The maximum number of completions in a step, whose rewards are part of its record.
pub const STEP_COMPLETIONS_MAX: u32 = 1 << 14;

const SCORED: u8 = 1;
const FAILED: u8 = 2;
const SIGNATURE_BYTES: usize = 64;

/// The terms on which a job's buyer supplies its rewards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuyerRewards {
    /// The Ed25519 public key that signs the rewards.
    pub key: [u8; 32],
    /// The longest total time for which the machines wait for rewards in one segment, in seconds. The
    /// segment in which it is reached is the job's last.
    pub wait_s: u32,
}

/// The completions of one prompt, with its place in the training.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SampledGroup {
    pub step: u32,
    /// The prompt's position in the batch.
    pub position: u32,
    /// The prompt's index in the dataset.
    pub example: u32,
    /// The token ids of each completion.
    pub completions: Vec<Vec<u32>>,
}

/// The contents of a valid entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RewardAnswer {
    /// Each completion's reward, in millionths.
    Scored(Vec<i64>),
    /// A reward has failed on the buyer's computer.
    Failed,
    /// The time limit has passed without an answer.
    Unanswered,
}

impl BuyerRewards {
    #[must_use]
    pub const fn wait_ms(&self) -> u32 {
        self.wait_s.saturating_mul(1_000)
    }

    /// Reads the entry for a job's group. Returns `None` if it is malformed, or if the buyer has not
    /// signed it for exactly these completions.
    #[must_use]
    pub fn open(&self, job: &[u8; 20], group: &SampledGroup, entry: &[u8]) -> Option<RewardAnswer> {
        if entry.len() != entry_bytes(group.completions.len()) {
            return None;
        }
        if is_unanswered(entry) {
            return Some(RewardAnswer::Unanswered);
        }
        let (body, signature) = entry.split_at(entry.len() - SIGNATURE_BYTES);
        let (&status, words) = body.split_first()?;
        let rewards_e6: Vec<i64> =
            words.as_chunks().0.iter().map(|word| i32::from_le_bytes(*word).into()).collect();
        let is_in_range = rewards_e6.iter().all(|of| of.abs() <= i64::from(REWARD_MAX) * 1_000_000);
        let answer = match status {
            SCORED if is_in_range => RewardAnswer::Scored(rewards_e6),
            FAILED => RewardAnswer::Failed,
            _ => return None,
        };
        is_signed(&self.key, &group.statement(job, body), signature).then_some(answer)
    }
}

impl SampledGroup {
    /// Returns the hash that identifies the group within its job.
    #[must_use]
    pub fn digest(&self) -> Hash {
        let mut hasher = Sha256::with_prefix(b"MatrixAI/PoT/group/v1");
        let mut write = |word: u32| hasher.update(&word.to_le_bytes());
        [self.step, self.position, self.example].into_iter().for_each(&mut write);
        for ids in &self.completions {
            write(ids.len() as u32);
            ids.iter().copied().for_each(&mut write);
        }
        hasher.finish()
    }

    /// Returns whether a model with this spec could have sampled these completions.
    #[must_use]
    pub fn suits(&self, spec: &LanguageSpec) -> bool {
        spec.options.objective.groups().is_some_and(|settings| {
            let is_possible = |ids: &Vec<u32>| {
                (1..=settings.max_tokens as usize).contains(&ids.len())
                    && ids.iter().all(|id| *id < spec.decoder.vocabulary)
            };
            self.completions.len() == settings.group as usize
                && self.completions.iter().all(is_possible)
        })
    }

    /// Builds the entry with each completion's reward in millionths, or that of a failed reward.
    #[must_use]
    pub fn signed_entry(
        &self,
        job: &[u8; 20],
        rewards_e6: Option<&[i64]>,
        sign: impl FnOnce(&Hash) -> [u8; 64],
    ) -> Vec<u8> {
        let mut entry = vec![if rewards_e6.is_some() { SCORED } else { FAILED }];
        entry.extend(rewards_e6.into_iter().flatten().flat_map(|of| (*of as i32).to_le_bytes()));
        entry.resize(entry_bytes(self.completions.len()) - SIGNATURE_BYTES, 0);
        let signature = sign(&self.statement(job, &entry));
        entry.extend(signature);
        entry
    }

    fn statement(&self, job: &[u8; 20], body: &[u8]) -> Hash {
        sha256(&[b"MatrixAI/PoT/rewards/v1", job, &self.digest(), body])
    }
}

/// Returns whether an entry says that no answer has arrived.
#[must_use]
pub fn is_unanswered(entry: &[u8]) -> bool {
    entry.iter().all(|byte| *byte == 0)
}

const fn entry_bytes(completions: usize) -> usize {
    1 + 4 * completions + SIGNATURE_BYTES
}

impl LanguageSpec {
    /// Returns the size of a group's entry, or 0 unless the buyer supplies the rewards.
    #[must_use]
    pub fn reward_entry_bytes(&self) -> usize {
        let settings = self.options.buyer_rewards.and(self.options.objective.groups());
        settings.map_or(0, |settings| entry_bytes(settings.group as usize))
    }

    pub(super) fn validate_buyer_rewards(&self) -> Result<(), SpecError> {
        let Some(terms) = self.options.buyer_rewards else { return Ok(()) };
        let Some(settings) = self.options.objective.groups() else {
            return Err(SpecError::Misfit("only GRPO has rewards"));
        };
        require(
            self.patience == 0,
            "machines do not evaluate checkpoints with the buyer's rewards, so patience must be 0",
        )?;
        check("the time limit for rewards in seconds", terms.wait_s, 1, REWARD_WAIT_S_MAX)?;
        check("group times max_tokens", settings.group * settings.max_tokens, 1, SAMPLED_TOKENS_MAX)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use ring::signature::{Ed25519KeyPair, KeyPair as _};

    #[test]
    fn an_entry_holds_only_for_its_job_its_place_its_completions_and_its_signer() {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
        let terms = BuyerRewards { key: pair.public_key().as_ref().try_into().unwrap(), wait_s: 1 };
        let (job, completions) = ([1; 20], vec![vec![4, 5], vec![6]]);
        let group = SampledGroup { step: 1, position: 2, example: 3, completions };
        let signed = |rewards_e6: Option<&[i64]>| {
            group.signed_entry(&job, rewards_e6, |of| pair.sign(of).as_ref().try_into().unwrap())
        };
        let entry = signed(Some(&[-1_000_000_000, 9]));
        let open = |entry: &[u8]| terms.open(&job, &group, entry);
        assert_eq!(open(&entry), Some(RewardAnswer::Scored(vec![-1_000_000_000, 9])));
        assert_eq!(open(&signed(None)), Some(RewardAnswer::Failed));
        assert_eq!(open(&vec![0; entry.len()]), Some(RewardAnswer::Unanswered));
        assert_eq!([open(&[]), open(&signed(Some(&[1_000_000_001, 0])))], [None, None]);
        for index in 0..entry.len() {
            let mut changed = entry.clone();
            changed[index] ^= 3;
            assert_eq!(open(&changed), None, "byte {index}");
        }
        for other in [
            SampledGroup { step: 0, ..group.clone() },
            SampledGroup { position: 0, ..group.clone() },
            SampledGroup { example: 0, ..group.clone() },
            SampledGroup { completions: vec![vec![4], vec![5, 6]], ..group.clone() },
        ] {
            assert_eq!(terms.open(&job, &other, &entry), None, "{other:?}");
        }
        assert_eq!(terms.open(&[2; 20], &group, &entry), None);
        assert_eq!(BuyerRewards { key: [9; 32], ..terms }.open(&job, &group, &entry), None);
    }
}
