//! Paths that are left out of an upload or a download, grouped by reason.

use crate::{Notice, Observer, OmittedGroup};
use std::{collections::BTreeMap, path::Path};

/// The maximum number of paths listed per reason. Further paths are only counted.
const NAMED_MAX: usize = 20;
/// The maximum number of distinct reasons shown. Some reasons come from untrusted machines, which
/// could send any number.
const REASONS_MAX: usize = 20;
const OTHER_REASONS: &str = "other reasons, which `job tasks --output json` gives";

/// The paths that were left out of an upload or a download.
#[derive(Debug, Default)]
pub struct OmittedPaths {
    by_reason: BTreeMap<String, OmittedGroup>,
}

impl OmittedPaths {
    pub(super) fn add(&mut self, path: impl AsRef<Path>, reason: &str) {
        let has_capacity =
            self.by_reason.len() < REASONS_MAX || self.by_reason.contains_key(reason);
        let reason = if has_capacity { reason } else { OTHER_REASONS };
        let group = self.by_reason.entry(reason.to_owned()).or_insert_with(|| OmittedGroup {
            reason: reason.to_owned(),
            ..OmittedGroup::default()
        });
        if group.paths.len() < NAMED_MAX {
            group.paths.push(path.as_ref().display().to_string());
        }
        group.count += 1;
    }

    /// Iterates over the groups of omitted paths, ordered by the reason for their omission.
    pub fn groups(&self) -> impl Iterator<Item = &OmittedGroup> {
        self.by_reason.values()
    }

    /// Reports to the observer that the paths were left out of an upload.
    pub(super) fn report(self, observer: &dyn Observer) {
        self.by_reason.into_values().for_each(|group| observer.notice(Notice::PathsNotSent(group)));
    }
}
