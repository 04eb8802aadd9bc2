//! A deterministic discrete-event simulation of a step-synchronous job. It drives the real
//! [`Dealer`] with members that follow `gradients.proto`, over links with a bandwidth and a delay.

use matrixai_gradients::dealing::{BatchProfile, Deal, Dealer, ReadyReport};
use matrixai_protocol::{philox::Draw, steps::CHECK_INTERVAL};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The number of parts in which a gradient is transferred.
const PARTS: u32 = 128;
/// The interval of the aggregator's timer.
const TICK_MS: f64 = 50.0;
/// The fraction of an example's time before its backward pass yields the first block.
const FORWARD: f64 = 0.4;

/// A machine and its link.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Host {
    /// The real speed, and the speed that the benchmark reported, in Gflop/s.
    pub(crate) gflops: f64,
    pub(crate) rated_gflops: f64,
    pub(crate) up_mbit: f64,
    pub(crate) down_mbit: f64,
    /// The one-way delay.
    pub(crate) delay_ms: f64,
}

/// A change that happens to a machine.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Fault {
    /// The machine stops, and its stream stays open.
    Freeze,
    /// The machine stops, and its stream ends.
    Disconnect,
    /// The machine's speed is multiplied by this factor.
    Speed(f64),
}

/// The cost of examples in GRPO, where a group is always sampled, but trained on only if its rewards
/// differ. Nobody knows that before the example has been computed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sampling {
    /// The fraction of an example's declared work that goes into sampling.
    pub(crate) work: f64,
    /// The probability that an example ends after its sampling.
    pub(crate) skip_probability: f64,
}

impl Sampling {
    /// Supervised training, in which every example takes its declared work.
    pub(crate) const NONE: Self = Self { work: 0.0, skip_probability: 0.0 };
}

#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    pub(crate) hosts: Vec<Host>,
    pub(crate) steps: u32,
    pub(crate) batch: u32,
    /// The smallest and the largest number of tokens in an example.
    pub(crate) tokens: (u32, u32),
    pub(crate) ops_per_token: f64,
    /// The operations that each machine needs to apply a total.
    pub(crate) update_ops: f64,
    /// The coded sizes of a share and of a total.
    pub(crate) share_mbit: f64,
    pub(crate) total_mbit: f64,
    /// The aggregator's bandwidth in each direction, which all members share.
    pub(crate) aggregator_mbit: f64,
    /// The aggregator's time to add one share to the total.
    pub(crate) sum_ms: f64,
    /// The largest relative deviation of an example's time from its mean.
    pub(crate) jitter: f64,
    pub(crate) sampling: Sampling,
    /// Whether one step in each segment is recomputed, divided among the machines by their work.
    pub(crate) checks: bool,
    /// The time, the machine and the kind of each fault.
    pub(crate) faults: Vec<(f64, usize, Fault)>,
}

/// The course of one step.
#[derive(Debug, Clone)]
pub(crate) struct StepTrace {
    pub(crate) ms: f64,
    /// The accepted tokens of each machine.
    pub(crate) tokens: Vec<u64>,
    /// The work that the step's examples really take, in tokens.
    pub(crate) work_tokens: f64,
    /// The number of accepted shares, and of started examples including the discarded ones.
    pub(crate) shares: usize,
    pub(crate) starts: u32,
    /// The dealer's estimate of each machine's speed at the end of the step.
    pub(crate) tokens_per_s: Vec<Option<f64>>,
    /// The checks that all machines still have to compute at the end of the step, in tokens.
    pub(crate) backlog_tokens: f64,
}

#[derive(Debug)]
enum Event {
    Tick,
    Summed,
    Fault(Fault),
    /// The next part of a total leaves the aggregator.
    Download,
    /// The next part of a share of this generation leaves the member.
    Upload(u32, u32),
    /// The member has received and applied a total.
    Applied,
    Dealt(Deal),
    /// The member has finished an example of this generation.
    Computed(u32),
    Ready(ReadyReport),
    Started(u32, u32, bool),
    Block(u32),
    Share(u32, Vec<u32>),
}

