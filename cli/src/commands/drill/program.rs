//! WebAssembly programs as drilling work units (docs/decisions/0020-programs-as-units.md). Both the
//! publisher and each approver of a campaign measure the cost per row by running the program.

use super::{
    super::CliContext,
    local::{seed, show_digest, threads},
};
use crate::output::{self, Format};
use matrixai_client::{Client, Error, Result, transfer};
use matrixai_kernels::{Compute as _, Program, Unthrottled};
use matrixai_proto::{envelope::random, v1};
use matrixai_protocol::{
    Hash,
    drilling::{Kernel, STEPS, Workload},
    sha256,
};
use serde_json::json;
use std::{path::Path, time::Instant};

/// The percentage by which a row's measured cost may differ from the campaign's claim, which equals
/// the variation allowed between rows.
const TOLERATED_PERCENT: u32 = 10;

/// A WebAssembly program that is valid as a benchmark (drilling) kernel, with its measured cost per
/// row of a work unit.
pub(super) struct MeasuredProgram {
    bytes: Vec<u8>,
    hash: Hash,
    program: Program,
    steps: u32,
    pages: u32,
}

impl MeasuredProgram {
    /// Reads a WebAssembly module (binary or text) and measures its cost per row of a benchmark
    /// work unit.
    fn read(file: &Path, threads: usize) -> Result<Self> {
        let action = format!("read {}", file.display());
        let bytes = wat::parse_file(file).map_err(|error| Error::local(&action, error))?;
        Self::of(bytes, threads)
            .map_err(|reason| Error::usage(format!("{}: {reason}", file.display())))
    }

    fn of(bytes: Vec<u8>, threads: usize) -> std::result::Result<Self, String> {
        let program = Program::new(&bytes, threads).map_err(|error| error.to_string())?;
        let random_key = random().map_err(|error| error.to_string())?;
        let (steps, pages) =
            program.measure(u64::from_le_bytes(random_key)).map_err(|error| error.to_string())?;
        Ok(Self { hash: sha256(&[&bytes]), bytes, program, steps, pages })
    }

    fn unit(&self, rows: &[u32]) -> Result<Workload> {
        let [rows] = rows else {
            return Err(Error::usage(
                "the only parameter of a program is its number of rows: drill publish program 64 \
                 --program FILE",
            ));
        };
        let unit = Workload::of_program(&self.hash, *rows, self.steps, self.pages);
        unit.map_err(|error| Error::usage(error.to_string()))
    }
}

/// Prints a WebAssembly benchmark program's cost per row of a work unit.
pub(super) fn show(format: Format, file: &Path) -> Result<()> {
    let measured = MeasuredProgram::read(file, 1)?;
    let row = measured.unit(&[1])?;
    let start = Instant::now();
    measured
        .program
        .run(&row, &[0; 32], &mut Unthrottled)
        .map_err(|error| Error::local("drill", error))?;
    let took = start.elapsed();
    let (hash, micro_ut) = (hex::encode(measured.hash), row.credit_micro_ut());
    let value = json!({
        "sha256": hash, "bytes": measured.bytes.len(), "steps": row.ops(), "pages": measured.pages, "micro_ut": micro_ut.to_string(),
        "seconds": took.as_secs_f64(),
    });
    output::show(format, &value, || {
        format!(
            "program {hash}, {} bytes\na row takes {:.1} million steps in {} KiB of memory ({:.1} \
             ms on one core of this machine), and earns {micro_ut} micro-ut",
            measured.bytes.len(),
            row.ops() as f64 / 1e6,
            measured.pages * 64,
            took.as_secs_f64() * 1e3,
        )
    });
    Ok(())
}

/// Uploads a program, and returns the parameters of a work unit with the given number of rows, and
/// the program's hash.
pub(super) async fn store(
    context: &CliContext,
    rows: &[u32],
    file: &Path,
) -> Result<(Vec<u32>, Vec<u8>)> {
    let measured = MeasuredProgram::read(file, threads(0))?;
    let unit = measured.unit(rows)?;
    let (client, signer) = (&context.client().await?, &context.signer()?);
    let hash = client.upload(signer, &measured.bytes, transfer::Readers::Everybody).await?;
    Ok((unit.params().to_vec(), hash.to_vec()))
}

/// Computes one work unit of a WebAssembly benchmark program locally and prints its result digest.
pub(super) fn digest(
    format: Format,
    rows: &[u32],
    file: &Path,
    seed_hex: &str,
    thread_count: usize,
) -> Result<()> {
    let measured = MeasuredProgram::read(file, threads(thread_count))?;
    let (unit, seed) = (measured.unit(rows)?, seed(seed_hex)?);
    let start = Instant::now();
    let digest = measured
        .program
        .run(&unit, &seed, &mut Unthrottled)
        .map_err(|error| Error::local("drill", error))?;
    show_digest(format, (&unit, &seed), measured.program.name(), &digest, start.elapsed());
    Ok(())
}

/// Runs the program of a campaign before approval, so that an administrator never signs an
/// unchecked cost.
///
/// # Errors
/// Fails if the coordinators do not have the program, if it is not valid for drilling, or if its
/// rows' cost differs from the campaign's claim.
pub(crate) async fn check(client: &Client, campaign: &v1::PublishCampaign) -> Result<()> {
    if campaign.kernel != Kernel::Program.as_str() {
        return Ok(());
    }
    let unit = Workload::named(&campaign.kernel, &campaign.params)
        .map_err(|error| Error::usage(error.to_string()))?;
    let bytes = client.download(&campaign.program).await?;
    let refuse = |reason: String| {
        Error::usage(format!("the campaign's program {}: {reason}", hex::encode(&campaign.program)))
    };
    let measured = MeasuredProgram::of(bytes, threads(0)).map_err(refuse)?;
    let (steps, pages) = unit.steps_and_pages();
    if steps.abs_diff(measured.steps) > measured.steps.div_ceil(100 / TOLERATED_PERCENT)
        || pages < measured.pages
    {
        return Err(refuse(format!(
            "a row takes {} steps and {} pages of memory, but the campaign declares {} steps and \
             {pages} pages",
            u64::from(measured.steps) * STEPS,
            measured.pages,
            u64::from(steps) * STEPS,
        )));
    }
    Ok(())
}
