//! The test harness around the state machine: names for keys and ids, a clock, and replicas that
//! apply the same log.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used)]

pub mod chain;
pub mod language;
pub mod records;
mod usage;

use chain::TestChain;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{sha256, vrf};
use matrixai_state::{
    Applied, EnvelopeResult, Outcome, State,
    beacon::BeaconVoter,
    blocks::{BlockFindings, hasher::BlockHasher},
    ids::{AccountId, JobId, MachineId, NodeId},
    snapshot,
};
use prost::Message;
use records::RecordStore;
use std::collections::BTreeMap;
use usage::Statements;

/// The ledger time at which every test starts.
pub const START_MS: u64 = 1_800_000_000_000;
/// The default lifetime of an envelope, in ms.
pub const LIFE_MS: u64 = 60_000;

/// The genesis parameters of a test network.
#[derive(Debug, Clone)]
pub struct TestGenesis {
    pub nodes: u64,
    pub test_network: bool,
    pub faucet_daily: u128,
    pub faucet_total: u128,
    pub fee_bp: u32,
    pub epoch_beats: u32,
    /// The number of administrators, named `admin`, `admin2` and so on.
    pub admins: u64,
    pub admin_threshold: u32,
    pub limits: v1::Limits,
    pub minimum_balance: u128,
    pub economy: Option<v1::Economy>,
    pub power: Option<v1::PowerPolicy>,
    pub on_disagreement: String,
    pub measures: bool,
    /// The deposit per offered machine, in minor units.
    pub stake: u128,
    /// The reserve contract. A backed network tolerates one dishonest voter, and promotes without notice.
    pub backing: Option<v1::Backing>,
}

impl Default for TestGenesis {
    fn default() -> Self {
        let mai = matrixai_state::money::MAI;
        Self {
            nodes: 3,
            test_network: true,
            faucet_daily: 100 * mai,
            faucet_total: 1_000 * mai,
            fee_bp: 100,
            epoch_beats: 5,
            admins: 1,
            admin_threshold: 0,
            limits: v1::Limits::default(),
            minimum_balance: 0,
            economy: None,
            power: None,
            on_disagreement: String::new(),
            measures: false,
            stake: 0,
            backing: None,
        }
    }
}

impl TestGenesis {
    pub fn wire(&self) -> v1::Genesis {
        v1::Genesis {
            format: 1,
            network: "test".into(),
            test_network: self.test_network,
            nodes: (1..=self.nodes)
                .map(|id| v1::GenesisNode {
                    id,
                    key: vrf::public_key(&node_seed(id)).to_vec(),
                    grpc: format!("127.0.0.1:{}", 1000 + id),
                    web: format!("127.0.0.1:{}", 2000 + id),
                })
                .collect(),
            admin_keys: (1..=self.admins)
                .map(|number| {
                    if number == 1 { key("admin") } else { key(&format!("admin{number}")) }.to_vec()
                })
                .collect(),
            faucet_daily: self.faucet_daily.to_string(),
            faucet_total: self.faucet_total.to_string(),
            fee_bp: self.fee_bp,
            beat_ms: 1_000,
            r0: sha256(&[b"r0"]).to_vec(),
            machine_timeout_ms: 5_000,
            epoch_beats: self.epoch_beats,
            created_ms: START_MS,
            admin_threshold: self.admin_threshold,
            tolerates: self.backing.is_some().into(),
            voter_notice_s: self.backing.as_ref().map(|_| 0),
            backing: self.backing.clone(),
            limits: (self.limits != v1::Limits::default()).then_some(self.limits),
            minimum_balance: if self.minimum_balance == 0 {
                String::new()
            } else {
                self.minimum_balance.to_string()
            },
            economy: self.economy.clone(),
            power: self.power.clone(),
            on_disagreement: self.on_disagreement.clone(),
            measures: self.measures,
            stake: if self.stake == 0 { String::new() } else { self.stake.to_string() },
        }
    }
}

/// Returns the seed of a test coordinator's private key.
pub fn node_seed(id: u64) -> [u8; 32] {
    sha256(&[b"node", &id.to_le_bytes()])
}

/// Returns a coordinator's secrets for the beacon.
pub fn beacon_voter(id: u64) -> BeaconVoter {
    BeaconVoter::new(NodeId(id), node_seed(id))
}

