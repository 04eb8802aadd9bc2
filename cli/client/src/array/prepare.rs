//! Validates an [`ArraySpec`] and turns it into the command and the files that are submitted.

use super::trust;
use super::{
    bundling::{self, PendingBundle},
    indices::{self, encode_indices},
    lines::{self, LineLimit},
    requirements::Requirements,
    schedule,
    spec::{ArraySpec, RentalSpec, ResourceVariant},
    throttle::{self, Throttle},
    verified,
};
use crate::encryption::TrustedOwner;
use crate::{Error, Observer, Result, convert, market::VerifierQuery};
use matrixai_encryption::{Cipher, DataRole};
use matrixai_platform::names::with_slashes;
use matrixai_proto::v1;
use matrixai_protocol::{
    array::{DISK_GIB, GPU_E2, GPUS_MAX, Resources},
    sha256,
};
use std::{collections::BTreeMap, path::Path, sync::Arc};

/// An array job with the files that it needs, ready to be submitted.
#[derive(Debug, Clone)]
pub struct PreparedArray {
    /// The command that submits the job. The hash of its bundle is a placeholder until the files
    /// are uploaded.
    pub command: v1::SubmitArray,
    /// The contents of the files (artifacts) to upload before the job is submitted.
    pub(super) artifacts: Vec<Vec<u8>>,
    /// The bundle to upload; `None` if it is already stored or the job has none.
    pub(super) unsent: Option<PendingBundle>,
    requirements: Requirements,
    /// The user's queries. A job that `job verify` repeats on the account's machines has none.
    verifiers: VerifierQuery,
    requires_check: bool,
    /// The most that the job's listings can cost, in minor units, once the job has been planned.
    pub(super) royalty_limit: u128,
    /// The job's key and the owners that may get it, which are empty unless the job is encrypted.
    pub(super) cipher: Cipher,
    pub(super) trusted: Vec<TrustedOwner>,
    /// The number of machines that get that key, once the job has been planned.
    pub(super) key_holders: usize,
}

/// The conditions for the verifiers of a verified program.
#[derive(Debug, Clone)]
pub(super) struct VerifierTerms {
    pub(super) query: VerifierQuery,
    /// The conditions that any rented machine must meet to run the program, without the user's.
    pub(super) requirements: String,
}

impl PreparedArray {
    /// Wraps a command for resubmission, whose query is already complete and whose bundle is
    /// already stored.
    pub(super) fn resubmitted(command: v1::SubmitArray, artifacts: Vec<Vec<u8>>) -> Self {
        Self {
            command,
            artifacts,
            unsent: None,
            requirements: Requirements::default(),
            verifiers: VerifierQuery::default(),
            requires_check: false,
            royalty_limit: 0,
            cipher: Cipher::default(),
            trusted: Vec::new(),
            key_holders: 0,
        }
    }

    /// Replaces the job's machine query, adding the conditions that the job's resource requests
    /// imply. The query also binds the job's verifiers, unless they have their own.
    pub fn set_query(&mut self, query: &str) {
        self.requirements.apply(&mut self.command, query);
        self.bind_verifiers(VerifierQuery::new(Some(query), self.verifiers.explicit()));
    }

    /// Adds a condition that every machine of the job must meet, whatever it does. A retry has it already.
    pub(super) fn restrict(&mut self, condition: &str) {
        let order = self.command.rent.as_mut().map(|order| &mut order.query);
        for query in [&mut self.command.query]
            .into_iter()
            .chain(order)
            .filter(|query| !query.contains(condition))
        {
            *query = crate::market::all_of(&[query.as_str(), condition]);
        }
        self.requirements.add(condition);
    }

    /// Returns the job's key, which is empty unless the job is encrypted.
    pub const fn cipher(&self) -> &Cipher {
        &self.cipher
    }

    /// Makes a workspace use the key of the encrypted one whose save it continues.
    pub fn reuse_key(&mut self, cipher: Cipher) {
        if let Some((custody, vault)) =
            self.command.custody.as_mut().zip(cipher.vault()).filter(|_| self.cipher.has_key())
        {
            (custody.vault, self.cipher) = (vault.into(), cipher);
        }
    }

