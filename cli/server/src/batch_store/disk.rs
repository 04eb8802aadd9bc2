//! A gateway's copy of a tenant's files and batches on disk. Without a directory, nothing is written.
//!
//! A file or a batch exists once `ID.json` does, which is written last and removed first. A file's
//! contents are in `ID`. An unfinished batch also has `ID.input`, and `ID.results` with one line for
//! each request that has been answered.

use crate::{
    batch_store::{
        batch::{Batch, LineResult},
        file::{INPUT_PURPOSE, OUTPUT_PURPOSE, StoredFile},
        quota::{ChargedBytes, Quota},
    },
    records::RecordDirectory,
};
use matrixai_files::Survives;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, io};

#[derive(Default)]
pub(super) struct BatchDisk(pub(super) Option<RecordDirectory>);

#[derive(Serialize, Deserialize)]
struct SavedFile {
    name: String,
    is_output: bool,
    created_at: i64,
}

impl BatchDisk {
    fn write(&self, action: impl FnOnce(&RecordDirectory) -> io::Result<()>) -> io::Result<()> {
        self.0.as_ref().map_or(Ok(()), action)
    }

    pub(super) fn save_file(&self, id: &str, file: &StoredFile) -> io::Result<()> {
        let saved = SavedFile {
            name: file.name.clone(),
            is_output: file.purpose == OUTPUT_PURPOSE,
            created_at: file.created_at,
        };
        self.write(|directory| {
            directory.put(id, &file.content, Survives::PowerLoss)?;
            directory.put_json(&format!("{id}.json"), &saved, Survives::PowerLoss)
        })
    }

    /// Keeps a new batch's input, which must outlive the file that it came from.
    pub(super) fn save_input(&self, id: &str, (file, content): (&str, &[u8])) -> io::Result<()> {
        let name = format!("{id}.input");
        self.write(|directory| {
            directory
                .link(file, &name)
                .or_else(|_| directory.put(&name, content, Survives::PowerLoss))
        })
    }

    pub(super) fn save_batch(&self, id: &str, batch: &Batch) -> io::Result<()> {
        self.write(|directory| {
            directory.put_json(&format!("{id}.json"), batch, Survives::PowerLoss)?;
            let obsolete = [".input", ".results"].into_iter().filter(|_| batch.has_ended());
            obsolete.into_iter().try_for_each(|suffix| directory.remove(&format!("{id}{suffix}")))
        })
    }

    pub(super) fn append_result(&self, id: &str, result: &LineResult) -> io::Result<()> {
        self.write(|directory| {
            directory.append_line(&format!("{id}.results"), &serde_json::to_string(result)?)
        })
    }

    pub(super) fn remove(&self, id: &str) -> io::Result<()> {
        let suffixes = [".json", "", ".input", ".results"];
        self.write(|directory| {
            suffixes.iter().try_for_each(|suffix| directory.remove(&format!("{id}{suffix}")))
        })
    }

    /// Returns the ids of all files and batches, and removes the remains of those that were never complete.
    pub(super) fn recover(&self) -> BTreeSet<String> {
        let names =
            self.0.as_ref().and_then(|directory| directory.recover().ok()).unwrap_or_default();
        let ids: BTreeSet<String> =
            names.iter().filter_map(|name| name.strip_suffix(".json")).map(str::to_owned).collect();
        let stems = names.iter().filter_map(|name| name.split('.').next());
        stems.filter(|id| !ids.contains(*id)).for_each(|id| drop(self.remove(id)));
        ids
    }

    pub(super) fn load_file(&self, id: &str, quota: &Quota) -> Option<StoredFile> {
        let SavedFile { name, is_output, created_at } =
            self.0.as_ref()?.read_json(&format!("{id}.json")).ok()??;
        let purpose = if is_output { OUTPUT_PURPOSE } else { INPUT_PURPOSE };
        Some(StoredFile::new(name, purpose, self.load_bytes(id, quota)?, created_at))
    }

    pub(super) fn load_bytes(&self, name: &str, quota: &Quota) -> Option<ChargedBytes> {
        quota.buffer().holding(self.0.as_ref()?.read(name).ok()??).ok()
    }

    pub(super) fn load_batch(&self, id: &str) -> Option<Batch> {
        self.0.as_ref()?.read_json(&format!("{id}.json")).ok()?
    }

    pub(super) fn load_results(&self, id: &str) -> Vec<LineResult> {
        self.0
            .as_ref()
            .and_then(|directory| directory.read_lines(&format!("{id}.results")).ok())
            .unwrap_or_default()
    }
}
