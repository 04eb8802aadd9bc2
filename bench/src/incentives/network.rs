//! A single-threaded cluster with the real state machine, three real coordinator cores as voters,
//! and a leader that the simulation controls.

use crate::sim::{behaviour::Evidence, referee};
use matrixai_coordinator::core::{
    Action, Core, CoreConfig, DriverAction, Event, PresentedTicket, Role,
};
use matrixai_proto::{
    envelope::{COMMANDS, Signer, signed_bytes},
    v1::{self, admin_action, command::Kind},
};
use matrixai_protocol::{
    Hash, blocks::own_workload, ids::ENROL_DOMAIN, power::DECAY_FLOOR, sha256,
};
use matrixai_state::{
    Applied, State, Task,
    assignments::BlockTask,
    beacon::BeaconVoter,
    blocks::{BlockFindings, BlockRow, BlockStage, hasher::BlockHasher},
    disputes::{DisputeRow, DisputeStage, FindingKind, Side},
    drilling::InquiryCase,
    ids::{AccountId, Key, MachineId, NodeId},
    records::RetirementPolicy,
    rules,
};
use prost::Message as _;
use std::{ops::Range, sync::Arc};

/// The reward for a ledger block of normal length, in minor units of money.
pub(super) const REWARD: u128 = 1_000_000_000;
pub(super) const EPOCH_BEATS: u32 = 8;
const VOTERS: u64 = 3;
const BEAT_MS: u64 = 1_000;
/// The ledger time at which the simulation starts, which lies on an hour boundary.
const START_MS: u64 = 1_800_000_000_000;

pub(super) struct Network {
    pub(super) state: State,
    pub(super) machines: Vec<Signer>,
    pub(super) now_ms: u64,
    /// The findings for the latest block and for the one before it.
    pub(super) findings: (BlockFindings, BlockFindings),
    /// The secret that results for the latest block if the intermediate epoch roots are skipped.
    pub(super) hasty_secret: Hash,
    /// The leader logs only the tickets of machines whose index is below this value.
    pub(super) takes_tickets_below: usize,
    /// The applied log entries, if recording is enabled.
    pub(super) log: Option<Vec<Vec<u8>>>,
    /// Whether the voters and the block hashers follow the log. Without them no block is written,
    /// but the state may be replaced by an earlier one.
    pub(super) has_voters: bool,
    /// The results of the log entries, if they are collected. That requires a network without voters.
    pub(super) observed: Option<Vec<Applied>>,
    /// The number of envelopes so far, from which the next command ID follows.
    pub(super) envelopes: u128,
    voters: Vec<(Signer, Core)>,
    scribe: BlockHasher,
    hasty: BlockHasher,
    /// The signed envelopes that the voting coordinators have relayed to the leader.
    relayed: Vec<v1::Envelope>,
}

pub(super) fn signer(kind: &str, number: u64) -> Signer {
    Signer::from_seed(sha256(&[kind.as_bytes(), &number.to_le_bytes()]))
        .expect("every seed is a key")
}

pub(super) fn node(id: u64) -> v1::GenesisNode {
    let (grpc, web) = (format!("node-{id}:1"), format!("node-{id}:2"));
    v1::GenesisNode { id, key: signer("node", id).public_key().to_vec(), grpc, web }
}

pub(super) fn signed(by: &Signer, envelope: v1::Envelope) -> v1::Envelope {
    v1::Envelope { signature: by.sign_raw(&signed_bytes(&envelope)).to_vec(), ..envelope }
}

impl Network {
    /// Creates a network of online machines that have no weight yet, each with a separate owner.
    pub(super) fn new(machines: usize, block_epochs: u32) -> Self {
        Self::create(machines, block_epochs, 0)
    }

    /// Creates a network without machines, in which pay stays locked for this many seconds.
    pub(super) fn with_dispute_window(dispute_s: u64) -> Self {
        Self::create(0, 1, dispute_s)
    }

    fn create(machines: usize, block_epochs: u32, dispute_s: u64) -> Self {
        Self::found(&Self::genesis(block_epochs, dispute_s), machines)
    }

