//! Downloads the output files of an array job's tasks, for `job fetch` and automatically after
//! `run`.

mod destination;

use super::{CliContext, bundle, ids::IdKind, output_printer::must_exist, records};
use crate::{args::FetchArgs, arrayfile::folder::OmittedPaths, output};
use destination::{Destination, REPLACED, Refusal};
use indicatif::HumanBytes;
use matrixai_client::{
    Client, Error, Result,
    format::{count, short_id},
    transfer::{self, saving},
};
use matrixai_proto::v1::{self, OutputFile, TaskRecord};
use matrixai_protocol::array::{is_contained_path, task_file_path};
use matrixai_worker::symlinks::destination_of;
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

/// The maximum number of files named individually in a list and, below, in a single line.
const NAMED_MAX: usize = 20;
const NAMED_IN_LINE_MAX: usize = 5;

/// The result of fetching a job's output files.
#[derive(Debug, Default)]
struct Fetched {
    /// Regular files with their sizes.
    files: Vec<(PathBuf, u64)>,
    links: u64,
    folders: u64,
    omitted: OmittedPaths,
    /// The number of regular output files that could not be written safely to the destination.
    refused: u64,
}

pub(crate) async fn run(context: &CliContext, args: &FetchArgs) -> Result<()> {
    let client = context.client().await?;
    let id = context.resolve_id(IdKind::Job, &args.job).await?;
    let Some(job) = client.job(&id).await?.array else {
        return Err(Error::usage(
            "only array jobs have output files: `job result --model` fetches a model",
        ));
    };
    if let Some(task) = args.task {
        must_exist(&client, &job, task).await?;
    }
    if !has_outputs(&bundle::fetch_bundle(&client, &job).await?) {
        return Err(Error::refused(
            "this job keeps no files: declare outputs with `job run --keep`, or as `outputs` in \
             its job file",
        ));
    }
    let mut destination = Destination::new(args.to.clone().unwrap_or_default(), None);
    let wanted =
        |task: &TaskRecord| args.task.is_none_or(|wanted| records::display_index(task) == wanted);
    let fetched = write(&client, (&id, job.tasks), &mut destination, wanted).await?;
    fetched.omitted.note("left out");
    let verdict = match fetched.refused {
        0 => Ok(()),
        refused => {
            let files = count(refused, "file");
            Err(Error::refused(format!(
                "{files} could not be placed safely: choose an empty directory with -o"
            )))
        }
    };
    context.print_result(fetched.value(), verdict, || {
        let shown = if fetched.files.len() > NAMED_MAX { &[] } else { fetched.files.as_slice() };
        let lines = shown.iter().map(|(path, _)| path.display().to_string());
        lines
            .chain([format!("{}, {} bytes", fetched.counts(), fetched.bytes())])
            .collect::<Vec<_>>()
            .join("\n")
    })
}

pub(super) fn has_outputs(bundle: &v1::Bundle) -> bool {
    !bundle.outputs.is_empty()
        || bundle.container.as_ref().is_some_and(|container| container.keeps_all)
}

/// Downloads a job's outputs into the current directory where that is safe, prints a summary, and
/// returns the list of files as JSON.
pub(super) async fn download_outputs(
    context: &CliContext,
    client: &Client,
    job: &v1::Job,
) -> Result<Value> {
    let tasks = job.array.as_ref().map_or(0, |array| array.tasks);
    let mut destination = Destination::new(PathBuf::new(), Some(context.key.clone()));
    let fetched = write(client, (&job.id, tasks), &mut destination, |_| true).await?;
    let mut notes = Vec::new();
    if !fetched.files.is_empty() || fetched.links + fetched.folders > 0 {
        let names = fetched
            .files
            .iter()
            .take(NAMED_IN_LINE_MAX)
            .map(|(path, _)| path.display().to_string());
        let names: Vec<String> = names
            .chain((fetched.files.len() > NAMED_IN_LINE_MAX).then(|| "…".to_owned()))
            .collect();
        let names =
            if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
        notes.push(format!(
            "{} downloaded, {}{names}",
            fetched.counts(),
            HumanBytes(fetched.bytes())
        ));
    }
    if !destination.replaced.is_empty() {
        let files = count(destination.replaced.len() as u64, "file");
        notes.push(format!("{files} replaced, with the previous versions saved in {REPLACED}"));
    }
    if fetched.refused > 0 {
        let (files, id) = (count(fetched.refused, "file"), short_id(&job.id));
        notes.push(format!(
            "left out as hidden or unsafe here: {files} (`matrixai job fetch {id} -o FOLDER` gets \
             all)"
        ));
    }
    if !notes.is_empty() {
        output::note(&notes.join("; "));
    }
    fetched.omitted.note("left out");
    Ok(fetched.value())
}

