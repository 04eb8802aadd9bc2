//! Downloads the output files of an array job's tasks, or the save of a workspace, into a
//! directory.

mod destination;
mod save;

pub(crate) use save::fetch_save;

use super::{
    bundle::has_outputs, omitted::OmittedPaths, output::must_exist, records::task_index,
    workspace::is_workspace,
};
use crate::{
    Client, Error, Result, TransferDirection,
    format::count,
    transfer::{self, saving},
};
use destination::{Destination, Refusal};
use matrixai_images::symlinks::destination_of;
use matrixai_platform::{fs::symlink, names::with_slashes};
use matrixai_proto::v1::{self, OutputFile, TaskRecord};
use matrixai_protocol::array::{is_contained_path, task_file_path};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

/// The result of fetching a job's output files.
#[derive(Debug, Default)]
pub struct FetchedOutputs {
    /// The paths of the regular files that were written, with their sizes in bytes.
    pub files: Vec<(PathBuf, u64)>,
    /// The number of symlinks that were created while fetching the outputs.
    pub links: u64,
    /// The number of empty directories that were created while fetching the outputs.
    pub folders: u64,
    /// The output files that were not written to the local directory, with the reasons.
    pub omitted: OmittedPaths,
    /// The number of regular output files that could not be written safely to the destination.
    pub refused: u64,
    /// The number of existing local files that were backed up and replaced by outputs.
    pub replaced: u64,
    /// The local entries in a workspace's directory that its save does not have. They are not deleted.
    pub stale: OmittedPaths,
    /// The number of output files that machines have stored in the job's bucket.
    pub in_bucket: u64,
}

impl Client {
    /// Downloads the output files of an array job into `directory`, overwriting existing files. A
    /// job with several tasks gets one subdirectory per task. `task` selects a single task by its
    /// index. For a workspace, it downloads the newest save of the kept directory; see
    /// [`Client::wait_for_final_save`].
    ///
    /// Paths come from untrusted machines, so nothing is written outside the directory or through a
    /// symlink. A name that this system cannot hold is changed, which the observer is told. See
    /// [`FetchedOutputs::check_complete`].
    ///
    /// # Errors
    /// Fails if the job is not an array job, has no such task or saves no files, and if a download
    /// or a write fails.
    pub async fn fetch_outputs(
        &self,
        job: &v1::Job,
        directory: &Path,
        task: Option<u64>,
    ) -> Result<FetchedOutputs> {
        let Some(array) = &job.array else {
            return Err(Error::usage("only array jobs have output files")
                .with_hint(": `job result --model` fetches a model"));
        };
        super::refuse_model_job(array, "it has no output files")?;
        crate::storage::refuse_deleted(job)?;
        if let Some(task) = task {
            must_exist(self, array, task).await?;
        }
        let bundle = self.decrypt_bundle(&self.job_cipher(&job.id).await?, array).await?;
        if is_workspace(&bundle) && is_contained_path(&bundle.checkpoint) {
            return save::fetch(self, job, &bundle.checkpoint, directory).await;
        }
        if is_workspace(&bundle) && !has_outputs(&bundle) {
            return Err(Error::refused("this workspace keeps no directory").with_hint(
                ": it was rented without --keep. While it runs, `matrixai ssh` can copy its files",
            ));
        }
        if !has_outputs(&bundle) {
            return Err(Error::refused("this job keeps no files").with_hint(
                ": declare outputs with `job run --keep`, or as `outputs` in its job file",
            ));
        }
        let wanted = |record: &TaskRecord| task.is_none_or(|task| task_index(record) == task);
        let mut destination = Destination::new(directory.to_owned(), None);
        let fetched = write(self, (job, array.tasks), &mut destination, wanted).await;
        destination.names.report(&**self.observer());
        fetched
    }