    /// Returns the genesis of a test network whose whole emission rewards blocks.
    pub(super) fn genesis(block_epochs: u32, dispute_s: u64) -> v1::Genesis {
        let emission = (REWARD / u128::from(block_epochs)).to_string();
        let economy = v1::Economy {
            emission,
            halving_epochs: 1 << 30,
            block_bp: 10_000,
            block_epochs,
            dispute_s,
            ..Default::default()
        };
        v1::Genesis {
            format: 1,
            network: "incentives".to_owned(),
            test_network: true,
            nodes: (1..=VOTERS).map(node).collect(),
            admin_keys: vec![signer("admin", 0).public_key().to_vec()],
            faucet_daily: (REWARD << 30).to_string(),
            faucet_total: (REWARD << 50).to_string(),
            fee_bp: 100,
            beat_ms: BEAT_MS,
            r0: vec![0; 32],
            machine_timeout_ms: 1,
            epoch_beats: EPOCH_BEATS,
            created_ms: START_MS,
            economy: Some(economy),
            ..Default::default()
        }
    }

    /// Creates a network with this genesis and this many online machines.
    pub(super) fn found(genesis: &v1::Genesis, machines: usize) -> Self {
        let state = State::genesis(&genesis.encode_to_vec()).expect("this is a genesis");
        let voter = |me: u64| {
            let (cluster_id, signer_of, rules) =
                (*state.cluster_id(), signer("node", me), rules::NEWEST);
            let (told, boot, beat_ms, machine_timeout_ms) = (Vec::new(), [0; 8], BEAT_MS, 1);
            let config = CoreConfig {
                me,
                cluster_id,
                introduced: told,
                signer: signer_of,
                boot,
                beat_ms,
                machine_timeout_ms,
                rules,
            };
            let mut core = Core::new(config, Arc::new(state.clone()));
            core.on(Event::Role { role: Role::Follower, leader: 1 }, 0);
            (signer("node", me), core)
        };
        let none = BlockFindings { log: [0; 32], root: [0; 32], secret: [0; 32] };
        let mut network = Self {
            voters: (1..=genesis.nodes.len() as u64).map(voter).collect(),
            scribe: BlockHasher::after(&state),
            hasty: BlockHasher::after(&state),
            hasty_secret: [0; 32],
            state,
            machines: Vec::new(),
            now_ms: START_MS,
            findings: (none, none),
            takes_tickets_below: usize::MAX,
            log: None,
            has_voters: true,
            observed: None,
            relayed: Vec::new(),
            envelopes: 0,
        };
        // A trial counts its money at the end, from the rows of closed jobs and agreements.
        let RetirementPolicy { after_s, count_max, bytes_max } = RetirementPolicy::MAX;
        let policy = v1::RetirementPolicy { after_s, count_max, bytes_max };
        network.administer(admin_action::Kind::SetRetirement(policy));
        for _ in 0..machines {
            network.enrol();
        }
        network
    }

    /// Creates a network with no open block, whose machines have nearly equal weights that last
    /// beyond the current hour.
    pub(super) fn with_weights(machines: usize) -> Self {
        let mut network = Self::new(machines, 1);
        let is_light = |network: &Self, machine: usize| network.weight(machine) < 2 * DECAY_FLOOR;
        while (0..machines).any(|machine| is_light(&network, machine)) {
            let lacking: Vec<usize> =
                (0..machines).filter(|machine| is_light(&network, *machine)).collect();
            for machine in lacking {
                network.commit(machine);
            }
            network.check_units(|| true);
        }
        network.run_while_in(&[BlockStage::Seeding, BlockStage::Tickets]);
        network
    }

    /// Enrols another machine and returns its index.
    pub(super) fn enrol(&mut self) -> usize {
        self.enrol_with(Vec::new())
    }

    /// Enrols another machine with these instruction set extensions, and returns its index.
    pub(super) fn enrol_with(&mut self, isa: Vec<String>) -> usize {
        let number = self.machines.len();
        let (owner, machine) =
            (signer("owner", number as u64).public_key(), signer("machine", number as u64));
        let inventory =
            Some(v1::Inventory { cores: 1, ram_bytes: 1 << 34, isa, ..Default::default() });
        let cluster_id = self.state.cluster_id();
        let consent = [ENROL_DOMAIN, cluster_id, &AccountId::of_key(cluster_id, &owner).0].concat();
        let enrolment = v1::EnrolMachine {
            machine_key: machine.public_key().to_vec(),
            possession: machine.sign_raw(&consent).into(),
            inventory,
        };
        self.machines.push(machine);
        self.submit(owner, Kind::CreateAccount(v1::CreateAccount::default()));
        self.submit(owner, Kind::EnrolMachine(enrolment));
        let online = v1::MachineOnline { machine: self.id(number).0.to_vec(), round_trip_us: 1 };
        for key in self.majority().take(1 + self.state.tolerates() as usize) {
            self.submit(key, Kind::MachineOnline(online.clone()));
        }
        number
    }

