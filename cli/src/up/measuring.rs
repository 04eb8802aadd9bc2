//! Drilling before and during the job, which measures the machines' speeds with work units that
//! each go to three sampled machines.

use super::{calibration::UnitSize, participants::Participants, progress::Progress};
use crate::commands::drill;
use matrixai_client::{Client, Error, Result, format::short_id};
use matrixai_proto::v1;
use matrixai_protocol::drilling::Kernel;
use std::time::{Duration, Instant};

/// The kernels to measure. The speed of the first determines how training jobs are split and admits
/// a machine to the market.
pub(super) const KERNELS: [Kernel; 4] =
    [Kernel::Fgemm, Kernel::Igemm, Kernel::Qmlp, Kernel::Memwalk];
/// The number of samples after which the ledger trusts a speed. The other kernels are only
/// displayed, so they get one sample.
const FGEMM_SAMPLES: u32 = 5;
/// The minimum interval between the background benchmark work units that keep the machines'
/// measured speeds current while jobs run.
const BACKGROUND_INTERVAL_MS: u64 = 10_000;
const BACKGROUND_UNITS: u32 = 10_000;
const REDUNDANCY: u32 = 3;
/// The number of benchmark work units to list, which exceeds the size of the largest campaign (the
/// one for 32 workers).
const UNITS_LISTED: u32 = 64;
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Publishes drilling and waits until every machine's speed is measured.
///
/// Kernels are measured one after another: the ledger takes no first sample from a unit that has
/// waited behind another kernel's.
pub(super) async fn measure(
    client: &Client,
    participants: &Participants,
    machines: &[String],
    units: &[UnitSize],
    progress: &Progress,
) -> Result<()> {
    online(client, machines).await?;
    let (started, mut known) = (Instant::now(), fetch_machines(client, machines).await?);
    let all: u32 =
        units.iter().map(|unit| samples_needed(unit.kernel) * machines.len() as u32).sum();
    for mut unit in units.iter().copied() {
        let kernel = unit.kernel;
        let mut lacking = samples_missing(&known, kernel);
        while let Some(max_missing) =
            lacking.iter().copied().max().filter(|max_missing| *max_missing > 0)
        {
            let campaign =
                publish(client, participants, unit, units_for(max_missing, machines.len()), 0)
                    .await?;
            loop {
                // The benchmark campaign is fetched before the machines, so that their speed
                // samples include every work unit that was seen as decided.
                let is_over = is_decided(client, &campaign).await?;
                known = fetch_machines(client, machines).await?;
                let left: u32 =
                    units.iter().flat_map(|unit| samples_missing(&known, unit.kernel)).sum();
                progress.measuring(kernel, (all - left, all), &known);
                if samples_missing(&known, kernel).iter().all(|count| *count == 0) {
                    break;
                }
                if started.elapsed() > TIMEOUT {
                    return Err(Error::refused(format!(
                        "drilling did not measure every machine within {} s: see `matrixai drill \
                         status`",
                        TIMEOUT.as_secs()
                    )));
                }
                if is_over {
                    break;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            // With more machines than a work unit uses, random sampling may leave one short. If no
            // machine gained a sample, the unit may have been too fast to time, as on a GPU.
            let before = std::mem::replace(&mut lacking, samples_missing(&known, kernel));
            if lacking == before && unit.may_be_too_quick() {
                unit = unit.doubled();
            }
        }
    }
    Ok(())
}

pub(super) async fn online(client: &Client, machines: &[String]) -> Result<()> {
    wait_for_all(client, machines, "come online", |machine| machine.status != "offline").await
}

/// Keeps a campaign open while the machines are measured; call it before the workers start. While
/// none is open, the cluster gives newcomers six units of a fixed size, which take a quarter of a
/// slow core most of a minute.
///
/// The campaign's second unit is due only after the measuring: units of `fgemm` in between would
/// cost the other kernels their samples.
pub(super) async fn hold_off_fixed_units(
    client: &Client,
    participants: &Participants,
    unit: UnitSize,
) -> Result<()> {
    let campaigns = client.drilling(1).await?.campaigns;
    if campaigns.iter().any(|campaign| campaign.interval_ms > 0 && campaign.drawn < campaign.units)
    {
        return Ok(());
    }
    publish(client, participants, unit, 2, TIMEOUT.as_millis() as u64).await.map(drop)
}

/// Publishes the background campaign that tracks speeds while jobs run, unless it already exists.
///
/// The units keep their calibrated size. Sizing them from the measured speeds would shrink them
/// whenever the ledger is slow, and smaller units would lower the measured speeds further.
pub(super) async fn keep_measuring(
    client: &Client,
    participants: &Participants,
    unit: UnitSize,
) -> Result<()> {
    let campaigns = client.drilling(1).await?.campaigns;
    if campaigns.iter().any(|of| of.interval_ms == BACKGROUND_INTERVAL_MS && of.drawn < of.units) {
        return Ok(());
    }
    publish(client, participants, unit, BACKGROUND_UNITS, BACKGROUND_INTERVAL_MS).await.map(drop)
}

/// Returns the number of work units for which each machine is expected to be sampled `samples`
/// times, given `REDUNDANCY` machines per unit.
fn units_for(samples: u32, machines: usize) -> u32 {
    (samples * machines as u32).div_ceil(REDUNDANCY)
}

/// Publishes a campaign of benchmark (drilling) work units and returns its id.
async fn publish(
    client: &Client,
    participants: &Participants,
    unit: UnitSize,
    units: u32,
    interval_ms: u64,
) -> Result<Vec<u8>> {
    let campaign =
        drill::campaign(unit.kernel.as_str(), &unit.params(), units, REDUNDANCY, interval_ms)?;
    participants.publish(client, campaign).await
}

/// Whether all work units of a benchmark campaign have been decided.
async fn is_decided(client: &Client, id: &[u8]) -> Result<bool> {
    let reply = client.drilling(UNITS_LISTED).await?;
    let is_open = |unit: &v1::Unit| {
        unit.campaign == id && matches!(&*unit.state, "open" | "revealing" | "checking")
    };
    Ok(reply.campaigns.iter().any(|of| of.id == id && of.drawn >= of.units)
        && !reply.units.iter().any(is_open))
}

fn samples_needed(kernel: Kernel) -> u32 {
    if kernel == Kernel::Fgemm { FGEMM_SAMPLES } else { 1 }
}

/// Returns the number of samples of a kernel that each machine still lacks.
fn samples_missing(machines: &[v1::Machine], kernel: Kernel) -> Vec<u32> {
    let samples = |machine: &v1::Machine| {
        machine
            .speeds
            .iter()
            .find(|speed| speed.kernel == kernel.as_str())
            .map_or(0, |speed| speed.samples)
    };
    machines.iter().map(|machine| samples_needed(kernel).saturating_sub(samples(machine))).collect()
}

async fn fetch_machines(client: &Client, machines: &[String]) -> Result<Vec<v1::Machine>> {
    let all = client.list_machines().await?;
    Ok(all.into_iter().filter(|machine| machines.contains(&hex::encode(&machine.id))).collect())
}

async fn wait_for_all(
    client: &Client,
    machines: &[String],
    what: &str,
    ready: impl Fn(&v1::Machine) -> bool,
) -> Result<()> {
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        let known = fetch_machines(client, machines).await?;
        if known.len() == machines.len() && known.iter().all(&ready) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let late: Vec<_> = fetch_machines(client, machines)
        .await?
        .iter()
        .filter(|machine| !ready(machine))
        .map(|machine| short_id(&machine.id))
        .collect();
    Err(Error::refused(format!(
        "not every worker did {what} within {} s (waiting for {})",
        TIMEOUT.as_secs(),
        late.join(", ")
    )))
}
