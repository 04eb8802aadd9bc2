//! Relays the members' groups to the job's buyer and its signed rewards back, and measures the time in
//! which the job waits for them (protocol.md §2.13).

use matrixai_proto::v1;
use matrixai_protocol::{
    Hash,
    language::{BuyerRewards, LanguageSpec, RewardAnswer, SampledGroup, is_unanswered},
    steps::{ShareRecord, StepRecord},
};
use matrixai_state::ids::{JobId, MachineId};
use std::collections::BTreeMap;

/// The state of one epoch's rewards. A job without the buyer's rewards never has a request.
#[derive(Debug)]
pub(super) struct RewardRelay {
    job: JobId,
    terms: Option<BuyerRewards>,
    entry_bytes: usize,
    /// The newest request of each member that waits, oldest first, with the digest of its group.
    requests: Vec<(MachineId, Hash, SampledGroup)>,
    /// The group that each member has sent for each position of the current step.
    digests: BTreeMap<(MachineId, u32), Hash>,
    /// The buyer's first entry for each group of the current step.
    entries: BTreeMap<Hash, Vec<u8>>,
    /// The time of waiting in the current step up to `clock_ms`, and in the segment's earlier steps.
    step_ms: u64,
    earlier_ms: u64,
    clock_ms: u64,
    /// The first step after the segment in which the time limit was reached.
    end: Option<u32>,
}

impl RewardRelay {
    pub(super) fn new(job: JobId, language: Option<&LanguageSpec>) -> Self {
        Self {
            job,
            terms: language.and_then(|language| language.options.buyer_rewards),
            entry_bytes: language.map_or(0, LanguageSpec::reward_entry_bytes),
            requests: Vec::new(),
            digests: BTreeMap::new(),
            entries: BTreeMap::new(),
            step_ms: 0,
            earlier_ms: 0,
            clock_ms: 0,
            end: None,
        }
    }