    /// Describes who can decrypt a planned job, or returns `None` if it is not encrypted.
    pub fn encryption_text(&self) -> Option<String> {
        let (trust, machines) = (
            self.command.trust.as_ref()?,
            crate::format::count(self.key_holders as u64, "machine"),
        );
        let owners = if self.trusted.iter().all(TrustedOwner::is_self) {
            "your own".to_owned()
        } else {
            crate::format::count(trust.owners.len() as u64, "trusted owner")
        };
        let checks =
            if self.command.reruns.is_some() { "" } else { " Its results are not verified." };
        Some(format!("The job is encrypted for {machines} of {owners}.{checks}"))
    }

    /// Replaces the query that the verifiers of a verified program must match. It has no effect on
    /// any other job.
    pub fn set_verifiers(&mut self, query: &str) {
        self.bind_verifiers(VerifierQuery::new(self.verifiers.placement(), Some(query)));
    }

    fn bind_verifiers(&mut self, query: VerifierQuery) {
        if self.command.reruns.is_some() {
            query.text().clone_into(&mut self.command.verifier_query);
        }
        self.verifiers = query;
    }

    /// Makes planning refuse the job if no machine could rerun its tasks, like
    /// [`ArraySpec::require_check`].
    ///
    /// # Errors
    /// Fails if the job is not a verified program.
    pub fn require_check(&mut self) -> Result<()> {
        let reason = "--require-check applies only to a job that was run with --verify or --wasm";
        self.command.reruns.as_mut().ok_or_else(|| Error::usage(reason))?.checks_unrented = true;
        self.requires_check = true;
        Ok(())
    }

    /// Returns whether the job's results count only if other machines have checked them.
    pub const fn requires_check(&self) -> bool {
        self.requires_check
    }

    /// Returns the conditions for the job's verifiers, or `None` unless it is a verified program.
    /// The verifiers of a listing are its hosts, whatever the user's queries say.
    pub(super) fn verifier_terms(&self) -> Option<VerifierTerms> {
        let is_listed = self.command.listings.is_some();
        let query = if is_listed { VerifierQuery::default() } else { self.verifiers.clone() };
        let requirements = self.requirements.of_verifiers();
        self.command.reruns.map(|_| VerifierTerms { query, requirements })
    }

    /// Rents the best-value machine for a job from
    /// [`Client::prepare_retry`](crate::Client::prepare_retry), spending at most `budget` MAI.
    ///
    /// # Errors
    /// Fails if `budget` is not a decimal amount.
    pub fn rent_within(&mut self, budget: String) -> Result<()> {
        self.requirements = Requirements::rent_for(&mut self.command, budget)?;
        Ok(())
    }

    /// Makes a container job that uploads its project directory and names no outputs save every
    /// file that it creates or changes there.
    pub fn save_changed_files(&mut self) {
        if let Some(PendingBundle { bundle, has_folder, .. }) = &mut self.unsent
            && let Some(container) = &mut bundle.container
        {
            container.keeps_all = *has_folder && bundle.outputs.is_empty();
        }
    }

    /// Returns the bundle that will be uploaded, without its files and secrets. A plain public job
    /// and a resubmitted job have none.
    pub fn bundle(&self) -> Option<&v1::Bundle> {
        self.unsent.as_ref().map(|pending| &pending.bundle)
    }

    /// Returns the bundle's slot for the standard input, if the job can take one: see
    /// [`ArraySpec::offers_stdin`].
    pub fn stdin_mut(&mut self) -> Option<&mut Option<v1::StandardInput>> {
        let pending = self.unsent.as_mut().filter(|pending| pending.takes_stdin)?;
        Some(&mut pending.bundle.stdin)
    }

    /// Whether the inputs include symlinks or empty directories, which older workers ignore.
    pub fn has_links_or_empty_directories(&self) -> bool {
        self.unsent.iter().flat_map(|pending| &pending.files).any(|file| !file.is_file())
    }

