//! Machines: their owners, their claimed hardware, their presence, and the lease in their compute
//! slot.

mod explain;
mod observations;
mod online;
pub(crate) mod pause;
pub(crate) mod presence;
pub(crate) mod qualities;
pub(crate) mod tables;

pub use crate::rows::machines::{
    Gpu, Inventory, Lease, MachineRow, PauseState, Quality, QualityAttestation, QualitySource, Slot,
};

use crate::{
    command::{EnrolMachine, arrays::Programs},
    context::Context,
    ids::{AccountId, MachineId},
    outcome::{Detail, Outcome, Refusal},
    rows::{accounts::KeyOwner, reliability::Reliability},
    state::State,
};

/// The maximum number of machines per account.
pub const MACHINES_PER_ACCOUNT_MAX: u32 = 10_000;
/// The maximum length of a string in a machine's hardware inventory, in bytes.
pub const INVENTORY_TEXT_BYTES_MAX: usize = 128;
/// The maximum number of instruction set extensions in an inventory.
pub const INVENTORY_ISA_MAX: usize = 32;
/// The maximum number of GPUs in a machine's hardware inventory.
pub const INVENTORY_GPUS_MAX: usize = 16;
/// Length of an ed25519 signature.
const SIGNATURE_BYTES: usize = 64;

/// Enrols a machine. Only the length of the proof of possession is checked here; the signature is
/// verified at ingress and by auditors.
pub(crate) fn enrol(
    state: &mut State,
    ctx: &mut Context,
    owner: AccountId,
    cmd: &EnrolMachine,
) -> Outcome {
    if cmd.possession.len() != SIGNATURE_BYTES {
        return Refusal::Malformed(Detail::new(
            "the proof of possession must be a 64-byte signature",
        ))
        .into();
    }
    if let Err(detail) = check_inventory(&cmd.inventory) {
        return Refusal::BadInventory(detail).into();
    }
    match state.accounts.keys().get(&cmd.machine_key) {
        None => {}
        Some(KeyOwner::Machine(_)) => return Refusal::MachineEnrolled.into(),
        Some(
            KeyOwner::Account(..)
            | KeyOwner::Node(_)
            | KeyOwner::Retired(_)
            | KeyOwner::Delegate(..),
        ) => {
            return Refusal::KeyInUse.into();
        }
    }
    let Some(account) = state.accounts.get(&owner) else { return Refusal::UnknownAccount.into() };
    if account.machines >= MACHINES_PER_ACCOUNT_MAX {
        return Refusal::TooManyMachines.into();
    }
    state.accounts.increment_machine_count(&owner);
    let id = MachineId::of_key(&state.cluster_id, &cmd.machine_key);
    let row = MachineRow {
        id,
        key: cmd.machine_key,
        owner,
        inventory: cmd.inventory.clone(),
        enrolled_ms: ctx.now_ms,
        online: false,
        seen_ms: ctx.now_ms,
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
    state.machines.add(row);
    state.accounts.register_key(cmd.machine_key, KeyOwner::Machine(id));
    ctx.keep_envelope(id.0, false);
    ctx.event("machine.enrolled", id, format!("Account {owner} enrolled machine {id}."));
    Outcome::created(id)
}

fn check_inventory(inventory: &Inventory) -> Result<(), Detail> {
    let texts = [&inventory.cpu_model, &inventory.os, &inventory.region]
        .into_iter()
        .chain(&inventory.isa)
        .chain(inventory.gpus.iter().map(|gpu| &gpu.model));
    if let Some(long) = texts.into_iter().find(|text| text.len() > INVENTORY_TEXT_BYTES_MAX) {
        return Err(Detail::new(format_args!(
            "a string has {} bytes, but at most {INVENTORY_TEXT_BYTES_MAX} are allowed",
            long.len()
        )));
    }
    if inventory.isa.len() > INVENTORY_ISA_MAX || inventory.gpus.len() > INVENTORY_GPUS_MAX {
        return Err(Detail::new(format_args!(
            "at most {INVENTORY_ISA_MAX} instruction set extensions and {INVENTORY_GPUS_MAX} GPUs \
             may be listed"
        )));
    }
    if inventory.cores == 0 || inventory.ram_bytes == 0 {
        return Err(Detail::new("a machine must have at least one core and some memory"));
    }
    Ok(())
}
