//! The state on which the coordinators agree, organised into subsystems, and its root hash.
//! `apply.rs` has the code that changes it.
//!
//! Each subsystem declares its tables in a `tables.rs` beside the code that changes them, and only
//! its own module modifies them. This file defines the order of all parts in the root and in
//! snapshots.

use crate::storage::tables::Storage;
use crate::{
    access::tables::Access,
    accounting::tables::Accounting,
    accounts::tables::Accounts,
    admin::tables::Administration,
    agreements::tables::Agreements,
    arrays::tables::Arrays,
    beacon::tables::Beats,
    blocks::tables::BlockTables,
    budgets::tables::BudgetTables,
    catalog::tables::Catalog,
    custody::tables::Custodies,
    disputes::tables::Disputes,
    drilling::tables::Drilling,
    earning::tables::Earnings,
    genesis::Genesis,
    ids::{AccountId, Hash, MachineId, NodeId, cluster_id},
    index::HashKey,
    job_rows::JobRows,
    jobs::tables::Jobs,
    leases::tables::Queues,
    ledger::tables::Ledger,
    limits::tables::Usage,
    machines::tables::Machines,
    market::{book_index::LazyBookIndex, tables::Market},
    nodes::tables::Nodes,
    part::{Part, Singleton},
    pools::tables::Pools,
    power::tables::Power,
    records::tables::Records,
    reliability::tables::Conducts,
    reserve::tables::Reserve,
    rewards::tables::RewardBooks,
    roots::tables::Epochs,
    rows::access::{MemberNumber, OWN_KEY},
    rows::head::Head,
    stakes::tables::Stakes,
    steps::tables::Steps,
    timers::Timers,
    verdicts::tables::Verdicts,
    windows::Windows,
};
use matrixai_protocol::{sha256, training::merkle_root};
use std::sync::Arc;

/// The identity that signs with a key. A revoked machine cannot sign and is not a signer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signer {
    /// The signing key belongs to an account.
    Account(AccountId),
    /// The signing key belongs to a machine, which this account owns.
    Machine(MachineId, AccountId),
    /// The signing key belongs to a coordinator.
    Node(NodeId),
    /// The signing key is a valid delegated key of this account's member.
    Delegate(AccountId, MemberNumber),
}

impl Signer {
    /// Returns the account for which the key acts, and its member or [`OWN_KEY`]. The key of a machine or a
    /// coordinator acts for none.
    pub const fn member(self) -> Option<(AccountId, MemberNumber)> {
        match self {
            Signer::Account(account) => Some((account, OWN_KEY)),
            Signer::Delegate(account, member) => Some((account, member)),
            Signer::Machine(..) | Signer::Node(_) => None,
        }
    }
}