/// Returns the public key for a name. Nodes (`n1`, `n2`, …) have real keys because they prove
/// beacon shares, and so do `rig…` machines. Other keys are arbitrary 32-byte values.
pub fn key(name: &str) -> [u8; 32] {
    if node_number(name).is_some() || name.starts_with("rig") {
        vrf::public_key(&seed(name))
    } else {
        seed(name)
    }
}

/// Returns the seed of the private key that a name stands for in tests.
pub fn seed(name: &str) -> [u8; 32] {
    node_number(name).map_or_else(|| sha256(&[b"key", name.as_bytes()]), node_seed)
}

fn node_number(name: &str) -> Option<u64> {
    name.strip_prefix('n')?.parse().ok()
}

/// Overrides for building an unusual envelope.
#[derive(Debug, Clone, Default)]
pub struct EnvelopeOptions {
    pub id: Option<u64>,
    pub expires_in_ms: Option<i64>,
    pub cluster: Option<[u8; 32]>,
    pub method: Option<String>,
    pub no_commands: bool,
    pub linked: bool,
    /// Whether the envelope follows a round of the randomness beacon in the same log entry.
    pub behind_beat: bool,
    pub project: String,
}

#[derive(Debug)]
pub struct World {
    pub state: State,
    twin: State,
    /// A replica of the state that matches orders with the naive reference implementation.
    #[cfg(feature = "measure")]
    naive: State,
    /// Every applied entry with its log index.
    pub log: Vec<(u64, Vec<u8>)>,
    pub genesis: Vec<u8>,
    pub now_ms: u64,
    pub names: BTreeMap<String, [u8; 20]>,
    next_id: u64,
    pub last: Applied,
    /// The sum of all changes to balances and holds so far.
    moved: i128,
    scribe: BlockHasher,
    /// The log hash, state root and secret computed for each block.
    pub findings: BTreeMap<u64, BlockFindings>,
    pub records: RecordStore,
    /// The `Recall` commands that a scenario has saved, by name.
    pub proofs: BTreeMap<String, v1::Recall>,
    /// Whether everything retires at once, and a `Recall` precedes each submitted envelope that names a
    /// retired job.
    pub retires_at_once: bool,
    /// Whether entries skip the replicas and the checks, which a long run cannot afford after each one.
    pub is_fast: bool,
    statements: Statements,
    pub chain: TestChain,
}

impl World {
    pub fn new(genesis: &TestGenesis) -> Self {
        Self::of(genesis.wire().encode_to_vec())
    }

    pub fn of(genesis: Vec<u8>) -> Self {
        let state = State::genesis(&genesis).unwrap();
        let twin = State::genesis(&genesis).unwrap();
        #[cfg(feature = "measure")]
        let mut naive = twin.clone();
        #[cfg(feature = "measure")]
        matrixai_state::measure::by_definition(&mut naive);
        Self {
            scribe: BlockHasher::after(&state),
            findings: BTreeMap::new(),
            records: RecordStore::default(),
            proofs: BTreeMap::new(),
            retires_at_once: false,
            is_fast: false,
            statements: Statements::default(),
            chain: TestChain::default(),
            state,
            twin,
            #[cfg(feature = "measure")]
            naive,
            log: Vec::new(),
            genesis,
            now_ms: START_MS,
            names: BTreeMap::new(),
            next_id: 0,
            last: Applied::default(),
            moved: 0,
        }
    }

    /// Returns a world that continues independently from this one. No block may be open, because
    /// its hasher starts anew.
    pub fn fork(&self) -> Self {
        Self {
            state: self.state.clone(),
            twin: self.twin.clone(),
            #[cfg(feature = "measure")]
            naive: self.naive.clone(),
            log: self.log.clone(),
            genesis: self.genesis.clone(),
            names: self.names.clone(),
            last: self.last.clone(),
            scribe: BlockHasher::after(&self.state),
            findings: self.findings.clone(),
            records: self.records.clone(),
            proofs: self.proofs.clone(),
            statements: self.statements.clone(),
            chain: self.chain.clone(),
            ..*self
        }
    }

    /// Returns the account id for a name.
    pub fn account(&self, name: &str) -> AccountId {
        AccountId::SYSTEM
            .iter()
            .find(|(_, system)| *system == name)
            .map_or_else(|| AccountId::of_key(self.state.cluster_id(), &key(name)), |(id, _)| *id)
    }

