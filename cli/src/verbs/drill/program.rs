//! Programs of drilling units (docs/decisions/0020-programs-as-units.md): what their rows cost, which everybody finds out by
//! running them: whoever publishes a campaign, and whoever approves it.

use super::{
    super::Desk,
    local::{seed, show_digest, threads},
};
use crate::{
    client::Client,
    error::{CliError, Result},
    output::{self, Format},
    transfer,
};
use matrixai_kernels::{Compute as _, Program, Unthrottled};
use matrixai_proto::{envelope::random, v1};
use matrixai_protocol::{
    Hash,
    drilling::{Kernel, STEPS, Workload},
    sha256,
};
use serde_json::json;
use std::{path::Path, time::Instant};

/// Of a campaign's figure a row may take so much more or less, percent: as much as rows may differ from each other.
const TOLERATED_PERCENT: u32 = 10;

/// A program that may be one of units.
pub(super) struct Measured {
    bytes: Vec<u8>,
    hash: Hash,
    program: Program,
    steps: u32,
    pages: u32,
}

impl Measured {
    /// Reads a module, or its text, and tries its rows.
    fn read(file: &Path, threads: usize) -> Result<Self> {
        let doing = format!("read {}", file.display());
        let bytes = wat::parse_file(file).map_err(|error| CliError::local(&doing, error))?;
        Self::of(bytes, threads).map_err(|why| CliError::usage(format!("{}: {why}", file.display())))
    }

    fn of(bytes: Vec<u8>, threads: usize) -> std::result::Result<Self, String> {
        let program = Program::new(&bytes, threads).map_err(|error| error.to_string())?;
        let chance = random().map_err(|error| error.to_string())?;
        let (steps, pages) = program.measure(u64::from_le_bytes(chance)).map_err(|error| error.to_string())?;
        Ok(Self { hash: sha256(&[&bytes]), bytes, program, steps, pages })
    }

    fn unit(&self, rows: &[u32]) -> Result<Workload> {
        let [rows] = rows else {
            return Err(CliError::usage(
                "of a program only the number of rows is said: drill publish program 64 --program FILE",
            ));
        };
        let unit = Workload::of_program(&self.hash, *rows, self.steps, self.pages);
        unit.map_err(|error| CliError::usage(error.to_string()))
    }
}

/// Says what a program's rows cost.
pub(super) fn show(format: Format, file: &Path) -> Result<()> {
    let measured = Measured::read(file, 1)?;
    let row = measured.unit(&[1])?;
    let start = Instant::now();
    measured.program.run(&row, &[0; 32], &mut Unthrottled).map_err(|error| CliError::local("drill", error))?;
    let took = start.elapsed();
    let (hash, micro_ut) = (hex::encode(measured.hash), row.credit_micro_ut());
    let value = json!({
        "sha256": hash, "bytes": measured.bytes.len(), "steps": row.ops(), "pages": measured.pages, "micro_ut": micro_ut.to_string(),
        "seconds": took.as_secs_f64(),
    });
    output::show(format, &value, || {
        format!(
            "program {hash}, {} bytes\na row takes {:.1} million steps in {} KiB of memory ({:.1} ms on a core here), and earns {micro_ut} micro-ut",
            measured.bytes.len(),
            row.ops() as f64 / 1e6,
            measured.pages * 64,
            took.as_secs_f64() * 1e3,
        )
    });
    Ok(())
}

/// Stores a program with the coordinators; answers the parameters of units of so many rows, and its hash.
pub(super) async fn store(desk: &Desk, rows: &[u32], file: &Path) -> Result<(Vec<u32>, Vec<u8>)> {
    let measured = Measured::read(file, threads(0))?;
    let unit = measured.unit(rows)?;
    let (client, signer) = (&desk.client().await?, &desk.signer()?);
    let hash = transfer::Store { client, signer, readers: transfer::Readers::Everybody }.put(&measured.bytes).await?;
    Ok((unit.params().to_vec(), hash.to_vec()))
}

/// Prints the digest of one unit, computed here.
pub(super) fn digest(format: Format, rows: &[u32], file: &Path, seed_hex: &str, wanted: usize) -> Result<()> {
    let measured = Measured::read(file, threads(wanted))?;
    let (unit, seed) = (measured.unit(rows)?, seed(seed_hex)?);
    let start = Instant::now();
    let digest = measured.program.run(&unit, &seed, &mut Unthrottled).map_err(|error| CliError::local("drill", error))?;
    show_digest(format, (&unit, &seed), measured.program.name(), &digest, start.elapsed());
    Ok(())
}

/// Runs the program of a campaign that is to be approved: nobody signs for what it costs without having seen it.
///
/// # Errors
/// When the coordinators do not have it, when it is no program for units, or when its rows cost something else than the campaign says.
pub(crate) async fn check(client: &Client, campaign: &v1::PublishCampaign) -> Result<()> {
    if campaign.kernel != Kernel::Program.as_str() {
        return Ok(());
    }
    let unit =
        Workload::named(&campaign.kernel, &campaign.params).map_err(|error| CliError::usage(error.to_string()))?;
    let bytes = transfer::get(client, &campaign.program).await?;
    let refuse =
        |why: String| CliError::usage(format!("the campaign's program {}: {why}", hex::encode(&campaign.program)));
    let measured = Measured::of(bytes, threads(0)).map_err(refuse)?;
    let (steps, pages) = unit.steps_and_pages();
    if steps.abs_diff(measured.steps) > measured.steps.div_ceil(100 / TOLERATED_PERCENT) || pages < measured.pages {
        return Err(refuse(format!(
            "a row takes {} steps in {} pages of memory, and the campaign says {} in {pages}",
            u64::from(measured.steps) * STEPS,
            measured.pages,
            u64::from(steps) * STEPS,
        )));
    }
    Ok(())
}
