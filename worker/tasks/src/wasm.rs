//! Maps a job of the virtual machine to executions, and those to task records. Workers and the
//! verifier of a receipt share this code, and every step of it is part of the protocol.

use crate::{
    Placeholders,
    outcomes::{EXITED, INCOMPLETE, SIGNALLED, TIMED_OUT, not_started},
    patterns::matches_pattern,
};
use matrixai_proto::{
    catalog::root_of,
    v1::{self, OutputFile, TaskRecord},
};
use matrixai_protocol::{
    Hash,
    array::{OUTPUT_BYTES_MAX, PARTS_MAX, PATH_BYTES_MAX, is_contained_path},
    reruns::{host_memory_bytes, task_seed},
    sha256,
};
use matrixai_vm::{Ending, Execution, Files, Interrupted, Invocation, Limits, Module};
use std::sync::Arc;

/// The maximum size of each of a task's standard output and standard error.
const PRINTED_BYTES_MAX: u64 = 16 << 20;
/// The size up to which an output is stored in its record, and the limit for all files together.
const INLINE_BYTES_MAX: usize = 64 << 10;
const INLINE_TOTAL_BYTES_MAX: usize = 256 << 10;
/// The maximum number of a task's kept files.
const FILES_MAX: usize = 4_096;
/// The maximum size of a task's arguments and environment after their placeholders are replaced.
const ARGUMENTS_BYTES_MAX: usize = 16 << 20;
/// A trap is reported as SIGABRT, as other WebAssembly runtimes do.
const TRAP_SIGNAL: i32 = 6;

/// The outputs of a task that are too large for its record, with their hashes.
pub type LargeOutputs = Vec<(Hash, Arc<[u8]>)>;

/// A compiled module with the files and settings of its job.
#[derive(Debug)]
pub struct WasmJob {
    module: Module,
    module_hash: Hash,
    files: Files,
    settings: v1::VirtualMachine,
    bundle: v1::Bundle,
    tasks: u64,
    /// The names of the files and directories that come from listings, and are never kept.
    concealed: Vec<String>,
    /// A secret that is derived from their contents, if there are any.
    blinding: Option<Hash>,
}

impl WasmJob {
    /// Returns the memory in bytes that a host needs for one task of a bundle.
    ///
    /// # Errors
    /// Fails if the bundle is not one for this version of the virtual machine, or exceeds a limit.
    pub fn memory_bytes(bundle: &v1::Bundle) -> Result<u64, String> {
        let settings =
            bundle.virtual_machine.as_ref().filter(|of| of.version == matrixai_vm::VERSION);
        let settings = settings.ok_or("the job needs another version of the virtual machine")?;
        let parts = bundle.files.iter().flat_map(|pack| &pack.parts);
        let packed: u64 = parts.map(|part| u64::from(part.bytes)).sum();
        if packed > settings.memory_bytes || settings.memory_bytes > matrixai_vm::MEMORY_BYTES_MAX {
            return Err("the job's files exceed its memory limit, or that exceeds 4 GiB".to_owned());
        }
        if bundle.outputs.len() > PARTS_MAX
            || bundle.outputs.iter().any(|of| of.len() > PATH_BYTES_MAX)
        {
            return Err("the job names too many outputs, or too long a path".to_owned());
        }
        Ok(host_memory_bytes(settings.memory_bytes, packed))
    }

    /// Compiles the module of a job with `tasks` tasks. `packed` holds all parts of its files.
    ///
    /// # Errors
    /// Fails if the bundle or its module is invalid, which it then is on every machine.
    pub fn new(mut bundle: v1::Bundle, mut packed: &[u8], tasks: u64) -> Result<Self, String> {
        Self::memory_bytes(&bundle)?;
        let (pack, mut files, mut module) =
            (bundle.files.take().unwrap_or_default(), Files::default(), None);
        // The reasons go into the public ledger, so they quote nothing from the bundle.
        let unfit = |_| "the job's files do not fit into the virtual machine";
        for file in &pack.files {
            let bytes = usize::try_from(file.bytes).ok().and_then(|end| packed.split_off(..end));
            let bytes = bytes.ok_or("the job's files do not match their parts")?;
            if bundle.argv.first() == Some(&file.path) {
                module = Some(bytes);
            } else {
                files.add_file(&file.path, bytes.to_vec()).map_err(unfit)?;
            }
        }
        pack.folders.iter().try_for_each(|path| files.add_directory(path)).map_err(unfit)?;
        pack.links
            .iter()
            .try_for_each(|of| files.add_symlink(&of.path, &of.target))
            .map_err(unfit)?;
        let module = module.and_then(|bytes| Some((Module::new(bytes).ok()?, sha256(&[bytes]))));
        let (module, module_hash) = module.ok_or("the job has no valid WASI module")?;
        let settings = bundle.virtual_machine.take().unwrap_or_default();
        Ok(Self {
            module,
            module_hash,
            files,
            settings,
            bundle,
            tasks,
            concealed: Vec::new(),
            blinding: None,
        })
    }

