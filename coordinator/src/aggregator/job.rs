//! The task of one job. It follows the ledger, admits the members' streams, and passes their
//! reports to the scheduler.
//!
//! Each epoch starts at the last verified checkpoint and has three phases. The task *gathers* the
//! members, *restores* the later steps from the member that is furthest ahead, and then *trains*.

use super::{
    connection::{Attachment, Connection, Control, Report, superseded},
    gradient::{CodedGradient, GradientContext, coded_bytes},
    progress::{ProgressLog, StepFigures},
    retained::{RetainedSteps, SummedStep},
    rewards::RewardRelay,
    storage::SpillFile,
};
use futures::future::{BoxFuture, OptionFuture};
use matrixai_gradients::dealing::{BatchProfile, Dealer};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, Attach, GroupRewards, StepSignature, TrainingProgress},
};
use matrixai_protocol::{
    Hash,
    blocks::is_signed,
    steps::{ShareRecord, StepRecord, UNVERIFIED_SEGMENTS_MAX, statement},
};
use matrixai_state::{
    ids::{JobId, MachineId},
    steps::StepJob,
};
use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::spawn_blocking,
    time::{Instant, MissedTickBehavior, interval, sleep},
};
use tonic::Status;

/// The interval at which deadlines are checked and deals are revised if no message arrives.
const TICK: Duration = Duration::from_millis(50);
/// The time for which a new epoch waits for the other members after the first has attached.
const GATHER_MS: f64 = 5_000.0;
/// A member that restores steps is given up once it is this far behind a rate of 1 Mbit/s.
const RESTORE_LAG_MS: f64 = 5_000.0;
const RESTORE_BYTES_PER_MS: f64 = 125.0;
/// The pause before a step is computed again because its total could not be stored.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of reports that wait for the task. Further streams are not read meanwhile.
const REPORTS_MAX: usize = 256;
/// The maximum number of the buyer's calls that wait for a group. Further ones get none.
const POLLS_MAX: usize = 8;

/// A request to a job's task.
pub(super) enum Request {
    Attach(Box<Attachment>),
    Progress(oneshot::Sender<TrainingProgress>),
    /// The buyer's rewards for its previous group, and the channel for its next one.
    Rewards(Option<GroupRewards>, oneshot::Sender<v1::SampledGroup>),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    /// The epoch waits for its members. The deadline is set when the first one attaches.
    Gathering {
        until_ms: Option<f64>,
    },
    Restoring {
        source: MachineId,
        until_ms: f64,
    },
    Training,
}

/// A member's open stream. Dropping the link ends the stream.
struct Link {
    id: u64,
    attach: Attach,
    control: watch::Sender<Control>,
}

/// The state of one epoch. Dropping it ends all streams.
struct Epoch {
    id: JobId,
    signer: Arc<Signer>,
    job: StepJob,
    context: Arc<GradientContext>,
    origin: Instant,
    phase: Phase,
    /// The members that were asked to restore steps. Each is asked only once.
    asked: Vec<MachineId>,
    dealer: Dealer,
    links: BTreeMap<MachineId, Link>,
    links_opened: u64,
    reports: mpsc::Sender<(u64, Report)>,
    steps: watch::Sender<RetainedSteps>,
    /// The file for the totals of the current segment.
    spill: Arc<SpillFile>,
    /// The accepted shares of the current step with the streams that sent them, and its figures so far.
    shares: Vec<(ShareRecord, (CodedGradient, u64))>,
    figures: StepFigures,
    /// The time at which the previous step was published, or the epoch's first step was dealt.
    began_ms: Option<f64>,
    /// The summation of the current step, which yields `None` if it fails.
    summing: Option<BoxFuture<'static, Option<SummedStep>>>,
    progress: ProgressLog,
    rewards: RewardRelay,
    /// The buyer's calls that wait for a group.
    polls: Vec<oneshot::Sender<v1::SampledGroup>>,
}