    /// Returns the most that the job's listings can cost, in minor units, including the fee. This is
    /// 0 until the job has been planned.
    pub const fn royalty_limit(&self) -> u128 {
        self.royalty_limit
    }

    /// Returns a warning for a job that nobody waits for, if it may outlive its presigned URLs.
    pub fn url_warning(&self) -> Option<String> {
        let lifetime_s = self.bundle()?.buckets.as_ref()?.lifetime_s;
        let ends_in_time =
            self.command.every.is_empty() && (1..=lifetime_s).contains(&self.command.within_s);
        (!ends_in_time).then(|| format!(
"The job's bucket URLs expire after {}, or sooner with temporary credentials. They are renewed only while \
                 a client waits for the job, and by `matrixai job renew-urls JOB`.",
crate::duration::format_approx(lifetime_s.into())
))
    }

    /// Returns an upper bound on the number of bytes to upload.
    pub fn upload_bytes(&self) -> u64 {
        self.artifacts
            .iter()
            .map(|artifact| artifact.len() as u64)
            .chain(self.unsent.iter().map(PendingBundle::bytes))
            .sum()
    }
}

impl ArraySpec {
    /// Validates the job, lists its files and resolves its image, without contacting the cluster.
    /// Relative paths are resolved against `base`.
    ///
    /// This call blocks: it reads files, and for an image it may query the registry. The values of
    /// secrets are read from the process's environment.
    ///
    /// # Errors
    /// Fails on contradictory or out-of-range fields, unreadable files and unknown images.
    pub fn prepare(&self, base: &Path, observer: &Arc<dyn Observer>) -> Result<PreparedArray> {
        assemble(self, base, &BTreeMap::new(), observer)
    }
}