    /// Keeps the listings under these names out of the tasks' records. `contents` are their bytes.
    #[must_use]
    pub fn concealing(self, concealed: Vec<String>, contents: &[u8]) -> Self {
        let blinding =
            (!concealed.is_empty()).then(|| sha256(&[b"MatrixAI/listing/blinding/v1", contents]));
        Self { concealed, blinding, ..self }
    }

    /// Returns the SHA-256 of the module's file.
    pub const fn module_hash(&self) -> Hash {
        self.module_hash
    }

    /// Runs the task at position `index`, which runs as the index `stands_for` if that is set.
    /// `proceed` is called every few milliseconds, and cancels the task by returning false.
    ///
    /// # Errors
    /// Fails only for reasons that depend on this host.
    pub fn run(
        &self,
        index: u64,
        stands_for: Option<u64>,
        line: Option<String>,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<(TaskRecord, LargeOutputs), Interrupted> {
        let task = Placeholders { index: stands_for.unwrap_or(index), line: line.as_deref() };
        let bundle_revision = v1::Bundle::REVISION;
        let record =
            TaskRecord { index, attempt: 1, stands_for, bundle_revision, ..Default::default() };
        if self.argument_bytes(task) > ARGUMENTS_BYTES_MAX {
            let reason = "its arguments and environment exceed 16 MiB";
            return Ok((not_started(record, reason), Vec::new()));
        }
        let mut execution = matrixai_vm::run(&self.module, self.invocation(task), proceed)?;
        // A buyer could stop the program after each byte that it reads, and guess that byte from the
        // plain hash of its memory.
        if let Some(blinding) = &self.blinding {
            execution.memory_hash = sha256(&[blinding, &execution.memory_hash]);
        }
        let kept: Vec<String> = self.bundle.outputs.iter().map(|of| task.substitute(of)).collect();
        let mut large = LargeOutputs::new();
        let outputs = kept_files(&execution.files, &kept, &self.concealed, &mut large, proceed)?;
        Ok(complete(TaskRecord { outputs, ..record }, execution, large))
    }

    /// Returns an upper bound on the size of all texts after their placeholders are replaced.
    fn argument_bytes(&self, task: Placeholders<'_>) -> usize {
        let line = task.line.map_or(0, str::len);
        let v1::Bundle { argv, env, outputs, .. } = &self.bundle;
        let texts = argv.iter().chain(outputs).chain(env.iter().map(|of| &of.value));
        let sizes =
            texts.map(|of| of.matches("{line}").count().saturating_mul(line) + 3 * of.len());
        sizes.fold(line, usize::saturating_add)
    }

    fn invocation(&self, task: Placeholders<'_>) -> Invocation {
        let index = task.index;
        let own = [
            ("MATRIXAI_INDEX", Some(index.to_string())),
            ("MATRIXAI_TASKS", Some(self.tasks.to_string())),
            ("MATRIXAI_LINE", task.line.map(str::to_owned)),
        ];
        let own = own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        let given = self.bundle.env.iter().map(|of| (of.name.clone(), task.substitute(&of.value)));
        let v1::VirtualMachine { seed, fuel_max: fuel, memory_bytes, .. } = self.settings;
        Invocation {
            args: self.bundle.argv.iter().map(|word| task.substitute(word)).collect(),
            env: own.chain(given).collect(),
            seed: task_seed(seed, index),
            stdin: self.bundle.stdin.as_ref().map(|input| input.data.clone()).unwrap_or_default(),
            files: self.files.clone(),
            limits: Limits { fuel, memory_bytes, output_bytes: PRINTED_BYTES_MAX },
        }
    }
}

/// Adds the end of an execution and its printed output to a record that has its files.
fn complete(
    mut record: TaskRecord,
    mut execution: Execution,
    mut large: LargeOutputs,
) -> (TaskRecord, LargeOutputs) {
    let (end, code) = match execution.ending {
        Ending::Exit(status) => (EXITED, status.cast_signed()),
        Ending::Trap(_) => (SIGNALLED, TRAP_SIGNAL),
        Ending::OutOfFuel => (TIMED_OUT, 0),
    };
    if end != EXITED {
        execution.stderr.extend(format!("{}\n", execution.ending).bytes());
    }
    let mut stream = |bytes: &[u8]| {
        let whole = (bytes.len() > INLINE_BYTES_MAX).then(|| entry(bytes, false, &mut large));
        (bytes[..bytes.len().min(INLINE_BYTES_MAX)].to_vec(), bytes.len() as u64, whole)
    };
    (record.stdout, record.stdout_bytes, record.all_stdout) = stream(&execution.stdout);
    (record.stderr, record.stderr_bytes, record.all_stderr) = stream(&execution.stderr);
    let is_incomplete =
        (end, code) == (EXITED, 0) && record.outputs.iter().any(OutputFile::is_missing);
    (record.end, record.code) = (if is_incomplete { INCOMPLETE } else { end }.to_owned(), code);
    (record.fuel, record.memory_hash) = (execution.fuel, execution.memory_hash.into());
    (record, large)
}

/// Returns the entries of the files that match `kept`, except for those below a `concealed` name.
fn kept_files(
    files: &Files,
    kept: &[String],
    concealed: &[String],
    large: &mut LargeOutputs,
    proceed: &mut dyn FnMut() -> bool,
) -> Result<Vec<OutputFile>, Interrupted> {
    let unsaved = |path: &str, problem: &str| OutputFile {
        path: path.chars().take(PATH_BYTES_MAX).collect(),
        problem: problem.to_owned(),
        ..Default::default()
    };
    let (all, mut files, mut found) = (files.regular_files(), Vec::new(), vec![false; kept.len()]);
    for (path, bytes) in all {
        if !is_contained_path(&path) || concealed.iter().any(|name| name == root_of(&path)) {
            continue;
        }
        let mut is_kept = false;
        for (name, found) in kept.iter().zip(&mut found) {
            // Matching costs no fuel, and a buyer can make it slow.
            if !proceed() {
                return Err(Interrupted::Cancelled);
            }
            if name.len() <= PATH_BYTES_MAX && (*name == path || matches_pattern(name, &path)) {
                (is_kept, *found) = (true, true);
            }
        }
        files.extend(is_kept.then_some((path, bytes)));
    }
    let missing = kept.iter().zip(found).filter(|(_, found)| !found).map(|(name, _)| name);
    let mut entries: Vec<_> = missing.map(|name| unsaved(name, "there is no such file")).collect();
    entries.extend(
        files.get(FILES_MAX).map(|(path, _)| unsaved(path, "a task keeps at most 4,096 files")),
    );
    let mut inline_left = INLINE_TOTAL_BYTES_MAX;
    for (path, bytes) in files.into_iter().take(FILES_MAX) {
        let is_inline = bytes.len() <= INLINE_BYTES_MAX.min(inline_left);
        inline_left -= if is_inline { bytes.len() } else { 0 };
        entries.push(if bytes.len() as u64 > OUTPUT_BYTES_MAX {
            unsaved(&path, "the file has more than 1 GiB")
        } else {
            OutputFile { path, ..entry(bytes, is_inline, large) }
        });
    }
    Ok(entries)
}

fn entry(bytes: &[u8], is_inline: bool, large: &mut LargeOutputs) -> OutputFile {
    let hash = sha256(&[bytes]);
    let data = if is_inline { bytes.to_vec() } else { Vec::new() };
    large.extend((!is_inline).then(|| (hash, bytes.into())));
    OutputFile { bytes: bytes.len() as u64, sha256: hash.into(), data, ..Default::default() }
}
