//! The genesis: the members and parameters with which a cluster was bootstrapped. It is decoded and
//! validated once and never changes. Later changes by the administrators are in `admin.rs` and
//! `nodes.rs`.

use crate::{
    economy::Economy,
    ids::{Hash, Key, NodeId, hex},
    money::Money,
    reserve::backing::Backing,
    rows::{accounts::Limits, blocks::BlockPolicy, ledger::promised},
};
use matrixai_proto::{decode_strict, v1};
use matrixai_protocol::{
    power::{Combination, PowerPolicy},
    quorum,
};
use std::collections::BTreeSet;

/// The genesis format that this version reads.
pub const FORMAT: u32 = 1;
/// The maximum number of coordinators in a cluster.
pub const NODES_MAX: usize = 15;
/// The maximum number of administrators.
pub const ADMINS_MAX: usize = 64;
/// The maximum length of a network name or an address, in bytes.
pub const TEXT_BYTES_MAX: usize = 256;
/// The maximum interval between rounds of the randomness beacon, in ms.
pub const BEAT_MS_MAX: u64 = 60_000;
/// The upper limit for the timeout after which a silent machine counts as offline, in ms.
pub const MACHINE_TIMEOUT_MS_MAX: u64 = 3_600_000;
/// The maximum fee, in basis points: 100% on top of the payment.
pub const FEE_BP_MAX: u32 = 10_000;

/// The notice before a new voter counts unless the genesis sets another, in seconds.
pub const VOTER_NOTICE_S_DEFAULT: u32 = 86_400;
/// The maximum of that notice, in seconds.
pub const VOTER_NOTICE_S_MAX: u32 = 30 * VOTER_NOTICE_S_DEFAULT;
/// The lowest approval threshold of a cluster that tolerates a dishonest coordinator.
pub const TOLERANT_THRESHOLD_MIN: u32 = 2;

/// A coordinator that is listed in the genesis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GenesisNode {
    /// The coordinator's Raft id.
    pub id: NodeId,
    /// The key with which the coordinator signs commands and proves its beacon shares.
    pub key: Key,
    /// The `host:port` of the coordinator's gRPC server.
    pub grpc: String,
    /// The `host:port` of the coordinator's web server.
    pub web: String,
}

/// A validated genesis, which holds the initial coordinators and parameters of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Genesis {
    /// The encoded genesis, from which the cluster id is derived.
    pub bytes: Vec<u8>,
    /// The name of the network.
    pub network: String,
    /// Whether this is a test network, whose money has no value and which may have a faucet.
    pub test_network: bool,
    /// The initial coordinators, in order of id.
    pub nodes: Vec<GenesisNode>,
    /// The keys of the initial administrators.
    pub admin_keys: Vec<Key>,
    /// The maximum that one account may draw from the faucet in 24 hours.
    pub faucet_daily: Money,
    /// The maximum that the faucet ever pays out in total.
    pub faucet_total: Money,
    /// The fee on payments, in basis points.
    pub fee_bp: u32,
    /// The interval between rounds of the randomness beacon, in ms.
    pub beat_ms: u64,
    /// The initial value of the randomness beacon, R_0.
    pub r0: Hash,
    /// The time without a live session after which a machine counts as offline, in ms.
    pub machine_timeout_ms: u64,
    /// The number of rounds of the randomness beacon in one epoch.
    pub epoch_beats: u32,
    /// The ledger time at which the cluster starts, in ms.
    pub created_ms: u64,
    /// The number of administrators that must approve a proposal.
    pub admin_threshold: u32,
    /// The limits of accounts that have no custom limits.
    pub limits: Limits,
    /// The minimum balance that every account must maintain.
    pub minimum_balance: Money,
    /// The parameters for emitting, issuing and burning money.
    pub economy: Economy,
    /// The policy by which machines' earned credit counts towards computing power.
    pub power: PowerPolicy,
    /// Whether the correct machines are credited when the results of a benchmark (drilling) work
    /// unit differ.
    pub credit_correct: bool,
    /// Whether new machines are benchmarked even while no benchmark campaign is open.
    pub benchmarks_newcomers: bool,
    /// The deposit required for each machine that is offered.
    pub stake: Money,
    /// The number of dishonest coordinators that the cluster tolerates from its start.
    pub tolerates: u32,
    /// The time between a learner's promotion and its first vote while that number is above 0, in seconds.
    pub voter_notice_s: u32,
    /// The token and the reserve contract, if the network is backed.
    pub backing: Option<Backing>,
}

