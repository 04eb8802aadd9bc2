//! Drilling before and during the job: what the machines are, by units drawn for three of them at a time.

use super::{calibration::Unit, people::People, progress::Progress};
use crate::{
    client::Client,
    error::{CliError, Result},
    output,
    verbs::{drill, lists, market},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::drilling::Kernel;
use std::time::{Duration, Instant};

/// The first is the kernel whose speed splits trainings and admits a machine to the market.
pub(super) const KERNELS: [Kernel; 4] = [Kernel::Fgemm, Kernel::Igemm, Kernel::Qmlp, Kernel::Memwalk];
/// The ledger relies on a speed from so many samples on. The other kernels are only shown, and get one.
const FGEMM_SAMPLES: u32 = 5;
/// The least time between two of the units that keep the speeds true while jobs run.
const STANDING_INTERVAL_MS: u64 = 2_500;
const STANDING_UNITS: u32 = 10_000;
const REDUNDANCY: u32 = 3;
/// More than the largest campaign has, which is for 32 workers.
const UNITS_LISTED: u32 = 64;
const PATIENCE: Duration = Duration::from_secs(180);
const PAUSE: Duration = Duration::from_millis(50);

/// Publishes drilling and waits until every machine's speed is measured.
///
/// Kernels are measured one after another: the ledger takes no first sample from a unit that has waited behind another kernel's.
pub(super) async fn measure(
    client: &Client,
    people: &People,
    machines: &[String],
    units: &[Unit],
    progress: &Progress,
) -> Result<()> {
    online(client, machines).await?;
    let (begun, mut known) = (Instant::now(), mine(client, machines).await?);
    let all: u32 = units.iter().map(|unit| wanted(unit.kernel) * machines.len() as u32).sum();
    for mut unit in units.iter().copied() {
        let kernel = unit.kernel;
        let mut lacking = missing(&known, kernel);
        while let Some(most) = lacking.iter().copied().max().filter(|most| *most > 0) {
            let campaign = publish(client, people, unit, units_for(most, machines.len()), 0).await?;
            loop {
                // In this order, so that the machines have the samples of every unit that is seen as decided.
                let is_over = is_decided(client, &campaign).await?;
                known = mine(client, machines).await?;
                let left: u32 = units.iter().flat_map(|unit| missing(&known, unit.kernel)).sum();
                progress.measuring(kernel, (all - left, all), &known);
                if missing(&known, kernel).iter().all(|count| *count == 0) {
                    break;
                }
                if begun.elapsed() > PATIENCE {
                    return Err(CliError::refused(format!(
                        "drilling did not measure every machine within {} s: see `matrixai drill status`",
                        PATIENCE.as_secs()
                    )));
                }
                if is_over {
                    break;
                }
                tokio::time::sleep(PAUSE).await;
            }
            // With more machines than a unit takes, chance may leave one short. If none has gained a sample, the unit may have been too
            // quick to be timed, as it is on a GPU.
            let before = std::mem::replace(&mut lacking, missing(&known, kernel));
            if lacking == before && unit.may_be_too_quick() {
                unit = unit.doubled();
            }
        }
    }
    Ok(())
}

pub(super) async fn online(client: &Client, machines: &[String]) -> Result<()> {
    wait(client, machines, "come online", |machine| machine.status != "offline").await
}

/// Keeps a campaign open while the machines are measured; call it before the workers start. While none is open, the cluster gives
/// newcomers six units of a fixed size, which take a quarter of a slow core most of a minute.
///
/// The campaign's second unit is due only after the measuring: units of `fgemm` in between would cost the other kernels their samples.
pub(super) async fn hold_off_fixed_units(client: &Client, people: &People, unit: Unit) -> Result<()> {
    let campaigns = lists::units(client, 1).await?.campaigns;
    if campaigns.iter().any(|campaign| campaign.interval_ms > 0 && campaign.drawn < campaign.units) {
        return Ok(());
    }
    publish(client, people, unit, 2, PATIENCE.as_millis() as u64).await.map(drop)
}

/// Publishes the units that follow the speeds while jobs run, unless they are there already.
pub(super) async fn keep_measuring(client: &Client, people: &People, machines: &[String]) -> Result<()> {
    let campaigns = lists::units(client, 1).await?.campaigns;
    if campaigns.iter().any(|of| of.interval_ms == STANDING_INTERVAL_MS && of.drawn < of.units) {
        return Ok(());
    }
    let known = mine(client, machines).await?;
    let speeds: Vec<u64> = known.iter().filter_map(market::shown::split_speed).map(|speed| speed.ops_per_s).collect();
    publish(client, people, Unit::fgemm_for(&speeds), STANDING_UNITS, STANDING_INTERVAL_MS).await.map(drop)
}

/// Units so that each of the machines is expected to draw `wanted`, each unit going to `REDUNDANCY` of them.
fn units_for(wanted: u32, machines: usize) -> u32 {
    (wanted * machines as u32).div_ceil(REDUNDANCY)
}

/// Returns the campaign's id.
async fn publish(client: &Client, people: &People, unit: Unit, units: u32, interval_ms: u64) -> Result<Vec<u8>> {
    let campaign = drill::campaign(unit.kernel.as_str(), &unit.params(), units, REDUNDANCY, interval_ms)?;
    client.submit_one(&people.operator, Kind::PublishCampaign(campaign)).await
}

/// Whether all units of a campaign have their verdict.
async fn is_decided(client: &Client, id: &[u8]) -> Result<bool> {
    let reply = lists::units(client, UNITS_LISTED).await?;
    let is_open = |unit: &v1::Unit| unit.campaign == id && matches!(&*unit.state, "open" | "revealing" | "checking");
    Ok(reply.campaigns.iter().any(|of| of.id == id && of.drawn >= of.units) && !reply.units.iter().any(is_open))
}

fn wanted(kernel: Kernel) -> u32 {
    if kernel == Kernel::Fgemm { FGEMM_SAMPLES } else { 1 }
}

/// The samples of a kernel that each machine still lacks.
fn missing(machines: &[v1::Machine], kernel: Kernel) -> Vec<u32> {
    let samples = |machine: &v1::Machine| {
        machine.speeds.iter().find(|speed| speed.kernel == kernel.as_str()).map_or(0, |speed| speed.samples)
    };
    machines.iter().map(|machine| wanted(kernel).saturating_sub(samples(machine))).collect()
}

async fn mine(client: &Client, machines: &[String]) -> Result<Vec<v1::Machine>> {
    let all = lists::machines(client).await?;
    Ok(all.into_iter().filter(|machine| machines.contains(&hex::encode(&machine.id))).collect())
}

async fn wait(client: &Client, machines: &[String], what: &str, ready: impl Fn(&v1::Machine) -> bool) -> Result<()> {
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        let known = mine(client, machines).await?;
        if known.len() == machines.len() && known.iter().all(&ready) {
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    }
    let late: Vec<_> = mine(client, machines)
        .await?
        .iter()
        .filter(|machine| !ready(machine))
        .map(|machine| output::short(&machine.id))
        .collect();
    Err(CliError::refused(format!(
        "not every worker did {what} within {} s (waiting for {})",
        PATIENCE.as_secs(),
        late.join(", ")
    )))
}
