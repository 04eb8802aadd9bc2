//! The state of a workspace as text and as JSON: its last save, the cause of its end, and the
//! commands that its owner needs next.

pub(crate) mod commands;
#[cfg(test)]
mod tests;

use super::common::age;
use matrixai_proto::v1;
use matrixai_protocol::array::Work;
use serde_json::{Value, json};

/// The ledger's reason for closing a workspace whose own rental has run out.
const RENTAL_ENDED: &str = "Its rental has ended.";
/// The ledger's reason if the task had to leave its machine for another cause. Earlier versions
/// also gave it for a rental that had run out.
const TIME_OVER: &str = "Its time on the machine is over.";
/// The longest time from the final save of a workspace that ends by itself to its job's close, in ms.
const REPORT_DELAY_MS_MAX: u64 = 10_000;

/// Returns the time in ms from a workspace's last save to its end, unless that save is a final one.
pub fn unsaved_ms(job: &v1::Job, save: &v1::CheckpointFigures) -> Option<u64> {
    // A workspace that is told to stop is saved after its job has closed, and one that ends by
    // itself is saved just before.
    let delay_ms = if job.state == "cancelled" { 0 } else { REPORT_DELAY_MS_MAX };
    let unsaved_ms = job.closed_ms.saturating_sub(save.saved_ms);
    // A workspace that never ran still has the save with which it was to start.
    (unsaved_ms > delay_ms && job.matched_ms > 0).then_some(unsaved_ms)
}

/// A job that `matrixai rent` has started.
#[derive(Debug, Clone, Copy)]
pub struct Workspace<'a> {
    job: &'a v1::Job,
    array: &'a v1::Array,
}

/// The cause of a workspace's end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkspaceEnd {
    /// The budget, or the time for which the machine was rented, is used up.
    RentalEnded,
    /// The task had to leave its machine.
    TimeOver,
    /// The owner has stopped the workspace.
    Stopped,
    /// The workspace has reached its idle limit.
    Idle,
    /// The task or its machine has failed.
    Failed,
    /// The ledger has given a reason that this version does not know.
    Other,
}

impl WorkspaceEnd {
    const fn name(self) -> &'static str {
        match self {
            Self::RentalEnded => "rental_ended",
            Self::TimeOver => "time_over",
            Self::Stopped => "stopped",
            Self::Idle => "idle",
            Self::Failed => "failed",
            Self::Other => "other",
        }
    }
}

impl<'a> Workspace<'a> {
    /// Returns `None` unless the job is a workspace.
    ///
    /// The ledger records `run -it` in a container exactly like a workspace, and only the private
    /// bundle says whether there is a command. A reader who has found one sets the program's kind
    /// to "command", and the job is then not a workspace.
    pub fn of(job: &'a v1::Job) -> Option<Self> {
        let array = job.array.as_ref()?;
        let is_workspace = array.again.as_ref()?.interactive
            && array.custody.as_ref()?.container
            && array.program.as_ref()?.kind == Work::Bundle.kind();
        is_workspace.then_some(Self { job, array })
    }

    /// Returns the cause of the workspace's end, or `None` while it is open.
    pub fn end(self) -> Option<WorkspaceEnd> {
        Some(match (self.job.state.as_str(), self.job.reason.as_str()) {
            ("cancelled", RENTAL_ENDED) => WorkspaceEnd::RentalEnded,
            ("cancelled", TIME_OVER) => WorkspaceEnd::TimeOver,
            ("cancelled", "") => WorkspaceEnd::Stopped,
            ("cancelled", _) => WorkspaceEnd::Other,
            // A workspace has no command, so only its idle limit ends the task successfully.
            ("completed", _) => WorkspaceEnd::Idle,
            ("failed", _) => WorkspaceEnd::Failed,
            _ => return None,
        })
    }

