//! The input files of tasks: those shared by the whole array job, and those that each task receives
//! from its upstream task in another job.

use super::{
    dirs::OwnedDir,
    outcome::succeeded,
    pack::Unpacked,
    sources::{self, UpstreamReader},
    texts::TaskParameters,
};
use crate::{
    agent::Array,
    artifacts::blocking,
    hardware::free_disk,
    run::{failure::Failure, job::Job},
};
use matrixai_encryption::{Cipher, DataRole};
use matrixai_proto::v1::OutputFile;
use matrixai_protocol::{
    ARTIFACT_BYTES_MAX,
    array::{FILES_MAX, FilesOf},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{File, Permissions},
    io::{self, Write as _},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError, Weak},
};

/// Input files and symlinks, keyed by their path in the task's directory. `None` stands for an
/// empty directory.
type Files = BTreeMap<PathBuf, Option<PathBuf>>;

/// The ID and the shared inputs of the most recently started array job, while a lease holds them.
pub(super) type LatestInputs = Mutex<Option<([u8; 20], Weak<SharedInputs>)>>;

/// The input files of the tasks in a lease of an array job.
#[derive(Debug, Clone, Default)]
pub(super) struct Inputs {
    packed: Option<Arc<Unpacked>>,
    shared: Option<Arc<SharedInputs>>,
    per_task: Option<Arc<PerTaskInputs>>,
}

/// The inputs common to all tasks, which are downloaded once for all leases of a job.
#[derive(Debug)]
pub(super) struct SharedInputs {
    files: Files,
    _store: Store,
}

/// The input files that each task of a lease receives from its upstream task in another job.
#[derive(Debug)]
struct PerTaskInputs {
    /// The upstream job whose outputs the tasks receive.
    upstream: FilesOf,
    files: BTreeMap<u64, Files>,
    /// The tasks whose upstream task failed.
    blocked: BTreeSet<u64>,
    _store: Store,
}

impl Inputs {
    pub(super) async fn fetch(
        (job, keys): (&Job, &[Cipher]),
        array: &Array,
        parameters: &TaskParameters,
        packed: Option<Arc<Unpacked>>,
        latest: &LatestInputs,
    ) -> Result<Self, Failure> {
        Ok(Self {
            packed,
            shared: shared(job, keys, array, latest).await?,
            per_task: each(job, keys, array, parameters).await?,
        })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.packed.is_none() && self.shared.is_none() && self.per_task.is_none()
    }

    /// Returns a task's inputs as pairs of the path in its directory and the source file. An empty
    /// directory has no source.
    pub(super) fn for_task(&self, index: u64) -> impl Iterator<Item = (&PathBuf, Option<PathBuf>)> {
        let own = self.per_task.as_ref().and_then(|each| each.files.get(&index));
        let fetched =
            self.shared.iter().flat_map(|shared| &shared.files).chain(own.into_iter().flatten());
        let packed = self.packed.iter().flat_map(|packed| {
            packed.paths.iter().map(|path| (path, Some(packed.root.join(path))))
        });
        let dirs =
            self.packed.iter().flat_map(|packed| packed.dirs.iter().map(|path| (path, None)));
        packed.chain(dirs).chain(fetched.map(|(path, file)| (path, file.clone())))
    }

    /// Returns the reason why a task must not run, if its upstream task failed.
    pub(super) fn blocked_reason(&self, index: u64) -> Option<String> {
        let each = self.per_task.as_ref().filter(|each| each.blocked.contains(&index))?;
        Some(format!(
            "task {index} of job {}, which it depends on, has failed",
            hex::encode(each.upstream.job)
        ))
    }
}

/// Downloads the inputs common to all tasks, unless another lease of the job already holds them.
async fn shared(
    job: &Job,
    keys: &[Cipher],
    array: &Array,
    latest: &LatestInputs,
) -> Result<Option<Arc<SharedInputs>>, Failure> {
    let program = &array.program;
    if program.inputs.is_empty() && program.files_of.is_empty() {
        return Ok(None);
    }
    let known = latest.lock().unwrap_or_else(PoisonError::into_inner).clone();
    if let Some(shared) =
        known.filter(|(job, _)| *job == array.job).and_then(|(_, shared)| shared.upgrade())
    {
        return Ok(Some(shared));
    }
    let (mut store, mut files) = (Store::new(job)?, Files::new());
    for input in &program.inputs {
        let bytes = job.fetch(&input.sha256, ARTIFACT_BYTES_MAX).await?;
        store
            .create_file(&mut files, &input.path, input.executable)?
            .write_all(&bytes)
            .map_err(|error| local_failure(&error))?;
    }
    for of in &program.files_of {
        let mut source = UpstreamReader::new(job, keys, *of);
        while let Some(tasks) = source.next().await? {
            for task in tasks {
                store.store_files(&source.job, &mut files, of, task).await?;
            }
        }
    }
    let shared = Arc::new(SharedInputs { files, _store: store });
    *latest.lock().unwrap_or_else(PoisonError::into_inner) =
        Some((array.job, Arc::downgrade(&shared)));
    Ok(Some(shared))
}