/// Aggregates a job until its view becomes `None`.
pub(super) async fn run(
    (id, signer): (JobId, Arc<Signer>),
    context: Arc<GradientContext>,
    mut views: watch::Receiver<Option<(u64, StepJob)>>,
    mut requests: mpsc::Receiver<Request>,
) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let Some((_, job)) = views.borrow_and_update().clone() else { return };
        let (sender, mut reports) = mpsc::channel(REPORTS_MAX);
        let mut epoch = Epoch::new((id, Arc::clone(&signer)), job, Arc::clone(&context), sender);
        loop {
            tokio::select! {
                // A member is authenticated against the newest view, so views take precedence.
                biased;
                changed = views.changed() => {
                    let view = changed.ok().and_then(|()| views.borrow_and_update().clone());
                    if !view.is_some_and(|(_, job)| epoch.follow(job)) {
                        break;
                    }
                }
                Some(summed) = OptionFuture::from(epoch.summing.as_mut()) => epoch.summed(summed),
                Some(request) = requests.recv() => match request {
                    Request::Attach(attachment) => epoch.attach(*attachment),
                    // The caller may have given up.
                    Request::Progress(reply) => drop(reply.send(epoch.report_progress())),
                    Request::Rewards(rewards, reply) => epoch.exchange_rewards(rewards, reply),
                },
                Some((link, report)) = reports.recv() => epoch.receive(link, report),
                _ = ticks.tick() => {}
            }
            // Waiting reports are handled first, so that a delay here makes no member look late.
            for _ in 0..reports.len() {
                let Ok((link, report)) = reports.try_recv() else { break };
                epoch.receive(link, report);
            }
            epoch.advance();
        }
        free(epoch.steps.send_replace(RetainedSteps::default()));
        if views.has_changed().is_err() {
            return;
        }
    }
}

impl Epoch {
    fn new(
        (id, signer): (JobId, Arc<Signer>),
        job: StepJob,
        context: Arc<GradientContext>,
        reports: mpsc::Sender<(u64, Report)>,
    ) -> Self {
        let (tokens_max, mean_tokens, ops) = job.spec.language().map_or((1, 1, 1), |language| {
            (
                language.work_of(language.sequence),
                language.mean_work().max(1),
                // Until a member has been timed, int8 is not assumed to be faster than f32.
                language.as_in_f32(language.example_ops().into()),
            )
        });
        let (batch, ops_per_token) = (job.spec.batch, ops as f64 / f64::from(mean_tokens));
        let mut epoch = Self {
            id,
            signer,
            origin: Instant::now(),
            phase: Phase::Gathering { until_ms: None },
            asked: Vec::new(),
            dealer: Dealer::new(BatchProfile { batch, tokens_max, mean_tokens, ops_per_token }),
            links: BTreeMap::new(),
            links_opened: 0,
            reports,
            steps: watch::Sender::new(RetainedSteps::starting_at(
                job.spec.steps_before(job.verified),
            )),
            spill: context.storage.spill_file(),
            shares: Vec::new(),
            figures: StepFigures::default(),
            began_ms: None,
            summing: None,
            progress: ProgressLog::default(),
            rewards: RewardRelay::new(id, job.spec.language()),
            polls: Vec::new(),
            job,
            context,
        };
        epoch.admit_members();
        epoch
    }

    fn now_ms(&self) -> f64 {
        self.origin.elapsed().as_secs_f64() * 1e3
    }

    /// Returns the first step that is not complete.
    fn step(&self) -> u32 {
        self.steps.borrow().end()
    }

    /// Returns the first step that may not be computed until the ledger verifies more.
    fn limit(&self) -> u32 {
        let (spec, verified) = (&self.job.spec, self.job.verified);
        let unverified = spec.steps_before(verified.saturating_add(UNVERIFIED_SEGMENTS_MAX));
        unverified.min(spec.steps()).min(self.rewards.limit())
    }

    /// Returns the relay of the buyer's rewards, with its clock up to date.
    fn rewards(&mut self) -> &mut RewardRelay {
        self.rewards.tick(self.now_ms() as u64);
        &mut self.rewards
    }

    fn exchange_rewards(
        &mut self,
        rewards: Option<GroupRewards>,
        reply: oneshot::Sender<v1::SampledGroup>,
    ) {
        if let Some(rewards) = rewards {
            self.rewards().deliver(rewards);
        }
        self.polls.retain(|poll| !poll.is_closed());
        self.polls.extend((self.polls.len() < POLLS_MAX).then_some(reply));
    }

    /// Sends the members their rewards, and the buyer its next group.
    fn relay_rewards(&mut self) {
        for (machine, rewards) in self.rewards().take_answers() {
            if let Some(link) = self.links.get(&machine) {
                link.control.send_modify(|control| control.rewards = Some(rewards));
            }
        }
        if let Some(group) = self.rewards.next_group() {
            // The caller may have given up.
            self.polls.drain(..).for_each(|poll| drop(poll.send(group.clone().into())));
        }
    }