    /// Returns the machine id for a name.
    pub fn machine(&self, name: &str) -> MachineId {
        MachineId::of_key(self.state.cluster_id(), &key(name))
    }

    /// Returns the id that a scenario bound to a name.
    pub fn named(&self, name: &str) -> [u8; 20] {
        self.names.get(name).copied().unwrap_or_else(|| {
            // An unknown name maps to an id that refers to nothing.
            let mut id = [0xee; 20];
            id[..name.len().min(20)].copy_from_slice(&name.as_bytes()[..name.len().min(20)]);
            id
        })
    }

    pub fn job(&self, name: &str) -> JobId {
        JobId(self.named(name))
    }

    /// Builds an envelope of commands. The envelope is unsigned, because signatures are checked
    /// before the state machine.
    pub fn envelope(
        &mut self,
        signer: &str,
        commands: Vec<Kind>,
        options: &EnvelopeOptions,
    ) -> Vec<u8> {
        self.next_id += 1;
        let id = options.id.unwrap_or(self.next_id + 1_000_000);
        let mut command_id = [0; 16];
        command_id[..8].copy_from_slice(&id.to_le_bytes());
        let commands = match options.no_commands {
            true => Vec::new(),
            false => commands.into_iter().map(|kind| v1::Command { kind: Some(kind) }).collect(),
        };
        v1::Envelope {
            cluster_id: options.cluster.unwrap_or(*self.state.cluster_id()).to_vec(),
            key: key(signer).to_vec(),
            method: options.method.clone().unwrap_or_else(|| "commands".to_owned()),
            command_id: command_id.to_vec(),
            expires_ms: self
                .now_ms
                .wrapping_add_signed(options.expires_in_ms.unwrap_or(LIFE_MS as i64)),
            payload: v1::Batch {
                commands,
                linked: options.linked,
                project: options.project.clone(),
            }
            .encode_to_vec(),
            signature: vec![0; 64],
        }
        .encode_to_vec()
    }

    /// Applies an entry to all replicas, and asserts that they agree and that the invariants hold.
    pub fn apply(&mut self, envelopes: Vec<Vec<u8>>) -> &Applied {
        let entry = v1::LogEntry {
            now_ms: self.now_ms,
            rules_version: matrixai_state::rules::NEWEST,
            envelopes,
        }
        .encode_to_vec();
        let index = self.state.index() + 1;
        if self.is_fast {
            self.last = self.state.apply(index, &entry);
            self.statements.add(&self.last);
            return &self.last;
        }
        // Cloning makes the twin rebuild its matching engine, which must give the same results.
        if self.twin.orders().next().is_some() {
            self.twin = self.twin.clone();
        }
        let before = self.state.clone();
        let applied = self.state.apply(index, &entry);
        assert_eq!(applied, self.twin.apply(index, &entry), "two replicas differ");
        #[cfg(feature = "measure")]
        assert_eq!(
            applied,
            self.naive.apply(index, &entry),
            "the naive matcher disagrees with the engine"
        );
        if let Err(broken) = self.state.check_invariants() {
            panic!("entry {index}: {broken}");
        }
        self.records.observe((&before, &self.state), &entry, &applied);
        self.statements.add(&applied);
        self.moved +=
            applied.movements.iter().map(|m| m.balance_change + m.held_change).sum::<i128>();
        let made = self.state.minted().units() as i128 - self.state.burned().units() as i128;
        assert_eq!(self.moved, made, "movements sum to minted minus burned money");
        self.findings.extend(self.scribe.feed(index, &entry, self.state.landmark(&applied)));
        self.log.push((index, entry));
        self.last = applied;
        &self.last
    }

    /// Submits one envelope in its own log entry.
    pub fn submit(&mut self, signer: &str, commands: Vec<Kind>) -> EnvelopeResult {
        self.submit_with_options(signer, commands, &EnvelopeOptions::default())
    }

    pub fn submit_with_options(
        &mut self,
        signer: &str,
        commands: Vec<Kind>,
        options: &EnvelopeOptions,
    ) -> EnvelopeResult {
        let beat = options.behind_beat.then(|| {
            let (leader, beat) = self.next_beat();
            self.envelope(&leader, vec![beat], &EnvelopeOptions::default())
        });
        let recalls = self.recalls_for(&commands);
        let envelope = self.envelope(signer, commands, options);
        let envelopes = beat.into_iter().chain(recalls).chain([envelope]).collect();
        self.apply(envelopes).results.last().unwrap().clone()
    }