#[derive(Debug, Default)]
struct Worker {
    is_stopped: bool,
    /// The step for which the worker has the weights, and the received parts of that step's total.
    step: u32,
    parts: u32,
    is_downloading: bool,
    deal: Option<Deal>,
    generation: u32,
    started: BTreeSet<u32>,
    sum: Vec<u32>,
    is_busy: bool,
    /// The earliest time at which the share that is being sent can be complete.
    computed_ms: f64,
    backlog_tokens: f64,
    /// The time up to which idle time has been spent on the backlog.
    accounted_ms: f64,
}

#[derive(Debug)]
struct Simulation {
    scenario: Scenario,
    dealer: Dealer,
    workers: Vec<Worker>,
    batches: Vec<Vec<u32>>,
    rng: Draw,
    now_ms: f64,
    /// The pending events and their machines, by the bits of their non-negative time.
    events: BTreeMap<u64, VecDeque<(usize, Event)>>,
    /// The times until which the aggregator's link is busy in each direction.
    ingress_ms: f64,
    egress_ms: f64,
    began_ms: f64,
    shares: Vec<(usize, Vec<u32>)>,
    starts: u32,
    trace: Vec<StepTrace>,
}

/// Returns a uniform random number in a range.
pub(crate) fn uniform(rng: &mut Draw, low: f64, high: f64) -> f64 {
    low + (high - low) * f64::from(rng.next_u32()) / f64::from(u32::MAX)
}

/// Runs a scenario. It panics if a step does not contain every example exactly once, or stalls.
pub(crate) fn run(scenario: &Scenario) -> Vec<StepTrace> {
    let (mut rng, (low, high)) = (Draw::new(&[7; 32], 0), scenario.tokens);
    let mut length = || low + rng.below((high - low + 1).into()) as u32;
    let batches = (0..scenario.steps + 2).map(|_| (0..scenario.batch).map(|_| length()).collect());
    let mut simulation = Simulation {
        batches: batches.collect(),
        dealer: Dealer::new(BatchProfile {
            batch: scenario.batch,
            tokens_max: high,
            mean_tokens: low.midpoint(high),
            ops_per_token: scenario.ops_per_token,
        }),
        workers: scenario.hosts.iter().map(|_| Worker::default()).collect(),
        scenario: scenario.clone(),
        rng,
        now_ms: 0.0,
        events: BTreeMap::new(),
        ingress_ms: 0.0,
        egress_ms: 0.0,
        began_ms: 0.0,
        shares: Vec::new(),
        starts: 0,
        trace: Vec::new(),
    };
    simulation.dealer.set_limit(scenario.steps);
    for (index, host) in scenario.hosts.iter().enumerate() {
        simulation.dealer.admit([index as u8; 20], (host.rated_gflops * 1e9) as u64, true);
        simulation.report_ready(index);
    }
    for &(at_ms, index, fault) in &scenario.faults {
        simulation.schedule(at_ms, index, Event::Fault(fault));
    }
    simulation.schedule(0.0, 0, Event::Tick);
    while simulation.trace.len() < scenario.steps as usize {
        simulation.advance();
        assert!(simulation.now_ms - simulation.began_ms < 1e8, "the step has stalled");
    }
    simulation.trace
}

impl Simulation {
    fn schedule(&mut self, at_ms: f64, index: usize, event: Event) {
        self.events.entry(at_ms.to_bits()).or_default().push_back((index, event));
    }

    /// Sends a small message in either direction.
    fn send(&mut self, index: usize, event: Event) {
        self.schedule(self.now_ms + self.scenario.hosts[index].delay_ms, index, event);
    }

    fn ms_per_token(&self, index: usize) -> f64 {
        self.scenario.ops_per_token / self.scenario.hosts[index].gflops / 1e6
    }

    /// Returns the work of an example's sampling and of its training, in tokens. It is the same on
    /// every machine.
    fn work_of(&self, step: u32, example: u32) -> (f64, f64) {
        let Sampling { work, skip_probability } = self.scenario.sampling;
        let tokens = f64::from(self.batches[step as usize][example as usize]);
        let rng = &mut Draw::new(&[8; 32], step * self.scenario.batch + example);
        let is_skipped = uniform(rng, 0.0, 1.0) < skip_probability;
        (work * tokens, if is_skipped { 0.0 } else { (1.0 - work) * tokens })
    }

