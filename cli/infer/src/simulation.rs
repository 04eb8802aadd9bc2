//! Runs the decisions of `routing` and `budget` against simulated machines, a simulated ledger and a
//! simulated clock, with seeded faults.
#![allow(clippy::unwrap_used)]

mod spending;

use crate::{
    budget,
    pipeline::{Sequence, StageMachine},
    routing::{RouterSettings, Routing, RoutingAction, RoutingEvent},
};
use matrixai_answers::{ModelShape, PinnedModel, evidence::EvidenceWriter, hashes::sealed_leaf};
use matrixai_client::Error;
use matrixai_proto::v1;
use matrixai_protocol::{
    language::{BaseModel, ModelFile},
    philox::Draw,
    verification::AnswerCommitment,
};
use matrixai_server::RemoteEvent;
use matrixai_texts::scratch;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::sync::mpsc;

const STEP: Duration = Duration::from_millis(100);
const CLUSTER: [u8; 32] = [9; 32];
const SETTINGS: RouterSettings = RouterSettings {
    batch: 4,
    replicas_min: 0,
    replicas_max: 3,
    idle: Duration::from_secs(60),
    share_e6: 50_000,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Dies,
    Hangs,
    ForgesReceipts,
}

/// A machine that gives each of its sequences one token in a step. Token i of an answer is `seed + i`.
struct Machine {
    loaded_at: Option<Duration>,
    /// The input of each open sequence, and its tokens so far.
    open: BTreeMap<u64, (v1::SequenceInput, Vec<u32>)>,
    fault: Option<Fault>,
}

struct Client {
    expected: Vec<u32>,
    received: Vec<u32>,
    events: mpsc::UnboundedReceiver<RemoteEvent>,
    /// Whether the answer is complete or has failed, and the time at which it did so.
    end: Option<(bool, Duration)>,
}

struct World {
    routing: Routing,
    model: Arc<PinnedModel>,
    key: Ed25519KeyPair,
    now: Duration,
    machines: BTreeMap<[u8; 20], Machine>,
    rented: u32,
    /// The error with which the market answers, if it has no machine to give.
    shortage: Option<Error>,
    clients: Vec<Client>,
    samples: usize,
}

impl World {
    fn new(settings: RouterSettings) -> Self {
        let decoder = scratch::decoder(Default::default(), 1_000, 300, 1_024).unwrap();
        let file = ModelFile { name: "file".to_owned(), sha256: [1; 32], bytes: 1 };
        let (weights, texts) = (
            Some((&BaseModel { hub: None, files: vec![file.clone()] }).into()),
            Some((&file).into()),
        );
        let model = Some(v1::InferenceModel {
            weights,
            texts,
            context: 1_024,
            ..ModelShape::Decoder(decoder).to_wire()
        });
        let model = Arc::new(
            PinnedModel::of(&v1::InferenceBundle { model, ..Default::default() }).unwrap(),
        );
        Self {
            routing: Routing::new(
                (Arc::clone(&model), CLUSTER),
                vec![model.all_layers()],
                (settings, 0),
                &[2; 32],
            ),
            model,
            key: Ed25519KeyPair::from_seed_unchecked(&[3; 32]).unwrap(),
            now: Duration::ZERO,
            machines: BTreeMap::new(),
            rented: 0,
            shortage: None,
            clients: Vec::new(),
            samples: 0,
        }
    }