    /// Returns the state to display. The ledger calls a workspace "cancelled" even if its owner has
    /// not stopped it, and such a workspace is shown as "ended".
    pub fn state(self) -> &'a str {
        match self.end() {
            Some(WorkspaceEnd::RentalEnded | WorkspaceEnd::TimeOver | WorkspaceEnd::Other) => {
                "ended"
            }
            _ => &self.job.state,
        }
    }

    /// Explains why the workspace has ended, or returns `None` while it is open.
    pub fn end_text(self) -> Option<String> {
        let text = match self.end()? {
            WorkspaceEnd::RentalEnded => {
                "The workspace has ended, because its budget is spent or the time in `--for` is \
                 over."
            }
            WorkspaceEnd::TimeOver => {
                "The workspace has ended, because its time on the machine is over. Either its \
                 budget is spent, or the machine is no longer available to it."
            }
            WorkspaceEnd::Stopped => "The workspace has ended, because its owner stopped it.",
            WorkspaceEnd::Idle => "The workspace has ended, because it was idle.",
            WorkspaceEnd::Failed => &format!("The workspace has failed. {}", self.job.reason),
            WorkspaceEnd::Other => &format!("The workspace has ended. {}", self.job.reason),
        };
        Some(text.trim_end().to_owned())
    }

    /// Whether the workspace was started with a directory to keep.
    pub const fn keeps_directory(self) -> bool {
        self.array.checkpoint.is_some()
    }

    /// Returns the last save of the kept directory, if there is one.
    pub fn save(self) -> Option<&'a v1::CheckpointFigures> {
        self.array.checkpoint.as_ref().filter(|saved| saved.tasks > 0)
    }

    /// Whether the workspace has ended, and its machine may still store the final save.
    pub fn is_saving(self) -> bool {
        // The job's own count of leased tasks is 0 as soon as it has closed.
        let is_leased = self.array.members.iter().any(|member| member.leased > 0);
        self.keeps_directory() && self.end().is_some() && is_leased
    }

    /// Whether the workspace mounts a volume for writing.
    pub fn writes_volume(self) -> bool {
        !self.array.volume_saves.is_empty()
    }

    /// Describes the last saves of the kept directory and of the volumes in full sentences. `size`
    /// formats a number of bytes.
    pub fn save_text(self, size: fn(u64) -> String) -> String {
        let volumes = self.array.volume_saves.iter().map(|volume| match volume.saved_ms {
            0 => format!("Nothing has been saved in the volume {}.", volume.name),
            _ => format!(
                "The volume {} was last saved {} ago ({}).",
                volume.name,
                age(volume.age_ms / 1_000),
                size(volume.bytes)
            ),
        });
        let directory =
            (self.keeps_directory() || !self.writes_volume()).then(|| self.directory_text(size));
        Vec::from_iter(directory.into_iter().chain(volumes)).join(" ")
    }

    fn directory_text(self, size: fn(u64) -> String) -> String {
        let place = if self.writes_volume() { " in the kept directory" } else { "" };
        let last = match self.save() {
            Some(saved) => format!(
                "The kept directory was last saved {} ago ({}).",
                age(saved.age_ms / 1_000),
                size(saved.bytes)
            ),
            None if !self.keeps_directory() => {
                "No directory is kept, because the workspace was started without `--keep`.".into()
            }
            None if self.end().is_none() || self.is_saving() => {
                format!("Nothing has been saved{place} yet.")
            }
            None => format!("Nothing has been saved{place}."),
        };
        match self.save().and_then(|save| unsaved_ms(self.job, save)) {
            _ if self.is_saving() => format!("{last} The final save is still in progress."),
            Some(unsaved_ms) => format!(
                "{last} That was {} before the end, so any later changes were not saved.",
                age(unsaved_ms.div_ceil(1_000))
            ),
            None => last,
        }
    }

    /// Describes the workspace for a list, as in `workspace, saved 4 min ago (1.50 MiB)`.
    pub fn summary(self, size: fn(u64) -> String) -> String {
        let saved = |age_ms: u64, bytes: u64| {
            format!("saved {} ago ({})", age(age_ms / 1_000), size(bytes))
        };
        let volumes = self.array.volume_saves.iter().filter(|volume| volume.saved_ms > 0);
        let last = match (self.save(), volumes.max_by_key(|volume| volume.saved_ms)) {
            (Some(directory), _) => saved(directory.age_ms, directory.bytes),
            (None, Some(volume)) => {
                format!("volume {} {}", volume.name, saved(volume.age_ms, volume.bytes))
            }
            (None, None) => "nothing saved".to_owned(),
        };
        let saving = if self.is_saving() { ", final save in progress" } else { "" };
        format!("workspace, {last}{saving}")
    }

    /// Returns the JSON view, which every view of the job has in its field `workspace`.
    pub fn json(self) -> Value {
        let saved = self.save();
        let mut value = json!({
            "keeps_directory": self.keeps_directory(),
            "saved_ms": saved.map(|saved| saved.saved_ms),
            "age_s": saved.map(|saved| saved.age_ms as f64 / 1e3),
            "bytes": saved.map(|saved| saved.bytes),
            "saving": self.is_saving(),
            "end": self.end().map(WorkspaceEnd::name),
        });
        if self.writes_volume() {
            let volumes = self.array.volume_saves.iter().map(|volume| {
                let saved = (volume.saved_ms > 0).then_some(volume);
                json!({
                    "name": volume.name,
                    "saved_ms": saved.map(|saved| saved.saved_ms),
                    "age_s": saved.map(|saved| saved.age_ms as f64 / 1e3),
                    "bytes": saved.map(|saved| saved.bytes),
                })
            });
            value["volumes"] = Value::Array(volumes.collect());
        }
        value
    }
}