    /// Whether the job's objective is DPO or GRPO.
    fn has_tallies(&self) -> bool {
        self.job.spec.language().is_some_and(|language| !language.options.objective.is_sft())
    }

    fn holds_lease(&self, machine: MachineId, attempt: u32) -> bool {
        self.job.members.iter().any(|member| (member.machine, member.attempt) == (machine, attempt))
    }

    fn admit_members(&mut self) {
        for member in &self.job.members {
            self.dealer.admit(member.machine.0, member.speed, member.computes);
        }
    }

    /// Adopts a newer state of the job. Returns false if the epoch's steps cannot be continued.
    fn follow(&mut self, job: StepJob) -> bool {
        if job.epoch != self.job.epoch || job.spec.steps_before(job.verified) > self.step() {
            return false;
        }
        let previous = mem::replace(&mut self.job, job);
        for member in &previous.members {
            if !self.holds_lease(member.machine, member.attempt) {
                self.close(member.machine, Status::permission_denied("the lease has ended"));
                self.dealer.admit(member.machine.0, member.speed, false);
            }
        }
        self.admit_members();
        if self.job.verified != previous.verified {
            let mut removed = Vec::new();
            self.steps
                .send_modify(|steps| removed = steps.prune(&self.job.spec, self.job.verified));
            free(removed);
        }
        true
    }

    fn attach(&mut self, attachment: Attachment) {
        let (machine, attach) = (attachment.machine, attachment.attach.clone());
        if !self.holds_lease(machine, attach.attempt) {
            return attachment.refuse(superseded());
        }
        self.close(machine, Status::aborted("the machine has opened another stream"));
        let is_following = self.phase == Phase::Training;
        let is_ahead = !is_following && attach.next_step > self.step();
        if !is_ahead && !self.can_continue(&attach) {
            return attachment.report_divergence();
        }
        let now_ms = self.now_ms();
        if let Phase::Gathering { until_ms } = &mut self.phase {
            until_ms.get_or_insert(now_ms + GATHER_MS);
        }
        self.links_opened += 1;
        let control = watch::Sender::new(Control { is_following, ..Control::default() });
        tokio::spawn(attachment.serve(Connection {
            id: self.links_opened,
            context: Arc::clone(&self.context),
            control: control.subscribe(),
            steps: self.steps.subscribe(),
            reports: self.reports.clone(),
        }));
        self.links.insert(machine, Link { id: self.links_opened, attach, control });
    }

    fn can_continue(&self, attach: &Attach) -> bool {
        self.steps.borrow().continue_from(attach.next_step, &attach.previous_record)
    }

    /// Ends a member's stream, if it has one.
    fn close(&mut self, machine: MachineId, status: Status) {
        let Some(link) = self.links.remove(&machine) else { return };
        link.control.send_modify(|control| control.end = Some(status));
        self.dealer.disconnect(machine.0);
        self.rewards().withdraw(machine);
        if matches!(self.phase, Phase::Restoring { source, .. } if source == machine) {
            self.phase = Phase::Gathering { until_ms: Some(0.0) };
        }
    }

    fn receive(&mut self, link: u64, report: Report) {
        let Some((&machine, _)) = self.links.iter().find(|(_, open)| open.id == link) else {
            return;
        };
        let now_ms = self.now_ms();
        match report {
            Report::Ready(report) => self.dealer.ready(machine.0, report, now_ms),
            Report::Started(it) => {
                self.dealer.started(machine.0, it.generation, it.example, it.last, now_ms);
            }
            Report::Block(generation) => self.dealer.block_received(machine.0, generation, now_ms),
            Report::Share { generation, record, sum, samples } => {
                let examples = if self.has_tallies() { record.examples.len() as u64 } else { 0 };
                if record.tally.examples != examples
                    || examples == 0 && record.tally != Default::default()
                {
                    self.close(
                        machine,
                        Status::invalid_argument("the share's tally does not suit the job"),
                    );
                } else if !self.rewards.admits(&record) {
                    self.close(
                        machine,
                        Status::invalid_argument("the share lacks the buyer's rewards"),
                    );
                } else if self.dealer.offer(machine.0, generation, &record.examples, now_ms) {
                    self.progress.record_samples(samples);
                    self.accept(record, sum, link);
                }
            }
            // Other members may have completed the step meanwhile.
            Report::Sampled(group) if group.step != self.step() || self.summing.is_some() => {}
            Report::Sampled(group) => {
                let StepJob { spec, members, .. } = &self.job;
                let is_possible = group.position < spec.batch
                    && spec.language().is_some_and(|language| group.suits(language))
                    && members.iter().any(|member| member.machine == machine && member.computes);
                if !(is_possible && self.rewards().request(machine, group)) {
                    self.close(
                        machine,
                        Status::invalid_argument("the group does not suit the step"),
                    );
                }
            }
            // Only the member that is being asked for steps can send these two reports.
            Report::Restoring(bytes) => {
                if let Phase::Restoring { until_ms, .. } = &mut self.phase {
                    let earned_ms = bytes as f64 / RESTORE_BYTES_PER_MS;
                    *until_ms = (*until_ms + earned_ms).min(now_ms + RESTORE_LAG_MS);
                }
            }
            Report::Restored(summed) => {
                let is_asked =
                    matches!(self.phase, Phase::Restoring { source, .. } if source == machine);
                if !is_asked || summed.record.step != self.step() {
                    self.close(machine, Status::invalid_argument("the step was not asked for"));
                } else if self.job.is_signed && !self.is_signed(&summed) {
                    self.close(
                        machine,
                        Status::invalid_argument("no aggregator has signed the step"),
                    );
                } else {
                    self.publish(summed);
                }
            }
            Report::Closed => self.close(machine, superseded()),
        }
    }

