//! Paths that are left out of an upload or a download, grouped by reason.

use crate::output;
use std::{collections::BTreeMap, path::Path};

/// The maximum number of paths listed per reason. Further paths are only counted.
const NAMED_MAX: usize = 20;
/// The maximum number of distinct reasons shown. Some reasons come from untrusted machines, which
/// could send any number.
const REASONS_MAX: usize = 20;
const OTHER_REASONS: &str = "other reasons, which `job tasks --output json` gives";

#[derive(Debug, Default)]
pub(crate) struct OmittedPaths {
    /// For each reason, the first paths and the total number of paths.
    by_reason: BTreeMap<String, (Vec<String>, usize)>,
}

impl OmittedPaths {
    pub(crate) fn add(&mut self, path: impl AsRef<Path>, reason: &str) {
        let has_capacity =
            self.by_reason.len() < REASONS_MAX || self.by_reason.contains_key(reason);
        let (named, count) = self
            .by_reason
            .entry(if has_capacity { reason } else { OTHER_REASONS }.to_owned())
            .or_default();
        if named.len() < NAMED_MAX {
            named.push(path.as_ref().display().to_string());
        }
        *count += 1;
    }

    /// Returns one line per reason, such as `HEADING: a, b (reason)`.
    pub(crate) fn lines(&self, heading: &str) -> Vec<String> {
        let line = |(reason, (named, count)): (&String, &(Vec<String>, usize))| {
            let more = if *count > named.len() {
                format!(" and {} more", count - named.len())
            } else {
                String::new()
            };
            output::one_line(&format!("{heading}: {}{more} ({reason})", named.join(", ")))
        };
        self.by_reason.iter().map(line).collect()
    }

    pub(crate) fn note(&self, heading: &str) {
        self.lines(heading).iter().for_each(|line| output::note(line));
    }
}