    fn advance(&mut self) {
        let (bits, events) = self.events.pop_first().expect("the timer is always pending");
        self.now_ms = f64::from_bits(bits);
        for (index, event) in events {
            let (machine, now_ms) = ([index as u8; 20], self.now_ms);
            match event {
                Event::Tick => {
                    let interval_ms = TICK_MS.max((now_ms - self.began_ms) / 200.0);
                    self.schedule(now_ms + interval_ms, 0, Event::Tick);
                }
                Event::Summed => self.publish(),
                Event::Fault(Fault::Speed(factor)) => self.scenario.hosts[index].gflops *= factor,
                Event::Fault(Fault::Freeze) => self.workers[index].is_stopped = true,
                Event::Fault(Fault::Disconnect) => {
                    self.workers[index].is_stopped = true;
                    self.dealer.disconnect(machine);
                }
                _ if self.workers[index].is_stopped => continue,
                Event::Ready(report) => self.dealer.ready(machine, report, now_ms),
                Event::Started(generation, example, last) => {
                    self.dealer.started(machine, generation, example, last, now_ms);
                }
                Event::Block(generation) => {
                    self.dealer.block_received(machine, generation, now_ms);
                    continue;
                }
                Event::Share(generation, examples) => self.offer(index, generation, examples),
                event => {
                    self.work(index, event);
                    continue;
                }
            }
            for deal in self.dealer.poll(now_ms) {
                self.send(deal.machine[0].into(), Event::Dealt(deal));
            }
        }
    }

    fn offer(&mut self, index: usize, generation: u32, examples: Vec<u32>) {
        if self.dealer.offer([index as u8; 20], generation, &examples, self.now_ms) {
            self.shares.push((index, examples));
            if self.dealer.is_covered() {
                let sum_ms = self.scenario.sum_ms * self.shares.len() as f64;
                self.schedule(self.now_ms + sum_ms, 0, Event::Summed);
            }
        }
    }

    fn publish(&mut self) {
        let (mut tokens, mut examples) = (vec![0; self.workers.len()], Vec::new());
        let shares = self.shares.len();
        for (index, share) in self.shares.drain(..) {
            tokens[index] += self.dealer.tokens_of(&share);
            examples.extend(share);
        }
        examples.sort_unstable();
        assert_eq!(examples, Vec::from_iter(0..self.scenario.batch));
        let step = self.trace.len() as u32 + 1;
        for (index, tokens) in tokens.iter().enumerate() {
            self.work_on_backlog(index);
            if self.scenario.checks && step.is_multiple_of(CHECK_INTERVAL) {
                self.workers[index].backlog_tokens += *tokens as f64;
            }
            if !std::mem::replace(&mut self.workers[index].is_downloading, true) {
                self.schedule(self.now_ms, index, Event::Download);
            }
        }
        let work = examples.iter().map(|example| self.work_of(step - 1, *example));
        let speed = |index: usize| self.dealer.tokens_per_s([index as u8; 20]);
        self.trace.push(StepTrace {
            ms: self.now_ms - self.began_ms,
            tokens,
            work_tokens: work.map(|(sampled, trained)| sampled + trained).sum(),
            shares,
            starts: self.starts,
            tokens_per_s: (0..self.workers.len()).map(speed).collect(),
            backlog_tokens: self.workers.iter().map(|worker| worker.backlog_tokens).sum(),
        });
        self.starts = 0;
        self.began_ms = self.now_ms;
        self.dealer.begin(step, self.now_ms);
    }

    fn work_on_backlog(&mut self, index: usize) {
        let (ms_per_token, worker) = (self.ms_per_token(index), &mut self.workers[index]);
        if !worker.is_busy || self.now_ms > worker.computed_ms {
            let idle_ms = (self.now_ms - worker.accounted_ms.max(worker.computed_ms)).max(0.0);
            worker.backlog_tokens = (worker.backlog_tokens - idle_ms / ms_per_token).max(0.0);
        }
        worker.accounted_ms = self.now_ms;
    }

    fn report_ready(&mut self, index: usize) {
        let Worker { step, backlog_tokens, .. } = self.workers[index];
        let [tokens, next_tokens] = [step, step + 1].map(|at| self.batches[at as usize].clone());
        let backlog_tokens = backlog_tokens as u64;
        self.send(index, Event::Ready(ReadyReport { step, tokens, next_tokens, backlog_tokens }));
    }

