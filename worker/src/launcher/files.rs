//! Collects a task's output files. Small files are inlined in its record, and larger ones are
//! staged in the launcher's directory under names that the worker knows.

use super::{
    selection::{self, OUTPUT_FILES_MAX, TaskDir},
    task::substitute,
    wire::LaunchRequest,
};
use matrixai_images::symlinks::{destination_of, portable_target};
use matrixai_proto::v1::OutputFile;
use matrixai_protocol::array::{SAVED_BYTES_MAX, is_contained_path};
use matrixai_saves::files::open_regular as open;

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

/// The size limits in bytes for files inlined in a record: per file, and in total.
const INLINE_BYTES_MAX: u64 = 64 << 10;
const INLINE_TOTAL_BYTES_MAX: u64 = 256 << 10;
/// The output pattern that stands for all files that a task created.
pub(crate) const ALL_CREATED: &str = "*";
const EXECUTE_BITS: u32 = 0o111;

/// Returns the path, relative to the launcher's directory, at which an output that is too large to
/// inline is staged.
pub(crate) fn staged_path(request: &LaunchRequest, slot: impl std::fmt::Display) -> String {
    format!("o{}.{}.{slot}", request.index, request.attempt)
}

/// Collects the outputs that match these names from a task's directory.
pub(super) fn collect(
    names: &[String],
    request: &LaunchRequest,
    dir: TaskDir<'_>,
) -> Vec<OutputFile> {
    let mut outputs = OutputCollector::new(request, dir);
    let names: Vec<String> = names.iter().map(|name| substitute(name, request)).collect();
    for name in names.iter().cloned() {
        match selection::files(&name, dir) {
            Ok(found) => found.into_iter().for_each(|path| outputs.add(path, None)),
            Err(_)
                if is_contained_path(&name)
                    && dir.merged.is_some_and(|shown| shown.join(&name).is_file()) =>
            {
                outputs.add(name, None)
            }
            Err(problem) => outputs.add(name, Some(problem)),
        }
    }
    // A file requested by name must be delivered with its contents, or the task has failed.
    for file in outputs.files.iter_mut().filter(|file| names.contains(&file.path)) {
        let destination = destination_of(&file.path, &file.target);
        let is_collected =
            |to: &String| outputs.paths.iter().any(|path| Path::new(path).starts_with(to));
        if let Some(destination) = destination.filter(|to| !is_collected(to)) {
            file.problem = format!(
                "it is a link to {destination}, which is not saved: add that path with --keep"
            );
        } else if file.kind != OutputFile::SKIPPED {
            continue;
        }
        (file.kind, file.target) = Default::default();
    }
    outputs.files
}

/// Collects everything that a task created in a container's working directory.
pub(super) fn collect_all(request: &LaunchRequest, dir: TaskDir<'_>) -> Vec<OutputFile> {
    let mut outputs = OutputCollector::new(request, dir);
    let selection::CreatedFiles { paths, skipped, truncated: more } = selection::created_files(dir);
    paths.into_iter().for_each(|path| outputs.add(path, None));
    if more {
        let reason = format!(
            "at most {OUTPUT_FILES_MAX} files are kept: select the ones you need (--keep), or \
             pack them (`tar`)"
        );
        outputs.add(ALL_CREATED.to_owned(), Some(io::Error::other(reason)));
    }
    let skipped = skipped.into_iter().take(OUTPUT_FILES_MAX - outputs.files.len());
    outputs.files.extend(skipped.map(|(path, reason)| OutputFile {
        path,
        kind: OutputFile::SKIPPED.to_owned(),
        problem: reason.to_owned(),
        ..OutputFile::default()
    }));
    outputs.files
}

/// The outputs collected from a task so far.
struct OutputCollector<'a> {
    request: &'a LaunchRequest,
    dir: TaskDir<'a>,
    files: Vec<OutputFile>,
    paths: BTreeSet<String>,
    /// The remaining byte budgets for output files that are inlined in the task's record, and for
    /// all output files.
    inline_budget: u64,
    total_budget: u64,
}

impl<'a> OutputCollector<'a> {
    fn new(request: &'a LaunchRequest, dir: TaskDir<'a>) -> Self {
        let (files, paths) = Default::default();
        Self {
            request,
            dir,
            files,
            paths,
            inline_budget: INLINE_TOTAL_BYTES_MAX,
            total_budget: SAVED_BYTES_MAX,
        }
    }

