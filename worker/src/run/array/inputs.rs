//! Files that tasks find in their folders: those that all of an array have, and those that each has of the task that it follows.

use super::{
    super::{Failure, Job},
    bundle::Provisions,
    folder::TaskFolder,
    outcome::succeeded,
    pack::Unpacked,
    sources::{self, Source},
    texts::Texts,
};
use crate::{agent::Array, artifacts::blocking, hardware::free_disk};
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
    sync::{Arc, PoisonError, Weak},
};

/// Files and links by the paths that a task finds them under; `None` stands for an empty folder.
type Files = BTreeMap<PathBuf, Option<PathBuf>>;

/// The inputs of the array of this id.
pub(super) type Newest = ([u8; 20], Weak<Shared>);

/// What tasks of a lease find.
#[derive(Debug, Clone, Default)]
pub(super) struct Inputs {
    packed: Option<Arc<Unpacked>>,
    shared: Option<Arc<Shared>>,
    each: Option<Arc<Each>>,
}

/// What all tasks find, once for all leases of an array.
#[derive(Debug)]
pub(super) struct Shared {
    files: Files,
    _store: Store,
}

/// What each task finds by itself, for those of one lease.
#[derive(Debug)]
struct Each {
    /// Those that the tasks follow.
    of: FilesOf,
    files: BTreeMap<u64, Files>,
    /// Tasks that follow one without success.
    barred: BTreeSet<u64>,
    _store: Store,
}

impl Inputs {
    pub(super) async fn fetch(
        job: &Job,
        array: &Array,
        texts: &Texts,
        provisions: &Provisions,
    ) -> Result<Self, Failure> {
        Ok(Self {
            packed: provisions.files.clone(),
            shared: shared(job, array).await?,
            each: each(job, array, texts).await?,
        })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.packed.is_none() && self.shared.is_none() && self.each.is_none()
    }

    /// The files of the task of an index: under which path it finds each, and where that is. An empty folder is nowhere.
    pub(super) fn of(&self, index: u64) -> impl Iterator<Item = (&PathBuf, Option<PathBuf>)> {
        let own = self.each.as_ref().and_then(|each| each.files.get(&index));
        let fetched = self.shared.iter().flat_map(|shared| &shared.files).chain(own.into_iter().flatten());
        let packed =
            self.packed.iter().flat_map(|packed| packed.paths.iter().map(|path| (path, Some(packed.root.join(path)))));
        let folders = self.packed.iter().flat_map(|packed| packed.folders.iter().map(|path| (path, None)));
        packed.chain(folders).chain(fetched.map(|(path, file)| (path, file.clone())))
    }

    /// Why the task of an index is not to be run, if it is not.
    pub(super) fn bar(&self, index: u64) -> Option<String> {
        let each = self.each.as_ref().filter(|each| each.barred.contains(&index))?;
        Some(format!("task {index} of job {}, which it follows, has failed", hex::encode(each.of.job)))
    }
}

/// Fetches what all tasks find, unless another lease of the array has it.
async fn shared(job: &Job, array: &Array) -> Result<Option<Arc<Shared>>, Failure> {
    let program = &array.program;
    if program.inputs.is_empty() && program.files_of.is_empty() {
        return Ok(None);
    }
    let newest = &job.env.workplace.inputs;
    let known = newest.lock().unwrap_or_else(PoisonError::into_inner).clone();
    if let Some(shared) = known.filter(|(job, _)| *job == array.job).and_then(|(_, shared)| shared.upgrade()) {
        return Ok(Some(shared));
    }
    let (mut store, mut files) = (Store::new(job)?, Files::new());
    for input in &program.inputs {
        let bytes = job.fetch(&input.sha256, ARTIFACT_BYTES_MAX).await?;
        store.make(&mut files, &input.path, input.executable)?.write_all(&bytes).map_err(|error| local(&error))?;
    }
    for of in &program.files_of {
        let mut source = Source::new(job, *of);
        while let Some(tasks) = source.next().await? {
            for task in tasks {
                store.keep_files(job, &mut files, of, task).await?;
            }
        }
    }
    let shared = Arc::new(Shared { files, _store: store });
    *newest.lock().unwrap_or_else(PoisonError::into_inner) = Some((array.job, Arc::downgrade(&shared)));
    Ok(Some(shared))
}

