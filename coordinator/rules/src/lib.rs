//! The state machine as a WebAssembly module. A module built from a release can apply that
//! release's log entries indefinitely, however the host program changes later
//! (`docs/decisions/0008-rules-are-files.md`).
//!
//! The module imports the functions that verify the beacon's proofs. To make a call, the host
//! allocates the input buffer with [`room`], writes the input there, calls the function and reads
//! [`len`] bytes from the returned pointer. The output is valid until the next call.

// Unsafe code is allowed only for the `no_mangle` attributes of the exported functions.
#![allow(unsafe_code)]

mod answer;

use answer::{Account, Answer, Line, Owner};
use matrixai_state::{
    Effect, Movement, Signer, State,
    snapshot::{Chunks, Loader},
};
use serde::Serialize;
use std::cell::RefCell;

#[derive(Debug, Default)]
struct Module {
    state: Option<State>,
    loader: Option<Loader>,
    chunks: Option<Chunks>,
    input: Vec<u8>,
    output: Vec<u8>,
}

thread_local!(static MODULE: RefCell<Module> = RefCell::default());

impl Module {
    fn set_output(&mut self, output: Vec<u8>) -> *const u8 {
        self.output = output;
        self.output.as_ptr()
    }

    /// Serialises the result of a query on the state into the output buffer. The output is empty if
    /// no state is loaded.
    fn query<T: Serialize>(&mut self, query: impl FnOnce(&State, &[u8]) -> T) -> *const u8 {
        let answer = self.state.as_ref().map(|state| query(state, &self.input));
        let output = answer.and_then(|answer| postcard::to_vec(&answer).ok());
        self.set_output(output.unwrap_or_default())
    }
}

/// Allocates an input buffer of `bytes` bytes for the next call and returns its address.
#[unsafe(no_mangle)]
pub extern "C" fn room(bytes: usize) -> *mut u8 {
    MODULE.with_borrow_mut(|module| {
        module.input.clear();
        module.input.resize(bytes, 0);
        module.input.as_mut_ptr()
    })
}

/// Returns the length in bytes of the output of the last call into this WebAssembly module.
#[unsafe(no_mangle)]
pub extern "C" fn len() -> usize {
    MODULE.with_borrow(|module| module.output.len())
}

/// Initialises the state from the genesis in the input buffer. Returns 0 if the genesis is valid.
#[unsafe(no_mangle)]
pub extern "C" fn genesis() -> u32 {
    MODULE.with_borrow_mut(|module| {
        module.state = State::genesis(&module.input).ok();
        u32::from(module.state.is_none())
    })
}

/// Loads the next snapshot chunk from the input buffer; an empty chunk ends the snapshot. Returns 0
/// on success.
#[unsafe(no_mangle)]
pub extern "C" fn load() -> u32 {
    MODULE.with_borrow_mut(|module| {
        if !module.input.is_empty() {
            return u32::from(module.loader.get_or_insert_default().push(&module.input).is_err());
        }
        module.state = module.loader.take().and_then(|loader| loader.finish().ok());
        u32::from(module.state.is_none())
    })
}

/// Makes the following calls to [`load`] read a snapshot of the previous rules version.
#[unsafe(no_mangle)]
pub extern "C" fn take_over() {
    MODULE.with_borrow_mut(|module| module.loader = Some(Loader::of_former()));
}

/// Activates this version's rules before the log entry at `index` is applied.
#[unsafe(no_mangle)]
pub extern "C" fn begin(index: u64) {
    MODULE.with_borrow_mut(|module| {
        if let Some(state) = &mut module.state {
            state.begin_rules(index);
        }
    });
}

/// Returns the next chunk of a snapshot of the state. An empty chunk ends the snapshot.
#[unsafe(no_mangle)]
pub extern "C" fn save() -> *const u8 {
    MODULE.with_borrow_mut(|module| {
        if module.chunks.is_none() {
            module.chunks = module.state.clone().map(|state| Chunks::new(state, Vec::new()));
        }
        let chunk = module.chunks.as_mut().and_then(Iterator::next);
        if chunk.is_none() {
            module.chunks = None;
        }
        module.set_output(chunk.unwrap_or_default())
    })
}