    /// Moves on to the next phase when it is due, and sends the deals that have changed.
    fn advance(&mut self) {
        let now_ms = self.now_ms();
        match self.phase {
            Phase::Gathering { until_ms: Some(until_ms) } => {
                if now_ms >= until_ms || self.links.len() == self.job.members.len() {
                    self.restore_or_train();
                }
            }
            Phase::Restoring { source, until_ms } => {
                let has_more = |link: &Link| link.attach.next_step > self.step();
                if !self.links.get(&source).is_some_and(has_more) {
                    self.restore_or_train();
                } else if now_ms >= until_ms || self.step() >= self.limit() {
                    self.close(source, Status::aborted("the machine's steps were not restored"));
                    self.restore_or_train();
                }
            }
            Phase::Gathering { until_ms: None } | Phase::Training => {}
        }
        if self.phase == Phase::Training {
            self.relay_rewards();
            self.dealer.set_limit(self.limit());
            for deal in self.dealer.poll(now_ms) {
                self.began_ms.get_or_insert(now_ms);
                if let Some(link) = self.links.get(&MachineId(deal.machine)) {
                    link.control.send_modify(|control| control.deal = Some(deal));
                }
            }
        }
    }

    /// Asks the member that is furthest ahead for its steps, or starts training if none is left.
    fn restore_or_train(&mut self) {
        let (step, now_ms) = (self.step(), self.now_ms());
        let can_restore = |(machine, link): &(&MachineId, &Link)| {
            link.attach.next_step > step && step < self.limit() && !self.asked.contains(machine)
        };
        let sources = self.links.iter().filter(can_restore);
        if let Some((&source, link)) = sources.max_by_key(|(_, link)| link.attach.next_step) {
            link.control.send_modify(|control| control.restore = Some(step));
            self.asked.push(source);
            self.phase = Phase::Restoring { source, until_ms: now_ms + RESTORE_LAG_MS };
            return;
        }
        tracing::info!(job = %self.id, epoch = self.job.epoch, step, "aggregating a training job");
        self.phase = Phase::Training;
        let differing = self.links.iter().filter(|(_, link)| !self.can_continue(&link.attach));
        // These members have been told that they are attached, so they learn of their divergence
        // when they attach again.
        for machine in differing.map(|(machine, _)| *machine).collect::<Vec<_>>() {
            self.close(machine, Status::aborted("the machine's steps differ: attach again"));
        }
        for link in self.links.values() {
            link.control.send_replace(Control { is_following: true, ..Control::default() });
        }
        self.dealer.begin(step, now_ms);
    }

