//! The terms of a verified program, and the module and limits of a job in the virtual machine.

use super::{
    directory::parent_dirs,
    spec::{ArraySpec, Verify},
};
use crate::{
    Error, Result,
    catalog::lookup::{id_of, is_reference},
    format::count,
    transfer::packing::{Source, UploadEntry},
};
use matrixai_proto::v1;
use matrixai_protocol::{
    reruns::{SHARE_E6_DEFAULT, SHARE_E6_MIN, TOLERANCE_ONE, host_memory_bytes},
    spec::E6,
};
use matrixai_vm::{ENTRIES_MAX, MEMORY_BYTES_MAX, MODULE_BYTES_MAX, Module};
use std::{collections::BTreeSet, fs::File, io::Read as _, path::Path, sync::Arc};

/// The default fuel of a task, which lasts for about an hour.
const FUEL_DEFAULT: u64 = 10_000_000_000_000;
/// The memory that a task gets by default besides that for its files, in bytes.
const MEMORY_BYTES_DEFAULT: u64 = 256 << 20;
/// The empty directory that programs know as `/tmp`. It is one of the job's inputs and no part of
/// the virtual machine, so workers of all versions agree on it, and earlier receipts still replay.
pub(super) const TEMPORARY_DIRECTORY: &str = "tmp";

/// Returns the terms of a job's reruns, or `None` if it has none. Refuses options that contradict
/// them.
pub(super) fn terms(spec: &ArraySpec) -> Result<Option<v1::RerunTerms>> {
    let (is_wasm, is_asked) = (spec.wasm.is_some(), spec.asks_for_reruns());
    if !is_wasm && spec.seed.or(spec.fuel).is_some() {
        return Err(Error::usage(
            "--seed and --fuel apply only to the virtual machine: add --wasm",
        ));
    }
    if !is_asked && spec.tolerance.is_some() {
        return Err(Error::usage("--tolerance applies only to reruns: add --verify"));
    }
    if !is_wasm && !is_asked {
        if spec.require_check || spec.verifiers.is_some() {
            return Err(Error::usage(
                "--verifiers and --require-check apply only to reruns: add --verify or --wasm",
            ));
        }
        return Ok(None);
    }
    if !spec.runs_program() {
        return Err(Error::usage("--verify needs a program: put it after --"));
    }
    check_options(spec)?;
    let share_e6 = match spec.verify {
        Some(Verify::Share(share)) => (share * f64::from(E6)).round() as u32,
        Some(Verify::Enabled(_)) | None => SHARE_E6_DEFAULT,
    };
    if !(SHARE_E6_MIN..=E6).contains(&share_e6) {
        return Err(Error::usage("the share after --verify must be from 0.01 to 1, or 1% to 100%"));
    }
    let tolerance = spec.tolerance.unwrap_or(0.0);
    if !(0.0..1.0).contains(&tolerance) {
        return Err(Error::usage("--tolerance must be at least 0 and below 1, such as 1e-6"));
    }
    let tolerance_e15 = (tolerance * TOLERANCE_ONE as f64).round() as u64;
    let checks_unrented = is_asked || spec.require_check;
    Ok(Some(v1::RerunTerms { share_e6, tolerance_e15, checks_unrented }))
}

fn check_options(spec: &ArraySpec) -> Result<()> {
    const LEAKS: &str = "results are withheld until they are checked";
    const ALONE: &str = "the tasks must be known in advance, and each must be able to run alone";
    const ABSENT: &str = "the virtual machine has only the job's own files, and one core";
    let is_wasm = spec.wasm.is_some();
    let conflicts = [
        (spec.public, "--public", LEAKS),
        (spec.internet, "--internet", LEAKS),
        (spec.interaction.is_some(), "--interactive", LEAKS),
        (!spec.checkpoint.is_empty(), "--checkpoint", LEAKS),
        (
            spec.has_environment(),
            "--requirements or --uv",
            "they need the internet; put the packages into an image",
        ),
        (!spec.volumes.is_empty(), "--volume", "a rerun must see the same files; use --input"),
        (spec.gang, "--gang", ALONE),
        (spec.open, "--open", ALONE),
        (!spec.every.is_empty(), "--every", ALONE),
        (is_wasm && spec.image.is_some(), "--image", ABSENT),
        (is_wasm && spec.drill.is_some(), "--drill", ABSENT),
        (is_wasm && (spec.gpus > 0.0 || spec.cores > 1), "--gpus or --cores", ABSENT),
        (
            is_wasm && (spec.each_of.is_some() || !spec.files_of.is_empty()),
            "--files-of or --each-of",
            ABSENT,
        ),
        (
            is_wasm && !spec.secrets.is_empty(),
            "--secret",
            "the receipt contains every input; use --env",
        ),
        (
            is_wasm && spec.time_limit_s > 0,
            "a time limit",
            "time differs between machines; use --fuel",
        ),
        (is_wasm && spec.tolerance.is_some(), "--tolerance", "the virtual machine is exact"),
    ];
    let mode = if is_wasm { "--wasm" } else { "--verify" };
    conflicts.into_iter().find(|(is_given, ..)| *is_given).map_or(Ok(()), |(_, option, reason)| {
        Err(Error::usage(format!("{mode} cannot be combined with {option}, because {reason}")))
    })
}

