//! The scheduler of step-synchronous training, which divides each batch among the members so that
//! the step ends as early as possible (`gradients.proto` describes the messages).
//!
//! A [`Dealer`] performs no I/O and reads no clock. Its caller reports events with a time in
//! milliseconds, and calls [`Dealer::poll`] after them and on a timer to collect the deals. The
//! division never affects the weights, so a wrong prediction or a false hint costs only time.
//!
//! | module | responsibility |
//! |---|---|
//! | `timing` | measures a member's speed and its fixed delays |
//! | `member` | tracks a member's work, and predicts when it will end |
//! | `recovery` | finds the examples that no working member holds |
//! | `planning` | deals those examples, and reserves time for checks |
//! | `balance` | minimises the makespan, as a purely numeric problem |

mod balance;
mod member;
mod planning;
mod recovery;
mod timing;

use matrixai_protocol::steps::SHARES_PER_STEP_MAX;
use member::{Hints, Member};

/// The time for which the first deal waits for the other members after one is ready.
const START_WAIT_MS: f64 = 3_000.0;

/// The id of a machine.
type Id = [u8; 20];

/// The properties of a job's batches.
#[derive(Debug, Clone, Copy)]
pub struct BatchProfile {
    /// The number of examples in a step.
    pub batch: u32,
    /// The largest possible number of tokens in an example.
    pub tokens_max: u32,
    /// The number of tokens that is assumed for an example if no member has given a valid count.
    pub mean_tokens: u32,
    /// The floating-point operations needed to train on one token.
    pub ops_per_token: f64,
}

/// A member's report that it has the weights for a step. None of its numbers is trusted.
#[derive(Debug, Clone, Default)]
pub struct ReadyReport {
    /// The step for which the member has the weights.
    pub step: u32,
    /// The number of tokens in each example of this step.
    pub tokens: Vec<u32>,
    /// The number of tokens in each example of the next step.
    pub next_tokens: Vec<u32>,
    /// The member's outstanding checks and evaluations, as a number of training tokens.
    pub backlog_tokens: u64,
}

/// The examples that a member is to compute next. A deal replaces the member's previous one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deal {
    /// The member's machine.
    pub machine: Id,
    /// The step whose batch contains the examples.
    pub step: u32,
    /// A number that changes when the member has to discard its unsent sum. It is never 0, and a
    /// member never has the same one in two steps.
    pub generation: u32,
    /// The positions of the examples in the batch, in the order of computation.
    pub examples: Vec<u32>,
}

/// The scheduler of one job. Events for a machine that is not a member are ignored.
#[derive(Debug)]
pub struct Dealer {
    profile: BatchProfile,
    members: Vec<Member>,
    step: u32,
    /// The first step that may not be dealt yet.
    limit: u32,
    /// The number of tokens in each example of the step. It is empty until the step is dealt.
    tokens: Vec<u32>,
    /// Whether each example of the step is in an accepted share.
    covered: Vec<bool>,
    /// The duration that was predicted when the step was dealt.
    planned_ms: f64,
    /// The earliest time of the next search for a better division.
    next_search_ms: f64,
    /// The time until which the first deal waits for other members, once one is ready.
    wait_until_ms: Option<f64>,
}

impl Dealer {
    /// Creates a scheduler that deals nothing until [`Dealer::set_limit`] allows it.
    #[must_use]
    pub fn new(profile: BatchProfile) -> Self {
        Self {
            profile,
            members: Vec::new(),
            step: 0,
            limit: 0,
            tokens: Vec::new(),
            covered: vec![false; profile.batch as usize],
            planned_ms: 0.0,
            next_search_ms: 0.0,
            wait_until_ms: None,
        }
    }

    /// Adds a member with its `fgemm` speed in operations per second, or updates it. A member that
    /// does not compute, or that has left the job, is dealt nothing.
    pub fn admit(&mut self, machine: Id, speed: u64, computes: bool) {
        let rated_ms_per_token = 1e3 * self.profile.ops_per_token.max(1.0) / speed.max(1) as f64;
        if self.member(machine).is_none() {
            self.members.push(Member::new(machine, rated_ms_per_token, self.step));
        }
        if let Some(member) = self.member(machine).filter(|member| member.computes != computes) {
            member.computes = computes;
            member.discard_work();
        }
    }

    /// Records that a member's stream has ended or was replaced. Its examples are dealt again, and
    /// it gets no others until it reports that it is ready.
    pub fn disconnect(&mut self, machine: Id) {
        let step = self.step;
        if let Some(member) = self.member(machine) {
            member.disconnect(step);
        }
    }

    /// Makes `step` the current step. The caller has just published the previous step's total.
    pub fn begin(&mut self, step: u32, now_ms: f64) {
        for member in &mut self.members {
            member.record_unfinished(now_ms);
            member.begin(step, now_ms);
        }
        (self.step, self.next_search_ms) = (step, now_ms);
        self.tokens.clear();
        self.covered.fill(false);
    }

    /// Allows the steps before `limit` to be dealt. Time for checks is reserved so that they can be
    /// finished before that step.
    pub fn set_limit(&mut self, limit: u32) {
        self.limit = limit;
    }