    /// Copies the output files that the coordinators have to the job's bucket. Machines leave there the
    /// results of a verified program, and the files that they could not upload. Returns `None` if the
    /// job has no bucket for its outputs. The paths of the returned files are `s3://` URLs.
    ///
    /// # Errors
    /// Fails if a download fails, or if the bucket refuses a file.
    pub async fn copy_outputs_to_bucket(&self, job: &v1::Job) -> Result<Option<FetchedOutputs>> {
        crate::storage::refuse_deleted(job)?;
        let Some(array) = job.array.as_ref().filter(|array| array.verification.is_none()) else {
            return Ok(None);
        };
        // The destination must come from the same key as the outputs, or a coordinator could name its own bucket.
        let bundle = self.decrypt_bundle(&self.job_cipher(&job.id).await?, array).await?;
        let Some(v1::BucketOutput { prefix: Some(prefix), by_task, .. }) =
            bundle.buckets.and_then(|of| of.output)
        else {
            return Ok(None);
        };
        let entry =
            crate::cache::CacheEntry::open("outputs", &matrixai_protocol::sha256(&[&job.id]))?;
        let layout = (job, if by_task { u64::MAX } else { 1 });
        let mut destination = Destination::new(entry.path.clone(), None);
        let mut fetched = write(self, layout, &mut destination, |_| true).await?;
        let observer = std::sync::Arc::clone(self.observer());
        transfer::packing::run_blocking(move || {
            let key = |path: &Path| {
                let local = path.strip_prefix(&destination.root).unwrap_or(path).to_string_lossy();
                destination.names.remote_path(&with_slashes(&local)).to_owned()
            };
            crate::buckets::upload(&prefix, &key, &mut fetched.files, &*observer)?;
            fs::remove_dir_all(&entry.path).ok();
            Ok(Some(fetched))
        })
        .await
    }

    /// Downloads the output files of an array job into a project directory that holds other work.
    /// Hidden files, keys (among them `key_file`) and Python environments are not written, and
    /// replaced files are backed up in [`BACKUP_DIR`](super::BACKUP_DIR).
    ///
    /// # Errors
    /// Fails if a download or a write fails.
    pub async fn fetch_outputs_into_project(
        &self,
        job: &v1::Job,
        directory: &Path,
        key_file: &Path,
    ) -> Result<FetchedOutputs> {
        let tasks = job.array.as_ref().map_or(0, |array| array.tasks);
        let mut destination = Destination::new(directory.to_owned(), Some(key_file.to_owned()));
        let fetched = write(self, (job, tasks), &mut destination, |_| true).await;
        destination.names.report(&**self.observer());
        Ok(FetchedOutputs { replaced: destination.replaced.len() as u64, ..fetched? })
    }
}

/// Writes the outputs of the selected tasks of a job. Symlinks are created last, so that no file of
/// the same task is written through one.
async fn write(
    client: &Client,
    (job, tasks): (&v1::Job, u64),
    destination: &mut Destination,
    wanted: impl Fn(&TaskRecord) -> bool,
) -> Result<FetchedOutputs> {
    let (mut fetched, mut pages) = (FetchedOutputs::default(), client.task_records(&job.id));
    while let Some(records) = pages.next_page().await? {
        let (mut files, mut links) = (Vec::new(), Vec::new());
        for task in records.iter().filter(|task| wanted(task)) {
            // Missing outputs of a failed task are expected, so they are not reported.
            let has_failed = task.code != 0;
            for file in task.outputs.iter().filter(|file| !(has_failed && file.is_missing())) {
                match (file.kind.as_str(), local_path(tasks, task, file)) {
                    _ if file.in_bucket => fetched.in_bucket += 1,
                    ("", Ok(path)) if file.problem.is_empty() => {
                        files.push((file, destination.names.local_path(&path)))
                    }
                    (OutputFile::FOLDER, Ok(path)) => {
                        let path = destination.names.local_path(&path);
                        fetched.make_folder(destination, &path)?;
                    }
                    (OutputFile::LINK, Ok(path))
                        if destination_of(&file.path, &file.target).is_some() =>
                    {
                        links.push((destination.names.local_path(&path), file.target.as_str()));
                    }
                    (OutputFile::LINK, Ok(path)) => {
                        fetched.omitted.add(path, "it is a link that leads out of the folder")
                    }
                    (_, Err(refusal)) if file.problem.is_empty() => {
                        fetched.refuse(&file.path, refusal)
                    }
                    (_, path) => {
                        fetched.omitted.add(path.as_ref().unwrap_or(&file.path), &file.problem)
                    }
                }
            }
        }
        let progress = transfer::TransferProgress::start(
            client,
            TransferDirection::Download,
            files.iter().map(|(file, _)| file.bytes).fold(0, u64::saturating_add),
        );
        for (file, path) in files {
            if let Err(refusal) = destination.check_file(&path) {
                fetched.refuse(&path, refusal);
                continue;
            }
            destination
                .back_up(&path)
                .map_err(|error| Error::local(&format!("back up {path}"), error))?;
            let path = destination.root.join(path);
            saving::save((client, &client.job_cipher(&job.id).await?), file, &path, &progress)
                .await?;
            fetched.files.push((path, file.bytes));
        }
        // The target of a link may be in the bucket.
        let (dangling, has_all) =
            (fetched.make_links(destination, &links)?, fetched.in_bucket == 0);
        for named in dangling.into_iter().filter(|_| has_all) {
            let reason = "a downloaded link points to it, but it is not among the outputs";
            fetched.omitted.add(named, reason);
        }
    }
    pages.check_complete(job).map(|()| fetched)
}