/// The stored names of all parts, in the order in which they appear in the root and in snapshots:
/// singletons first, then tables.
#[rustfmt::skip]
const ORDER: [&str; 246] = [
    "head", "beacon", "policy", "rewards", "accounts", "keys", "holds", "faucet", "nodes", "staff",
    "proposals", "limits", "machines", "online", "by_memory", "offers", "book", "machine_offers", "rented",
    "orders", "backlog", "agreements", "trades", "conduct", "earning", "windows", "rates", "rate_expiry",
    "timers", "epochs", "campaigns", "units", "power", "power_days", "drawing", "unit_order", "short_units",
    "newcomers", "purses", "queues", "again", "inquiries", "checkable", "jobs", "job_order", "awaiting_beat",
    "rounds", "tasks", "replays", "held_transfers", "holds_of", "hold_expiry", "key_changes", "payouts",
    "external", "arrays", "programs", "array_turns", "array_tails", "array_after", "array_waiting",
    "array_leases", "array_ends", "array_members", "array_reports", "array_crashes", "array_parts",
    "array_gaps", "array_trials", "capacities", "array_rents", "crews", "idle", "roomy", "loans", "borrowed",
    "schedules", "checkpoint_folders", "checkpoints", "stakes", "drilled", "reward_epochs",
    "readings", "marks", "custodies", "readers", "features", "by_second",
    "chain", "blocks", "weights", "receipts", "handovers", "own", "own_draws",
    "array_away", "array_suspended", "departed",
    "step_sync", "step_jobs", "step_votes", "step_checkpoints", "step_checks",
    "decoder_features",
    "abilities", "gang_networks", "interactive",
    "verifications", "unsampled", "answer_checks", "open_checks", "elected", "provers", "late_verifiers",
    "reruns", "rerun_provers", "comparisons", "withheld", "track_records", "contingent",
    "pools", "pool_names", "pool_members", "pool_machines", "pool_affiliations", "pool_sales",
    "listings", "listings_on_sale", "listing_counts", "purchases", "royalties", "billed_tokens",
    "trainable_listings", "token_meters",
    "verifier_queries", "dissents", "dedicated",
    "disputes", "job_disputes", "pending_disputes", "machine_disputes", "hearings", "voting_jobs",
    "dispute_outage", "reducers", "signed_records", "rechecks", "comparison_findings",
    "claimed_tokens", "deliveries", "objections",
    "tolerates", "promotions", "handover_tolerances", "observations", "kept_envelopes",
    "envelope_uses",
    "volumes", "volume_names", "mounts", "volume_users", "deletions", "bucket_urls", "storage_price",
    "storage_bills",
    "trusted_owners", "machine_keys", "account_keys", "volume_keys",
    "dirty_volumes", "trust_terms", "next_storage_price",
    "job_cuts", "dispute_escrows", "full_evidence_stores", "dispute_stalls", "node_replacements",
    "suspect_segments", "job_rollbacks", "full_checkpoint_stores", "array_throttles",
    "open_jobs", "retirement_policy", "resident_jobs", "job_rentals", "pins", "retirement_queue",
    "retirement_queue_bytes", "record_tree", "open_tile", "record_roots", "retired_totals",
    "budgets", "state_usage", "unfunded_accounts", "budget_totals",
    "array_dependencies", "pool_hires", "retired_pay",
    "retired_machines", "retired_envelopes", "machine_sweep",
    "members", "member_names", "teams", "newest_member", "job_attributions", "attributions", "refundable",
    "membership", "suspended_accounts", "drained_machines",
    "member_turns", "member_shares", "member_jobs", "loans_to_all", "derived_loans",
    "in_house", "waiting_in_house", "usage", "usage_since",
    "locked_pay", "dispute_debts", "daily_rewards",
    "beacon_values", "beacon_keys", "beacon_dealings", "faulty_dealers", "beacon_era", "beacon_era_reports",
    "reserve", "reserve_addresses", "reserve_banned", "reserve_reporters", "reserve_votes",
    "reserve_change_signatures", "reserve_pause_signatures", "withdrawals", "withdrawal_ids",
    "account_withdrawals", "withdrawal_queue", "unexplained_withdrawals", "withdrawal_signatures",
    "automatic_withdrawals", "automatic_due", "unadmitted_accounts",
];
const _: () = assert!(
    ORDER.len() <= 256,
    "a snapshot numbers the parts with one byte, so more than 256 need a new format of snapshots"
);
/// The number of parts that every root includes. Later tables are included only once they have a
/// row, so that a state without such rows keeps the root that was attested before those tables
/// existed.
const ALWAYS_COUNTED: usize = 82;

/// A named part of the state, and the way to access it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PartRef {
    pub(crate) name: &'static str,
    subsystem: Subsystem,
    /// The position of this part of the state within its subsystem.
    number: usize,
}

impl PartRef {
    pub(crate) fn of(self, state: &State) -> &dyn Part {
        (self.subsystem.part)(state, self.number).expect("a subsystem has each part that it names")
    }

    pub(crate) fn of_mut(self, state: &mut State) -> &mut dyn Part {
        (self.subsystem.part_mut)(state, self.number)
            .expect("a subsystem has each part that it names")
    }
}

#[derive(Debug, Clone, Copy)]
struct Subsystem {
    parts: &'static [&'static str],
    part: fn(&State, usize) -> Option<&dyn Part>,
    part_mut: fn(&mut State, usize) -> Option<&mut dyn Part>,
}