/// Builds an array job and validates it before anything is uploaded. Paths are relative to `base`.
/// `positions_by_name` gives the positions of the jobs submitted in the same envelope.
pub(super) fn assemble(
    spec: &ArraySpec,
    base: &Path,
    positions_by_name: &BTreeMap<&str, u32>,
    observer: &Arc<dyn Observer>,
) -> Result<PreparedArray> {
    let (trusted, cipher) = trust::of(spec)?;
    let reruns = verified::terms(spec)?;
    let (after, after_commands) = resolve_jobs(&spec.after, positions_by_name)?;
    let (files_of, files_of_commands) = resolve_jobs(&spec.files_of, positions_by_name)?;
    let (each_of, each_of_commands) = resolve_jobs(spec.each_of.as_slice(), positions_by_name)?;
    let mut artifacts = Vec::new();
    let mut lines = None;
    if let Some(text) = each_line(spec, base)? {
        let (count, text) =
            (lines::count(&text), lines::to_artifact(text.into_bytes(), !spec.public)?);
        let text = cipher.encrypt(DataRole::Lines, text);
        lines = Some((sha256(&[&text]).to_vec(), count));
        artifacts.push(text);
    }
    let Throttle { max_running, per_machine } = Throttle::of(spec)?;
    let wanted =
        spec.indices.as_deref().map(|list| indices::read(throttle::split(list).0)).transpose()?;
    // The input needs one line per task, or enough lines to reach the highest index.
    let needed = wanted
        .as_ref()
        .map_or(spec.tasks, |wanted| wanted.last().map(|last| last.saturating_add(1)));
    if let (Some(needed), Some((_, lines))) = (needed, &lines)
        && needed > *lines
    {
        return Err(Error::usage(format!(
            "the tasks need {needed} input lines, but there are only {lines}"
        )));
    }
    let tasks = match (&wanted, spec.tasks, &lines) {
        (Some(_), Some(_), _) => {
            return Err(Error::usage("give either a number of tasks or their indices, not both"));
        }
        (Some(wanted), ..) => wanted.len() as u64,
        (None, Some(tasks), _) => tasks,
        (None, None, Some((_, lines))) => *lines,
        (None, None, None) => 1,
    };
    let wanted = wanted
        .map(|wanted| lines::to_artifact(encode_indices(&wanted), !spec.public))
        .transpose()?;
    let wanted = wanted.map(|text| cipher.encrypt(DataRole::Indices, text));
    let indices = wanted.as_ref().map(|text| sha256(&[text]).to_vec()).unwrap_or_default();
    artifacts.extend(wanted);
    let mut program = v1::Program {
        argv: spec.command.clone(),
        drill: spec.drill.as_deref().map(parse_drill_range).transpose()?,
        env: spec
            .env
            .iter()
            .map(|(name, value)| v1::Variable { name: name.clone(), value: value.clone() })
            .collect(),
        inputs: Vec::new(),
        lines: lines.map(|(hash, _)| hash).unwrap_or_default(),
        indices,
        outputs: spec.outputs.iter().map(|path| normalise_output_path(path)).collect(),
        checkpoint: spec.checkpoint.clone(),
        // Every field is listed, so that adding one to the message causes a compile error here.
        files_of: Vec::new(),
        more_lines: Vec::new(),
        each_of: None,
        kind: String::new(),
    };
    program.kind = program.work().map(|work| work.kind().to_owned()).unwrap_or_default();
    let rent = spec.rent.as_ref().map(RentalSpec::order).transpose()?;
    let gpus = if spec.gpus == 0.0 && spec.gpu_memory.is_some() { 1.0 } else { spec.gpus };
    let (mut custody, mut unsent) =
        bundling::split_off_bundle(spec, base, tasks, &mut program, &mut artifacts, observer)?;
    if let Some(((custody, pending), vault)) =
        custody.as_mut().zip(unsent.as_mut()).zip(cipher.vault())
    {
        (custody.vault, pending.bundle.trusted) =
            (vault.into(), trusted.iter().map(|owner| owner.0.clone()).collect());
    }
    let wasm_bytes = unsent
        .as_ref()
        .and_then(|of| Some(verified::reserved_bytes(&of.bundle.virtual_machine?, &of.files)));
    let command = v1::SubmitArray {
        name: spec.name.clone(),
        tasks,
        program: Some(program),
        cores: spec.cores,
        gpus_e2: gpus_e2(gpus)?,
        custody,
        memory_bytes: wasm_bytes.unwrap_or(spec.memory_mib.saturating_mul(1 << 20)),
        reruns,
        listings: verified::listings(spec)?,
        time_limit_s: spec.time_limit_s,
        retries: spec.retries,
        stop_after_fails: spec.stop_after_fails,
        priority: spec.priority,
        after,
        after_commands,
        after_ending: spec.after_ending.clone(),
        files_of,
        files_of_commands,
        each_of: each_of.into_iter().next().unwrap_or_default(),
        each_of_command: each_of_commands.first().copied(),
        rent,
        held: spec.held,
        volumes: spec
            .volumes
            .iter()
            .map(|of| v1::VolumeUse { volume: Vec::new(), writable: of.writable })
            .collect(),
        no_copies: spec.no_copies
            || spec.volumes.iter().any(|of| of.writable)
            || spec.interaction.is_some()
            || reruns.is_some(),
        away_s: spec.away,
        every: schedule::to_numeric(&spec.every)?,
        open: spec.open,
        urgent: spec.urgent,
        grace_s: u32::try_from(spec.grace).unwrap_or(u32::MAX),
        no_notice: spec.grace == 0,
        resources: with_disk(&spec.resources, spec.disk_gib),
        weight: spec.weight,
        others: spec
            .others
            .iter()
            .map(|variant| variant_to_wire(variant, spec.disk_gib))
            .collect::<Result<_>>()?,
        per_machine,
        max_running,
        within_s: u32::try_from(spec.within).unwrap_or(u32::MAX),
        crashes_max: spec.crash_limit,
        gang: spec.gang,
        network: spec.gang_network().as_str().to_owned(),
        interactive: spec.interaction.is_some(),
        pinned: spec.pin,
        prefer: spec.prefer.clone(),
        ..v1::SubmitArray::default()
    };
    let mut array = PreparedArray {
        royalty_limit: 0,
        requirements: Requirements::of(spec, &command)?,
        verifiers: VerifierQuery::new(None, spec.verifiers.as_deref()),
        requires_check: spec.require_check,
        cipher,
        trusted,
        key_holders: 0,
        command,
        artifacts,
        unsent,
    };
    array.set_query(&spec.query);
    Ok(array)
}

