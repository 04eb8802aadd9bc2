//! Paths that do not travel to a job or back from it, grouped by the reason.

use crate::output;
use std::{collections::BTreeMap, path::Path};

/// Paths that are named for one reason; the rest is counted.
const NAMED_MAX: usize = 20;
/// Different reasons that are shown. Some come from machines, which could invent any number of them.
const REASONS_MAX: usize = 20;
const OTHER_REASONS: &str = "other reasons, which `job tasks --output json` gives";

#[derive(Debug, Default)]
pub(crate) struct Omitted {
    /// The first paths, and the number of all.
    by_reason: BTreeMap<String, (Vec<String>, usize)>,
}

impl Omitted {
    pub(crate) fn add(&mut self, path: impl AsRef<Path>, reason: &str) {
        let has_room = self.by_reason.len() < REASONS_MAX || self.by_reason.contains_key(reason);
        let (named, count) =
            self.by_reason.entry(if has_room { reason } else { OTHER_REASONS }.to_owned()).or_default();
        if named.len() < NAMED_MAX {
            named.push(path.as_ref().display().to_string());
        }
        *count += 1;
    }

    /// One line for each reason, such as `HEADING: a, b (reason)`.
    pub(crate) fn lines(&self, heading: &str) -> Vec<String> {
        let line = |(reason, (named, count)): (&String, &(Vec<String>, usize))| {
            let more = if *count > named.len() { format!(" and {} more", count - named.len()) } else { String::new() };
            output::one_line(&format!("{heading}: {}{more} ({reason})", named.join(", ")))
        };
        self.by_reason.iter().map(line).collect()
    }

    pub(crate) fn note(&self, heading: &str) {
        self.lines(heading).iter().for_each(|line| output::note(line));
    }
}