    pub(super) fn id(&self, machine: usize) -> MachineId {
        MachineId::of_key(self.state.cluster_id(), &self.machines[machine].public_key())
    }

    pub(super) fn weight(&self, machine: usize) -> u64 {
        self.state.weight(self.id(machine)).map_or(0, |row| row.weight)
    }

    /// Returns the funds of these machines' owners in minor units, including unsettled rewards.
    pub(super) fn wealth(&self, machines: Range<usize>) -> f64 {
        let of = |machine: usize| {
            let owner = self.state.account(self.state.machine(self.id(machine))?.owner)?;
            let owed = self.state.unsettled(self.state.weight(self.id(machine))?);
            Some((owner.balance.units() + owner.held.units() + owed.units()) as f64)
        };
        machines.filter_map(of).sum()
    }

    /// Makes a machine commit to a result for its current solo benchmark work unit, and returns the
    /// unit's credit of computing power in micro-ut.
    pub(super) fn commit(&mut self, machine: usize) -> u128 {
        let own =
            self.state.assignments(self.id(machine)).into_iter().find_map(|owed| match owed.task {
                Task::Block(BlockTask::OwnUnit { number, size }) => Some((number, size)),
                _ => None,
            });
        let Some((number, size)) = own else { return 0 };
        let commit = v1::CommitOwnUnit { number, size, digest: vec![1; 32] };
        self.submit(self.machines[machine].public_key(), Kind::CommitOwnUnit(commit));
        own_workload(size).map_or(0, |workload| workload.credit_micro_ut())
    }

    /// Runs beacon rounds that sample the pending units for checking. `right` decides whether the
    /// voters find each sampled row correct.
    pub(super) fn check_units(&mut self, mut right: impl FnMut() -> bool) {
        (0..2).for_each(|_| self.beat(true));
        for machine in 0..self.machines.len() {
            for owed in self.state.assignments(self.id(machine)) {
                let Task::ShowRows { unit, .. } = owed.task else { continue };
                let shown = v1::ShowRows { unit: unit.0.to_vec(), rows: vec![1; 32] };
                self.submit(self.machines[machine].public_key(), Kind::ShowRows(shown));
            }
        }
        self.report_findings(|_| if right() { Vec::new() } else { vec![0] });
    }

    /// Makes the voters report the parties that `wrong` selects in each open inquiry.
    pub(super) fn report_findings(&mut self, mut wrong: impl FnMut(&InquiryCase) -> Vec<u32>) {
        for case in self.state.pending_inquiries(NodeId(1)).collect::<Vec<_>>() {
            let finding = v1::ReportFinding {
                unit: case.unit.0.to_vec(),
                shown: case.shown,
                wrong: wrong(&case),
                row: 0,
            };
            self.majority().for_each(|key| self.submit(key, Kind::ReportFinding(finding.clone())));
        }
    }

    pub(super) fn in_stage(&self, stage: BlockStage) -> Option<BlockRow> {
        self.state.open_block().filter(|row| row.stage == stage).cloned()
    }

    /// Runs beacon rounds until a block has been cut, and returns that block.
    pub(super) fn run_until_block_cut(&mut self) -> BlockRow {
        loop {
            match self.in_stage(BlockStage::Seeding) {
                Some(row) => return row,
                None => self.beat(true),
            }
        }
    }

    /// Logs the voters' commands, or runs a beacon round if there are none, while the open block is
    /// in one of these stages.
    pub(super) fn run_while_in(&mut self, stages: &[BlockStage]) {
        while self.state.open_block().is_some_and(|row| stages.contains(&row.stage)) {
            let mut relayed = std::mem::take(&mut self.relayed);
            relayed.retain(|envelope| self.is_accepted(envelope));
            if relayed.is_empty() { self.beat(true) } else { self.apply(relayed) }
        }
    }