/// Normalises an output path: `./out/` becomes `out`, and `.` becomes `*`. An absolute path is left
/// unchanged, to be refused later.
pub(super) fn normalise_output_path(path: &str) -> String {
    let path = &*with_slashes(path);
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    match parts.is_empty() {
        _ if path.is_empty() || path.starts_with('/') => path.to_owned(),
        true => "*".to_owned(),
        false => parts.join("/"),
    }
}

/// Splits job references into ids of existing jobs and positions of jobs in the same file.
fn resolve_jobs(
    named: &[String],
    positions_by_name: &BTreeMap<&str, u32>,
) -> Result<(Vec<Vec<u8>>, Vec<u32>)> {
    let (mut ids, mut positions) = (Vec::new(), Vec::new());
    for job in named {
        match positions_by_name.get(job.as_str()) {
            Some(place) => positions.push(*place),
            None => ids.push(convert::id(job).map_err(|error| {
                let more = if positions_by_name.is_empty() {
                    ""
                } else {
                    "; the file has no job of that name either"
                };
                Error::usage(format!("{}{more}", error.message_with_hint()))
            })?),
        }
    }
    Ok((ids, positions))
}

/// Returns a task's custom resources, with its disk requirement added as one of them.
fn with_disk(resources: &Resources, disk_gib: u32) -> Vec<v1::Resource> {
    let mut combined = resources.clone();
    if disk_gib > 0 {
        combined.insert(DISK_GIB.to_owned(), disk_gib);
    }
    v1::Resource::all(&combined)
}

pub(super) fn variant_to_wire(variant: &ResourceVariant, disk_gib: u32) -> Result<v1::Form> {
    let (gpus_e2, resources) = (gpus_e2(variant.gpus)?, with_disk(&variant.resources, disk_gib));
    Ok(v1::Form { cores: variant.cores, gpus_e2, resources, weight: variant.weight })
}

/// Parses a benchmark (drilling) kernel and its parameters, such as `fgemm:512,512,512,34`.
fn parse_drill_range(text: &str) -> Result<v1::DrillRange> {
    let invalid = || {
        Error::usage(format!(
            "{text:?}: expected a kernel and its parameters, e.g. fgemm:512,512,512,34"
        ))
    };
    let (kernel, params) = text.split_once(':').ok_or_else(invalid)?;
    let params = params
        .split(',')
        .map(|one| one.trim().parse().map_err(|_| invalid()))
        .collect::<Result<_>>()?;
    Ok(v1::DrillRange { kernel: kernel.to_owned(), params })
}

/// Converts a number of GPUs to hundredths of a GPU.
fn gpus_e2(gpus: f64) -> Result<u32> {
    let parts = (gpus * f64::from(GPU_E2)).round();
    if !(0.0..=f64::from(GPUS_MAX * GPU_E2)).contains(&parts) || gpus > 0.0 && parts == 0.0 {
        return Err(Error::usage(format!(
            "a task can request 0.01 to {GPUS_MAX} GPUs, not {gpus}"
        )));
    }
    Ok(parts as u32)
}

/// Reads the per-task input lines from `each_line` or `from_json`; `None` if neither is set.
fn each_line(spec: &ArraySpec, base: &Path) -> Result<Option<String>> {
    let env = spec.env.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let limit =
        if spec.runs_program() { LineLimit::of(&spec.command, env) } else { LineLimit::ANY };
    // `-` means standard input, so it is not resolved against the base directory.
    let at = |path: &Path| if path == Path::new("-") { path.to_owned() } else { base.join(path) };
    let text = match (&spec.each_line, &spec.from_json) {
        (None, None) => return Ok(None),
        (Some(path), None) => lines::of_text(&at(path), limit)?,
        (None, Some(path)) => lines::of_json(&at(path), limit)?,
        (Some(_), Some(_)) => return Err(Error::usage("give each_line or from_json, not both")),
    };
    if text.is_empty() {
        return Err(Error::usage(lines::EMPTY));
    }
    Ok(Some(text))
}
