//! Ends response streams when the coordinator shuts down.

use crate::shared::Shared;
use futures::{Stream, future::BoxFuture};
use std::{
    pin::Pin,
    task::{Context, Poll},
};

/// A stream that ends when the coordinator shuts down. Long-lived streams would otherwise block the
/// server's graceful shutdown.
pub(crate) struct UntilShutdown<S> {
    inner: S,
    stopping: BoxFuture<'static, ()>,
}

impl<S> UntilShutdown<S> {
    pub(crate) fn new(inner: S, shared: &Shared) -> Self {
        let shared = shared.clone();
        Self { inner, stopping: Box::pin(async move { shared.stopping().await }) }
    }
}

impl<S: Stream + Unpin> Stream for UntilShutdown<S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.stopping.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        Pin::new(&mut self.inner).poll_next(context)
    }
}
