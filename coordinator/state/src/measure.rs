//! Entry points for benchmarks and comparisons only: the ledger's core in isolation (typed
//! transfers without log, envelopes, signatures or deduplication), machines that need no drilling,
//! and naive order matching. The cargo feature `measure` enables this module; the product is built
//! without it.

use crate::{
    budgets,
    command::arrays::Programs,
    context::Context,
    drilling,
    effect::Movement,
    ids::{AccountId, MachineId},
    ledger::{self, Transfer},
    money::Money,
    outcome::Outcome,
    rows::{
        accounts::KeyOwner,
        machines::{Inventory, MachineRow, PauseState},
        power::{PowerRow, SPEED_SAMPLES, SpeedRow},
        reliability::Reliability,
    },
    state::State,
};
use matrixai_protocol::drilling::Kernel;

/// Makes a state and its copies use the naive reference implementation of order matching, which is
/// slow.
pub fn by_definition(state: &mut State) {
    state.by_definition = true;
}

/// Gives an account a typical machine that is online and benchmarked, and returns its id.
pub fn machine(state: &mut State, owner: AccountId, number: u64) -> MachineId {
    machine_of(
        state,
        owner,
        number,
        Inventory { cores: 8, ram_bytes: 32 << 30, ..Inventory::default() },
    )
}

/// Gives an account an online, benchmarked machine with the given inventory, and returns its id.
pub fn machine_of(
    state: &mut State,
    owner: AccountId,
    number: u64,
    inventory: Inventory,
) -> MachineId {
    let mut key = [0; 32];
    key.iter_mut().zip(number.to_le_bytes()).for_each(|(to, from)| *to = from);
    let id = MachineId::of_key(&state.cluster_id, &key);
    let row = MachineRow {
        id,
        key,
        owner,
        inventory,
        enrolled_ms: state.head.now_ms(),
        online: true,
        seen_ms: state.head.now_ms(),
        round_trip_us: 0,
        network_bytes_per_s: 0,
        revoked: false,
        suspended: false,
        until_answered: false,
        pause: PauseState::default(),
        programs: Programs::None,
        undrilled: false,
        job: None,
        agreement: None,
        reliability: Reliability::default(),
        attested: Vec::new(),
        slot: None,
    };
    let speed =
        SpeedRow { samples: vec![1_000_000_000; SPEED_SAMPLES], verified: SPEED_SAMPLES as u32 };
    state
        .power
        .put(id, PowerRow { speeds: [(Kernel::Fgemm, speed)].into(), ..PowerRow::default() });
    state.machines.add(row);
    drilling::unconfirmed::update_newcomer(state, id);
    state.accounts.register_key(key, KeyOwner::Machine(id));
    budgets::charge(state, state.now_ms(), owner, budgets::MACHINE_BYTES);
    id
}

/// The number of transfers whose rows are prefetched together, as in [`State::apply`].
const READ_AHEAD: usize = 48;

/// Applies `(from, to, amount)` transfers. Returns the number that succeeded, and their movements.
pub fn transfers(
    state: &mut State,
    transfers: &[(AccountId, AccountId, Money)],
) -> (usize, Vec<Movement>) {
    let mut ctx = Context::new(state.index(), state.now_ms());
    ctx.movements.reserve(transfers.len().saturating_mul(2));
    let mut done = 0usize;
    let mut hashes = Vec::with_capacity(2 * READ_AHEAD);
    let mut places = Vec::with_capacity(READ_AHEAD);
    for group in transfers.chunks(READ_AHEAD) {
        let accounts = state.accounts.rows();
        hashes.clear();
        hashes.extend(
            group.iter().flat_map(|(from, to, _)| [accounts.hash(from), accounts.hash(to)]),
        );
        accounts.prefetch(&hashes);
        places.clear();
        for ((from, to, _), hashes) in group.iter().zip(hashes.as_chunks().0) {
            let [payer, receiver] = *hashes;
            places.push((accounts.find_hashed(payer, from), accounts.find_hashed(receiver, to)));
        }
        for ((from, to, amount), places) in group.iter().zip(&places) {
            let (from, to, amount, places) = (*from, *to, *amount, *places);
            let outcome = ledger::transfer(
                state,
                &mut ctx,
                Transfer { from, to, places, amount, memo: None, open: false },
            );
            done = done.saturating_add(usize::from(outcome == Outcome::DONE));
        }
    }
    (done, ctx.movements)
}