/// Defines [`State`] from the list of its subsystems. A part whose own type already restricts
/// access is listed separately.
macro_rules! state {
    (subsystems { $($subsystem:ident: $subsystem_type:ty,)* }
     parts { $($(#[$about:meta])* $part:ident: $part_type:ty,)* }) => {
        /// The state on which the coordinators agree. Cloning copies only pointers to groups of
        /// pages, and gives a consistent view.
        #[derive(Debug, Clone)]
        pub struct State {
            pub(crate) genesis: Arc<Genesis>,
            pub(crate) cluster_id: Hash,
            /// The matching engine's indexes, which are derived from the rows. A clone has none,
            /// and rebuilds them if it needs them.
            pub(crate) live: LazyBookIndex,
            /// Whether orders are matched by the naive reference implementation: see
            /// `market/naive.rs`.
            #[cfg(feature = "measure")]
            pub(crate) by_definition: bool,
            $(pub(crate) $subsystem: $subsystem_type,)*
            $($(#[$about])* pub(crate) $part: $part_type,)*
        }

        const SUBSYSTEMS: &[Subsystem] = &[
            $(Subsystem {
                parts: <$subsystem_type>::PARTS,
                part: |state, number| state.$subsystem.part(number),
                part_mut: |state, number| state.$subsystem.part_mut(number),
            },)*
            $(Subsystem {
                parts: &[stringify!($part)],
                part: |state, _| Some(&state.$part),
                part_mut: |state, _| Some(&mut state.$part),
            },)*
        ];

        impl State {
            /// Creates a state in which every table and other part is empty.
            pub(crate) fn empty(genesis: Genesis) -> Self {
                let cluster_id = cluster_id(&genesis.bytes);
                let hash_key = HashKey::of(&cluster_id);
                Self {
                    cluster_id,
                    live: LazyBookIndex::default(),
                    #[cfg(feature = "measure")]
                    by_definition: false,
                    $($subsystem: <$subsystem_type>::empty(hash_key),)*
                    $($part: Part::empty(hash_key),)*
                    genesis: Arc::new(genesis),
                }
            }

            /// Visits the tables whose rows belong to jobs, with their names.
            pub(crate) fn visit_job_tables(
                &mut self,
                visit: &mut dyn FnMut(&'static str, &mut dyn JobRows),
            ) {
                $(self.$subsystem.visit_job_tables(visit);)*
            }

            /// Works like `visit_job_tables`, but only reads the tables.
            pub(crate) fn read_job_tables(&self, read: &mut dyn FnMut(&'static str, &dyn JobRows)) {
                $(self.$subsystem.read_job_tables(read);)*
            }
        }
    };
}

state! {
    subsystems {
        accounts: Accounts,
        ledger: Ledger,
        administration: Administration,
        nodes: Nodes,
        usage: Usage,
        machines: Machines,
        queues: Queues,
        power: Power,
        stakes: Stakes,
        market: Market,
        agreements: Agreements,
        pools: Pools,
        conducts: Conducts,
        earnings: Earnings,
        beats: Beats,
        epochs: Epochs,
        rewards: RewardBooks,
        blocks: BlockTables,
        drilling: Drilling,
        jobs: Jobs,
        verdicts: Verdicts,
        steps: Steps,
        arrays: Arrays,
        disputes: Disputes,
        custodies: Custodies,
        catalog: Catalog,
        storage: Storage,
        timers: Timers,
        records: Records,
        budgets: BudgetTables,
        access: Access,
        accounting: Accounting,
        reserve: Reserve,
    }
    parts {
        /// The log index, the ledger time and the global counters.
        head: Singleton<Head>,
        /// The deduplication records of signed envelopes that clients may resend.
        windows: Windows,
    }
}

impl State {
    /// All parts of the state, in their stored order.
    pub(crate) const PARTS: &'static [PartRef] = &in_order();

    /// Returns the state root: the hash over all parts. Pages cache their hashes, so the cost is
    /// proportional to the changes since the last root of this state or of the view that it was
    /// cloned from.
    pub fn root(&self) -> Hash {
        let mut parts = vec![sha256(&[b"MatrixAI/state/v1", &self.cluster_id])];
        parts.extend(self.part_hashes().into_iter().map(|(_, hash)| hash));
        sha256(&[parts.as_flattened()])
    }

    /// Returns the hash of each part by name, which shows where two states that should be equal
    /// differ.
    pub fn part_hashes(&self) -> Vec<(&'static str, Hash)> {
        let (always, appended) = Self::PARTS.split_at(ALWAYS_COUNTED);
        let filled = appended.iter().filter(|part| part.of(self).root() != merkle_root(&[]));
        always
            .iter()
            .chain(filled)
            .map(|part| (part.name, part.of(self).named_hash(part.name)))
            .collect()
    }
}

/// Matches the subsystems' parts to [`ORDER`]. This runs at compile time, so a part that is in no
/// subsystem, in two, or missing from the list is a compile error.
const fn in_order() -> [PartRef; ORDER.len()] {
    let mut parts = [PartRef { name: "", subsystem: SUBSYSTEMS[0], number: 0 }; ORDER.len()];
    let mut subsystems = SUBSYSTEMS;
    while let [subsystem, others @ ..] = subsystems {
        let mut number = 0usize;
        while number < subsystem.parts.len() {
            let name = subsystem.parts[number];
            let position = position_of(name);
            assert!(parts[position].name.is_empty(), "two subsystems have the same part");
            parts[position] = PartRef { name, subsystem: *subsystem, number };
            number = number.saturating_add(1);
        }
        subsystems = others;
    }
    let mut left = parts.as_slice();
    while let [part, others @ ..] = left {
        assert!(!part.name.is_empty(), "a listed part is in no subsystem");
        left = others;
    }
    parts
}

const fn position_of(name: &str) -> usize {
    let mut position = 0usize;
    while position < ORDER.len() {
        if is_same(ORDER[position].as_bytes(), name.as_bytes()) {
            return position;
        }
        position = position.saturating_add(1);
    }
    panic!("a subsystem has a part that is not listed")
}

const fn is_same(mut left: &[u8], mut right: &[u8]) -> bool {
    while let ([first, more @ ..], [other, others @ ..]) = (left, right) {
        if *first != *other {
            return false;
        }
        (left, right) = (more, others);
    }
    left.is_empty() && right.is_empty()
}
