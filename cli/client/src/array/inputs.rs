//! Interprets the inputs of a job, each of which is `SOURCE` or `NAME=SOURCE`.

use super::ArraySpec;
use crate::{Error, Notice, Observer, Result, catalog::lookup::is_reference};
use matrixai_protocol::array::is_contained_path;
use std::{collections::BTreeMap, ffi::OsStr, path::Path};

/// One input of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Input<'a> {
    /// The path in the working directory. The default is the last component of the source.
    pub(super) name: Option<&'a str>,
    /// A local path, a URL or a reference to a listing.
    pub(super) source: &'a Path,
}

impl<'a> Input<'a> {
    /// Splits an input at its first `=`, without reading the disk. A URL is never split, because
    /// the keys of partitioned data sets contain `=`.
    pub(super) fn split(text: &'a Path) -> Self {
        match text.to_str().and_then(|text| text.split_once('=')) {
            Some((name, source)) if !is_remote(name) && !source.is_empty() => {
                let name = name.strip_prefix("./").unwrap_or(name).trim_end_matches('/');
                Self { name: Some(name), source: Path::new(source) }
            }
            _ => Self { name: None, source: text },
        }
    }

    /// Works like [`Self::split`], but takes the whole text as a local path if that path exists
    /// below `base`, or if the path after the `=` does not.
    fn resolve(text: &'a Path, base: &Path) -> Self {
        let input = Self::split(text);
        let exists = |path: &Path| base.join(path).exists();
        if input.source.to_str().is_some_and(is_remote) || (!exists(text) && exists(input.source)) {
            input
        } else {
            Self { name: None, source: text }
        }
    }
}

/// Returns the inputs of a job whose relative paths start at `base`.
///
/// # Errors
/// Fails if a name leads out of the working directory, or belongs to a listing that is sold by use.
pub(super) fn of<'a>(spec: &'a ArraySpec, base: &Path) -> Result<Vec<Input<'a>>> {
    let mut inputs = Vec::with_capacity(spec.inputs.len());
    for text in &spec.inputs {
        let input = Input::resolve(text, base);
        let invalid =
            |reason: &str| Error::usage(format!("the input {}: {reason}", text.display()));
        if input.name.is_some_and(|name| !is_contained_path(name)) {
            return Err(invalid(
                "the name before = must be a path inside the working directory, such as data/a.txt",
            ));
        }
        if input.name.is_some() && is_reference(input.source) {
            return Err(invalid("this listing cannot be placed under another name"));
        }
        // `cp` would put the file into such a directory, whereas it would get that name here.
        let names_directory = input.name.is_some()
            && text.to_string_lossy().split_once('=').is_some_and(|(name, _)| name.ends_with('/'));
        if names_directory && base.join(input.source).is_file() {
            return Err(invalid(
                "the name before = must include the file's name, as in data/a.txt",
            ));
        }
        inputs.push(input);
    }
    Ok(inputs)
}

/// Reports the directories that are merged because their paths end in the same name. Inputs that
/// were all given the same name explicitly are merged on purpose.
pub(super) fn report_merges(inputs: &[Input<'_>], observer: &dyn Observer) {
    let mut by_name: BTreeMap<&OsStr, Vec<&Input<'_>>> = BTreeMap::new();
    for input in inputs.iter().filter(|input| !is_reference(input.source)) {
        if let Some(name) = input.name.map(OsStr::new).or_else(|| input.source.file_name()) {
            by_name.entry(name).or_default().push(input);
        }
    }
    for (name, merged) in by_name {
        if merged.len() > 1 && merged.iter().any(|input| input.name.is_none()) {
            observer.notice(Notice::InputsMerged {
                directory: name.to_string_lossy().into_owned(),
                sources: merged.iter().map(|input| input.source.display().to_string()).collect(),
            });
        }
    }
}

fn is_remote(text: &str) -> bool {
    text.contains("://") || is_reference(text)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::{
        fs,
        path::PathBuf,
        sync::{Arc, Mutex},
    };

    #[derive(Debug, Default)]
    struct Recorder(Mutex<Vec<String>>);

    impl Observer for Recorder {
        fn notice(&self, notice: Notice) {
            self.0.lock().unwrap().push(notice.to_string());
        }
    }

    /// Returns the paths that a job's tasks see, and the notices of its preparation.
    fn placed(inputs: &[&str]) -> Result<(Vec<String>, Vec<String>)> {
        let base = tempfile::tempdir().unwrap();
        for path in ["one/reads.fa", "two/reads.fa", "one/data/a", "two/data/b", "day=1/c", "1/c"] {
            fs::create_dir_all(base.path().join(path).parent().unwrap()).unwrap();
            fs::write(base.path().join(path), path).unwrap();
        }
        let inputs = inputs.iter().map(PathBuf::from).collect();
        let spec = ArraySpec { inputs, ..ArraySpec::new(["true"]) };
        let recorder = Arc::new(Recorder::default());
        let observer: Arc<dyn Observer> = recorder.clone();
        let files = spec.prepare(base.path(), &observer)?.unsent.unwrap().files;
        let notices = recorder.0.lock().unwrap().clone();
        Ok((files.into_iter().map(|file| file.path).collect(), notices))
    }

    #[test]
    fn an_input_is_placed_under_its_name() {
        let inputs = ["one/reads.fa", "b/other.fa=two/reads.fa", "./set/=one/data", "day=1"];
        let (paths, notices) = placed(&inputs).unwrap();
        assert_eq!(paths, ["reads.fa", "b/other.fa", "set/a", "day=1/c"]);
        assert!(notices.is_empty(), "{notices:?}");
        for (inputs, reason) in [
            (&["one/reads.fa", "two/reads.fa"][..], "NAME=PATH"),
            (&["../up=one/reads.fa"][..], "inside the working directory"),
            (&["data/=one/reads.fa"][..], "must include the file's name"),
            (&["name=missing"][..], "name=missing"),
        ] {
            let message = placed(inputs).unwrap_err().message_with_hint();
            assert!(message.contains(reason), "{message}");
        }
    }

    #[test]
    fn a_merge_of_directories_is_reported_unless_it_is_explicit() {
        let (paths, notices) = placed(&["one/data", "two/data"]).unwrap();
        assert_eq!(paths, ["data/a", "data/b"]);
        assert!(notices.len() == 1 && notices[0].contains("one/data, two/data"), "{notices:?}");
        assert_eq!(placed(&["data=one/data", "data=two/data"]).unwrap(), (paths, Vec::new()));
    }

    #[test]
    fn a_url_may_contain_equals_signs() {
        let url = Path::new("s3://lab/day=1/reads.fa");
        assert_eq!(Input::split(url), Input { name: None, source: url });
        let named = Input::split(Path::new("a.fa=s3://lab/day=1/reads.fa"));
        assert_eq!(named, Input { name: Some("a.fa"), source: url });
    }
}