/// Returns the listings that a job pays to use: its module, and then its data sets.
pub(super) fn listings(spec: &ArraySpec) -> Result<Option<v1::ListingUse>> {
    let references = spec.wasm.iter().chain(&spec.inputs).filter(|path| is_reference(path));
    let listings: Vec<_> =
        references.map(|of| id_of(&of.to_string_lossy())).collect::<Result<_>>()?;
    if listings.is_empty() {
        return Ok(None);
    }
    if !spec.wasm.as_ref().is_some_and(is_reference) {
        let text =
            "a listing that is sold by use can be given only to the applications that it names";
        return Err(Error::refused(text).named("listing_terms").with_hint(": run one with --wasm"));
    }
    Ok(Some(v1::ListingUse { listings, tokens_max: 0 }))
}

/// Validates a job's module, adds it to the files and puts its name before the arguments. Returns
/// the settings of the virtual machine, or `None` for a job without a module.
pub(super) fn add_module(
    spec: &ArraySpec,
    base: &Path,
    argv: &mut Vec<String>,
    files: &mut Vec<UploadEntry>,
) -> Result<Option<v1::VirtualMachine>> {
    let Some(path) = &spec.wasm else { return Ok(None) };
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    argv.insert(0, name.clone());
    // The machines add a listed module themselves.
    if !is_reference(path) {
        let invalid =
            |reason: &dyn std::fmt::Display| Error::usage(format!("{}: {reason}", path.display()));
        let mut module = Vec::new();
        File::open(base.join(path))
            .and_then(|file| file.take(MODULE_BYTES_MAX + 1).read_to_end(&mut module))
            .map_err(|error| invalid(&error))?;
        Module::new(&module).map_err(|error| invalid(&error))?;
        // The module is not among the guest's files, even if it lies in a directory that is sent.
        files.retain(|file| file.path != name);
        let (bytes, source) = (module.len() as u64, Source::Buffered(Arc::new(module)));
        files.push(UploadEntry { path: name, source, bytes, executable: false });
    }
    let input_bytes = total_bytes(files);
    let memory_bytes = match spec.memory_mib {
        0 => input_bytes.saturating_add(MEMORY_BYTES_DEFAULT).min(MEMORY_BYTES_MAX),
        mib => mib.saturating_mul(1 << 20),
    };
    if memory_bytes > MEMORY_BYTES_MAX {
        return Err(Error::usage("--memory can be at most 4GiB in the virtual machine"));
    }
    if input_bytes > memory_bytes || files.len() > ENTRIES_MAX {
        return Err(Error::usage(format!(
            "the virtual machine holds up to {ENTRIES_MAX} files in its memory of at most 4096 MiB, \
             and this job has {} of {} MiB with --memory {} MiB",
            count(files.len() as u64, "file"),
            input_bytes.div_ceil(1 << 20),
            memory_bytes >> 20
        )));
    }
    let (seed, fuel_max) = (spec.seed.unwrap_or(0), spec.fuel.unwrap_or(FUEL_DEFAULT));
    Ok(Some(v1::VirtualMachine { version: matrixai_vm::VERSION, seed, fuel_max, memory_bytes }))
}

/// Whether [`TEMPORARY_DIRECTORY`] can be added to these files, of which none may have its path.
pub(super) fn has_room_for_tmp(files: &[UploadEntry]) -> bool {
    let paths = files.iter().map(|file| file.path.as_str());
    let entries: BTreeSet<&str> = paths.flat_map(|path| parent_dirs(path).chain([path])).collect();
    !entries.contains(TEMPORARY_DIRECTORY) && entries.len() < ENTRIES_MAX
}

/// Returns the memory in bytes to reserve for a task in the virtual machine with these files.
pub(super) fn reserved_bytes(settings: &v1::VirtualMachine, files: &[UploadEntry]) -> u64 {
    host_memory_bytes(settings.memory_bytes, total_bytes(files)).next_multiple_of(1 << 20)
}

fn total_bytes(files: &[UploadEntry]) -> u64 {
    files.iter().map(|file| file.bytes).fold(0, u64::saturating_add)
}
