//! A cancellation token. Computing code polls it, and async code awaits it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};
use tokio::sync::Notify;

/// A cancellation token that is cheap to clone and stays set once it is set.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cancel(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    set: AtomicBool,
    woken: Notify,
}

impl Cancel {
    pub(crate) fn set(&self) {
        self.0.set.store(true, Ordering::Release);
        self.0.woken.notify_waiters();
    }

    /// Whether any other clone of this cancellation token still exists.
    pub(crate) fn is_held(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.set.load(Ordering::Acquire)
    }

    /// Waits until the cancellation token is set.
    pub(crate) async fn wait(&self) {
        // Register for the notification before reading the flag, so that a `set` in between is not
        // missed.
        let woken = self.0.woken.notified();
        tokio::pin!(woken);
        woken.as_mut().enable();
        if !self.is_set() {
            woken.await;
        }
    }

    /// Runs `work` to completion, or drops it and returns `None` if the token is set first.
    pub(crate) async fn guard<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.wait() => None,
            done = work => Some(done),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_ends_when_it_is_set_before_or_after() {
        let cancel = Cancel::default();
        assert_eq!(cancel.guard(async { 1 }).await, Some(1));
        let other = cancel.clone();
        let waiting = tokio::spawn(async move { other.guard(std::future::pending::<()>()).await });
        cancel.set();
        assert!(matches!(waiting.await, Ok(None)));
        assert_eq!(cancel.guard(async { 1 }).await, None);
    }
}