/// The reason that bytes are not a valid genesis for this version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GenesisError {
    /// The bytes are not a `Genesis` message in canonical form.
    #[error("genesis: {0}")]
    Malformed(String),
    /// The genesis has a format that this version does not read.
    #[error("genesis has format {0}, this version reads format {FORMAT}")]
    Format(u32),
    /// A field of the genesis is out of range.
    #[error("genesis: {field} {problem}")]
    Field {
        /// The name of the invalid field.
        field: &'static str,
        /// A description of the problem.
        problem: String,
    },
    /// Two coordinators or administrators share a value that must be unique.
    #[error("genesis names {what} {value} twice")]
    Duplicate {
        /// The kind of value that is duplicated.
        what: &'static str,
        /// The duplicated value.
        value: String,
    },
}

impl Genesis {
    /// Decodes and validates a `Genesis` message.
    ///
    /// # Errors
    /// Returns an error that names the first problem found.
    pub fn read(bytes: &[u8]) -> Result<Self, GenesisError> {
        let wire: v1::Genesis =
            decode_strict(bytes).map_err(|error| GenesisError::Malformed(error.to_string()))?;
        if wire.format != FORMAT {
            return Err(GenesisError::Format(wire.format));
        }
        let mut nodes = wire.nodes.iter().map(node).collect::<Result<Vec<_>, _>>()?;
        nodes.sort_by_key(|node| node.id);
        let admin_keys = wire
            .admin_keys
            .iter()
            .map(|key| hash("an admin key", key))
            .collect::<Result<Vec<_>, _>>()?;
        let genesis = Self {
            bytes: bytes.to_vec(),
            network: wire.network,
            test_network: wire.test_network,
            nodes,
            admin_keys,
            faucet_daily: money("faucet_daily", &wire.faucet_daily)?,
            faucet_total: money("faucet_total", &wire.faucet_total)?,
            fee_bp: wire.fee_bp,
            beat_ms: wire.beat_ms,
            r0: hash("r0", &wire.r0)?,
            machine_timeout_ms: wire.machine_timeout_ms,
            epoch_beats: wire.epoch_beats,
            created_ms: wire.created_ms,
            admin_threshold: wire.admin_threshold.max(1),
            limits: wire.limits.as_ref().map(limits).unwrap_or_default(),
            minimum_balance: money_or_zero("minimum_balance", &wire.minimum_balance)?,
            economy: wire.economy.as_ref().map(Economy::read).transpose()?.unwrap_or_default(),
            power: match &wire.power {
                None => PowerPolicy::default(),
                Some(wire) => power(wire)
                    .ok_or_else(|| field("power.combination", "is not a known combination"))?,
            },
            credit_correct: match wire.on_disagreement.as_str() {
                "" => false,
                policy => disagreement(policy)
                    .ok_or_else(|| field("on_disagreement", "must be all_lose or wrong_lose"))?,
            },
            benchmarks_newcomers: wire.measures,
            stake: money_or_zero("stake", &wire.stake)?,
            tolerates: wire.tolerates,
            voter_notice_s: wire.voter_notice_s.unwrap_or(VOTER_NOTICE_S_DEFAULT),
            backing: wire.backing.as_ref().map(Backing::read).transpose()?,
        };
        genesis.check()?;
        Ok(genesis)
    }

    /// Returns the genesis coordinator with this id.
    pub fn node(&self, id: NodeId) -> Option<&GenesisNode> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns whether a block policy is valid: blocks must take no more than the treasury's share
    /// of the emission, and an epoch must have a midpoint that differs from its end.
    pub(crate) fn allows_blocks(&self, policy: BlockPolicy) -> bool {
        let [treasury_bp, ..] = self.economy.shares();
        policy.block_bp == 0 || policy.block_bp <= treasury_bp && self.epoch_beats > 1
    }

