//! The files that an array's tasks have made: `job fetch`, and what `run` brings back by itself.

mod destination;

use super::{Desk, bundle, ids::Of, records, written::must_exist};
use crate::{
    args::FetchArgs,
    arrayfile::folder::Omitted,
    client::Client,
    error::{CliError, Result},
    output,
    transfer::{self, saving},
};
use destination::{Destination, REPLACED, Refusal};
use indicatif::HumanBytes;
use matrixai_proto::v1::{self, OutputFile, TaskRecord};
use matrixai_protocol::array::{task_file_path, is_contained_path};
use matrixai_worker::symlinks::destination_of;
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

/// Files that are named one by one: in a list, and in a line.
const NAMED_MAX: usize = 20;
const NAMED_IN_LINE_MAX: usize = 5;

/// The result of fetching a job's output files.
#[derive(Debug, Default)]
struct Fetched {
    /// Regular files with their sizes.
    files: Vec<(PathBuf, u64)>,
    links: u64,
    folders: u64,
    omitted: Omitted,
    /// Regular files that the job has kept, and that have no place in the destination.
    refused: u64,
}

pub(crate) async fn run(desk: &Desk, args: &FetchArgs) -> Result<()> {
    let client = desk.client().await?;
    let id = desk.id(Of::Job, &args.job).await?;
    let Some(job) = transfer::job(&client, &id).await?.array else {
        return Err(CliError::usage("only arrays keep files of their tasks: `job result --model` fetches a model"));
    };
    if let Some(task) = args.task {
        must_exist(&client, &job, task).await?;
    }
    if !keeps_files(&bundle::of(&client, &job).await?) {
        return Err(CliError::refused(
            "this job keeps no files: name them with `job run --keep`, or as `outputs` in its file",
        ));
    }
    let mut destination = Destination::new(args.to.clone().unwrap_or_default(), None);
    let wanted = |task: &TaskRecord| args.task.is_none_or(|wanted| records::shown(task) == wanted);
    let fetched = write(&client, (&id, job.tasks), &mut destination, wanted).await?;
    fetched.omitted.note("left out");
    let verdict = match fetched.refused {
        0 => Ok(()),
        refused => {
            let files = output::count(refused, "file");
            Err(CliError::refused(format!("{files} could not be placed safely: name an empty folder with -o")))
        }
    };
    desk.conclude(fetched.value(), verdict, || {
        let shown = if fetched.files.len() > NAMED_MAX { &[] } else { fetched.files.as_slice() };
        let lines = shown.iter().map(|(path, _)| path.display().to_string());
        lines.chain([format!("{}, {} bytes", fetched.counts(), fetched.bytes())]).collect::<Vec<_>>().join("\n")
    })
}

pub(super) fn keeps_files(bundle: &v1::Bundle) -> bool {
    !bundle.outputs.is_empty() || bundle.container.as_ref().is_some_and(|container| container.keeps_all)
}

/// Puts what a job has kept into the present folder, as far as that is harmless, and says what came. Answers that for scripts.
pub(super) async fn bring_back(desk: &Desk, client: &Client, job: &v1::Job) -> Result<Value> {
    let tasks = job.array.as_ref().map_or(0, |array| array.tasks);
    let mut destination = Destination::new(PathBuf::new(), Some(desk.key.clone()));
    let fetched = write(client, (&job.id, tasks), &mut destination, |_| true).await?;
    let mut said = Vec::new();
    if !fetched.files.is_empty() || fetched.links + fetched.folders > 0 {
        let names = fetched.files.iter().take(NAMED_IN_LINE_MAX).map(|(path, _)| path.display().to_string());
        let names: Vec<String> =
            names.chain((fetched.files.len() > NAMED_IN_LINE_MAX).then(|| "…".to_owned())).collect();
        let names = if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
        said.push(format!("{} came back, {}{names}", fetched.counts(), HumanBytes(fetched.bytes())));
    }
    if !destination.replaced.is_empty() {
        let files = output::count(destination.replaced.len() as u64, "file");
        said.push(format!("{files} replaced, and kept as before in {REPLACED}"));
    }
    if fetched.refused > 0 {
        let (files, id) = (output::count(fetched.refused, "file"), output::short(&job.id));
        said.push(format!("left out as hidden or unsafe here: {files} (`matrixai job fetch {id} -o FOLDER` gets all)"));
    }
    if !said.is_empty() {
        output::note(&said.join("; "));
    }
    fetched.omitted.note("left out");
    Ok(fetched.value())
}