/// Downloads the input files that a lease's tasks receive from their upstream tasks in another job.
async fn each(
    job: &Job,
    keys: &[Cipher],
    array: &Array,
    parameters: &TaskParameters,
) -> Result<Option<Arc<PerTaskInputs>>, Failure> {
    let Some(of) = array.program.each_of else { return Ok(None) };
    let chunks = array.spec.chunks();
    let leased = chunks.start(array.first)..chunks.start(array.end);
    let mut wanted: BTreeSet<u64> =
        leased.map(|index| parameters.stands_for(index).unwrap_or(index)).collect();
    let (mut store, mut files, mut blocked) = (Store::new(job)?, BTreeMap::new(), BTreeSet::new());
    let mut source = UpstreamReader::new(job, keys, of);
    // Keep the files' original paths, because each task has only one upstream task.
    let alone = FilesOf { tasks: 1, ..of };
    while let Some(next) = wanted.first() {
        source.skip_to(*next);
        let Some(tasks) = source.next().await? else {
            return Err(Failure::BadData(format!(
                "job {} has no task {next}",
                hex::encode(of.job)
            )));
        };
        for task in tasks.into_iter().filter(|task| wanted.contains(&task.index)) {
            if succeeded(&task) {
                store
                    .store_files(&source.job, files.entry(task.index).or_default(), &alone, task)
                    .await?;
            } else {
                blocked.insert(task.index);
            }
        }
        wanted = wanted.split_off(&source.position());
    }
    Ok(Some(Arc::new(PerTaskInputs { upstream: of, files, blocked, _store: store })))
}

/// The private directory in which input files are stored.
#[derive(Debug)]
struct Store {
    dir: OwnedDir,
    count: usize,
}

impl Store {
    fn new(job: &Job) -> Result<Self, Failure> {
        Ok(Self {
            dir: job
                .env
                .work_area
                .programs
                .create_private_dir('i')
                .map_err(|error| local_failure(&error))?,
            count: 0,
        })
    }

    /// Stores the output files of an upstream task as inputs.
    async fn store_files(
        &mut self,
        job: &Job,
        files: &mut Files,
        of: &FilesOf,
        task: matrixai_proto::v1::TaskRecord,
    ) -> Result<(), Failure> {
        for (path, file) in sources::files(of, task)? {
            if file.kind == OutputFile::LINK {
                symlink(&file.target, self.add(files, &path)?)
                    .map_err(|error| local_failure(&error))?;
                continue;
            }
            if file.kind == OutputFile::FOLDER {
                self.count_entry()?;
                files.entry(path.into()).or_default();
                continue;
            }
            let mut stored = self.create_file(files, &path, file.executable)?;
            let artifacts = sources::artifacts(&file)?;
            if artifacts.is_empty() {
                stored.write_all(&file.data).map_err(|error| local_failure(&error))?;
            }
            // Check free space, because an untrusted record can list one large part any number of
            // times at no cost to its author.
            if free_disk(&self.dir.0).is_some_and(|free| free < file.bytes) {
                return Err(local_failure(&io::ErrorKind::StorageFull.into()));
            }
            let mut remaining = file.bytes;
            for hash in artifacts {
                let bytes =
                    job.fetch_decrypted(DataRole::Output, &hash, ARTIFACT_BYTES_MAX).await?;
                let longer = || {
                    Failure::BadData(format!("the file {path:?} is longer than its record says"))
                };
                remaining = remaining.checked_sub(bytes.len() as u64).ok_or_else(longer)?;
                stored = blocking(move || stored.write_all(&bytes).map(|()| stored))
                    .await
                    .map_err(|error| local_failure(&error))?;
            }
        }
        Ok(())
    }

    /// Creates an empty input file that tasks see at `path`.
    fn create_file(
        &mut self,
        files: &mut Files,
        path: &str,
        executable: bool,
    ) -> Result<File, Failure> {
        let mode = Permissions::from_mode(if executable { 0o555 } else { 0o444 });
        let created = File::create_new(self.add(files, path)?)
            .and_then(|file| file.set_permissions(mode).map(|()| file));
        created.map_err(|error| local_failure(&error))
    }

    /// Reserves the storage path of an input file or symlink that tasks see at `path`.
    fn add(&mut self, files: &mut Files, path: &str) -> Result<PathBuf, Failure> {
        self.count_entry()?;
        let stored = self.dir.0.join(self.count.to_string());
        match files.insert(Path::new(path).to_owned(), Some(stored.clone())) {
            Some(_) => Err(Failure::BadData(format!(
                "two input files of a task would have the same path {path:?}"
            ))),
            None => Ok(stored),
        }
    }

    fn count_entry(&mut self) -> Result<(), Failure> {
        if self.count as u64 >= FILES_MAX {
            return Err(Failure::BadData(format!(
                "a task would have more than {FILES_MAX} input files"
            )));
        }
        self.count += 1;
        Ok(())
    }
}

fn local_failure(error: &io::Error) -> Failure {
    Failure::Internal(format!("keep an input: {error}"))
}
