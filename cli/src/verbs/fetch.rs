//! The files that an array's tasks have made: `job fetch`, and what `run` brings back by itself.

use super::{Desk, bundle, ids::Of, records, written::must_exist};
use crate::{
    args::FetchArgs,
    arrayfile::folder,
    client::Client,
    error::{CliError, Result},
    output,
    transfer::{self, saving},
};
use indicatif::HumanBytes;
use matrixai_proto::v1::{self, OutputFile, TaskRecord};
use matrixai_protocol::array::{place_among, within};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

/// Where `run` keeps the files that it has replaced. It ignores itself, so it goes neither along nor into a repository.
const REPLACED: &str = ".matrixai-replaced";
/// Files that are named one by one: in a list, and in a line.
const NAMED_MAX: usize = 20;
const NAMED_IN_LINE_MAX: usize = 5;

/// Files with their sizes.
type Written = Vec<(PathBuf, u64)>;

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
    let folder = args.to.clone().unwrap_or_default();
    let written = write(&client, &id, |task, file| match args.task {
        Some(wanted) if records::shown(task) != wanted => Ok(None),
        _ => Ok(Some(folder.join(place(job.tasks, task, file)?))),
    });
    let written = written.await?;
    output::show(desk.format, &value(&written), || {
        let shown = if written.len() > NAMED_MAX { &[] } else { written.as_slice() };
        let lines = shown.iter().map(|(path, _)| path.display().to_string());
        let all = format!("{}, {} bytes", output::count(written.len() as u64, "file"), bytes_in(&written));
        lines.chain([all]).collect::<Vec<_>>().join("\n")
    });
    Ok(())
}

pub(super) fn keeps_files(bundle: &v1::Bundle) -> bool {
    !bundle.outputs.is_empty() || bundle.container.as_ref().is_some_and(|container| container.keeps_all)
}

/// Puts what a job has kept into the present folder, as far as that is harmless, and says what came. Answers that for scripts.
pub(super) async fn bring_back(desk: &Desk, client: &Client, job: &v1::Job) -> Result<Value> {
    let (tasks, mut passed) = (job.array.as_ref().map_or(0, |array| array.tasks), 0);
    let mut replaced = BTreeSet::new();
    let written = write(client, &job.id, |task, file| {
        let path = place(tasks, task, file).ok().map(PathBuf::from);
        let path = path.filter(|path| *path != desk.key && is_harmless(Path::new(""), path));
        passed += u64::from(path.is_none());
        if let Some(old) = path.as_ref().filter(|path| path.exists() && !replaced.contains(*path)) {
            set_aside(old, replaced.is_empty())
                .map_err(|error| CliError::local(&format!("keep {}", old.display()), error))?;
            replaced.insert(old.clone());
        }
        Ok(path)
    });
    let written = written.await?;
    let mut said = Vec::new();
    if !written.is_empty() {
        let names = written.iter().take(NAMED_IN_LINE_MAX).map(|(path, _)| path.display().to_string());
        let names: Vec<String> = names.chain((written.len() > NAMED_IN_LINE_MAX).then(|| "…".to_owned())).collect();
        let (files, bytes) = (output::count(written.len() as u64, "file"), HumanBytes(bytes_in(&written)));
        said.push(format!("{files} came back, {bytes}: {}", names.join(", ")));
    }
    if !replaced.is_empty() {
        said.push(format!(
            "{} replaced, and kept as before in {REPLACED}",
            output::count(replaced.len() as u64, "file")
        ));
    }
    if passed > 0 {
        let (files, id) = (output::count(passed, "file"), output::short(&job.id));
        said.push(format!("left out as hidden or unsafe here: {files} (`matrixai job fetch {id} -o FOLDER` gets all)"));
    }
    if !said.is_empty() {
        output::note(&said.join("; "));
    }
    Ok(value(&written))
}

/// Keeps a file that is about to be replaced: its machine may lie, and its owner may have changed it meanwhile. The `first` of a run ends those of
/// the run before.
fn set_aside(file: &Path, first: bool) -> io::Result<()> {
    let (folder, kept) = (Path::new(REPLACED), Path::new(REPLACED).join(file));
    if first && folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    fs::create_dir_all(kept.parent().unwrap_or(folder))?;
    fs::write(folder.join(".gitignore"), "*\n")?;
    fs::hard_link(file, &kept).or_else(|_| fs::copy(file, &kept).map(drop))
}

/// Writes each kept file for which there is a place.
async fn write(
    client: &Client,
    job: &[u8],
    mut place: impl FnMut(&TaskRecord, &OutputFile) -> Result<Option<PathBuf>>,
) -> Result<Written> {
    let (mut written, mut from) = (Vec::new(), 0);
    while let Some((records, next)) = records::records(client, job, from, |_| true).await? {
        let mut files = Vec::new();
        for task in &records {
            for file in task.outputs.iter().filter(|file| file.problem.is_empty()) {
                files.extend(place(task, file)?.map(|path| (file, path)));
            }
        }
        let bar = transfer::bar("fetching", files.iter().map(|(file, _)| file.bytes).fold(0, u64::saturating_add));
        for (file, path) in files {
            saving::save(client, file, &path, &bar).await?;
            written.push((path, file.bytes));
        }
        from = next;
    }
    Ok(written)
}

/// Where a file belongs. Its machine says how it is called, and must not choose a place on this one.
fn place(tasks: u64, task: &TaskRecord, file: &OutputFile) -> Result<String> {
    let place = place_among(tasks, records::shown(task), &file.path);
    let refused =
        || CliError::refused(format!("a machine says that a file is {:?}, which leaves the folder", file.path));
    if within(&place) { Ok(place) } else { Err(refused()) }
}

/// Whether a stranger may put a file there unasked. Hidden files and environments are run by tools without anybody's looking, and a
/// link leads anywhere.
fn is_harmless(folder: &Path, path: &Path) -> bool {
    let mut at = folder.to_owned();
    let mut names = path.iter().peekable();
    while let Some(name) = names.next() {
        at.push(name);
        let fine = match fs::symlink_metadata(&at) {
            Ok(found) if names.peek().is_some() => found.is_dir() && !folder::stays(&at),
            Ok(found) => found.is_file() && !folder::is_key(&at, &found),
            Err(error) => error.kind() == ErrorKind::NotFound && !folder::stays(&at),
        };
        if !fine || name.as_encoded_bytes().starts_with(b".") {
            return false;
        }
    }
    true
}

fn value(written: &Written) -> Value {
    written.iter().map(|(path, bytes)| json!({ "path": path.display().to_string(), "bytes": bytes })).collect()
}

fn bytes_in(written: &Written) -> u64 {
    written.iter().map(|(_, bytes)| bytes).sum()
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

    #[test]
    fn only_what_is_harmless_comes_back_unasked() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        fs::create_dir(root.join("env")).unwrap();
        for (path, text) in [("me.key", "ab".repeat(32)), ("old", String::new()), ("env/pyvenv.cfg", String::new())] {
            fs::write(root.join(path), text).unwrap();
        }
        std::os::unix::fs::symlink(root, root.join("link")).unwrap();
        for path in ["old", "new", "out/deep/model.bin"] {
            assert!(is_harmless(root, Path::new(path)), "{path}");
        }
        for path in [".envrc", "a/.git/hooks/b", "me.key", "link", "link/a", "old/a", "env/a", "env", "__pycache__/a"] {
            assert!(!is_harmless(root, Path::new(path)), "{path}");
        }
    }
}