impl FetchedOutputs {
    /// Returns the total size of the regular files that were fetched, in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Checks that every regular output file was written.
    ///
    /// # Errors
    /// Fails if a file could not be placed safely.
    pub fn check_complete(&self) -> Result<()> {
        if self.refused == 0 {
            return Ok(());
        }
        let files = count(self.refused, "file");
        Err(Error::refused(format!("{files} could not be placed safely"))
            .with_hint(": if local files are in the way, choose an empty directory with -o"))
    }

    fn refuse(&mut self, path: &str, refusal: Refusal) {
        self.refused += 1;
        self.omitted.add(path, refusal);
    }

    fn make_folder(&mut self, destination: &Destination, path: &str) -> Result<()> {
        match destination.check_folder(path) {
            Ok(true) => {
                fs::create_dir_all(destination.root.join(path))
                    .map_err(|error| write_error(path, error))?;
                self.folders += 1;
            }
            Ok(false) => {}
            Err(refusal) => self.omitted.add(path, refusal),
        }
        Ok(())
    }

    /// Creates symlinks, each given by its path and its target, and returns the targets that do not
    /// exist.
    fn make_links(
        &mut self,
        destination: &mut Destination,
        links: &[(String, &str)],
    ) -> Result<Vec<String>> {
        let arriving: BTreeSet<&str> = links.iter().map(|(path, _)| path.as_str()).collect();
        let mut created = Vec::new();
        for (path, target) in links {
            let supported = destination.check_link_support(path, target);
            if let Err(refusal) =
                supported.and_then(|()| destination.check_link(path, target, &arriving))
            {
                self.omitted.add(path, refusal);
                continue;
            }
            let link = destination.root.join(path);
            if fs::read_link(&link).ok().as_deref() != Some(Path::new(target)) {
                let replaced =
                    destination.back_up(path).and_then(|()| replace_with_link(&link, target));
                replaced.map_err(|error| write_error(path, error))?;
            }
            created.push((link, destination_of(path, target).unwrap_or_default()));
        }
        self.links += created.len() as u64;
        Ok(created.into_iter().filter(|(link, _)| !link.exists()).map(|(_, named)| named).collect())
    }
}

fn replace_with_link(link: &Path, target: &str) -> io::Result<()> {
    fs::create_dir_all(link.parent().unwrap_or(Path::new("")))?;
    match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => symlink(Path::new(target), link),
    }
}

fn write_error(path: &str, error: io::Error) -> Error {
    Error::local(&format!("write {path}"), error)
}

/// Returns the relative path for an output file. The path comes from an untrusted machine, so it
/// must stay inside the destination.
fn local_path(
    tasks: u64,
    task: &TaskRecord,
    file: &OutputFile,
) -> std::result::Result<String, Refusal> {
    let path = task_file_path(tasks, task_index(task), &file.path);
    if is_contained_path(&path) { Ok(path) } else { Err("its path leaves the folder") }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn no_machine_writes_outside_of_the_folder() {
        let file = |path: &str| OutputFile { path: path.to_owned(), ..OutputFile::default() };
        let task = TaskRecord { index: 3, ..TaskRecord::default() };
        assert_eq!(local_path(1, &task, &file("a/b")).unwrap(), "a/b");
        assert_eq!(local_path(9, &task, &file("a")).unwrap(), "3/a");
        for path in ["../a", "/etc/passwd", "a/../../b", ""] {
            assert!(local_path(9, &task, &file(path)).is_err(), "{path}");
        }
    }
}