    /// Makes everything retire as soon as it can.
    pub fn retire_at_once(&mut self) {
        language::run_lines(self, "admin: propose do=retirement after=0 => done");
        assert_eq!(self.state.retirement_policy().after_s, 0, "one administrator sets the policy");
        self.retires_at_once = true;
    }

    /// Returns the envelope that recalls the jobs which these commands name, if everything retires at
    /// once and they name any.
    pub fn recalls_for(&mut self, commands: &[Kind]) -> Option<Vec<u8>> {
        if !self.retires_at_once {
            return None;
        }
        let mut bytes = Vec::new();
        commands.iter().for_each(|command| command.encode(&mut bytes));
        let is_named = |job: &JobId| bytes.windows(20).any(|window| window == job.0);
        // A closed job retires before the commands of the next entry, so that entry must come first.
        let is_closed = |job: &JobId| self.state.closed_ms(*job).is_some();
        if self.state.newest_job_ids().filter(is_closed).any(|job| is_named(&job)) {
            self.tick();
        }
        let recall = |job: JobId| self.records.recall(&self.state, job, &self.records.of(job.0));
        let recalls: Vec<Kind> =
            self.records.jobs().filter(is_named).map(recall).map(Kind::Recall).collect();
        let voter = format!("n{}", self.state.voters().next().unwrap().id.0);
        (!recalls.is_empty()).then(|| self.envelope(&voter, recalls, &EnvelopeOptions::default()))
    }

    /// Returns a copy of the state with the rows of all records, as the coordinators' queries see it.
    pub fn view(&self) -> State {
        self.records.restored(&self.state)
    }

    /// Calls a function that reads the state, while that has the rows of all records.
    pub fn with_records<T>(&mut self, read: impl FnOnce(&Self) -> T) -> T {
        if self.records.all.is_empty() {
            return read(self);
        }
        let view = self.view();
        let state = std::mem::replace(&mut self.state, view);
        let result = read(self);
        self.state = state;
        result
    }

    /// Replaces all replicas with the conversion of a snapshot that has only the parts of the previous
    /// rules, and switches to this build's rules. [`Self::finish`] cannot replay that.
    pub fn convert(&mut self) {
        const FORMER_PARTS: u8 = 172;
        let (mut bytes, pages) = records::split_snapshot(&self.state);
        let version = bytes.iter().position(|byte| *byte == 0).unwrap() - 1;
        bytes[version] -= 1;
        for (number, page) in pages.into_iter().filter(|(number, _)| *number < FORMER_PARTS) {
            bytes.push(number);
            bytes.extend((page.len() as u32).to_le_bytes());
            bytes.extend(page);
        }
        let mut loader = snapshot::Loader::of_former();
        loader.push(&bytes).unwrap();
        self.state = loader.finish().unwrap();
        self.twin = self.state.clone();
        #[cfg(feature = "measure")]
        {
            self.naive = self.state.clone();
            matrixai_state::measure::by_definition(&mut self.naive);
        }
        self.begin_rules();
        self.state.check_invariants().unwrap();
    }

    /// Submits one command and returns its outcome.
    pub fn submit_one(&mut self, signer: &str, command: Kind) -> Outcome {
        self.submit(signer, vec![command]).outcomes[0].clone()
    }

    /// Switches all replicas to this build's rules, as an upgrade does. The log does not record the
    /// switch, so [`Self::finish`] cannot replay it.
    pub fn begin_rules(&mut self) {
        let index = self.state.index() + 1;
        self.state.begin_rules(index);
        self.twin.begin_rules(index);
        #[cfg(feature = "measure")]
        self.naive.begin_rules(index);
    }

    /// Marks the open jobs on all replicas as an upgrade from rules without disputes does. The log
    /// does not record this, so [`Self::finish`] cannot replay it.
    pub fn keep_votes_in_open_jobs(&mut self) {
        self.state.keep_votes_in_open_jobs();
        self.twin.keep_votes_in_open_jobs();
        #[cfg(feature = "measure")]
        self.naive.keep_votes_in_open_jobs();
    }

    /// Applies an entry without envelopes, so that time passes.
    pub fn tick(&mut self) {
        self.apply(Vec::new());
    }