    /// Returns whether the leader accepts a signed envelope that a voting coordinator relayed.
    fn is_accepted(&self, envelope: &v1::Envelope) -> bool {
        let commands = v1::Batch::decode(envelope.payload.as_slice()).unwrap_or_default().commands;
        let taken = |of: &[u8]| {
            (0..self.machines.len()).take(self.takes_tickets_below).any(|at| self.id(at).0 == of)
        };
        commands.iter().all(
            |command| !matches!(&command.kind, Some(Kind::EnterTicket(of)) if !taken(&of.machine)),
        )
    }

    /// Shows a machine's ticket to every voter and sends it to the leader, provided that the ticket
    /// can win.
    pub(super) fn send_ticket(&mut self, machine: usize, ticket: v1::EnterTicket) {
        let Ok(runners) = self.state.ticket(ticket.block, self.id(machine), &ticket.proof) else {
            return;
        };
        self.broadcast(|| {
            Event::TicketPresented(Box::new(PresentedTicket { ticket: ticket.clone(), runners }))
        });
        if machine < self.takes_tickets_below {
            self.submit(self.machines[machine].public_key(), Kind::EnterTicket(ticket));
        }
    }

    fn next_beat(&self, whole: bool) -> Kind {
        let share = |(node, (voter, _)): (u64, &(Signer, Core))| {
            let proof = BeaconVoter::new(NodeId(node), *voter.seed()).prove(&self.state)?;
            Some(v1::BeatShare { node, proof: proof.to_vec() })
        };
        let senders = (1..).zip(&self.voters).take(self.voters.len() - usize::from(!whole));
        let shares = senders.filter_map(share).collect();
        Kind::Beat(v1::Beat { number: self.state.beacon().0 + 1, shares })
    }

    /// Lets the voters up to this node number deal, until the beacon has a threshold key.
    pub(super) fn generate_beacon_key(&mut self, last: u64) {
        for (node, by) in (1..=last).map(|node| (NodeId(node), signer("node", node))) {
            if let step @ Some(_) = BeaconVoter::new(node, *by.seed()).dealing(&self.state) {
                self.submit(by.public_key(), Kind::UpdateBeacon(v1::UpdateBeacon { step }));
            }
        }
    }

    /// Runs the next beacon round, either with all shares or without the last one.
    pub(super) fn beat(&mut self, whole: bool) {
        self.now_ms += BEAT_MS;
        let wall_ms = self.now_ms;
        self.broadcast(|| Event::Tick { wall_ms });
        if self.state.beacon_threshold().is_none() {
            self.generate_beacon_key(self.voters.len() as u64);
        }
        self.submit_as_leader(self.next_beat(whole));
    }

    /// Returns the VRF input that the open block's tickets would have if the next beacon round
    /// included all shares. A leader knows this value before anybody else.
    pub(super) fn alpha_of_whole_beat(&mut self) -> Hash {
        let (mut state, envelope) = (
            self.state.clone(),
            self.unsigned(self.voters[0].0.public_key(), self.next_beat(true)),
        );
        state.apply(state.index() + 1, &self.entry(vec![envelope]));
        state.open_block().map(|row| row.header.alpha).unwrap_or_default()
    }

    /// Returns the signer of the coordinator with this node number.
    pub(super) fn voter(&self, node: u64) -> &Signer {
        &self.voters[node as usize - 1].0
    }

    /// Returns the keys of a majority of the voters.
    pub(super) fn majority(&self) -> impl Iterator<Item = Key> + use<> {
        let keys = self.state.voters().take(self.state.majority()).map(|row| row.key);
        keys.collect::<Vec<_>>().into_iter()
    }

    /// Proposes an action, which a second administrator approves if the network needs that.
    pub(super) fn administer(&mut self, action: admin_action::Kind) {
        let action = Some(v1::AdminAction { kind: Some(action) });
        let proposal = v1::Propose { action, expires_ms: self.now_ms + 60_000 };
        self.submit(signer("admin", 0).public_key(), Kind::Propose(proposal));
        let open = self.state.proposals().next().map(|row| row.id.0.into());
        if let Some(proposal) = open {
            self.submit(signer("admin", 1).public_key(), Kind::Approve(v1::Approve { proposal }));
        }
    }

    /// Applies commands in one log entry, each in an envelope of its own.
    pub(super) fn submit_all(&mut self, commands: Vec<(Key, Kind)>) {
        let envelopes = commands.into_iter().map(|(key, command)| self.unsigned(key, command));
        let envelopes = envelopes.collect();
        self.apply(envelopes);
    }