/// Fetches the files of those tasks that the tasks of a lease follow.
async fn each(job: &Job, array: &Array, texts: &Texts) -> Result<Option<Arc<Each>>, Failure> {
    let Some(of) = array.program.each_of else { return Ok(None) };
    let blocks = array.spec.chunks();
    let leased = blocks.start(array.first)..blocks.start(array.end);
    let mut wanted: BTreeSet<u64> = leased.map(|index| texts.stands_for(index).unwrap_or(index)).collect();
    let (mut store, mut files, mut barred) = (Store::new(job)?, BTreeMap::new(), BTreeSet::new());
    let mut source = Source::new(job, of);
    // Their own paths: a task finds the files of one other only.
    let alone = FilesOf { tasks: 1, ..of };
    while let Some(next) = wanted.first() {
        source.pass_over_to(*next);
        let Some(tasks) = source.next().await? else {
            return Err(Failure::BadData(format!("job {} has no task {next}", hex::encode(of.job))));
        };
        for task in tasks.into_iter().filter(|task| wanted.contains(&task.index)) {
            if succeeded(&task) {
                store.keep_files(job, files.entry(task.index).or_default(), &alone, task).await?;
            } else {
                barred.insert(task.index);
            }
        }
        wanted = wanted.split_off(&source.behind());
    }
    Ok(Some(Arc::new(Each { of, files, barred, _store: store })))
}

/// Where inputs are kept.
#[derive(Debug)]
struct Store {
    folder: TaskFolder,
    count: usize,
}

impl Store {
    fn new(job: &Job) -> Result<Self, Failure> {
        Ok(Self { folder: job.env.workplace.closed_folder('i').map_err(|error| local(&error))?, count: 0 })
    }

    /// Keeps the files of another job's task.
    async fn keep_files(
        &mut self,
        job: &Job,
        files: &mut Files,
        of: &FilesOf,
        task: matrixai_proto::v1::TaskRecord,
    ) -> Result<(), Failure> {
        for (path, file) in sources::files(of, task)? {
            if file.kind == OutputFile::LINK {
                symlink(&file.target, self.add(files, &path)?).map_err(|error| local(&error))?;
                continue;
            }
            if file.kind == OutputFile::FOLDER {
                self.count_entry()?;
                files.entry(path.into()).or_default();
                continue;
            }
            let mut kept = self.make(files, &path, file.executable)?;
            let artifacts = sources::artifacts(&file)?;
            if artifacts.is_empty() {
                kept.write_all(&file.data).map_err(|error| local(&error))?;
            }
            // A stranger's record can name one large part any number of times, at no cost to its author.
            if free_disk(&self.folder.0).is_some_and(|free| free < file.bytes) {
                return Err(local(&io::ErrorKind::StorageFull.into()));
            }
            let mut left = file.bytes;
            for hash in artifacts {
                let bytes = job.fetch(&hash, ARTIFACT_BYTES_MAX).await?;
                let longer = || Failure::BadData(format!("the file {path:?} is longer than its record says"));
                left = left.checked_sub(bytes.len() as u64).ok_or_else(longer)?;
                kept = blocking(move || kept.write_all(&bytes).map(|()| kept)).await.map_err(|error| local(&error))?;
            }
        }
        Ok(())
    }

    /// An empty file that tasks find under a path.
    fn make(&mut self, files: &mut Files, path: &str, executable: bool) -> Result<File, Failure> {
        let mode = Permissions::from_mode(if executable { 0o555 } else { 0o444 });
        let made = File::create_new(self.add(files, path)?).and_then(|file| file.set_permissions(mode).map(|()| file));
        made.map_err(|error| local(&error))
    }

    /// Reserves the place of a file or a link that tasks find under a path.
    fn add(&mut self, files: &mut Files, path: &str) -> Result<PathBuf, Failure> {
        self.count_entry()?;
        let kept = self.folder.0.join(self.count.to_string());
        match files.insert(Path::new(path).to_owned(), Some(kept.clone())) {
            Some(_) => Err(Failure::BadData(format!("a task would find two files as {path:?}"))),
            None => Ok(kept),
        }
    }

    fn count_entry(&mut self) -> Result<(), Failure> {
        if self.count as u64 >= FILES_MAX {
            return Err(Failure::BadData(format!("tasks would find more than {FILES_MAX} files")));
        }
        self.count += 1;
        Ok(())
    }
}

fn local(error: &io::Error) -> Failure {
    Failure::Internal(format!("keep an input: {error}"))
}