    /// Handles an event that happens on a member.
    fn work(&mut self, index: usize, event: Event) {
        self.work_on_backlog(index);
        let worker = &mut self.workers[index];
        match event {
            Event::Download => return self.download(index),
            Event::Upload(generation, part) if generation == worker.generation => {
                self.upload(index, part);
            }
            Event::Applied => {
                worker.step += 1;
                worker.is_downloading = (worker.step as usize) < self.trace.len();
                (worker.generation, worker.is_busy) = (0, false);
                if worker.is_downloading {
                    self.schedule(self.now_ms, index, Event::Download);
                }
                self.report_ready(index);
            }
            Event::Dealt(deal) => worker.deal = Some(deal),
            Event::Computed(generation) if generation == worker.generation => {
                worker.is_busy = false;
            }
            _ => return,
        }
        self.compute(index);
    }

    fn download(&mut self, index: usize) {
        let (scenario, host) = (&self.scenario, self.scenario.hosts[index]);
        let part_ms = |mbit: f64| 1e3 * scenario.total_mbit / f64::from(PARTS) / mbit;
        self.egress_ms = self.egress_ms.max(self.now_ms) + part_ms(scenario.aggregator_mbit);
        let done_ms = self.egress_ms.max(self.now_ms + part_ms(host.down_mbit));
        let applied_ms = done_ms + host.delay_ms + scenario.update_ops / host.gflops / 1e6;
        let worker = &mut self.workers[index];
        worker.parts = (worker.parts + 1) % PARTS;
        if worker.parts > 0 {
            self.schedule(done_ms, index, Event::Download);
        } else {
            self.schedule(applied_ms, index, Event::Applied);
        }
    }

    fn upload(&mut self, index: usize, part: u32) {
        let (scenario, host) = (&self.scenario, self.scenario.hosts[index]);
        let part_ms = |mbit: f64| 1e3 * scenario.share_mbit / f64::from(PARTS) / mbit;
        let Worker { generation, computed_ms, .. } = self.workers[index];
        if part == PARTS {
            let examples = std::mem::take(&mut self.workers[index].sum);
            self.workers[index].is_busy = false;
            return self.send(index, Event::Share(generation, examples));
        }
        self.ingress_ms = self.ingress_ms.max(self.now_ms) + part_ms(scenario.aggregator_mbit);
        let sent_ms = self.ingress_ms.max(self.now_ms + part_ms(host.up_mbit));
        // The backward pass yields the remaining parts at an even rate.
        let next_ms = self.now_ms + (computed_ms - self.now_ms) / f64::from(PARTS - part);
        self.schedule(sent_ms + host.delay_ms, index, Event::Block(generation));
        self.schedule(sent_ms.max(next_ms), index, Event::Upload(generation, part + 1));
    }

    /// Starts the member's next example or sends its sum, unless it is busy.
    fn compute(&mut self, index: usize) {
        let (ms_per_token, now_ms) = (self.ms_per_token(index), self.now_ms);
        let worker = &mut self.workers[index];
        let Some(deal) = worker.deal.as_ref().filter(|deal| deal.step == worker.step) else {
            return;
        };
        let generation = deal.generation;
        if worker.generation != generation {
            (worker.generation, worker.is_busy, worker.computed_ms) = (generation, false, now_ms);
            worker.started.clear();
            worker.sum.clear();
        }
        if worker.is_busy {
            return;
        }
        let mut left = deal.examples.iter().filter(|example| !worker.started.contains(example));
        let (next, last) = (left.next().copied(), left.next().is_none());
        worker.is_busy = next.is_some() || !worker.sum.is_empty();
        let Some(example) = next else {
            if worker.is_busy {
                self.schedule(now_ms, index, Event::Upload(generation, 0));
            }
            return;
        };
        let (sampled, trained) = self.work_of(self.workers[index].step, example);
        let (jitter, worker) = (self.scenario.jitter, &mut self.workers[index]);
        let ms_per_token = ms_per_token * uniform(&mut self.rng, 1.0 - jitter, 1.0 + jitter);
        let ms = (sampled + trained) * ms_per_token;
        self.starts += 1;
        worker.started.insert(example);
        worker.sum.push(example);
        worker.computed_ms = now_ms + ms;
        self.send(index, Event::Started(generation, example, last));
        if last {
            let first_block_ms = (sampled + FORWARD * trained) * ms_per_token;
            self.schedule(now_ms + first_block_ms, index, Event::Upload(generation, 0));
        } else {
            self.schedule(now_ms + ms, index, Event::Computed(generation));
        }
    }
}
