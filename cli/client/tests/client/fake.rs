//! A fake coordinator on a loopback port, with a real client that is connected to it.
//!
//! The coordinator answers reads from a [`Market`] that never changes. It evaluates queries with the
//! state machine's own parser, and records commands without executing them. Any call that the test
//! has not provided for fails the test, even if the client would have ignored the error.

#[allow(dead_code, unreachable_pub, reason = "the tests of real clusters share this module")]
#[path = "../../../tests/harness/interposer.rs"]
mod interposer;

mod history;
mod machine;
mod market;

pub(crate) use machine::{Machine, machine};
pub(crate) use market::Market;

use futures::{StreamExt as _, stream};
use matrixai_client::{
    Client, Notice, Observer, Result, Signer,
    array::{ArraySpec, DryRun, PreparedArray, RentalSpec},
    money::parse_mai,
    training::InputReader,
    v1::{self, command::Kind},
};
use std::{
    any::Any,
    fs,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, Mutex},
};
use tempfile::TempDir;
use tokio::{
    runtime::{Builder, Runtime},
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
};
use tonic::Status;

/// The name of the account that the client signs for.
pub(crate) const BUYER: &str = "you";

/// A running fake coordinator and its client. Both run on the test's thread, within [`Self::run`].
pub(crate) struct FakeCluster {
    pub(crate) client: Client,
    /// The key of [`BUYER`].
    pub(crate) signer: Signer,
    market: Arc<Mutex<Market>>,
    notices: Notices,
    directory: TempDir,
    driver: Driver,
}

impl FakeCluster {
    /// Starts a coordinator whose market has these machines, and the defaults of [`Market::new`].
    pub(crate) fn with(machines: impl IntoIterator<Item = Machine>) -> Self {
        Market::new(machines).start()
    }

    fn start(market: Market) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let (market, (report, panics)) = (Arc::new(Mutex::new(market)), unbounded_channel());
        let served = market.clone();
        let address = interposer::serve(&runtime, "127.0.0.1:0", move |path, requests| {
            let (market, report) = (served.clone(), report.clone());
            let method = path.trim_start_matches("/matrixai.v1.").to_owned();
            let reply = async move {
                let messages: Vec<_> = requests.into_inner().collect().await;
                let answer = || market.lock().unwrap().reply(&method, &messages[0]);
                catch_unwind(AssertUnwindSafe(answer)).unwrap_or_else(|panic| {
                    report.send(panic).ok();
                    Err(Status::internal("the fake coordinator has panicked"))
                })
            };
            stream::once(reply).boxed()
        });
        let (driver, notices) =
            (Driver { runtime, panics: Mutex::new(panics) }, Notices::default());
        let signer = Signer::from_seed([1; 32]).unwrap();
        let client = driver.run(Client::builder([address]).observer(notices.clone()).connect());
        let (client, directory) = (client.unwrap().with_reader(&signer), TempDir::new().unwrap());
        Self { client, signer, market, notices, directory, driver }
    }

    /// Runs a call of the client to its end. A panic of the coordinator ends it at once.
    pub(crate) fn run<T>(&self, call: impl Future<Output = T>) -> T {
        self.driver.run(call)
    }

    /// Returns the commands that the client has submitted so far.
    pub(crate) fn commands(&self) -> Vec<Kind> {
        self.market.lock().unwrap().commands.clone()
    }

    /// Returns the number of artifacts that the client has uploaded so far.
    pub(crate) fn uploads(&self) -> usize {
        self.market.lock().unwrap().uploads
    }

    /// Returns the notices that the client has reported so far.
    pub(crate) fn notices(&self) -> Vec<Notice> {
        self.notices.0.lock().unwrap().clone()
    }

    /// Writes a data file, and returns a reader that finds it by its name.
    pub(crate) fn reader_of(&self, name: &str, text: &str) -> InputReader {
        fs::write(self.directory.path().join(name), text).unwrap();
        InputReader::new(self.directory.path())
    }

    /// Validates an array job in the test's own directory.
    pub(crate) fn prepare(&self, spec: &ArraySpec) -> PreparedArray {
        spec.prepare(self.directory.path(), self.client.observer()).unwrap()
    }

    /// Predicts an array job as `run --plan` does.
    pub(crate) fn dry_run(&self, spec: &ArraySpec) -> DryRun {
        self.run(self.client.dry_run(&self.signer, self.prepare(spec))).unwrap()
    }

    /// Returns the names of the machines that an array job would rent, best first.
    pub(crate) fn rented_by(&self, spec: &ArraySpec) -> Vec<String> {
        let DryRun { placement, offers, .. } = self.dry_run(spec);
        placement.unwrap();
        offers.unwrap().iter().map(|(machine, _)| name(&machine.id)).collect()
    }

    /// Plans an array job for submission, and returns its order.
    pub(crate) fn order_of(&self, spec: &ArraySpec) -> Result<v1::PlaceOrder> {
        let plan = self.run(self.client.plan_arrays(&self.signer, vec![self.prepare(spec)]))?;
        Ok(plan.rentals().next().unwrap().1.clone())
    }
}

