//! The state: everything that the coordinators agree on, in rooms, with its root. What changes it is in `apply.rs`.
//!
//! Each room (`tables.rs` beside what changes it) keeps a few tables, which only its own module touches. The order in which all
//! parts stand in the root and in snapshots is here.

pub(crate) use crate::rows::accounts::KeyOwner;

use crate::{
    accounts::tables::Accounts,
    admin::tables::Administration,
    agreements::tables::Agreements,
    arrays::tables::Arrays,
    beacon::tables::Beats,
    blocks::tables::BlockBooks,
    custody::tables::Custodies,
    drilling::tables::Drilling,
    earning::tables::Earnings,
    genesis::Genesis,
    ids::{AccountId, Hash, MachineId, NodeId, cluster_id},
    index::HashKey,
    jobs::tables::Jobs,
    leases::tables::Queues,
    ledger::tables::Ledger,
    limits::tables::Usage,
    machines::tables::Machines,
    market::{book_index::LazyBookIndex, tables::Market},
    nodes::tables::Nodes,
    part::{Figure, Part},
    power::tables::Power,
    reliability::tables::Conducts,
    rewards::tables::RewardBooks,
    roots::tables::Epochs,
    rows::head::Head,
    stakes::tables::Stakes,
    timers::Timers,
    verdicts::tables::Verdicts,
    windows::Windows,
};
use matrixai_protocol::{sha256, training::merkle_root};
use std::sync::Arc;

/// Who signs with a key. Machines that were revoked sign nothing and are not signers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signer {
    /// An account.
    Account(AccountId),
    /// A machine, and the account that owns it.
    Machine(MachineId, AccountId),
    /// A coordinator.
    Node(NodeId),
}

/// The stored names of all parts, in the order in which they stand in the root and in snapshots: figures first, then tables.
#[rustfmt::skip]
const ORDER: [&str; 98] = [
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
];
/// Parts that every root has. The tables behind them count once they have a row, so a state without any keeps the root that was attested
/// before there were such tables.
const ALWAYS_COUNTED: usize = 82;

/// A part, and how to come to it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PartOf {
    pub(crate) name: &'static str,
    room: Room,
    /// Among the parts of its room.
    number: usize,
}

impl PartOf {
    pub(crate) fn of(self, state: &State) -> &dyn Part {
        (self.room.part)(state, self.number).expect("a room has each part that it names")
    }

    pub(crate) fn of_mut(self, state: &mut State) -> &mut dyn Part {
        (self.room.part_mut)(state, self.number).expect("a room has each part that it names")
    }
}

#[derive(Debug, Clone, Copy)]
struct Room {
    parts: &'static [&'static str],
    part: fn(&State, usize) -> Option<&dyn Part>,
    part_mut: fn(&mut State, usize) -> Option<&mut dyn Part>,
}

/// Defines [`State`] from the list of its rooms. A part whose own type lets nobody touch it stands beside them by itself.
macro_rules! state {
    (rooms { $($room:ident: $room_type:ty,)* }
     parts { $($(#[$about:meta])* $part:ident: $part_type:ty,)* }) => {
        /// Everything that the coordinators agree on. Cloning copies pointers to groups of pages: a consistent view.
        #[derive(Debug, Clone)]
        pub struct State {
            pub(crate) genesis: Arc<Genesis>,
            pub(crate) cluster_id: Hash,
            /// Follows from the rows; a copy has none and makes its own if it needs it.
            pub(crate) live: LazyBookIndex,
            /// Whether it matches naively: see `market/naive.rs`.
            #[cfg(feature = "measure")]
            pub(crate) by_definition: bool,
            $(pub(crate) $room: $room_type,)*
            $($(#[$about])* pub(crate) $part: $part_type,)*
        }

        const ROOMS: &[Room] = &[
            $(Room {
                parts: <$room_type>::PARTS,
                part: |state, number| state.$room.part(number),
                part_mut: |state, number| state.$room.part_mut(number),
            },)*
            $(Room {
                parts: &[stringify!($part)],
                part: |state, _| Some(&state.$part),
                part_mut: |state, _| Some(&mut state.$part),
            },)*
        ];

        impl State {
            /// A state with every part empty.
            pub(crate) fn empty(genesis: Genesis) -> Self {
                let cluster_id = cluster_id(&genesis.bytes);
                let hash_key = HashKey::of(&cluster_id);
                Self {
                    cluster_id,
                    live: LazyBookIndex::default(),
                    #[cfg(feature = "measure")]
                    by_definition: false,
                    $($room: <$room_type>::empty(hash_key),)*
                    $($part: Part::empty(hash_key),)*
                    genesis: Arc::new(genesis),
                }
            }
        }
    };
}

state! {
    rooms {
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
        conducts: Conducts,
        earnings: Earnings,
        beats: Beats,
        epochs: Epochs,
        rewards: RewardBooks,
        blocks: BlockBooks,
        drilling: Drilling,
        jobs: Jobs,
        verdicts: Verdicts,
        arrays: Arrays,
        custodies: Custodies,
        timers: Timers,
    }
    parts {
        /// Index, time and what is counted.
        head: Figure<Head>,
        /// Envelopes that may come again.
        windows: Windows,
    }
}

impl State {
    /// The parts in their order.
    pub(crate) const PARTS: &'static [PartOf] = &in_order();

    /// The hash over all parts. Pages remember theirs, so it costs what changed since the last root of this state or of a view it
    /// came from.
    pub fn root(&self) -> Hash {
        let mut parts = vec![sha256(&[b"MatrixAI/state/v1", &self.cluster_id])];
        parts.extend(self.part_hashes().into_iter().map(|(_, hash)| hash));
        sha256(&[parts.as_flattened()])
    }

    /// The hash of each part by name: tells where two states that should be equal differ.
    pub fn part_hashes(&self) -> Vec<(&'static str, Hash)> {
        let (always, appended) = Self::PARTS.split_at(ALWAYS_COUNTED);
        let filled = appended.iter().filter(|part| part.of(self).root() != merkle_root(&[]));
        always.iter().chain(filled).map(|part| (part.name, part.of(self).named_hash(part.name))).collect()
    }
}

/// Finds the rooms' parts in [`ORDER`]. It runs while this is compiled: a part that is in no room, in two, or not in the list is an
/// error then.
const fn in_order() -> [PartOf; ORDER.len()] {
    let mut parts = [PartOf { name: "", room: ROOMS[0], number: 0 }; ORDER.len()];
    let mut rooms = ROOMS;
    while let [room, others @ ..] = rooms {
        let mut number = 0usize;
        while number < room.parts.len() {
            let name = room.parts[number];
            let place = place_of(name);
            assert!(parts[place].name.is_empty(), "two rooms have the same part");
            parts[place] = PartOf { name, room: *room, number };
            number = number.saturating_add(1);
        }
        rooms = others;
    }
    let mut left = parts.as_slice();
    while let [part, others @ ..] = left {
        assert!(!part.name.is_empty(), "a part of the list is in no room");
        left = others;
    }
    parts
}

const fn place_of(name: &str) -> usize {
    let mut place = 0usize;
    while place < ORDER.len() {
        if is_same(ORDER[place].as_bytes(), name.as_bytes()) {
            return place;
        }
        place = place.saturating_add(1);
    }
    panic!("a room has a part that is not in the list")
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
