//! Finds the files that a data argument stands for: a file, a directory, a pattern, or any of these in a
//! data set on the Hugging Face Hub or in a bucket.

use super::{InputReader, data_splits, extension};
use crate::buckets::{NamedObjects, is_bucket_url};
use crate::{Error, ErrorKind, Notice, Observer, Result};
use globset::{GlobBuilder, GlobMatcher};
use ignore::WalkBuilder;
use matrixai_hub::{Hub, HubDataset, HubError};
use matrixai_platform::names::with_slashes;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

const HUB_SCHEME: &str = "hf://";
const HUB_DATASETS: &str = "hf://datasets/";
const WILDCARDS: [char; 4] = ['*', '?', '[', '{'];
pub(super) const FILES_MAX: usize = 100_000;
/// The most entries of a local directory tree that are examined.
const ENTRIES_MAX: usize = 1_000_000;
const SHOWN_MAX: usize = 5;
const DATA_EXTENSIONS: [&str; 10] =
    ["csv", "json", "jsonl", "ndjson", "ods", "parquet", "tsv", "txt", "xls", "xlsx"];
/// The names, without extensions, of files that describe a data set.
const METADATA_NAMES: [&str; 7] =
    ["dataset_dict", "dataset_info", "dataset_infos", "licence", "license", "readme", "state"];
/// The words with which a path names a split that is not meant for training.
const EVALUATION_WORDS: [&str; 8] =
    ["dev", "eval", "evaluation", "test", "testing", "val", "valid", "validation"];

/// A data file on this machine.
#[derive(Debug)]
pub(super) struct SourceFile {
    /// The name in messages, whose extension is the file's.
    pub(super) name: PathBuf,
    /// The path at which the file is opened.
    pub(super) path: PathBuf,
}

/// The files of a data argument, and sentences about their selection.
#[derive(Debug, Default)]
pub(super) struct SourceFiles {
    pub(super) files: Vec<SourceFile>,
    pub(super) notes: Vec<String>,
}

/// The amount of data that the caller can take, beyond which nothing is downloaded.
#[derive(Debug, Clone, Copy)]
pub(super) struct SourceLimits {
    pub(super) bytes: u64,
    pub(super) is_single_file: bool,
}

/// Whether a data argument names a data set on the Hub, and is therefore not relative to a directory.
#[must_use]
pub fn is_hub_url(path: &Path) -> bool {
    path.to_str().is_some_and(|text| text.starts_with(HUB_SCHEME))
}

/// Whether a data argument names something on the Hub or in a bucket.
#[must_use]
pub fn is_remote_url(path: &Path) -> bool {
    is_hub_url(path) || is_bucket_url(path)
}

impl InputReader {
    /// Returns the files of a data argument in the order of their paths, and downloads those on the Hub.
    pub(super) fn source_files(
        &self,
        argument: &Path,
        limits: SourceLimits,
    ) -> Result<SourceFiles> {
        let (text, path) = (argument.to_string_lossy(), self.resolve(argument));
        let found = if is_hub_url(argument) {
            self.hub_files(&text, limits)
        } else if is_bucket_url(argument) {
            self.bucket_files(&text, limits)
        } else if !limits.is_single_file
            && (path.is_dir() || !path.exists() && text.contains(WILDCARDS))
        {
            self.local_files(argument)
        } else {
            let files = vec![SourceFile { name: argument.into(), path }];
            Ok(SourceFiles { files, notes: Vec::new() })
        };
        found.map_err(|error| error.context(argument.display()))
    }

    /// Returns the only file of an argument that may not stand for several.
    pub(super) fn single_file(&self, argument: &Path, bytes: u64) -> Result<SourceFile> {
        Ok(self
            .source_files(argument, SourceLimits { bytes, is_single_file: true })?
            .files
            .remove(0))
    }

