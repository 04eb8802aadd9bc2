//! A machine's qualities and the source of each value. A measured value overrides an attested one,
//! which overrides a claimed one.
//!
//! | quality | measured | otherwise |
//! |---|---|---|
//! | memory | once, by a verified `memwalk` that filled at least 90 % of it | attested, claimed |
//! | network | once, by its session's coordinator, which sends it a few megabytes | attested |
//! | cores, disk size, disk speed | cannot be measured remotely | attested, claimed |
//! | GPU memory | not yet measured remotely | attested |
//!
//! Auditors make attestations under their own accounts. An account that has machines or jobs cannot
//! be an auditor.

use crate::{
    command::{AttestMachine, MeasureNetwork},
    context::Context,
    ids::AccountId,
    market::index_sync,
    outcome::{Outcome, Refusal},
    rows::{
        accounts::AccountRole,
        machines::{MachineRow, Quality, QualityAttestation, QualitySource},
        power::PowerRow,
    },
    state::State,
};

/// The percentage of a machine's memory that the `memwalk` memory benchmark must fill to confirm
/// the claimed size.
const FILLED_PERCENT: u64 = 90;

/// Returns the largest claimed memory size that is confirmed by a `memwalk` memory benchmark that
/// filled `filled` bytes.
pub(crate) fn measured_by(filled: u64) -> u64 {
    (filled / FILLED_PERCENT).saturating_mul(100)
}

impl MachineRow {
    /// Returns whether a verified benchmark has filled the machine's memory, which confirms its
    /// claimed size.
    pub(crate) fn has_memory_measured(&self, power: Option<&PowerRow>) -> bool {
        let filled = power.map_or(0, |power| power.memory_bytes);
        filled > 0 && self.inventory.ram_bytes <= measured_by(filled)
    }

    /// Returns the value of one of the machine's qualities and its source, or `None` if it is
    /// unknown.
    pub fn quality(
        &self,
        power: Option<&PowerRow>,
        quality: Quality,
    ) -> Option<(u64, QualitySource)> {
        let claimed = match quality {
            Quality::Cores => self.inventory.cores.into(),
            Quality::Ram => self.inventory.ram_bytes,
            Quality::Disk => self.inventory.disk_bytes,
            Quality::DiskSpeed => self.inventory.disk_bytes_per_s,
            Quality::Network | Quality::GpuRam => 0,
        };
        if quality == Quality::Ram && self.has_memory_measured(power) {
            return Some((claimed, QualitySource::Measured));
        }
        if quality == Quality::Network && self.network_bytes_per_s > 0 {
            return Some((self.network_bytes_per_s, QualitySource::Measured));
        }
        let attested = self.attested.iter().find(|of| of.quality == quality);
        let attested = attested.map(|of| (of.value, QualitySource::Attested(of.by)));
        attested.or_else(|| (claimed > 0).then_some((claimed, QualitySource::Claimed)))
    }
}

/// Records the throughput that a coordinator has measured on a machine's session. The newest
/// measurement replaces earlier ones.
pub(crate) fn measure_network(
    state: &mut State,
    ctx: &mut Context,
    cmd: &MeasureNetwork,
) -> Outcome {
    let Some(row) = state.machines.rows.get_mut(&cmd.machine) else {
        return Refusal::UnknownMachine.into();
    };
    if !row.online {
        return Refusal::MachineOffline.into();
    }
    row.network_bytes_per_s = cmd.bytes_per_s;
    let text = format!(
        "The network throughput to machine {} was measured at {} bytes per second.",
        cmd.machine, cmd.bytes_per_s
    );
    ctx.event("machine.measured", cmd.machine, text);
    index_sync::machine_changed(state, ctx, cmd.machine);
    Outcome::DONE
}

/// Records an auditor's attestation of a machine's quality. A value of 0 withdraws the earlier
/// attestation, whoever made it.
pub(crate) fn attest(
    state: &mut State,
    ctx: &mut Context,
    by: AccountId,
    cmd: &AttestMachine,
) -> Outcome {
    if state.accounts.get(&by).is_none_or(|row| row.role != AccountRole::Auditor) {
        return Refusal::NotAllowed.into();
    }
    let Some(row) = state.machines.rows.get_mut(&cmd.machine) else {
        return Refusal::UnknownMachine.into();
    };
    let (quality, value) = (cmd.quality, cmd.value);
    row.attested.retain(|of| of.quality != quality);
    if value > 0 {
        row.attested.push(QualityAttestation { quality, value, by, at_ms: ctx.now_ms });
    }
    let text =
        format!("Auditor {by} attested machine {}: {} {value}.", cmd.machine, quality.name());
    ctx.event("machine.attested", cmd.machine, text);
    index_sync::machine_changed(state, ctx, cmd.machine);
    Outcome::DONE
}
