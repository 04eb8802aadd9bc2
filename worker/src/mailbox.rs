//! The channel through which tasks send events to the agent. It hides the transport, which is an
//! actor in the worker and a plain channel in tests.

use crate::agent::Event;
use futures::future::BoxFuture;
use std::{fmt, sync::Arc};

/// A sender of events to the agent. It is cheap to clone, and waits while the agent's mailbox is
/// full.
#[derive(Clone)]
pub(crate) struct Mailbox(Arc<dyn Fn(Event) -> BoxFuture<'static, bool> + Send + Sync>);

impl Mailbox {
    /// Creates a mailbox. `deliver` returns whether the agent was still running and received the
    /// event.
    pub(crate) fn new(
        deliver: impl Fn(Event) -> BoxFuture<'static, bool> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(deliver))
    }

    /// Sends an event to the agent. If the agent has stopped, the worker is shutting down and the
    /// event is dropped.
    pub(crate) async fn send(&self, event: Event) {
        if !(self.0)(event).await {
            tracing::debug!("dropping an event that arrived after the agent stopped");
        }
    }
}

impl fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox").finish_non_exhaustive()
    }
}