/// The runtime of both sides, and the panics that the coordinator's tasks have caught.
struct Driver {
    runtime: Runtime,
    panics: Mutex<UnboundedReceiver<Box<dyn Any + Send>>>,
}

impl Driver {
    fn run<T>(&self, call: impl Future<Output = T>) -> T {
        let mut panics = self.panics.lock().unwrap();
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                Some(panic) = panics.recv() => resume_unwind(panic),
                result = call => result,
            }
        })
    }
}

#[derive(Debug, Clone, Default)]
struct Notices(Arc<Mutex<Vec<Notice>>>);

impl Observer for Notices {
    fn notice(&self, notice: Notice) {
        self.0.lock().unwrap().push(notice);
    }
}

/// Returns the id of a machine, an account or a job, which is its name padded with spaces.
pub(crate) fn id(name: &str) -> Vec<u8> {
    format!("{name:20}").into_bytes()
}

/// Returns the name from which [`id`] has made an id.
pub(crate) fn name(id: &[u8]) -> String {
    str::from_utf8(id).unwrap().trim_end().to_owned()
}

/// Returns the query that matches the machines of one owner.
pub(crate) fn owned_by(owner: &str) -> String {
    format!("owner == \"{}\"", hex::encode(id(owner)))
}

/// Converts decimal MAI to the form that amounts have in messages.
pub(crate) fn wire(mai: &str) -> String {
    parse_mai(mai).unwrap().to_string()
}

/// Describes the job `run --budget BUDGET -- echo hello`.
pub(crate) fn job_with_budget(budget: &str) -> ArraySpec {
    let mut spec = ArraySpec::new(["echo", "hello"]);
    spec.rent = Some(RentalSpec::with_budget(budget));
    spec
}

/// Asserts that a result is an error with this name, and with this text on the command line.
#[track_caller]
pub(crate) fn assert_refused<T>(result: Result<T>, name: &str, text: &str) {
    let Err(error) = result else { panic!("the call succeeded instead of failing with: {text}") };
    assert_eq!((error.name(), error.message_with_hint().as_str()), (name, text));
}

/// Asserts that a summary has this whole line.
#[track_caller]
pub(crate) fn assert_line(summary: &str, line: &str) {
    assert!(summary.lines().any(|of| of == line), "{line:?} is no line of:\n{summary}");
}

#[test]
#[should_panic(expected = "the test has not provided for Market/ListPools")]
fn a_call_without_an_answer_fails_the_test_even_if_its_error_is_ignored() {
    let cluster = FakeCluster::with([]);
    cluster.run(cluster.client.list_pools()).ok();
}

#[test]
#[should_panic(expected = "the fake machines have no attribute `reliability`")]
fn a_query_for_an_attribute_that_the_fake_lacks_fails_the_test() {
    let mut spec = job_with_budget("1");
    spec.query = "reliability > 0.9".to_owned();
    FakeCluster::with([machine("ann-1", "0.2")]).order_of(&spec).ok();
}
