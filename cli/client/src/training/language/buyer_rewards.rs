//! Applies rewards on this computer for a job that runs on other machines (protocol.md §2.13).

use super::{preparation::LanguageJob, rewards, steps::SEGMENT_STEPS, summary::line};
use crate::{
    Client, Error, Result, ask, duration,
    format::short_id,
    rpc::is_denied,
    training::{InputReader, RentalOptions},
};
use matrixai_language::tokens::{RewardData, TokenDataset};
use matrixai_proto::{
    envelope::{READ, Signer},
    v1::{self, command::Kind},
};
use matrixai_protocol::{
    language::{BuyerRewards, GroupSettings, LanguageSpec, REWARD_WAIT_S_MAX, SampledGroup},
    sha256,
    spec::{Model, TrainingSpec},
};
use matrixai_rewards::Rewards;
use prost::Message as _;
use std::{convert::Infallible, sync::Arc, thread, time::Duration};
use tokio::sync::oneshot;

/// The default time limit for the rewards of one segment is this many times the trial's estimate, and
/// at least `WAIT_S_MIN` seconds.
const WAIT_FACTOR: f64 = 4.0;
const WAIT_S_MIN: u32 = 600;
/// The assumed time in seconds for a group to reach the buyer, and its rewards to return.
const ROUND_TRIP_S: f64 = 0.02;
/// The pause after a call that has returned no group.
const PAUSE: Duration = Duration::from_millis(50);
/// The number of consecutive failed groups after which the job is cancelled.
const FAILURES_MAX: u32 = 32;

/// The rewards of a job, with the prompts and the token texts that they need.
#[derive(Debug, Clone)]
pub struct RewardScorer {
    data: Arc<RewardData>,
    language: LanguageSpec,
    settings: GroupSettings,
}

/// A fact that [`RewardScorer::serve`] reports to the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScoringEvent {
    /// A reward has failed for this reason, after a group for which it worked or as the first.
    Failed(String),
    /// The job has been cancelled, because this many consecutive groups have failed.
    Cancelled(u32),
}

impl LanguageJob {
    /// Prepares a job whose rewards include a command or a Python function for a cluster, and returns the
    /// scorer that must run for as long as the job does. All its rewards then run on this computer, and
    /// `buyer` signs them. `wait_s` limits the wait for them in one segment. Any other job is unchanged.
    ///
    /// # Errors
    /// Fails if such a job is encrypted or stops early by its validation reward.
    pub fn keep_rewards_here(
        &mut self,
        buyer: &Signer,
        wait_s: Option<u32>,
        options: &RentalOptions,
    ) -> Result<Option<RewardScorer>> {
        let data = self.tokens.reward_data().filter(|data| data.rewards().is_native()).cloned();
        let Some((data, settings)) = data.zip(self.language().options.objective.groups()) else {
            return Ok(None);
        };
        if !options.trust.is_empty() {
            return Err(Error::usage(
                "an encrypted job cannot have rewards that run on your computer, because the \
                 coordinators would see its completions: use --here, a built-in or WebAssembly \
                 reward, or a job without --trust",
            ));
        }
        if self.language().patience > 0 {
            return Err(Error::usage(
                "--patience needs a held-out reward, which other machines do not measure with rewards \
                 that run on your computer: omit it, or train with --here",
            ));
        }
        let segment_s = f64::from(SEGMENT_STEPS) * self.step_scoring_s();
        let wait_s = wait_s
            .unwrap_or(((WAIT_FACTOR * segment_s) as u32).clamp(WAIT_S_MIN, REWARD_WAIT_S_MAX));
        let tokens = self.tokens.clone().with_reward_data(data.with_rewards(Rewards::of_buyer()));
        self.tokens = tokens.expect("the records are unchanged");
        let (bytes, terms) =
            (self.tokens.to_bytes(), BuyerRewards { key: buyer.public_key(), wait_s });
        for spec in std::iter::once(&mut self.spec).chain(&mut self.step_spec) {
            (spec.dataset, spec.dataset_bytes) = (sha256(&[&bytes]), bytes.len() as u64);
            if let Model::Language(language) = &mut spec.model {
                language.options.buyer_rewards = Some(terms);
            }
        }
        self.expected_fuel = 0;
        let limit = duration::format_approx(wait_s.into());
        self.summary.extend([
            line("Scoring", "the rewards run on this computer, so this command must keep running;"),
            line("", &format!("waiting is paid, and the job ends if it exceeds {limit} between two checkpoints")),
            line("", "the machines measure no held-out reward"),
        ]);
        if segment_s > f64::from(wait_s) {
            let text =
                "the rewards are too slow for that limit: raise --reward-wait, or lower --batch";
            self.summary.push(line("Warning", text));
        }
        Ok(Some(RewardScorer { data: Arc::new(data), language: self.language().clone(), settings }))
    }

    /// Returns the expected time in seconds for which a step waits for the buyer's rewards.
    pub(super) fn waiting_s(&self) -> f64 {
        self.language().options.buyer_rewards.map_or(0.0, |_| self.step_scoring_s())
    }

