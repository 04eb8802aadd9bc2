//! The async runtime of a server process, whose exit must not wait for a name server.

use std::{io, sync::Arc, time::Duration};
use tokio::runtime::{Builder, Runtime};

/// The time that blocking calls get to finish after the process has stopped serving.
const BLOCKING_GRACE: Duration = Duration::from_secs(2);
/// The time after which an idle thread for blocking calls ends. The pool wakes its threads in turn, so with Tokio's
/// default of 10 s, a few calls per second keep all threads of the largest burst alive, each with its own heap.
const IDLE_THREAD_LIFETIME: Duration = Duration::from_millis(250);

/// Calls `serve` with a runtime of this many threads, and then shuts the runtime down.
///
/// Dropping a runtime waits for all blocking calls. A lookup of a host name is such a call and cannot be
/// cancelled, so a name server that does not answer would delay the exit until a service manager kills the process.
///
/// # Errors
/// Fails if the system refuses the runtime's threads or descriptors.
pub fn with_runtime<T>(threads: usize, serve: impl FnOnce(Arc<Runtime>) -> T) -> io::Result<T> {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).thread_name("runtime").thread_keep_alive(IDLE_THREAD_LIFETIME);
    let runtime = Arc::new(builder.enable_all().build()?);
    let result = serve(Arc::clone(&runtime));
    if let Some(runtime) = Arc::into_inner(runtime) {
        runtime.shutdown_timeout(BLOCKING_GRACE);
    }
    Ok(result)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn a_blocking_call_that_does_not_end_is_left_behind() {
        let ((release, released), (start, started)) = (mpsc::channel(), mpsc::channel());
        with_runtime(1, |runtime| {
            runtime.spawn_blocking(move || {
                start.send(()).unwrap();
                released.recv_timeout(BLOCKING_GRACE * 30)
            });
            started.recv().unwrap();
        })
        .unwrap();
        assert_eq!(release.send(()), Ok(()), "the call is still waiting");
    }
}
