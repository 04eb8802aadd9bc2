//! The state that sign-on and notifications share.

use crate::{metrics::Metrics, store::Store};
use matrixai_client::Client;
use std::sync::Arc;

/// Receives the lines of the portal's log, which contain neither secrets nor personal data.
pub type PortalLog = Arc<dyn Fn(&str) + Send + Sync>;

/// The parts that both halves use.
pub(crate) struct Shared {
    pub(crate) client: Client,
    pub(crate) store: Store,
    pub(crate) url: String,
    pub(crate) log: PortalLog,
    pub(crate) metrics: Metrics,
}
