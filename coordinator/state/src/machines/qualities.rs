//! What a machine has, and who says so. Measured beats attested beats claimed.
//!
//! | quality | measured | otherwise |
//! |---|---|---|
//! | memory | by a verified `memwalk` that filled at least 90 % of it, once | attested, claimed |
//! | network | by the coordinator of its session, which sends it some megabytes once | attested |
//! | cores, disk, speed of the disk | not from outside | attested, claimed |
//! | memory of a graphics processor | not from outside yet | attested |
//!
//! An auditor attests, under its account; whoever has machines or jobs is none.

pub(crate) use crate::rows::machines::{Attestation, Quality, Source};

use crate::{
    accounts::AccountRole,
    command::{AttestMachine, MeasureNetwork},
    context::Context,
    ids::AccountId,
    machines::MachineRow,
    market::index_sync,
    outcome::{Outcome, Refusal},
    power::PowerRow,
    state::State,
};

/// Parts of a hundred of a machine's memory that a memwalk has to fill.
const FILLED_PERCENT: u64 = 90;

/// The most memory that a machine may claim to have it measured by a memwalk of so many bytes.
pub(crate) fn measured_by(filled: u64) -> u64 {
    (filled / FILLED_PERCENT).saturating_mul(100)
}

impl MachineRow {
    /// Whether a verified unit has filled its memory.
    pub(crate) fn has_memory_measured(&self, power: Option<&PowerRow>) -> bool {
        let filled = power.map_or(0, |power| power.memory_bytes);
        filled > 0 && self.inventory.ram_bytes <= measured_by(filled)
    }

    /// How much it has of something, and who says so; none where nobody does.
    pub fn quality(&self, power: Option<&PowerRow>, quality: Quality) -> Option<(u64, Source)> {
        let claimed = match quality {
            Quality::Cores => self.inventory.cores.into(),
            Quality::Ram => self.inventory.ram_bytes,
            Quality::Disk => self.inventory.disk_bytes,
            Quality::DiskSpeed => self.inventory.disk_bytes_per_s,
            Quality::Network | Quality::GpuRam => 0,
        };
        if quality == Quality::Ram && self.has_memory_measured(power) {
            return Some((claimed, Source::Measured));
        }
        if quality == Quality::Network && self.network_bytes_per_s > 0 {
            return Some((self.network_bytes_per_s, Source::Measured));
        }
        let attested = self.attested.iter().find(|of| of.quality == quality);
        let attested = attested.map(|of| (of.value, Source::Attested(of.by)));
        attested.or_else(|| (claimed > 0).then_some((claimed, Source::Claimed)))
    }
}

/// A coordinator has measured what a machine's session carries; the newest figure counts.
pub(crate) fn measure_network(state: &mut State, ctx: &mut Context, cmd: &MeasureNetwork) -> Outcome {
    let Some(row) = state.machines.rows.get_mut(&cmd.machine) else { return Refusal::UnknownMachine.into() };
    if !row.online {
        return Refusal::MachineOffline.into();
    }
    row.network_bytes_per_s = cmd.bytes_per_s;
    let text = format!("Machine {} was sent {} bytes a second.", cmd.machine, cmd.bytes_per_s);
    ctx.event("machine.measured", cmd.machine, text);
    index_sync::machine_changed(state, ctx, cmd.machine);
    Outcome::DONE
}

/// An auditor says how much a machine has of something; 0 takes back what was said before, by whomever.
pub(crate) fn attest(state: &mut State, ctx: &mut Context, by: AccountId, cmd: &AttestMachine) -> Outcome {
    if state.accounts.get(&by).is_none_or(|row| row.role != AccountRole::Auditor) {
        return Refusal::NotAllowed.into();
    }
    let Some(row) = state.machines.rows.get_mut(&cmd.machine) else { return Refusal::UnknownMachine.into() };
    let (quality, value) = (cmd.quality, cmd.value);
    row.attested.retain(|of| of.quality != quality);
    if value > 0 {
        row.attested.push(Attestation { quality, value, by, at_ms: ctx.now_ms });
    }
    let text = format!("Auditor {by} says of machine {}: {} {value}.", cmd.machine, quality.name());
    ctx.event("machine.attested", cmd.machine, text);
    index_sync::machine_changed(state, ctx, cmd.machine);
    Outcome::DONE
}