/// Writes the outputs of the selected tasks of a job. Symlinks are created last, so that no file of
/// the same task is written through one.
async fn write(
    client: &Client,
    (job, tasks): (&[u8], u64),
    destination: &mut Destination,
    wanted: impl Fn(&TaskRecord) -> bool,
) -> Result<Fetched> {
    let (mut fetched, mut from) = (Fetched::default(), 0);
    while let Some((records, next)) = records::records(client, job, from, |_| true).await? {
        let (mut files, mut links) = (Vec::new(), Vec::new());
        for task in records.iter().filter(|task| wanted(task)) {
            // Missing outputs of a failed task are expected, so they are not reported.
            let has_failed = task.code != 0;
            for file in task.outputs.iter().filter(|file| !(has_failed && file.is_missing())) {
                match (file.kind.as_str(), local_path(tasks, task, file)) {
                    ("", Ok(path)) if file.problem.is_empty() => files.push((file, path)),
                    (OutputFile::FOLDER, Ok(path)) => fetched.make_folder(destination, &path)?,
                    (OutputFile::LINK, Ok(path))
                        if destination_of(&file.path, &file.target).is_some() =>
                    {
                        links.push((path, file.target.as_str()));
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
        let bar = transfer::TransferProgress::start(
            client,
            matrixai_client::TransferDirection::Download,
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
            saving::save(client, file, &path, &bar).await?;
            fetched.files.push((path, file.bytes));
        }
        fetched.make_links(destination, &links)?;
        from = next;
    }
    Ok(fetched)
}

impl Fetched {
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

    /// Creates symlinks, each given by its path and its target.
    fn make_links(
        &mut self,
        destination: &mut Destination,
        links: &[(String, &str)],
    ) -> Result<()> {
        let arriving: BTreeSet<&str> = links.iter().map(|(path, _)| path.as_str()).collect();
        let mut created = Vec::new();
        for (path, target) in links {
            if let Err(refusal) = destination.check_link(path, target, &arriving) {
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
        for (_, named) in created.iter().filter(|(link, _)| !link.exists()) {
            self.omitted
                .add(named, "a downloaded link points to it, but it is not among the outputs");
        }
        Ok(())
    }

    /// Summarises the counts, for example `2 files, 1 link`.
    fn counts(&self) -> String {
        let mut parts = vec![count(self.files.len() as u64, "file")];
        parts.extend((self.links > 0).then(|| count(self.links, "link")));
        parts.extend((self.folders > 0).then(|| count(self.folders, "empty folder")));
        parts.join(", ")
    }

    /// Returns the regular files as JSON.
    fn value(&self) -> Value {
        self.files
            .iter()
            .map(|(path, bytes)| json!({ "path": path.display().to_string(), "bytes": bytes }))
            .collect()
    }

    fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes)| bytes).sum()
    }
}

fn replace_with_link(link: &Path, target: &str) -> io::Result<()> {
    fs::create_dir_all(link.parent().unwrap_or(Path::new("")))?;
    match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => symlink(target, link),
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
    let path = task_file_path(tasks, records::display_index(task), &file.path);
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