    fn check(&self) -> Result<(), GenesisError> {
        check_text("network", &self.network)?;
        in_range("the number of nodes", self.nodes.len() as u64, 1, NODES_MAX as u64)?;
        in_range("the number of admin keys", self.admin_keys.len() as u64, 0, ADMINS_MAX as u64)?;
        in_range("fee_bp", self.fee_bp.into(), 0, FEE_BP_MAX.into())?;
        in_range("beat_ms", self.beat_ms, 1, BEAT_MS_MAX)?;
        in_range("machine_timeout_ms", self.machine_timeout_ms, 1, MACHINE_TIMEOUT_MS_MAX)?;
        in_range("epoch_beats", self.epoch_beats.into(), 1, u32::MAX.into())?;
        // A network without administrators is allowed, but no proposal can ever pass in it.
        in_range(
            "admin_threshold",
            self.admin_threshold.into(),
            1,
            self.admin_keys.len().max(1) as u64,
        )?;
        in_range("voter_notice_s", self.voter_notice_s.into(), 0, VOTER_NOTICE_S_MAX.into())?;
        let needed = quorum::voters_min(self.tolerates);
        if self.nodes.len() < needed {
            let problem = format!(
                "is {}, which needs {needed} coordinators instead of {}",
                self.tolerates,
                self.nodes.len()
            );
            return Err(field("tolerates", problem));
        }
        if self.tolerates > 0 && self.admin_threshold < TOLERANT_THRESHOLD_MIN {
            return Err(field(
                "tolerates",
                format_args!(
                    "needs an administrator threshold of at least {TOLERANT_THRESHOLD_MIN}"
                ),
            ));
        }
        self.backing.iter().try_for_each(|backing| backing.check_network(self))?;
        self.limits.check().map_err(|refusal| field("limits", refusal))?;
        let faucet = !self.faucet_daily.is_zero() || !self.faucet_total.is_zero();
        if faucet && !self.test_network {
            return Err(field("faucet_total", "must be 0 unless the network is a test network"));
        }
        if promised(&self.economy, self.faucet_total).is_none() {
            return Err(field("faucet_total", "and the emission exceed the maximum money supply"));
        }
        if !self.allows_blocks(self.economy.blocks) {
            return Err(field(
                "economy.block_bp",
                "exceeds the treasury's share of the emission, or epochs have only one beacon \
                 round",
            ));
        }
        let mut seen = BTreeSet::new();
        for node in &self.nodes {
            in_range("a node's id", node.id.0, 1, u64::MAX)?;
            check_text("a node's grpc address", &node.grpc)?;
            check_text("a node's web address", &node.web)?;
            check_unique(&mut seen, "node", node.id.to_string())?;
            check_unique(&mut seen, "key", hex(&node.key))?;
            check_unique(&mut seen, "address", node.grpc.clone())?;
            check_unique(&mut seen, "address", node.web.clone())?;
        }
        let keys = self.admin_keys.iter().chain(&self.economy.issuer);
        keys.into_iter().try_for_each(|key| check_unique(&mut seen, "key", hex(key)))
    }
}

fn node(wire: &v1::GenesisNode) -> Result<GenesisNode, GenesisError> {
    let key = hash("a node's key", &wire.key)?;
    Ok(GenesisNode { id: NodeId(wire.id), key, grpc: wire.grpc.clone(), web: wire.web.clone() })
}

/// Parses a disagreement policy into whether correct machines are credited. Returns `None` for an
/// unknown policy.
pub(crate) fn disagreement(policy: &str) -> Option<bool> {
    match policy {
        "all_lose" => Some(false),
        "wrong_lose" => Some(true),
        _ => None,
    }
}

/// Converts account limits from their wire form.
pub(crate) fn limits(wire: &v1::Limits) -> Limits {
    let v1::Limits { commands_per_s, burst, open_max, storage_bytes } = *wire;
    Limits { commands_per_s, burst, open_max, storage_bytes }
}

/// Converts a power policy from its wire form. Returns `None` if its combination is unknown.
pub(crate) fn power(wire: &v1::PowerPolicy) -> Option<PowerPolicy> {
    let named =
        Combination::ALL.into_iter().find(|combination| combination.as_str() == wire.combination);
    let (training_times, training_free_ut) = (wire.training_times, wire.training_free_ut);
    named.map(|combination| PowerPolicy { combination, training_times, training_free_ut })
}

pub(crate) fn hash(name: &'static str, bytes: &[u8]) -> Result<Hash, GenesisError> {
    bytes
        .try_into()
        .map_err(|_| field(name, format_args!("has {} bytes, must have 32", bytes.len())))
}

pub(crate) fn money(name: &'static str, text: &str) -> Result<Money, GenesisError> {
    Money::parse(text)
        .ok_or_else(|| field(name, format_args!("{text:?} is not an amount of minor units")))
}

/// Parses an amount, treating an empty string as 0.
fn money_or_zero(name: &'static str, text: &str) -> Result<Money, GenesisError> {
    if text.is_empty() { Ok(Money::ZERO) } else { money(name, text) }
}

fn check_text(name: &'static str, text: &str) -> Result<(), GenesisError> {
    in_range(name, text.len() as u64, 1, TEXT_BYTES_MAX as u64)
}

pub(crate) fn in_range(
    name: &'static str,
    value: u64,
    min: u64,
    max: u64,
) -> Result<(), GenesisError> {
    if (min..=max).contains(&value) {
        Ok(())
    } else {
        Err(field(name, format_args!("is (or has length) {value}, must be {min} to {max}")))
    }
}

fn check_unique(
    seen: &mut BTreeSet<(&'static str, String)>,
    what: &'static str,
    value: String,
) -> Result<(), GenesisError> {
    if seen.insert((what, value.clone())) {
        Ok(())
    } else {
        Err(GenesisError::Duplicate { what, value })
    }
}

pub(crate) fn field(field: &'static str, problem: impl ToString) -> GenesisError {
    GenesisError::Field { field, problem: problem.to_string() }
}