    fn local_files(&self, argument: &Path) -> Result<SourceFiles> {
        // The directory of a job file may have wildcards in its own name.
        let is_directory = |path: &&Path| self.resolve(path).join(".").is_dir();
        let root = argument.ancestors().find(is_directory).unwrap_or(Path::new(""));
        let pattern =
            with_slashes(&argument.strip_prefix(root).unwrap_or(argument).to_string_lossy());
        let depth =
            (!pattern.is_empty() && !pattern.contains("**")).then(|| pattern.split('/').count());
        let (directory, mut paths) = (self.resolve(root).join("."), Vec::new());
        let walk = WalkBuilder::new(&directory)
            .standard_filters(false)
            .hidden(true)
            .follow_links(true)
            .max_depth(depth)
            .build();
        let matcher = matcher(&pattern)?;
        for (count, entry) in walk.enumerate() {
            if count > ENTRIES_MAX {
                return Err(Error::usage(format!(
                    "the directory has more than {ENTRIES_MAX} entries"
                )));
            }
            match entry {
                Ok(entry) if entry.file_type().is_some_and(|kind| kind.is_file()) => {
                    paths.extend(
                        entry
                            .path()
                            .strip_prefix(&directory)
                            .map(|path| with_slashes(&path.to_string_lossy())),
                    );
                }
                // An entry that a pattern cannot match need not be readable.
                Err(ignore::Error::WithPath { path, .. })
                    if depth.is_some()
                        && path
                            .strip_prefix(&directory)
                            .is_ok_and(|path| !matcher.is_match(path)) => {}
                Err(error) => return Err(Error::local("list the files", error)),
                Ok(_) => {}
            }
        }
        let (chosen, notes) = select(paths.iter().map(String::as_str), &pattern)?;
        let file =
            |path: &str| SourceFile { name: root.join(path), path: self.resolve(root.join(path)) };
        Ok(SourceFiles { files: chosen.into_iter().map(file).collect(), notes })
    }

    fn bucket_files(&self, url: &str, limits: SourceLimits) -> Result<SourceFiles> {
        // A key may have wildcards in its own name.
        let directory =
            url.find(WILDCARDS).and_then(|at| url[..at].rfind('/')).map(|at| url.split_at(at + 1));
        let (mut found, (root, pattern)) = match (NamedObjects::find(url), directory) {
            (Err(_), Some(split)) => (NamedObjects::find(split.0)?, split),
            (found, _) => (found?, (url, "")),
        };
        let mut notes = Vec::new();
        if found.is_prefix() {
            let (chosen, remarks) =
                select(found.objects.iter().map(|of| found.relative(of)), pattern)?;
            if limits.is_single_file && chosen.len() > 1 {
                return Err(several_match(&chosen));
            }
            let objects = found
                .objects
                .iter()
                .filter(|of| chosen.binary_search(&found.relative(of)).is_ok())
                .cloned()
                .collect();
            (found.objects, notes) = (objects, remarks);
        }
        if found.objects.iter().fold(0, |sum: u64, of| sum.saturating_add(of.bytes)) > limits.bytes
        {
            return Err(too_large(limits.bytes));
        }
        let (_, paths) = found.download(&*self.observer)?;
        let file = |(object, path)| {
            let relative = found.relative(object);
            let name = if found.is_prefix() { Path::new(root).join(relative) } else { url.into() };
            SourceFile { name, path }
        };
        let mut files: Vec<SourceFile> = found.objects.iter().zip(paths).map(file).collect();
        files.sort_by(|one, other| one.name.as_os_str().cmp(other.name.as_os_str()));
        Ok(SourceFiles { files, notes })
    }

    fn hub_files(&self, url: &str, limits: SourceLimits) -> Result<SourceFiles> {
        let (name, revision, pattern) = parse_url(url).ok_or_else(|| {
            Error::usage(format!(
                "a data set on the Hub has the form {HUB_DATASETS}OWNER/NAME[@REVISION]/PATH"
            ))
        })?;
        let dataset = self.hub().dataset(&name, &revision).map_err(dataset_error)?;
        if dataset.is_offline() {
            self.observer.notice(Notice::HubOffline { model: name.clone() });
        }
        let (chosen, mut notes) =
            select(dataset.files().iter().map(|file| file.path.as_str()), pattern)?;
        if limits.is_single_file && chosen.len() > 1 {
            return Err(several_match(&chosen));
        }
        // A pattern says which splits are wanted, whereas a directory does not.
        if chosen.iter().all(|path| Path::new(path).starts_with(pattern)) {
            data_splits::check(&chosen, true)?;
        }
        let sizes =
            dataset.files().iter().filter(|file| chosen.binary_search(&file.path.as_str()).is_ok());
        if sizes.fold(0, |sum: u64, file| sum.saturating_add(file.bytes)) > limits.bytes {
            return Err(too_large(limits.bytes));
        }
        notes.push(format!("{name} was read at the commit {}.", dataset.commit()));
        let (mut files, mut left) = (Vec::new(), limits.bytes);
        for file in chosen {
            let path = self.download(&dataset, file, left)?;
            left = left.saturating_sub(path.metadata().map_or(0, |of| of.len()));
            files.push(SourceFile { name: format!("{HUB_DATASETS}{name}/{file}").into(), path });
        }
        Ok(SourceFiles { files, notes })
    }

