//! End-to-end tests of the whole worker against a scripted coordinator, from the hello message to
//! the reports.
#![allow(clippy::unwrap_used)]

mod artifacts;
mod fake;
mod programs;
mod reports;
mod rows;
mod sessions;
mod work;

use crate::{Config, Error, Ready, serve};
use fake::{FakeCoordinator, Store};
use std::{path::Path, sync::Arc, time::Duration};
use tokio::{sync::oneshot, task::JoinHandle};

/// The timeout for a test that hangs.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a test in an actix system, as the worker itself runs.
fn run_test<T>(test: impl Future<Output = T>) -> T {
    let result =
        actix::System::new().block_on(async { tokio::time::timeout(TEST_TIMEOUT, test).await });
    result.expect("the test finishes within its timeout")
}

/// A running worker.
struct Worker {
    ready: Ready,
    stop: oneshot::Sender<()>,
    done: JoinHandle<Result<(), Error>>,
}

impl Worker {
    async fn start(config: Config) -> Self {
        let (stop, stopping) = oneshot::channel::<()>();
        let (ready_sender, ready_receiver) = oneshot::channel();
        let ready = |ready: &Ready| {
            ready_sender.send(ready.clone()).unwrap();
            Ok(())
        };
        let done = actix::spawn(async move {
            let stopping = async { stopping.await.unwrap_or(()) };
            serve(config, ready, stopping).await
        });
        Self { ready: ready_receiver.await.unwrap(), stop, done }
    }

    async fn stop(self) {
        self.stop.send(()).unwrap();
        self.done.await.unwrap().unwrap();
    }
}

/// Starts a fake coordinator, and returns it with the settings of a worker that joins it.
async fn cluster(data: &Path) -> (FakeCoordinator, Config) {
    let fake = FakeCoordinator::start(&Arc::new(Store::default())).await;
    let config = Config::local(data, std::slice::from_ref(&fake.address)).unwrap();
    (fake, config)
}