/// Applies the log entry at `index`, which must be greater than the last applied index. Returns an
/// encoded `Answer`.
#[unsafe(no_mangle)]
pub extern "C" fn apply(index: u64) -> *const u8 {
    MODULE.with_borrow_mut(|module| {
        let Module { state: Some(state), input, .. } = module else {
            return module.set_output(Vec::new());
        };
        let applied = state.apply(index, input);
        let closing = |effect: &Effect| match effect {
            Effect::RootDue { epoch, index } => Some((*epoch, *index)),
            _ => None,
        };
        let answer = Answer {
            now_ms: applied.now_ms,
            commands: applied.results.iter().map(|result| result.outcomes.len() as u64).sum(),
            closings: applied.effects.iter().filter_map(closing).collect(),
            beacon: state.beacon(),
            minted: state.minted().units(),
            burned: state.burned().units(),
            movements: applied.movements.iter().map(line).collect(),
        };
        module.set_output(postcard::to_vec(&answer).unwrap_or_default())
    })
}

/// Returns the 32-byte state root, which is the hash of the whole state.
#[unsafe(no_mangle)]
pub extern "C" fn root() -> *const u8 {
    MODULE.with_borrow_mut(|module| {
        let root = module.state.as_ref().map(|state| state.root().to_vec());
        module.set_output(root.unwrap_or_default())
    })
}

/// Returns the ids of the voting coordinators.
#[unsafe(no_mangle)]
pub extern "C" fn voters() -> *const u8 {
    MODULE.with_borrow_mut(|module| {
        module.query(|state, _| state.voters().map(|row| row.id.0).collect::<Vec<u64>>())
    })
}

/// Returns bytes that change whenever the coordinators, the tolerance or the provable voters do.
/// The host only compares them. Modules before rules version 6 lack this function.
#[unsafe(no_mangle)]
pub extern "C" fn membership() -> *const u8 {
    MODULE.with_borrow_mut(|module| {
        module.query(|state, _| {
            let nodes =
                state.nodes().map(|row| (row.key, row.status, row.grpc.clone(), row.web.clone()));
            let provable = state.provable_voters();
            (nodes.collect::<Vec<_>>(), state.tolerates(), provable.keys, provable.tolerates)
        })
    })
}

/// Returns the owner of the public key in the input buffer as an encoded `Owner`.
#[unsafe(no_mangle)]
pub extern "C" fn owner() -> *const u8 {
    MODULE.with_borrow_mut(|module| {
        module.query(|state, input| {
            let Ok(key) = input.try_into() else { return Owner::Nobody };
            match state.key_role(&key) {
                Some(Signer::Account(account)) => Owner::Account(account.0),
                Some(Signer::Machine(machine, _)) => Owner::Machine(machine.0),
                Some(Signer::Node(node)) => Owner::Node(node.0),
                #[allow(unreachable_patterns, reason = "earlier releases have no delegated keys")]
                Some(_) => state
                    .account_of_key(&key)
                    .map_or(Owner::Nobody, |account| Owner::Account(account.0)),
                None => state
                    .account_of_key(&key)
                    .map_or(Owner::Nobody, |account| Owner::Retired(account.0)),
            }
        })
    })
}

/// Returns all accounts as an encoded list of `Account`.
#[unsafe(no_mangle)]
pub extern "C" fn accounts() -> *const u8 {
    MODULE.with_borrow_mut(|module| {
        module.query(|state, _| {
            let account = |row: &matrixai_state::accounts::AccountRow| -> Account {
                (row.id.0, row.balance.units(), row.held.units())
            };
            state.accounts().map(account).collect::<Vec<_>>()
        })
    })
}

/// Returns a description of a violated state invariant, or an empty string if all invariants hold.
#[unsafe(no_mangle)]
pub extern "C" fn fault() -> *const u8 {
    MODULE.with_borrow_mut(|module| {
        module.query(|state, _| state.check_invariants().err().unwrap_or_default())
    })
}

fn line(movement: &Movement) -> Line {
    Line {
        sequence: movement.sequence,
        account: movement.account.0,
        counterparty: movement.counterparty.map(|account| account.0),
        cause: movement.cause.as_str().to_owned(),
        balance_change: movement.balance_change,
        held_change: movement.held_change,
        balance: movement.balance.units(),
        held: movement.held.units(),
        reference: postcard::to_vec(&movement.reference).unwrap_or_default(),
        memo: movement.memo.as_deref().map(str::to_owned),
    }
}

#[cfg(target_arch = "wasm32")]
fn no_randomness(_: &mut [u8]) -> Result<(), getrandom::Error> {
    Err(getrandom::Error::UNSUPPORTED)
}
#[cfg(target_arch = "wasm32")]
getrandom::register_custom_getrandom!(no_randomness);