    fn download(&self, dataset: &HubDataset, file: &str, bytes_max: u64) -> Result<PathBuf> {
        let shown = printable(file);
        let path =
            dataset.download(file, bytes_max, &mut download_progress(&*self.observer, &shown));
        path.map_err(|error| dataset_error(error).context(&shown))
    }

    /// Returns a client of the Hub that reports its retries.
    pub(super) fn hub(&self) -> Hub {
        let observer = Arc::clone(&self.observer);
        Hub::from_environment().with_retry_notifier(move |reason| {
            observer.notice(Notice::HubRetrying { reason: reason.to_owned() })
        })
    }
}

/// Returns a callback that passes the downloaded and total bytes of a file on to an observer.
pub(super) fn download_progress(observer: &dyn Observer, name: &str) -> impl FnMut(u64, u64) {
    let mut download = None;
    move |downloaded, bytes| {
        let (progress, reported) = download
            .get_or_insert_with(|| (observer.model_download(name, downloaded, bytes), downloaded));
        // The position goes back if the server restarts an interrupted download.
        progress.transferred(downloaded.saturating_sub(*reported));
        *reported = downloaded.max(*reported);
    }
}

pub(super) fn hub_error_kind(error: &HubError) -> ErrorKind {
    match error {
        _ if error.is_local() => ErrorKind::Local,
        HubError::Unreachable(_) => ErrorKind::Unreachable,
        HubError::HashMismatch => ErrorKind::Refused,
        _ => ErrorKind::Usage,
    }
}

fn dataset_error(error: HubError) -> Error {
    let text = match &error {
        HubError::Missing => "the hub has no such data set, revision or file".to_owned(),
        HubError::Denied => "the hub has no such data set, or it is gated or private: accept its terms on the Hub, and set HF_TOKEN".to_owned(),
        error => printable(&error.to_string()),
    };
    Error::new(hub_error_kind(&error), text)
}

fn several_match(paths: &[&str]) -> Error {
    Error::usage(format!(
        "only one file can be read here, but {} match: {}",
        paths.len(),
        some_of(paths)
    ))
}

pub(super) fn too_large(bytes_max: u64) -> Error {
    let (amount, unit) =
        if bytes_max >= 1 << 34 { (bytes_max >> 30, "GiB") } else { (bytes_max >> 20, "MiB") };
    Error::usage(format!("the data has more than {amount} {unit}, which is the limit"))
        .with_hint(": select fewer files")
}

/// Splits a URL into the data set's name, its revision, and the path or pattern.
fn parse_url(url: &str) -> Option<(String, String, &str)> {
    let (owner, rest) = url.strip_prefix(HUB_DATASETS)?.split_once('/')?;
    // As in `huggingface_hub`, this revision may be written with its slashes.
    let converted = "refs/convert/parquet";
    let (name, revision, path) = match rest.split_once(&format!("@{converted}")) {
        Some((name, path)) if !name.contains('/') => (name, converted, path),
        _ => {
            let (name, path) = rest.split_once('/').unwrap_or((rest, ""));
            let (name, revision) = name.split_once('@').unwrap_or((name, "main"));
            (name, if revision == "~parquet" { converted } else { revision }, path)
        }
    };
    Some((format!("{owner}/{name}"), revision.replace("%2F", "/"), path.trim_matches('/')))
}

fn matcher(pattern: &str) -> Result<GlobMatcher> {
    let glob = GlobBuilder::new(pattern).literal_separator(true).build();
    Ok(glob
        .map_err(|error| Error::usage(format!("the pattern is invalid: {}", error.kind())))?
        .compile_matcher())
}