    fn handle(&mut self, event: RoutingEvent) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for action in self.routing.handle(self.now, event) {
                events.extend(self.perform(action));
            }
        }
    }

    fn perform(&mut self, action: RoutingAction) -> Option<RoutingEvent> {
        match action {
            RoutingAction::Provide(slot, layers) => {
                if let Some(error) = &self.shortage {
                    return Some(RoutingEvent::Unavailable(slot, error.clone()));
                }
                self.rented += 1;
                let (job, loaded_at) = (
                    std::array::from_fn(|i| self.rented.to_le_bytes()[i % 4]),
                    Some(self.now + 10 * STEP),
                );
                self.machines
                    .insert(job, Machine { loaded_at, open: BTreeMap::new(), fault: None });
                let key = self.key.public_key().as_ref().try_into().unwrap();
                return Some(RoutingEvent::Provided(
                    slot,
                    StageMachine { job, id: job, key, layers, mask: Default::default() },
                ));
            }
            RoutingAction::Release(job, _) => {
                assert!(self.machines.remove(&job).is_some(), "a machine is released once")
            }
            RoutingAction::Send(job, inputs) => {
                let open =
                    &mut self.machines.get_mut(&job).expect("input goes to a rented machine").open;
                for input in inputs {
                    if input.cancel {
                        open.remove(&input.id)
                    } else {
                        open.insert(input.id, (input, Vec::new()))
                    };
                }
            }
            RoutingAction::Check(_) => self.samples += 1,
            RoutingAction::Complete(completion) => completion.deliver(),
            RoutingAction::Notify(_) => {}
        }
        None
    }

    fn submit(&mut self, tenant: u64, tokens_max: u32) -> usize {
        let (seed, (events, receiver)) =
            (1_000 * self.clients.len() as u32, mpsc::unbounded_channel());
        let request = v1::InferenceRequest {
            prompt: vec![1],
            tokens_max,
            seed: seed.into(),
            ..Default::default()
        };
        self.clients.push(Client {
            expected: (seed..seed + tokens_max).collect(),
            received: Vec::new(),
            events: receiver,
            end: None,
        });
        let sequence = Sequence {
            request,
            tenant,
            delivered: v1::Answer::default(),
            events,
            keep: Box::new(drop),
        };
        self.handle(RoutingEvent::Submitted(Box::new(sequence)));
        self.clients.len() - 1
    }

    /// Returns what a machine sends in this step.
    fn output_of(&mut self, job: [u8; 20]) -> Option<RoutingEvent> {
        let machine = self.machines.get_mut(&job).filter(|of| of.fault != Some(Fault::Hangs))?;
        if machine.fault == Some(Fault::Dies) {
            return Some(RoutingEvent::Lost(job, "its stream has ended".to_owned()));
        }
        let loaded_tokens = machine.loaded_at.take_if(|at| *at <= self.now).map_or(0, |_| 100_000);
        let mut reply = v1::ServingReply { loaded_tokens, ..Default::default() };
        machine.open.retain(|&id, (input, tokens)| {
            let request = input.start.as_ref().unwrap();
            tokens.push(request.seed as u32 + tokens.len() as u32);
            let is_last = tokens.len() == request.tokens_max as usize;
            let answer = |tokens: &[u32]| v1::Answer {
                tokens: tokens
                    .iter()
                    .map(|&id| v1::AnswerToken { id, ..Default::default() })
                    .collect(),
                end: if is_last { v1::AnswerEnd::Length.into() } else { 0 },
                ..Default::default()
            };
            let mut output = v1::SequenceOutput {
                id,
                answer: Some(answer(&tokens[tokens.len() - 1..])),
                seal: vec![0; 32],
                ..Default::default()
            };
            if is_last {
                let mut whole = answer(tokens);
                let (evidence, _) = EvidenceWriter::new(false).finish(
                    &self.model.all_layers(),
                    request,
                    &input.tokens,
                    &mut whole,
                );
                let sealed = v1::SealedAnswer { answer: Some(whole), seal: output.seal.clone() };
                let (root, count) = (
                    sealed_leaf(&self.model.key, 0, &sealed).unwrap(),
                    if machine.fault.is_some() { 2 } else { 1 },
                );
                let commitment = AnswerCommitment { prover: job, first: 0, count, root, evidence };
                output.signature =
                    self.key.sign(&commitment.statement(&CLUSTER, &job)).as_ref().into();
            }
            reply.outputs.push(output);
            !is_last
        });
        Some(RoutingEvent::Reply(job, reply))
    }

    fn run(&mut self, steps: u32) {
        for _ in 0..steps {
            self.now += STEP;
            self.handle(RoutingEvent::Tick);
            for job in self.machines.keys().copied().collect::<Vec<_>>() {
                self.output_of(job).into_iter().for_each(|event| self.handle(event));
            }
            self.receive();
        }
    }

    fn receive(&mut self) {
        for client in self.clients.iter_mut().filter(|client| client.end.is_none()) {
            while let Ok(event) = client.events.try_recv() {
                match event {
                    RemoteEvent::Part(part) => {
                        client.received.extend(part.tokens.iter().map(|token| token.id))
                    }
                    event => assert!(
                        client
                            .end
                            .replace((matches!(event, RemoteEvent::Done(_)), self.now))
                            .is_none()
                    ),
                }
            }
        }
    }

    fn answered(&self) -> usize {
        self.clients.iter().filter(|client| matches!(client.end, Some((true, _)))).count()
    }
}