    fn add(&mut self, path: String, problem: Option<io::Error>) {
        // Two patterns may match the same file.
        if !self.paths.insert(path.clone()) {
            return;
        }
        if let Some(last) = self.files.get_mut(OUTPUT_FILES_MAX - 1) {
            // The patterns match too many files in total. The last entry reports that, which fails
            // the task.
            let problem = format!("at most {OUTPUT_FILES_MAX} files are kept: pack them (`tar`)");
            *last = OutputFile { path, problem, ..OutputFile::default() };
        } else {
            let mut file = OutputFile { path, ..OutputFile::default() };
            if let Some(problem) = problem.or_else(|| self.take(&mut file).err()) {
                file.problem = problem.to_string();
            }
            self.files.push(file);
        }
    }

    fn take(&mut self, file: &mut OutputFile) -> io::Result<()> {
        if !is_contained_path(&file.path) {
            OutputFile::SKIPPED.clone_into(&mut file.kind);
            return Err(io::Error::other(
                "this path cannot be saved as an output: it is too long or contains unsupported \
                 characters",
            ));
        }
        let path = self.dir.root().join(&file.path);
        let found = fs::symlink_metadata(&path)?;
        if !found.is_file() {
            let (kind, description) = if found.is_dir() {
                (OutputFile::FOLDER, "it is an empty directory".to_owned())
            } else if !found.is_symlink() {
                (OutputFile::SKIPPED, "it is a socket, a pipe or a device".to_owned())
            } else if let Some(target) =
                portable_target(&fs::canonicalize(self.dir.root())?, &file.path)?
            {
                file.target = target;
                (OutputFile::LINK, format!("it is a link to {}", file.target))
            } else {
                (
                    OutputFile::SKIPPED,
                    "it is a link that leads out of the working directory".to_owned(),
                )
            };
            (file.kind, file.problem) = (kind.to_owned(), description);
            return Ok(());
        }
        let remaining = self.total_budget.checked_sub(found.len());
        self.total_budget = remaining.ok_or_else(|| {
            io::Error::other(format!("the outputs exceed {SAVED_BYTES_MAX} bytes in total"))
        })?;
        (file.bytes, file.executable) =
            (found.len(), found.permissions().mode() & EXECUTE_BITS != 0);
        if found.len() > INLINE_BYTES_MAX.min(self.inline_budget) {
            let staged = staged_path(self.request, self.files.len());
            return match self.dir.merged {
                // Files must not be moved out of a mounted overlay's upper layer, so link them.
                // Files that the task did not create are visible only through the overlay and are
                // copied.
                Some(_) => fs::hard_link(self.dir.upper.join(&file.path), &staged)
                    .or_else(|_| fs::copy(path, staged).map(drop)),
                None => fs::rename(path, staged),
            };
        }
        open(&path)?.take(found.len()).read_to_end(&mut file.data)?;
        self.inline_budget -= found.len();
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_output_that_cannot_be_collected_reports_why() {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("home");
        fs::create_dir_all(home.join("sub")).unwrap();
        fs::write(home.join("7.txt"), "seven").unwrap();
        std::os::unix::fs::symlink("/etc/passwd", home.join("link")).unwrap();
        let names = ["{index}.txt", "sub", "link", "gone", "{line}"].map(str::to_owned);
        let request = LaunchRequest {
            index: 7,
            line: Some("../7.txt".to_owned()),
            ..LaunchRequest::default()
        };
        let outputs = collect(&names, &request, TaskDir::plain(&home));
        assert_eq!(
            (outputs[0].path.as_str(), outputs[0].data.as_slice(), outputs[0].bytes),
            ("7.txt", &b"seven"[..], 5)
        );
        assert!(outputs[0].problem.is_empty() && !outputs[0].executable);
        let problems: Vec<&str> = outputs[1..].iter().map(|file| file.problem.as_str()).collect();
        assert_eq!(
            problems[..2],
            [
                "the task created or changed no file at this path",
                "it is a link that leads out of the working directory"
            ]
        );
        assert!(outputs[1..].iter().all(OutputFile::is_missing));
        // Opening a FIFO without a writer does not block.
        let pipe = home.join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        assert_eq!(open(&pipe).unwrap_err().to_string(), "not a regular file");
        assert!(
            problems[2].contains("No such file")
                && problems[3].contains("not within the working directory"),
            "{problems:?}"
        );
    }

    #[test]
    fn symlinks_and_empty_directories_are_collected_and_skipped_files_are_listed() {
        let dir = tempfile::tempdir().unwrap();
        let (home, out) = (dir.path(), dir.path().join("out"));
        fs::create_dir_all(out.join("empty")).unwrap();
        fs::write(out.join("model"), "1").unwrap();
        fs::write(home.join(".hidden"), "1").unwrap();
        std::os::unix::fs::symlink(out.join("model"), home.join("latest")).unwrap();
        std::os::unix::fs::symlink("../..", out.join("outside")).unwrap();
        std::os::unix::net::UnixListener::bind(out.join("socket")).unwrap();
        let kinds = |files: &[OutputFile]| -> Vec<String> {
            files
                .iter()
                .map(|file| {
                    format!("{} {} {}", file.path, file.kind, file.target).trim().to_owned()
                })
                .collect()
        };
        let named = |names: &[&str]| {
            collect(
                &names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>(),
                &LaunchRequest::default(),
                TaskDir::plain(home),
            )
        };
        let expected = [
            "latest link out/model",
            "out/empty folder",
            "out/model",
            "out/outside skipped",
            "out/socket skipped",
        ];
        let outputs = named(&["latest", "out"]);
        assert_eq!(kinds(&outputs), expected);
        assert!(!outputs.iter().any(OutputFile::is_missing));
        assert_eq!(
            kinds(&collect_all(&LaunchRequest::default(), TaskDir::plain(home))),
            [&expected[..], &[".hidden skipped"]].concat()
        );
        let alone = named(&["latest"]);
        assert!(
            alone[0].is_missing() && alone[0].problem.contains("out/model, which is not saved"),
            "{alone:?}"
        );
    }

    #[test]
    fn too_many_files_and_strange_names_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["a", "b"] {
            fs::create_dir(dir.path().join(name)).unwrap();
            (0..=OUTPUT_FILES_MAX / 2)
                .for_each(|at| fs::write(dir.path().join(format!("{name}/{at}")), "").unwrap());
        }
        fs::write(dir.path().join("a/\n"), "").unwrap();
        let outputs = collect(
            &["a", "b"].map(str::to_owned),
            &LaunchRequest::default(),
            TaskDir::plain(dir.path()),
        );
        assert_eq!(
            (outputs[0].path.as_str(), outputs[0].kind.as_str()),
            ("a/\n", OutputFile::SKIPPED)
        );
        assert!(outputs.len() == OUTPUT_FILES_MAX && outputs[OUTPUT_FILES_MAX - 1].is_missing());
    }