    /// Builds the next round of the randomness beacon from the shares of these coordinators.
    pub fn beat_of(&self, nodes: &[u64]) -> Kind {
        let share = |node: &u64| {
            let proof = beacon_voter(*node).prove(&self.state)?;
            Some(v1::BeatShare { node: *node, proof: proof.to_vec() })
        };
        let shares = nodes.iter().filter_map(share).collect();
        Kind::Beat(v1::Beat { number: self.state.beacon().0 + 1, shares })
    }

    /// Lets these voters deal, in this order, until the beacon has a key for the current voters.
    pub fn generate_beacon_key(&mut self, nodes: &[u64]) {
        for node in nodes {
            if let step @ Some(_) = beacon_voter(*node).dealing(&self.state) {
                let update = Kind::UpdateBeacon(v1::UpdateBeacon { step });
                assert_eq!(self.submit_one(&format!("n{node}"), update), Outcome::DONE);
            }
        }
    }

    /// Advances the clock by a second and applies a round of the randomness beacon.
    pub fn beat(&mut self) {
        let (leader, beat) = self.next_beat();
        assert_eq!(self.submit_one(&leader, beat), Outcome::DONE);
    }

    /// Advances the clock by a second, and returns the sender and command of the next beacon round.
    fn next_beat(&mut self) -> (String, Kind) {
        self.now_ms += 1_000;
        let nodes: Vec<u64> = self.state.voters().map(|node| node.id.0).collect();
        if self.state.beacon_threshold().is_none() {
            self.generate_beacon_key(&nodes);
        }
        // The sender is a current voter, because the first node may have been removed.
        (format!("n{}", nodes[0]), self.beat_of(&nodes))
    }

    /// Runs the final checks of every scenario: the replicas agree, both a snapshot and a replay
    /// reproduce the state, and whatever has ended will retire without leaving a trace.
    pub fn finish(&self) {
        assert_eq!(self.state.part_hashes(), self.twin.part_hashes(), "two replicas differ");
        #[cfg(feature = "measure")]
        assert_eq!(
            self.state.part_hashes(),
            self.naive.part_hashes(),
            "the naive matcher disagrees with the engine"
        );
        let mut restored = restored(&snapshot_of(&self.state)).unwrap();
        assert_eq!(restored.root(), self.state.root(), "a snapshot keeps the root");
        let mut replayed = State::genesis(&self.genesis).unwrap();
        for (index, entry) in &self.log {
            replayed.apply(*index, entry);
        }
        assert_eq!(
            replayed.part_hashes(),
            self.state.part_hashes(),
            "a replayed log ends in the same state"
        );
        // A restored state must apply the next entry exactly as the original does.
        let next = v1::LogEntry {
            now_ms: self.now_ms + 10_000,
            rules_version: matrixai_state::rules::NEWEST,
            envelopes: Vec::new(),
        };
        let applied = restored.apply(self.state.index() + 1, &next.encode_to_vec());
        let mut original = self.state.clone();
        assert_eq!(applied, original.apply(self.state.index() + 1, &next.encode_to_vec()));
        assert_eq!(restored.root(), original.root());
        self.check_usage();
        self.records.clone().drain(self.state.clone());
    }
}

/// Returns the concatenated chunks of a state's snapshot.
pub fn snapshot_of(state: &State) -> Vec<u8> {
    snapshot::Chunks::new(state.clone(), b"members".to_vec()).flatten().collect()
}

/// Restores a state from snapshot bytes, which are fed to the loader in unaligned pieces.
pub fn restored(bytes: &[u8]) -> Result<State, snapshot::SnapshotError> {
    let mut loader = snapshot::Loader::new();
    bytes.chunks(997).try_for_each(|piece| loader.push(piece))?;
    loader.finish()
}

/// Returns the node id for a name such as `n1`.
pub fn node(name: &str) -> NodeId {
    NodeId(name.trim_start_matches('n').parse().unwrap())
}

/// Returns the size of a random campaign, which is small in the gate and full in `.ci/full`.
#[allow(
    clippy::disallowed_methods,
    reason = "the variable selects test cases, and never reaches the state"
)]
pub fn campaign_size(small: usize, full: usize) -> usize {
    if std::env::var_os("MATRIXAI_TEST_FULL_CAMPAIGNS").is_some() { full } else { small }
}