    /// Plays the games of the only dishonest machine at once, and has the voters find it wrong.
    pub(super) fn decide_games_against(&mut self, cheater: MachineId) {
        let is_playing = |row: &&DisputeRow| row.stage == DisputeStage::Playing;
        for row in self.state.disputes().filter(is_playing).cloned().collect::<Vec<_>>() {
            let players = row.machines().filter_map(|machine| self.state.machine(machine));
            let turn = referee::play(row.id.0, 0, Evidence::Consistent);
            let against = Side::BOTH.map(|side| row.machine(side) == Some(cheater));
            assert!(against.contains(&true), "two honest machines have a dispute: {row:?}");
            let finding = referee::judge(&row, FindingKind::Decided, against);
            let moves = players.map(|machine| (machine.key, turn.clone()));
            self.submit_all(
                moves.chain(self.majority().map(|key| (key, finding.clone()))).collect(),
            );
        }
    }

    /// Applies a command signed by the leader.
    fn submit_as_leader(&mut self, command: Kind) {
        self.submit(self.voters[0].0.public_key(), command);
    }

    /// Applies one command in its own log entry. The state machine ignores signatures, so the
    /// envelope is signed only if the log is being recorded.
    pub(super) fn submit(&mut self, key: Key, command: Kind) {
        let mut envelope = self.unsigned(key, command);
        let mut signers = self.voters.iter().map(|(voter, _)| voter).chain(&self.machines);
        if let Some(by) =
            self.log.as_ref().and_then(|_| signers.find(|signer| signer.public_key() == key))
        {
            envelope = signed(by, envelope);
        }
        self.apply(vec![envelope]);
    }

    pub(super) fn unsigned(&mut self, key: Key, command: Kind) -> v1::Envelope {
        self.envelopes += 1;
        v1::Envelope {
            cluster_id: self.state.cluster_id().to_vec(),
            key: key.to_vec(),
            method: COMMANDS.to_owned(),
            command_id: self.envelopes.to_be_bytes().to_vec(),
            expires_ms: self.now_ms + 30_000,
            payload: v1::Batch {
                project: String::new(),
                commands: vec![v1::Command { kind: Some(command) }],
                linked: false,
            }
            .encode_to_vec(),
            signature: vec![0; 64],
        }
    }

    fn entry(&self, envelopes: Vec<v1::Envelope>) -> Vec<u8> {
        let envelopes = envelopes.iter().map(|envelope| envelope.encode_to_vec()).collect();
        v1::LogEntry { now_ms: self.now_ms, rules_version: rules::NEWEST, envelopes }
            .encode_to_vec()
    }

    pub(super) fn apply(&mut self, envelopes: Vec<v1::Envelope>) {
        let (index, entry) = (self.state.index() + 1, self.entry(envelopes));
        let applied = self.state.apply(index, &entry);
        if !self.has_voters {
            return self.observed.iter_mut().for_each(|observed| observed.push(applied.clone()));
        }
        if let Some((block, findings)) =
            self.scribe.feed(index, &entry, self.state.landmark(&applied))
        {
            self.findings = (findings, self.findings.0);
            self.broadcast(|| Event::BlockHashed { block, findings });
        }
        if let Some((_, findings)) =
            self.hasty.feed(index, &entry, self.state.landmark(&Applied::default()))
        {
            self.hasty_secret = findings.secret;
        }
        if !applied.effects.is_empty() || self.in_stage(BlockStage::Tickets).is_some() {
            let view = Arc::new(self.state.clone());
            self.broadcast(|| Event::Applied {
                state: Some(view.clone()),
                entries: vec![applied.clone()],
            });
        }
        self.log.iter_mut().for_each(|log| log.push(entry.clone()));
    }

    /// Delivers an event to every voter, and forwards their messages to each other and to the
    /// leader.
    fn broadcast(&mut self, event: impl Fn() -> Event) {
        if !self.has_voters {
            return;
        }
        let now = self.now_ms - START_MS;
        for from in 1..=VOTERS {
            for action in self.voters[from as usize - 1].1.on(event(), now) {
                match action {
                    Action::Relay(envelope) => self.relayed.push(envelope),
                    Action::Driver(DriverAction::Broadcast(status)) => {
                        for (_, (_, other)) in
                            (1..).zip(&mut self.voters).filter(|(to, _)| *to != from)
                        {
                            other.on(Event::Status { from, status: status.clone() }, now);
                        }
                    }
                    _ => {}
                }
            }
        }
    }
}