    #[test]
    fn a_file_is_kept_once() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("out")).unwrap();
        ["1", "2"]
            .iter()
            .for_each(|name| fs::write(dir.path().join("out").join(name), name).unwrap());
        let names = ["out/2", "out"].map(str::to_owned);
        let outputs = collect(&names, &LaunchRequest::default(), TaskDir::plain(dir.path()));
        let outputs: Vec<(&str, &[u8])> =
            outputs.iter().map(|file| (file.path.as_str(), file.data.as_slice())).collect();
        assert_eq!(outputs, [("out/2", &b"2"[..]), ("out/1", &b"1"[..])]);
    }

    #[test]
    fn doubled_braces_escape_placeholders() {
        let request = LaunchRequest {
            index: 7,
            line: Some("{index}".to_owned()),
            ..LaunchRequest::default()
        };
        for (text, filled) in [
            ("a{index}b{line}", "a7b{index}"),
            ("f\"{{index}} {{line}} {index}\"", "f\"{index} {line} 7\""),
            ("{\"a\":{\"b\":{index}}}", "{\"a\":{\"b\":7}}"),
            ("{ind{index}ex} {", "{ind7ex} {"),
            ("{other}", "{other}"),
        ] {
            assert_eq!(substitute(text, &request), filled);
        }
        assert_eq!(
            substitute("{line} {{line}}", &LaunchRequest::default()),
            "{line} {{line}}",
            "the task has no input line"
        );
    }
}
