//! Runs the library calls of the pages off the web server's thread, a bounded number at a time.
//!
//! These calls read and hash files between their network requests, so each gets a thread and a
//! runtime of its own, where it can stall neither the server nor the other calls.

use crate::commands::CliContext;
use matrixai_client::{Client, Error, ErrorKind, Result, Signer};
use matrixai_pages::AgentError;
use matrixai_transport::Dialer;
use std::{path::PathBuf, sync::Arc, thread};
use tokio::{
    runtime,
    sync::{Semaphore, oneshot},
};

/// The maximum number of calls that run concurrently. Further calls wait for their turn.
const CALLS_MAX: usize = 4;

/// The executor that runs the web pages' client library calls in the background.
#[derive(Debug, Clone)]
pub(super) struct Background {
    permits: Arc<Semaphore>,
}

/// The settings with which a background call for the web pages connects to the cluster.
#[derive(Debug, Clone)]
pub(super) struct Connector {
    cluster: Vec<String>,
    pub(super) dialer: Dialer,
    /// The context's default of `--trust`.
    pub(super) default_trust: Vec<String>,
    acknowledgements: Option<PathBuf>,
    /// The project of the jobs that the call submits, or an empty string.
    project: String,
}

impl Background {
    pub(super) fn new() -> Self {
        Self { permits: Arc::new(Semaphore::new(CALLS_MAX)) }
    }

    /// Runs a call on a new thread once fewer than `CALLS_MAX` are running. If the returned future
    /// is dropped, the call is cancelled at its next await point.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        call: impl AsyncFnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T, AgentError> {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let (mut sender, receiver) = oneshot::channel();
        let work = move || {
            let _permit = permit;
            // The worker thread keeps the connections alive while the call blocks.
            let result =
                match runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build() {
                    Ok(runtime) => runtime.block_on(async {
                        tokio::select! {
                            result = call() => Some(result),
                            () = sender.closed() => None,
                        }
                    }),
                    Err(error) => Some(Err(Error::local("start a runtime", error))),
                };
            if let Some(result) = result {
                // A failed send is ignored, because the HTTP request may have been abandoned
                // meanwhile.
                sender.send(result).ok();
            }
        };
        let started = thread::Builder::new().name("pages-call".to_owned()).spawn(work);
        started.map_err(|error| failure(&Error::local("start a thread", error)))?;
        receiver.await.map_err(|_| AgentError::Unknown)?.map_err(|error| failure(&error))
    }
}

impl Connector {
    pub(super) fn new(context: &CliContext) -> Self {
        Self {
            cluster: context.cluster.clone(),
            default_trust: context.default_trust.clone(),
            dialer: context.dialer.clone(),
            acknowledgements: context.acknowledgements.clone(),
            project: String::new(),
        }
    }

    /// Returns a connector whose clients submit their jobs under this project.
    pub(super) fn for_project(&self, project: String) -> Self {
        Self { project, ..self.clone() }
    }

    /// Connects a client that reports nothing to the terminal. It reads private data as `reader`.
    pub(super) async fn connect(self, reader: Option<&Signer>) -> Result<Client> {
        let client = Client::builder(self.cluster).dialer(self.dialer).connect().await?;
        let client =
            client.with_acknowledgements(self.acknowledgements).with_project(&self.project)?;
        Ok(match reader {
            Some(reader) => client.with_reader(reader),
            None => client,
        })
    }
}

/// Converts an error for display on the web pages. Its hint is left out, because it refers to the
/// command line.
fn failure(error: &Error) -> AgentError {
    match error.kind() {
        ErrorKind::Unknown => AgentError::Unknown,
        ErrorKind::Refused | ErrorKind::Usage | ErrorKind::Unreachable | ErrorKind::Local => {
            AgentError::Refused(error.message().to_owned())
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::sync::Barrier;

    #[tokio::test]
    async fn a_call_that_blocks_holds_a_permit_but_not_the_callers_thread() {
        let (background, barrier) = (Background::new(), Arc::new(Barrier::new(2)));
        let (in_call, (started, has_started)) = (Arc::clone(&barrier), oneshot::channel());
        let call = background.run(async move || {
            started.send(()).unwrap();
            in_call.wait();
            Ok(7)
        });
        let release = async {
            has_started.await.unwrap();
            let available = background.permits.available_permits();
            barrier.wait();
            available
        };
        let (result, available) = tokio::join!(call, release);
        assert_eq!((result.unwrap(), available), (7, CALLS_MAX - 1));
    }

    #[tokio::test]
    async fn errors_reach_the_pages_without_their_hints() {
        let fail = async |error: Error| Background::new().run::<()>(async move || Err(error)).await;
        let refused = fail(Error::refused("no machine").with_hint(": see `market list`")).await;
        assert!(matches!(refused, Err(AgentError::Refused(text)) if text == "no machine"));
        let unknown = fail(Error::new(ErrorKind::Unknown, "no reply")).await;
        assert!(matches!(unknown, Err(AgentError::Unknown)));
    }
}
