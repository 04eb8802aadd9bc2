//! The state of a running gateway, which it also writes to its directory for `gateway list`.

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
pub struct ModelStatus {
    /// The `added_ms` of the entry that this is the state of.
    pub added_ms: u64,
    pub state: ModelState,
    /// The latest failure of a model that cannot answer.
    pub reason: Option<String>,
    pub replicas: ReplicaCounts,
    /// The rentals, the spending and the checks of a model on other machines.
    pub fleet: Option<FleetStatus>,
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
