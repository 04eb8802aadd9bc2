//! Describes which containers work on this machine, and why others do not.

use crate::config::Programs;
use std::io;

/// The capabilities of containers on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Capabilities {
    /// The accounts whose containers can run on this machine.
    pub(crate) containers: Programs,
    /// The accounts whose containers can reach the internet.
    pub(crate) internet: Programs,
    /// Whether containers can use the GPUs available to tasks. Also true if there are no such GPUs.
    pub(super) gpus: bool,
    /// The features that the settings allow but that do not work, with reasons and remedies, in
    /// complete sentences.
    pub(crate) missing: Option<String>,
}

impl Capabilities {
    pub(super) const NONE: Self =
        Self { containers: Programs::None, internet: Programs::None, gpus: false, missing: None };

    /// Returns the capabilities of a machine on which no container starts.
    pub(super) fn unable(error: &io::Error, remedy: Option<String>) -> Self {
        Self::NONE.lacking("Containers cannot run on this machine", error, remedy)
    }

    /// Appends a sentence that says what is missing and why, and the remedy if one is known.
    pub(super) fn lacking(
        self,
        what: &str,
        reason: &impl ToString,
        remedy: Option<String>,
    ) -> Self {
        let reason = reason.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
        let sentence = format!("{what}: {}.", reason.trim_end_matches('.'));
        let sentences: Vec<String> =
            self.missing.into_iter().chain([sentence]).chain(remedy).collect();
        Self { missing: Some(sentences.join(" ")), ..self }
    }
}