#[test]
fn every_request_ends_once_with_the_right_tokens_whatever_fails() {
    let (mut answered, mut failed) = (0, 0);
    for seed in 0..24 {
        let (mut draw, mut settings) = (Draw::new(&[4; 32], seed), SETTINGS);
        let mut world = World::new(settings);
        for _ in 0..300 {
            let chosen = draw.below(world.machines.len().max(1) as u64) as usize;
            match draw.below(40) {
                fault @ 0..3 => {
                    let fault = [Fault::Dies, Fault::Hangs, Fault::ForgesReceipts][fault as usize];
                    world
                        .machines
                        .values_mut()
                        .nth(chosen)
                        .into_iter()
                        .for_each(|machine| machine.fault = Some(fault));
                }
                3 => {
                    world.shortage = Some(
                        [Error::refused("no machine"), budget::spent()][seed as usize % 2].clone(),
                    )
                }
                4..7 => world.shortage = None,
                7 => {
                    settings.replicas_max = 1 + draw.below(4) as usize;
                    settings.replicas_min = draw.below(settings.replicas_max as u64 + 1) as usize;
                    world.handle(RoutingEvent::Adjusted(settings));
                }
                8 => drop(world.clients.pop()),
                9 => world.run(400),
                _ => drop(world.submit(draw.below(3), 1 + draw.below(20) as u32)),
            }
            world.run(1 + draw.below(3) as u32);
            assert!(world.machines.len() <= settings.replicas_max, "seed {seed}");
        }
        world.shortage = None;
        world.run(15_000);
        for Client { expected, received, end, .. } in &world.clients {
            let (is_complete, _) =
                end.unwrap_or_else(|| panic!("a request of seed {seed} never ends"));
            assert!(
                expected.starts_with(received) && (!is_complete || expected == received),
                "seed {seed}"
            );
        }
        assert_eq!(world.machines.len(), settings.replicas_min, "seed {seed}");
        (answered, failed) =
            (answered + world.answered(), failed + world.clients.len() - world.answered());
    }
    assert!(failed > 0 && answered > 4 * failed, "{answered} were answered, and {failed} failed");
}

#[test]
fn replicas_follow_the_load_between_their_bounds() {
    let mut world = World::new(RouterSettings { replicas_min: 1, ..SETTINGS });
    world.run(1_000);
    assert_eq!((world.rented, world.samples), (1, 0));
    (0..40).for_each(|_| assert!(world.submit(1, 50) < 40));
    world.run(300);
    // Each machine's first answer is checked.
    assert!(world.machines.len() == 3 && world.answered() == 40 && world.samples >= 3);
    world.run(700);
    assert_eq!((world.machines.len(), world.rented), (1, 3));
}

#[test]
fn a_crash_before_the_sample_is_saved_leaves_the_answer_incomplete() {
    let mut world = World::new(RouterSettings { replicas_min: 1, ..SETTINGS });
    world.run(20);
    world.submit(1, 1);
    let reply = world.output_of(*world.machines.keys().next().unwrap()).unwrap();
    for action in world.routing.handle(world.now, reply) {
        world.receive();
        assert!(world.answered() <= world.samples, "the answer has ended before {action:?}");
        world.perform(action);
    }
    world.receive();
    assert_eq!((world.answered(), world.samples), (1, 1));
}

#[test]
fn a_spent_budget_fails_requests_at_once_and_a_renewed_one_restores_the_minimum() {
    let mut world = World::new(RouterSettings { replicas_min: 1, ..SETTINGS });
    world.shortage = Some(budget::spent());
    world.submit(1, 5);
    world.run(1);
    assert!(matches!(world.clients[0].end, Some((false, _))) && world.routing.failure.is_some());
    world.shortage = None;
    world.run(320);
    assert!(world.routing.counts().ready == 1 && world.routing.failure.is_none());
}

#[test]
fn a_failure_expires_unless_the_router_keeps_meeting_it() {
    for (name, replicas_min, expires) in [
        ("no_machines", 0, true),
        ("insufficient_funds", 0, true),
        ("no_machines", 1, false),
        ("listing_withdrawn", 0, false),
    ] {
        let mut world = World::new(RouterSettings { replicas_min, ..SETTINGS });
        world.shortage = Some(Error::refused("no machine was rented").named(name));
        world.submit(1, 5);
        world.run(400);
        assert!(world.routing.failure.is_some(), "{name}");
        world.run(600);
        assert_eq!(world.routing.failure.is_none(), expires, "{name} with {replicas_min}");
    }
}

#[test]
fn a_light_tenant_does_not_wait_for_a_flood() {
    let mut world = World::new(RouterSettings { replicas_max: 1, ..SETTINGS });
    (0..100).for_each(|_| assert!(world.submit(1, 200) < 100));
    world.run(30);
    let (light, submitted) = (world.submit(2, 10), world.now);
    world.run(10);
    assert_eq!(world.clients[light].end, Some((true, submitted + 10 * STEP)));
}

#[test]
fn a_hung_machine_is_replaced_although_its_clients_keep_giving_up() {
    let mut world = World::new(RouterSettings { replicas_min: 1, replicas_max: 1, ..SETTINGS });
    world.run(20);
    world.machines.values_mut().for_each(|machine| machine.fault = Some(Fault::Hangs));
    for _ in 0..11 {
        world.clients.clear();
        world.run(10);
        world.submit(1, 5);
        world.run(300);
    }
    assert_eq!((world.rented, world.answered()), (2, 1));
}