/// Returns the sorted paths that a file name, a directory or a pattern selects, and notes on a directory's
/// other files. At least one path is selected.
fn select<'a>(
    paths: impl Iterator<Item = &'a str>,
    pattern: &str,
) -> Result<(Vec<&'a str>, Vec<String>)> {
    let mut all: Vec<&str> = paths.collect();
    all.sort_unstable();
    if let Ok(index) = all.binary_search(&pattern) {
        return Ok((vec![all[index]], Vec::new()));
    }
    all.retain(|path| !path.split('/').any(|part| part.starts_with('.')));
    let inside = |path: &'a str| Path::new(path).strip_prefix(pattern).ok();
    let (mut notes, mut chosen) = (Vec::new(), all.clone());
    if all.iter().any(|path| inside(path).is_some()) {
        let (data, other): (Vec<&str>, Vec<&str>) =
            all.iter().filter(|path| inside(path).is_some()).partition(|path| is_data(path));
        let (evaluation, training): (Vec<&str>, Vec<&str>) =
            data.iter().partition(|path| inside(path).is_some_and(is_for_evaluation));
        if !training.is_empty() && !evaluation.is_empty() {
            notes.push(format!(
                "These files are named as test or validation data, and are not read: {}.",
                some_of(&evaluation)
            ));
        }
        if !other.is_empty() {
            notes.push(format!(
                "These files are not named as data, and are not read: {}.",
                some_of(&other)
            ));
        }
        chosen = if training.is_empty() { evaluation } else { training };
        data_splits::check(&chosen, false)?;
    } else {
        let matcher = matcher(pattern)?;
        chosen.retain(|path| matcher.is_match(path));
    }
    notes.extend(data_splits::note(&chosen));
    match chosen.len() {
        0 if all.is_empty() => Err(Error::usage("there are no files")),
        0 => {
            Err(Error::usage(format!("no data file matches; the files include {}", some_of(&all))))
        }
        1..=FILES_MAX => Ok((chosen, notes)),
        _ => Err(Error::usage(format!("more than {FILES_MAX} files match"))),
    }
}

fn is_data(path: &str) -> bool {
    let stem = path.rsplit('/').next().and_then(|name| name.split('.').next()).unwrap_or_default();
    DATA_EXTENSIONS.contains(&&*extension(Path::new(path)))
        && !METADATA_NAMES.contains(&&*stem.to_lowercase())
}

fn is_for_evaluation(path: &Path) -> bool {
    let path = path.to_string_lossy().to_lowercase();
    let words = || path.split(|c: char| !c.is_alphabetic());
    words().any(|word| EVALUATION_WORDS.contains(&word)) && !words().any(|word| word == "train")
}

/// Lists the first names.
pub(super) fn some_of(names: &[impl AsRef<str>]) -> String {
    let shown: Vec<String> =
        names.iter().take(SHOWN_MAX).map(|name| printable(name.as_ref())).collect();
    let more = names.len().saturating_sub(SHOWN_MAX);
    shown.join(", ") + &if more > 0 { format!(" and {more} more") } else { String::new() }
}

/// Keeps a name that a stranger has chosen from controlling a terminal.
fn printable(name: &str) -> String {
    name.replace(char::is_control, "\u{fffd}")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_url_may_name_a_revision() {
        for (url, revision, path) in [
            ("a/b", "main", ""),
            ("a/b/x/y@z/*.csv", "main", "x/y@z/*.csv"),
            ("a/b@v1/x/", "v1", "x"),
            ("a/b@~parquet/x", "refs/convert/parquet", "x"),
            ("a/b@refs/convert/parquet/x", "refs/convert/parquet", "x"),
            ("a/b@refs%2Fpr%2F3/x", "refs/pr/3", "x"),
        ] {
            assert_eq!(
                parse_url(&format!("{HUB_DATASETS}{url}")),
                Some(("a/b".to_owned(), revision.to_owned(), path))
            );
        }
        assert_eq!(["hf://a/b/c", "hf://datasets/a"].map(parse_url), [None, None]);
    }

    #[test]
    fn a_directory_gives_its_training_data_and_a_pattern_everything_that_matches() {
        let paths = [
            "d/train-1.parquet",
            "d/train-0.parquet",
            "d/test-0.parquet",
            "README.txt",
            "d/.x/a.csv",
            "contest[1].csv.gz",
            "a.py",
        ];
        let selected =
            |pattern| select(paths.into_iter(), pattern).map(|(paths, _)| paths.join(" "));
        for (pattern, expected) in [
            ("", "contest[1].csv.gz d/train-0.parquet d/train-1.parquet"),
            ("d", "d/train-0.parquet d/train-1.parquet"),
            ("**/t*-0.*", "d/test-0.parquet d/train-0.parquet"),
            ("*.{py,parquet}", "a.py"),
            ("contest[1].csv.gz", "contest[1].csv.gz"),
        ] {
            assert_eq!(selected(pattern).unwrap(), expected);
        }
        assert!(selected("*.parquet").unwrap_err().message().contains("include README.txt, a.py"));
    }
}