    fn step_scoring_s(&self) -> f64 {
        f64::from(self.spec.batch) * (self.scoring_s + ROUND_TRIP_S)
    }
}

impl RewardScorer {
    /// Creates the scorer of a job that was submitted earlier, from the values of `--reward` and the job's
    /// own dataset.
    ///
    /// # Errors
    /// Fails if the job's rewards are not those of this key, or if a reward cannot be loaded.
    pub async fn of_job(
        (client, buyer): (&Client, &Signer),
        job: &v1::Job,
        options: &[String],
        reader: &InputReader,
    ) -> Result<Self> {
        let spec = job.spec.clone().and_then(|spec| TrainingSpec::try_from(spec).ok());
        let refusal = |reason| Error::usage(format!("job {} {reason}", short_id(&job.id)));
        let without = || refusal("has no rewards that run on its buyer's computer");
        let spec = spec.filter(|spec| spec.validate().is_ok()).ok_or_else(without)?;
        let language = spec.language().ok_or_else(without)?.clone();
        let terms = language.options.buyer_rewards.zip(language.options.objective.groups());
        let (terms, settings) = terms.ok_or_else(without)?;
        if terms.key != buyer.public_key() {
            return Err(refusal("accepts rewards only from the key that submitted it"));
        }
        let tokens = TokenDataset::parse(&client.download(&spec.dataset).await?, &language);
        let tokens = tokens.map_err(|error| Error::local("read the job's dataset", error))?;
        let data = tokens.reward_data().ok_or_else(without)?;
        Ok(Self {
            data: Arc::new(data.with_rewards(rewards::load(options, reader)?)),
            language,
            settings,
        })
    }

    /// Scores the job's groups until the future is dropped, through outages of any length.
    ///
    /// # Errors
    /// Fails if the cluster no longer accepts the key.
    pub async fn serve(
        &self,
        (client, buyer): (&Client, &Signer),
        id: &[u8],
        mut report: impl FnMut(ScoringEvent),
    ) -> Result<Infallible> {
        let job: [u8; 20] = id.try_into().map_err(|_| Error::usage("a job's id has 20 bytes"))?;
        let (mut rewards, mut failures) = (None::<v1::GroupRewards>, 0);
        loop {
            let group = match exchange((client, buyer), id, rewards.clone()).await {
                Ok(group) => group.map(SampledGroup::from),
                Err(error) if is_denied(&error) => return Err(error),
                Err(_) => None,
            };
            // The previous rewards are sent again if the call has failed or the aggregator has changed.
            let is_answered =
                |of: &SampledGroup| rewards.as_ref().is_some_and(|last| last.group == of.digest());
            let Some(group) = group.filter(|group| !is_answered(group)) else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            // A group that no honest machine sends is answered too, because waiting costs money.
            let is_possible =
                group.suits(&self.language) && (group.example as usize) < self.data.records();
            let scores = if is_possible { Some(self.score(&group).await) } else { None };
            match &scores {
                Some(Err(reason)) => {
                    failures += 1;
                    if failures == 1 {
                        report(ScoringEvent::Failed(reason.clone()));
                    }
                    let cancel = Kind::CancelJob(v1::CancelJob { job: id.to_vec() });
                    // The refusal of a job that is already ending needs no remedy.
                    if failures == FAILURES_MAX && client.submit_one(buyer, cancel).await.is_ok() {
                        report(ScoringEvent::Cancelled(failures));
                    }
                }
                Some(Ok(_)) => failures = 0,
                None => {}
            }
            let rewards_e6 = scores.and_then(std::result::Result::ok);
            let entry =
                group.signed_entry(&job, rewards_e6.as_deref(), |hash| buyer.sign_raw(hash));
            rewards = Some(v1::GroupRewards { group: group.digest().into(), entry });
        }
    }

    /// Applies the rewards on a thread that a process need not wait for when the job has ended.
    async fn score(&self, group: &SampledGroup) -> std::result::Result<Vec<i64>, String> {
        let texts: Vec<_> = group.completions.iter().map(|ids| self.data.text(ids)).collect();
        let (data, settings, place) =
            (Arc::clone(&self.data), self.settings, (group.example as usize, group.digest()));
        let (sender, scores) = oneshot::channel();
        thread::spawn(move || {
            let scores = data.score(place, &texts, settings, &mut || true);
            drop(data);
            sender.send(scores).ok();
        });
        let scores = scores.await.map_err(|error| error.to_string())?;
        scores.map_err(|error| error.to_string())?.rewards_e6
    }
}

async fn exchange(
    (client, buyer): (&Client, &Signer),
    id: &[u8],
    rewards: Option<v1::GroupRewards>,
) -> Result<Option<v1::SampledGroup>> {
    let payload = v1::ReadClaim { subject: id.to_vec(), job: Vec::new() }.encode_to_vec();
    let claim = Some(client.seal(buyer, READ, payload).await?);
    let request = v1::ExchangeRewardsRequest { job: id.to_vec(), claim, rewards };
    Ok(ask!(client, jobs_client::JobsClient.exchange_rewards, request)?.group)
}
