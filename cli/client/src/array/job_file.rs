//! Reads TOML job files, which hold one array job or a pipeline of them.

use super::{
    inputs::Input,
    prepare::{PreparedArray, assemble},
    spec::ArraySpec,
};
use crate::{Error, Observer, Result};
use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

/// A job file with several `[[job]]` tables.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct ArraysFile {
    job: Vec<ArraySpec>,
}

/// Whether a job file describes array jobs. Only such files have a `command`, `drill`, `image`,
/// `wasm` or `job` key.
pub fn is_array_job_file(text: &str) -> bool {
    const KEYS: [&str; 5] = ["command", "drill", "image", "wasm", "job"];
    match toml::from_str::<toml::Table>(text) {
        Ok(table) => KEYS.iter().any(|key| table.contains_key(*key)),
        // For invalid TOML, guess from the lines. The parser for that kind of file then reports the
        // syntax error.
        Err(_) => text.lines().any(|line| {
            KEYS.iter().any(|key| line.trim_start_matches([' ', '[']).starts_with(key))
        }),
    }
}

/// Reads a job file with one or more array jobs, and the files that they name. Each job is returned
/// after its dependencies. `text` is the content of the file at `path`. This call blocks, like
/// [`ArraySpec::prepare`].
///
/// # Errors
/// Fails on unknown keys, values out of range, missing files and dependency cycles, naming the
/// location of each.
pub fn read_job_file(
    path: &Path,
    text: &str,
    observer: &Arc<dyn Observer>,
) -> Result<Vec<PreparedArray>> {
    read_job_file_trusting(path, text, &[], observer)
}

/// Works like [`read_job_file`], but encrypts the private jobs that name no owners for those in `default_trust`.
///
/// # Errors
/// Fails like [`read_job_file`].
pub fn read_job_file_trusting(
    path: &Path,
    text: &str,
    default_trust: &[String],
    observer: &Arc<dyn Observer>,
) -> Result<Vec<PreparedArray>> {
    let invalid =
        |error: &dyn std::fmt::Display| Error::usage(format!("{}: {error}", path.display()));
    let several =
        toml::from_str::<toml::Table>(text).map_err(|error| invalid(&error))?.contains_key("job");
    let mut files: Vec<ArraySpec> = if several {
        sort_by_dependencies(
            toml::from_str::<ArraysFile>(text).map_err(|error| invalid(&error))?.job,
        )
        .map_err(|reason| invalid(&reason))?
    } else {
        vec![toml::from_str(text).map_err(|error| invalid(&error))?]
    };
    if files.is_empty() {
        return Err(invalid(&"the file contains no job"));
    }
    for file in &mut files {
        file.trust = crate::encryption::trust_or_default(&file.trust, default_trust, file.public);
    }
    let base = path.parent().unwrap_or(Path::new(""));
    let positions_by_name: BTreeMap<&str, u32> =
        files.iter().map(|file| file.name.as_str()).zip(0..).collect();
    files.iter().map(|file| assemble(file, base, &positions_by_name, observer)).collect()
}

/// Sorts jobs topologically, otherwise keeping the file's order. An input that another job produces
/// becomes a `files_of` dependency on that job.
fn sort_by_dependencies(mut left: Vec<ArraySpec>) -> std::result::Result<Vec<ArraySpec>, String> {
    let names: BTreeSet<String> = left.iter().map(|file| file.name.clone()).collect();
    if names.len() < left.len() {
        return Err("two jobs have the same name".to_owned());
    }
    let mut producers: BTreeMap<PathBuf, String> = BTreeMap::new();
    for file in &left {
        for output in &file.outputs {
            if let Some(previous) = producers.insert(output.into(), file.name.clone()) {
                return Err(format!("{previous} and {} both produce {output}", file.name));
            }
        }
    }
    for file in &mut left {
        for input in std::mem::take(&mut file.inputs) {
            let Input { name, source } = Input::split(&input);
            if let Some(producer) = producers.get(source).filter(|of| **of != file.name)
                && name.is_some()
                && !producers.contains_key(&input)
            {
                return Err(format!(
                    "{} is an output of {producer}, so it cannot be placed under another name",
                    source.display()
                ));
            }
            match producers.get(&input).filter(|producer| **producer != file.name) {
                // With `each_of`, each task already receives the outputs of the matching task in
                // the job that it depends on.
                Some(producer) if file.each_of.as_ref() == Some(producer) => {}
                Some(producer) => file.files_of.push(producer.clone()),
                None => file.inputs.push(input),
            }
        }
        file.files_of.sort_unstable();
        file.files_of.dedup();
    }
    let mut ordered: Vec<ArraySpec> = Vec::with_capacity(left.len());
    while !left.is_empty() {
        let known: BTreeSet<&str> = ordered.iter().map(|file| file.name.as_str()).collect();
        let is_resolved = |name: &String| !names.contains(name) || known.contains(name.as_str());
        let free = |file: &ArraySpec| {
            file.after.iter().chain(&file.files_of).chain(&file.each_of).all(is_resolved)
        };
        let Some(next) = left.iter().position(free) else {
            let names: Vec<&str> = left.iter().map(|file| file.name.as_str()).collect();
            return Err(format!(
                "these jobs wait for each other: {} (a dependency cycle)",
                names.join(", ")
            ));
        };
        ordered.push(left.remove(next));
    }
    Ok(ordered)
}