    /// Keeps an accepted share, and starts the summation if it is the step's last.
    fn accept(&mut self, record: ShareRecord, sum: CodedGradient, link: u64) {
        let dealt = self.dealer.tokens_of(&record.examples);
        let tokens = if self.has_tallies() { record.tally.work.min(dealt) } else { dealt };
        // A machine's figures use the unit of its speed, in which examples are dealt.
        self.progress.record_share(MachineId(record.machine), record.examples.len(), dealt);
        self.figures.tokens += tokens;
        self.figures.share_bytes += coded_bytes(&sum);
        self.shares.push((record, (sum, link)));
        if !self.dealer.is_covered() {
            return;
        }
        let (shares, (sums, senders)): (Vec<_>, (Vec<_>, Vec<_>)) =
            mem::take(&mut self.shares).into_iter().unzip();
        let (job, step, waited_ms) = (self.id, self.step(), self.rewards().waited_ms());
        let (context, spill) = (Arc::clone(&self.context), Arc::clone(&self.spill));
        self.summing = Some(Box::pin(async move {
            if context.is_encrypted {
                // The hashes of the shares determine their total, whose own hash only the members know.
                return Some(SummedStep {
                    record: StepRecord { step, shares, total: Hash::default(), waited_ms },
                    total: sums.concat(),
                    signature: None,
                    senders,
                });
            }
            match context.sum(&sums, &spill).await {
                Ok((total, hash)) => Some(SummedStep {
                    record: StepRecord { step, shares, total: hash, waited_ms },
                    total,
                    signature: None,
                    senders: Vec::new(),
                }),
                Err(error) => {
                    tracing::warn!(%job, step, %error, "could not sum a step, so it is repeated");
                    sleep(RETRY_DELAY).await;
                    None
                }
            }
        }));
    }

    fn summed(&mut self, summed: Option<SummedStep>) {
        let now_ms = self.now_ms();
        if let Some(mut summed) = summed {
            let signature = self.signer.sign_raw(&self.statement(&summed.record)).into();
            summed.signature = Some(StepSignature { node: self.job.aggregator, signature });
            self.figures.ms = now_ms - self.began_ms.replace(now_ms).unwrap_or(now_ms);
            self.context.metrics.aggregated_steps.inc();
            self.publish(summed);
        }
        (self.summing, self.figures) = (None, StepFigures::default());
        self.dealer.begin(self.step(), now_ms);
    }

    /// Returns the hash that is signed for the next step.
    fn statement(&self, next: &StepRecord) -> Hash {
        let records = self.steps.borrow().segment_hash(&self.job.spec, next);
        statement(&self.job.cluster_id, &self.id.0, self.job.epoch, &records)
    }

    /// Returns whether a coordinator has signed a restored step as the successor of the retained ones.
    fn is_signed(&self, restored: &SummedStep) -> bool {
        let Some(StepSignature { node, signature }) = &restored.signature else { return false };
        let key = self.job.signers.iter().find(|(signer, _)| signer == node).map(|(_, key)| key);
        key.is_some_and(|key| is_signed(key, &self.statement(&restored.record), signature))
    }

    /// Makes a completed step available to all streams, and moves the one before it to disk.
    fn publish(&mut self, summed: SummedStep) {
        let (step, loss) = (summed.record.step, summed.record.loss());
        let (total_bytes, tally) =
            (coded_bytes(&summed.total), self.has_tallies().then(|| summed.record.tally()));
        self.progress.record_step(StepFigures { loss, tally, total_bytes, ..self.figures });
        let ends_segment = (step + 1).is_multiple_of(self.job.spec.steps_per_round);
        self.rewards().complete(&summed.record, ends_segment);
        self.steps.send_modify(|steps| steps.push(summed));
        let previous = step.checked_sub(1).and_then(|step| self.steps.borrow().get(step));
        if let Some(previous) = previous {
            tokio::spawn(evict(previous, Arc::clone(&self.context), Arc::clone(&self.spill)));
        }
        if step.is_multiple_of(self.job.spec.steps_per_round) {
            self.spill = self.context.storage.spill_file();
        }
    }

    fn report_progress(&self) -> TrainingProgress {
        let members = self.job.members.iter().map(|member| member.machine);
        self.progress.report((self.step(), self.job.spec.steps()), members, |machine| {
            (self.links.contains_key(&machine), self.dealer.tokens_per_s(machine.0).unwrap_or(0.0))
        })
    }
}

/// Drops steps on a blocking thread, because closing an unlinked file takes as long as deleting it.
fn free(steps: impl Send + 'static) {
    spawn_blocking(move || drop(steps));
}

/// Moves a total to a file. If the disk is full, the total stays in memory and counts against the
/// job's budget until its segment is no longer needed.
async fn evict(summed: Arc<SummedStep>, context: Arc<GradientContext>, spill: Arc<SpillFile>) {
    for block in &summed.total {
        let (block, spill) = (Arc::clone(block), Arc::clone(&spill));
        if let Err(error) = context.blocking(move |_| spill.evict(&block)).await {
            tracing::debug!(%error, "could not move a step's total to disk");
            return;
        }
    }
}
