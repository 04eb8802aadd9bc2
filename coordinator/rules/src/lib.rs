//! The state machine as a module of WebAssembly. Built from a released version it is a file that applies that version's entries for ever,
//! whatever the program does by then that runs it (`docs/decisions/0008-rules-are-files.md`).
//!
//! It imports one function, which verifies the beacon's proofs. Whoever calls asks for [`room`], writes the input there, calls, and reads what is behind the pointer that is
//! returned: [`len`] bytes of it, until the next call.

// The names of what it exports are the only reason.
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
    fn say(&mut self, output: Vec<u8>) -> *const u8 {
        self.output = output;
        self.output.as_ptr()
    }

    /// Answers something of the state; nothing while there is none.
    fn tell<T: Serialize>(&mut self, of: impl FnOnce(&State, &[u8]) -> T) -> *const u8 {
        let answer = self.state.as_ref().map(|state| of(state, &self.input));
        let output = answer.and_then(|answer| postcard::to_allocvec(&answer).ok());
        self.say(output.unwrap_or_default())
    }
}

/// Where so many bytes of the next call's input go.
#[unsafe(no_mangle)]
pub extern "C" fn room(bytes: usize) -> *mut u8 {
    MODULE.with_borrow_mut(|module| {
        module.input.clear();
        module.input.resize(bytes, 0);
        module.input.as_mut_ptr()
    })
}

/// Length of the last answer.
#[unsafe(no_mangle)]
pub extern "C" fn len() -> usize {
    MODULE.with_borrow(|module| module.output.len())
}

/// Begins with the genesis that is the input; 0 when it is one.
#[unsafe(no_mangle)]
pub extern "C" fn genesis() -> u32 {
    MODULE.with_borrow_mut(|module| {
        module.state = State::genesis(&module.input).ok();
        u32::from(module.state.is_none())
    })
}

/// Takes the next chunk of a snapshot; an empty one ends it. 0 when all is well.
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

/// What [`load`] takes next is a snapshot of the version before this one.
#[unsafe(no_mangle)]
pub extern "C" fn take_over() {
    MODULE.with_borrow_mut(|module| module.loader = Some(Loader::of_former()));
}

/// Begins this version's rules before the entry of an index is applied.
#[unsafe(no_mangle)]
pub extern "C" fn begin(index: u64) {
    MODULE.with_borrow_mut(|module| {
        if let Some(state) = &mut module.state {
            state.begin_rules(index);
        }
    });
}

/// The next chunk of a snapshot of the state; an empty one ends it.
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
        module.say(chunk.unwrap_or_default())
    })
}

/// Applies the entry of an index, which must be above the last one's: an `Answer`.
#[unsafe(no_mangle)]
pub extern "C" fn apply(index: u64) -> *const u8 {
    MODULE.with_borrow_mut(|module| {
        let Module { state: Some(state), input, .. } = module else { return module.say(Vec::new()) };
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
        module.say(postcard::to_allocvec(&answer).unwrap_or_default())
    })
}

/// The root of the state, 32 bytes.
#[unsafe(no_mangle)]
pub extern "C" fn root() -> *const u8 {
    MODULE.with_borrow_mut(|module| {
        let root = module.state.as_ref().map(|state| state.root().to_vec());
        module.say(root.unwrap_or_default())
    })
}

/// Numbers of the coordinators that vote.
#[unsafe(no_mangle)]
pub extern "C" fn voters() -> *const u8 {
    MODULE.with_borrow_mut(|module| module.tell(|state, _| state.voters().map(|row| row.id.0).collect::<Vec<u64>>()))
}

/// Whose the key is that is the input: an `Owner`.
#[unsafe(no_mangle)]
pub extern "C" fn owner() -> *const u8 {
    MODULE.with_borrow_mut(|module| {
        module.tell(|state, input| {
            let Ok(key) = input.try_into() else { return Owner::Nobody };
            match state.key_role(&key) {
                Some(Signer::Account(account)) => Owner::Account(account.0),
                Some(Signer::Machine(machine, _)) => Owner::Machine(machine.0),
                Some(Signer::Node(node)) => Owner::Node(node.0),
                None => state.account_of_key(&key).map_or(Owner::Nobody, |account| Owner::Retired(account.0)),
            }
        })
    })
}

/// Every account: a list of `Account`.
#[unsafe(no_mangle)]
pub extern "C" fn accounts() -> *const u8 {
    MODULE.with_borrow_mut(|module| {
        module.tell(|state, _| {
            let account = |row: &matrixai_state::accounts::AccountRow| -> Account {
                (row.id.0, row.balance.units(), row.held.units())
            };
            state.accounts().map(account).collect::<Vec<_>>()
        })
    })
}

/// What must always hold of the state and does not; an empty text when all holds.
#[unsafe(no_mangle)]
pub extern "C" fn fault() -> *const u8 {
    MODULE.with_borrow_mut(|module| module.tell(|state, _| state.check_invariants().err().unwrap_or_default()))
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
        reference: postcard::to_allocvec(&movement.reference).unwrap_or_default(),
        memo: movement.memo.as_deref().map(str::to_owned),
    }
}

#[cfg(target_arch = "wasm32")]
fn no_chance(_: &mut [u8]) -> Result<(), getrandom::Error> {
    Err(getrandom::Error::UNSUPPORTED)
}
#[cfg(target_arch = "wasm32")]
getrandom::register_custom_getrandom!(no_chance);
