//! The state of a running gateway, which it also writes to its directory for `gateway list`.

use crate::settings::ModelEntry;
use matrixai_infer::{FleetStatus, ReplicaCounts};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayStatus {
    /// The URL of the API, or `None` if the gateway is not running.
    pub base_url: Option<String>,
    /// The state of each model by its name.
    pub models: BTreeMap<String, ModelStatus>,
    /// The latest failure to read or write the directory, if it is recent.
    pub storage_failure: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ModelStatus {
    /// The `added_ms` of the entry that this is the state of.
    pub added_ms: u64,
    /// The `updated_ms` of that entry.
    pub updated_ms: u64,
    pub state: ModelState,
    /// The latest failure of a model that cannot answer.
    pub reason: Option<String>,
    pub replicas: ReplicaCounts,
    /// The rentals, the spending and the checks of a model on other machines.
    pub fleet: Option<FleetStatus>,
    /// The hash of the version that is loaded, in hexadecimal.
    pub served_sha256: Option<String>,
    /// Whether the files no longer have that hash.
    pub has_changed_files: bool,
    /// Whether the previous version answers while the pinned one is being loaded.
    pub is_updating: bool,
    /// The reason why the pinned version cannot replace the previous one.
    pub update_failure: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ModelState {
    /// The gateway is not running.
    #[default]
    Stopped,
    Loading,
    /// The model could not be loaded, and the gateway keeps trying.
    Failed,
    Ready,
    /// The model has no replica, and the next request rents one.
    Idle,
    Starting,
    /// The last attempt to rent a machine has failed.
    Unavailable,
    BudgetSpent,
}

impl GatewayStatus {
    /// Returns the state of a model, which is `Loading` until a running gateway has noticed its entry.
    #[must_use]
    pub fn of_model(&self, model: &ModelEntry) -> ModelStatus {
        let state = if self.base_url.is_some() { ModelState::Loading } else { ModelState::Stopped };
        let known = self.models.get(&model.options.name).filter(|of| of.added_ms == model.added_ms);
        known.cloned().unwrap_or_else(|| ModelStatus { state, ..ModelStatus::default() })
    }

    /// Describes everything that needs the operator's attention.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (name, model) in &self.models {
            problems.extend(model.reason.iter().map(|reason| format!("{name}: {reason}")));
            problems.extend(model.update_failure.iter().map(|reason| {
                format!("{name}: the previous version answers, because the new one cannot be loaded: {reason}")
            }));
            problems.extend(model.has_changed_files.then(|| changed_files_notice(name)));
        }
        problems.extend(self.storage_failure.clone());
        problems
    }
}

impl ModelState {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Loading => "loading",
            Self::Failed => "failed",
            Self::Ready => "ready",
            Self::Idle => "idle",
            Self::Starting => "starting",
            Self::Unavailable => "unavailable",
            Self::BudgetSpent => "budget_spent",
        }
    }
}

pub(crate) fn changed_files_notice(name: &str) -> String {
    format!(
        "The files of the model {name} have changed, and the gateway will refuse them at its next start. \
         Restore them, or accept them with `matrixai gateway update {name}`."
    )
}