    /// Advances the clock, which must precede every change of the requests.
    pub(super) fn tick(&mut self, now_ms: u64) {
        let passed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.clock_ms, now_ms));
        if self.next_group().is_some() {
            self.step_ms += passed_ms;
        }
    }

    /// Records a member's request in the current step. Returns false if the job has no such rewards, or
    /// if the member has sent other completions for the same position. That bounds the buyer's work.
    pub(super) fn request(&mut self, machine: MachineId, group: SampledGroup) -> bool {
        let digest = group.digest();
        if self.terms.is_none()
            || *self.digests.entry((machine, group.position)).or_insert(digest) != digest
        {
            return false;
        }
        self.withdraw(machine);
        self.requests.push((machine, digest, group));
        true
    }

    pub(super) fn withdraw(&mut self, machine: MachineId) {
        self.requests.retain(|(of, ..)| *of != machine);
    }

    /// Returns the oldest group that waits for the buyer.
    pub(super) fn next_group(&self) -> Option<&SampledGroup> {
        let mut open = self.requests.iter().filter(|(_, of, _)| !self.entries.contains_key(of));
        open.next().filter(|_| !self.has_expired()).map(|(.., group)| group)
    }

    /// Keeps the buyer's entry if a member waits for it and its signature is valid.
    pub(super) fn deliver(&mut self, v1::GroupRewards { group, entry }: v1::GroupRewards) {
        let request = self.requests.iter().find(|(_, digest, _)| digest[..] == group[..]);
        if let Some((terms, (_, digest, group))) = self.terms.zip(request)
            && terms
                .open(&self.job.0, group, &entry)
                .is_some_and(|of| of != RewardAnswer::Unanswered)
        {
            self.entries.entry(*digest).or_insert(entry);
        }
    }

    /// Removes the requests that have an answer, and returns these answers.
    pub(super) fn take_answers(&mut self) -> Vec<(MachineId, v1::GroupRewards)> {
        let unanswered = self.has_expired().then(|| vec![0; self.entry_bytes]);
        let mut answers = Vec::new();
        self.requests.retain(|(machine, digest, _)| {
            let Some(entry) = self.entries.get(digest).or(unanswered.as_ref()) else { return true };
            answers.push((
                *machine,
                v1::GroupRewards { group: digest.to_vec(), entry: entry.clone() },
            ));
            false
        });
        answers
    }

    /// Returns whether a share has one entry for each example, and leaves a group unanswered only after
    /// the time limit. Verifiers cannot check the latter.
    pub(super) fn admits(&self, share: &ShareRecord) -> bool {
        share.rewards.len() == share.examples.len() * self.entry_bytes
            && (self.has_expired()
                || !share.rewards.chunks(self.entry_bytes.max(1)).any(is_unanswered))
    }

    /// Returns the time of waiting in the current step, in ms.
    pub(super) fn waited_ms(&self) -> u32 {
        u32::try_from(self.step_ms).unwrap_or(u32::MAX)
    }

    /// Moves on from a step that has been summed or restored.
    pub(super) fn complete(&mut self, record: &StepRecord, ends_segment: bool) {
        (self.requests, self.digests, self.entries) = Default::default();
        (self.step_ms, self.earlier_ms) = (0, self.earlier_ms + u64::from(record.waited_ms));
        if ends_segment {
            self.end = self.end.or(self.has_expired().then_some(record.step + 1));
            self.earlier_ms = 0;
        }
    }

    /// Returns the first step that must not be computed, because the ledger will end the job before it.
    pub(super) fn limit(&self) -> u32 {
        self.end.unwrap_or(u32::MAX)
    }

    fn has_expired(&self) -> bool {
        self.terms.is_some_and(|terms| self.earlier_ms + self.step_ms >= u64::from(terms.wait_ms()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_proto::envelope::Signer;

    const JOB: JobId = JobId([1; 20]);
    const MEMBERS: [MachineId; 2] = [MachineId([2; 20]), MachineId([3; 20])];
    const ENTRY_BYTES: usize = 73;

    fn relay() -> RewardRelay {
        let key = Signer::from_seed([7; 32]).unwrap().public_key();
        let terms = Some(BuyerRewards { key, wait_s: 1 });
        RewardRelay { terms, entry_bytes: ENTRY_BYTES, ..RewardRelay::new(JOB, None) }
    }

    fn group(position: u32, token: u32) -> SampledGroup {
        SampledGroup { step: 0, position, example: 0, completions: vec![vec![token]; 2] }
    }

    fn signed(group: &SampledGroup, seed: u8, reward_e6: i64) -> v1::GroupRewards {
        let sign = |hash: &Hash| Signer::from_seed([seed; 32]).unwrap().sign_raw(hash);
        let entry = group.signed_entry(&JOB.0, Some(&[reward_e6, 0]), sign);
        v1::GroupRewards { group: group.digest().to_vec(), entry }
    }

    fn step(step: u32, waited_ms: u32) -> StepRecord {
        StepRecord { step, shares: Vec::new(), total: [0; 32], waited_ms }
    }

    #[test]
    fn every_member_gets_the_buyers_first_valid_entry_and_cannot_change_its_completions() {
        let (mut relay, asked) = (relay(), group(0, 5));
        assert!(relay.request(MEMBERS[0], asked.clone()));
        for (seed, reward_e6) in [(8, 1), (7, 2), (7, 3)] {
            relay.deliver(signed(&asked, seed, reward_e6));
        }
        assert!(relay.request(MEMBERS[1], asked.clone()) && relay.next_group().is_none());
        assert_eq!(relay.take_answers(), MEMBERS.map(|of| (of, signed(&asked, 7, 2))));
        assert!(!relay.request(MEMBERS[0], group(0, 6)));
        assert!(!RewardRelay::new(JOB, None).request(MEMBERS[0], asked));
    }

    #[test]
    fn only_waiting_counts_towards_the_limit_which_makes_its_segment_the_last() {
        let (mut relay, rewards) = (relay(), vec![0; ENTRY_BYTES]);
        let (machine, examples, tally) = (MEMBERS[0].0, vec![0], Default::default());
        let unanswered =
            ShareRecord { machine, examples, loss: 0, sum: [0; 32], seal: [0; 32], tally, rewards };
        relay.complete(&step(0, 999), true);
        relay.complete(&step(1, 600), false);
        relay.tick(50_000);
        relay.request(MEMBERS[0], group(0, 5));
        relay.request(MEMBERS[1], group(1, 5));
        relay.tick(50_399);
        assert!(relay.take_answers().is_empty() && !relay.admits(&unanswered));
        relay.tick(50_400);
        let answers = relay.take_answers();
        assert!(answers.len() == 2 && answers.iter().all(|(_, of)| of.entry == unanswered.rewards));
        assert!(relay.admits(&unanswered) && relay.waited_ms() == 400);
        assert!(!relay.admits(&ShareRecord { rewards: Vec::new(), ..unanswered }));
        relay.complete(&step(2, 400), false);
        assert_eq!(relay.limit(), u32::MAX);
        relay.complete(&step(3, 0), true);
        assert_eq!(relay.limit(), 4);
    }
}