/// Writes what the wanted tasks of a job with so many tasks have kept. Links come last, so that no file of the same task lies behind one.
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
            // A task that has failed by itself lacks its files for that reason.
            let has_failed = task.code != 0;
            for file in task.outputs.iter().filter(|file| !(has_failed && file.is_missing())) {
                match (file.kind.as_str(), place(tasks, task, file)) {
                    ("", Ok(path)) if file.problem.is_empty() => files.push((file, path)),
                    (OutputFile::FOLDER, Ok(path)) => fetched.make_folder(destination, &path)?,
                    (OutputFile::LINK, Ok(path)) if destination_of(&file.path, &file.target).is_some() => {
                        links.push((path, file.target.as_str()));
                    }
                    (OutputFile::LINK, Ok(path)) => {
                        fetched.omitted.add(path, "it is a link that leads out of the folder")
                    }
                    (_, Err(refusal)) if file.problem.is_empty() => fetched.refuse(&file.path, refusal),
                    (_, path) => fetched.omitted.add(path.as_ref().unwrap_or(&file.path), &file.problem),
                }
            }
        }
        let bar = transfer::bar("fetching", files.iter().map(|(file, _)| file.bytes).fold(0, u64::saturating_add));
        for (file, path) in files {
            if let Err(refusal) = destination.check_file(&path) {
                fetched.refuse(&path, refusal);
                continue;
            }
            destination.set_aside(&path).map_err(|error| CliError::local(&format!("keep {path}"), error))?;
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
                fs::create_dir_all(destination.root.join(path)).map_err(|error| unwritten(path, error))?;
                self.folders += 1;
            }
            Ok(false) => {}
            Err(refusal) => self.omitted.add(path, refusal),
        }
        Ok(())
    }

    /// Makes links, each given by its path and its target.
    fn make_links(&mut self, destination: &mut Destination, links: &[(String, &str)]) -> Result<()> {
        let arriving: BTreeSet<&str> = links.iter().map(|(path, _)| path.as_str()).collect();
        let mut made = Vec::new();
        for (path, target) in links {
            if let Err(refusal) = destination.check_link(path, target, &arriving) {
                self.omitted.add(path, refusal);
                continue;
            }
            let link = destination.root.join(path);
            if fs::read_link(&link).ok().as_deref() != Some(Path::new(target)) {
                let replaced = destination.set_aside(path).and_then(|()| replace_with_link(&link, target));
                replaced.map_err(|error| unwritten(path, error))?;
            }
            made.push((link, destination_of(path, target).unwrap_or_default()));
        }
        self.links += made.len() as u64;
        for (_, named) in made.iter().filter(|(link, _)| !link.exists()) {
            self.omitted.add(named, "a link that came back names it, but it was not kept");
        }
        Ok(())
    }

    /// For example `2 files, 1 link`.
    fn counts(&self) -> String {
        let mut parts = vec![output::count(self.files.len() as u64, "file")];
        parts.extend((self.links > 0).then(|| output::count(self.links, "link")));
        parts.extend((self.folders > 0).then(|| output::count(self.folders, "empty folder")));
        parts.join(", ")
    }

    /// The regular files, for scripts.
    fn value(&self) -> Value {
        self.files.iter().map(|(path, bytes)| json!({ "path": path.display().to_string(), "bytes": bytes })).collect()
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

fn unwritten(path: &str, error: io::Error) -> CliError {
    CliError::local(&format!("write {path}"), error)
}

/// Where a file belongs. Its machine says how it is called, and must not choose a place on this one.
fn place(tasks: u64, task: &TaskRecord, file: &OutputFile) -> std::result::Result<String, Refusal> {
    let place = task_file_path(tasks, records::shown(task), &file.path);
    if is_contained_path(&place) { Ok(place) } else { Err("its path leaves the folder") }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn no_machine_writes_outside_of_the_folder() {
        let file = |path: &str| OutputFile { path: path.to_owned(), ..OutputFile::default() };
        let task = TaskRecord { index: 3, ..TaskRecord::default() };
        assert_eq!(place(1, &task, &file("a/b")).unwrap(), "a/b");
        assert_eq!(place(9, &task, &file("a")).unwrap(), "3/a");
        for path in ["../a", "/etc/passwd", "a/../../b", ""] {
            assert!(place(9, &task, &file(path)).is_err(), "{path}");
        }
    }
}
