//! A buyer that signs the rewards of GRPO, and never gives a group the same ones twice.

use matrixai_kernels::{Stopped, Throttle};
use matrixai_language::objective::BuyerRewardSource;
use matrixai_proto::envelope::Signer;
use matrixai_protocol::language::{BuyerRewards, RewardAnswer, SampledGroup};
use std::sync::Mutex;

#[derive(Debug)]
pub(super) struct FickleBuyer {
    job: [u8; 20],
    /// The number of answers so far, and the entries that have not been taken.
    answers: Mutex<(i64, Vec<u8>)>,
}

fn signer() -> Signer {
    Signer::from_seed([7; 32]).unwrap()
}

impl FickleBuyer {
    pub(super) fn new(job: [u8; 20]) -> Self {
        Self { job, answers: Mutex::default() }
    }

    pub(super) fn terms() -> BuyerRewards {
        BuyerRewards { key: signer().public_key(), wait_s: 1 }
    }

    pub(super) fn take_entries(&self) -> Vec<u8> {
        std::mem::take(&mut self.answers.lock().unwrap().1)
    }
}

impl BuyerRewardSource for FickleBuyer {
    /// The rewards fail for every fifth group.
    fn answer(&self, group: SampledGroup, _: &mut dyn Throttle) -> Result<RewardAnswer, Stopped> {
        let (count, entries) = &mut *self.answers.lock().unwrap();
        *count += 1;
        let rewards_e6: Vec<i64> =
            (0..group.completions.len() as i64).map(|of| of * *count).collect();
        let rewards_e6 = (*count % 5 > 0).then_some(&rewards_e6[..]);
        let entry = group.signed_entry(&self.job, rewards_e6, |hash| signer().sign_raw(hash));
        entries.extend(&entry);
        Self::terms().open(&self.job, &group, &entry).ok_or(Stopped)
    }
}