    /// Records that a member has the weights for a step.
    pub fn ready(&mut self, machine: Id, report: ReadyReport, now_ms: f64) {
        let (profile, step, limit) = (self.profile, self.step, self.limit);
        let Some(member) = self.member(machine) else { return };
        let validated = |tokens: Vec<u32>| {
            let is_valid = tokens.len() == profile.batch as usize
                && tokens.iter().all(|count| (1..=profile.tokens_max).contains(count));
            is_valid.then_some(tokens)
        };
        let tokens = [report.tokens, report.next_tokens].map(validated);
        member.set_ready(
            Hints { step: report.step, tokens },
            report.backlog_tokens,
            step..limit,
            now_ms,
        );
        if member.computes {
            self.wait_until_ms.get_or_insert(now_ms + START_WAIT_MS);
        }
    }

    /// Records that a member has started an example, which completes a share if `last` is set.
    pub fn started(&mut self, machine: Id, generation: u32, example: u32, last: bool, now_ms: f64) {
        let Some(&tokens) = self.tokens.get(example as usize) else { return };
        if let Some(member) = self.working_member(machine, generation) {
            member.start(example, tokens, last, now_ms);
        }
    }

    /// Records that a block of a member's share has arrived.
    pub fn block_received(&mut self, machine: Id, generation: u32, now_ms: f64) {
        if let Some(member) = self.working_member(machine, generation) {
            member.record_block(now_ms);
        }
    }

    /// Offers a complete share with distinct examples, and returns whether it is accepted. A share
    /// is refused if it is outdated, overlaps an accepted one or has examples that were not dealt
    /// to the member.
    pub fn offer(&mut self, machine: Id, generation: u32, examples: &[u32], now_ms: f64) -> bool {
        let is_open = |example: &u32| self.covered.get(*example as usize) == Some(&false);
        let are_open = !examples.is_empty() && examples.iter().all(is_open);
        let step = self.step;
        let Some(member) = self.working_member(machine, generation) else { return false };
        let were_dealt = examples.iter().all(|example| member.work.dealt.contains(example));
        if !were_dealt || member.shares >= SHARES_PER_STEP_MAX {
            member.penalise(step);
            member.discard_work();
            return false;
        }
        member.record_share(examples.len(), now_ms);
        if !are_open || member.work.is_probe {
            member.discard_work();
            return false;
        }
        member.accept(examples, step, now_ms);
        examples.iter().for_each(|example| self.covered[*example as usize] = true);
        true
    }

    /// Brings the division up to date, and returns the deals that have changed.
    pub fn poll(&mut self, now_ms: f64) -> Vec<Deal> {
        if self.step >= self.limit {
            return Vec::new();
        }
        if !self.tokens.is_empty() {
            self.update_priors();
            let orphans = self.recover(now_ms);
            self.rebalance(&orphans, now_ms);
        } else if self.can_start(now_ms) {
            self.wait_until_ms = Some(now_ms);
            self.tokens = self.agreed_tokens();
            self.update_priors();
            self.deal_step(now_ms);
        }
        let step = self.step;
        self.members.iter_mut().filter_map(|member| member.take_deal(step)).collect()
    }

    /// Returns whether the accepted shares contain every example of the step.
    #[must_use]
    pub fn is_covered(&self) -> bool {
        !self.covered.contains(&false)
    }

    /// Returns the number of tokens in some examples of the step, according to the members.
    #[must_use]
    pub fn tokens_of(&self, examples: &[u32]) -> u64 {
        let counts = examples.iter().filter_map(|example| self.tokens.get(*example as usize));
        counts.map(|count| u64::from(*count)).sum()
    }

    /// Returns a member's recent speed while it computes, or `None` if it has not been measured.
    #[must_use]
    pub fn tokens_per_s(&self, machine: Id) -> Option<f64> {
        let member = self.members.iter().find(|member| member.machine == machine)?;
        member.timing.measured_ms_per_token().map(|ms| 1e3 / ms)
    }

    fn member(&mut self, machine: Id) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.machine == machine)
    }

    /// Returns the member if the generation is its current one. Even an outdated message shows that
    /// the member is alive.
    fn working_member(&mut self, machine: Id, generation: u32) -> Option<&mut Member> {
        let member = self.member(machine)?;
        member.is_suspect = false;
        (member.generation == generation).then_some(member)
    }

    fn can_start(&self, now_ms: f64) -> bool {
        let computing = || self.members.iter().filter(|member| member.computes);
        let is_usable = |member: &Member| member.is_usable(self.step);
        computing().any(is_usable)
            && (self.wait_until_ms.is_some_and(|until| now_ms >= until)
                || computing().all(is_usable))
    }

    /// Returns the token counts that most members have reported for the step.
    fn agreed_tokens(&self) -> Vec<u32> {
        let hints: Vec<_> =
            self.members.iter().filter_map(|member| member.tokens_of(self.step)).collect();
        let mut best = (0, None);
        for hint in &hints {
            let votes = hints.iter().filter(|other| *other == hint).count();
            if votes > best.0 {
                best = (votes, Some(*hint));
            }
            if 2 * votes >= hints.len() {
                break;
            }
        }
        let assumed = || vec![self.profile.mean_tokens.max(1); self.covered.len()];
        best.1.map_or_else(assumed, <[u32]>::to_vec)
    }

    /// Predicts the timing of members that have not been measured from those that have.
    fn update_priors(&mut self) {
        let prior = timing::Prior::of(self.members.iter().map(|member| &member.timing));
        self.members.iter_mut().for_each(|member| member.timing.prior = prior);
    }
}
