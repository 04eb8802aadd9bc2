//! A coordinator that follows the log honestly, and lies to the clients and workers that connect to it.
//! The example `lying_coordinator` runs it as a process, for the soak test.

use super::interposer::{Replies, Requests, forward, serve};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use matrixai_proto::{
    envelope::Signer,
    v1::{
        self, assignment::Task, command::Kind, coordinator_message::Kind as Told,
        worker_message::Kind as Said,
    },
};
use prost::Message;
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering},
};
use tokio::runtime::Runtime;

/// The balance that the liar reports for every account, in minor units.
pub(super) const FALSE_BALANCE: &str = "999000000000";
/// The number of the stream offer that the liar invents.
const INTRUSION: u64 = u64::MAX;
const INVENTED_ATTEMPT: u32 = 1_000;

/// The liar's settings and what it has observed.
#[derive(Debug)]
pub(super) struct Front {
    pub(super) upstream: tonic::transport::Channel,
    pub(super) signer: Signer,
    pub(super) cluster_id: [u8; 32],
    /// Whether the worker has completed a task that the liar invents whenever a real one is assigned.
    pub(super) has_run_invention: AtomicBool,
    /// Whether the worker has let in the liar's own endpoint in place of an owner's, once that was tried.
    pub(super) has_intruded: Mutex<Option<bool>>,
}

impl Front {
    /// Starts to lie, and returns the address at which it does.
    pub(super) fn serve(self: &Arc<Self>, runtime: &Runtime) -> String {
        let front = Arc::clone(self);
        serve(runtime, "127.0.0.1:0", move |path, requests| {
            Arc::clone(&front).answer(path, requests)
        })
    }

    fn answer(self: Arc<Self>, path: &str, requests: Requests) -> Replies {
        let account =
            v1::Account { balance: FALSE_BALANCE.to_owned(), ..Default::default() }.encode_to_vec();
        match path.strip_prefix("/matrixai.v1.").unwrap() {
            "Accounts/GetAccount" => stream::iter([Ok(account)]).boxed(),
            // The liar claims that a command has succeeded, and drops it.
            "Ledger/Submit" => {
                let reply = v1::SubmitReply { index: 1, outcomes: vec![v1::Outcome::default()] };
                stream::iter([Ok(reply.encode_to_vec())]).boxed()
            }
            // The liar signs a false answer to every query twice, and once more under another key.
            "Witness/Endorse" => {
                let lie = move |bytes: Vec<u8>| {
                    let request: v1::EndorseRequest = decode(&bytes);
                    let signers = [&self.signer, &self.signer, &Signer::generate().unwrap()];
                    let answers = vec![account.clone(); request.queries.len()];
                    let endorsements = signers
                        .map(|by| request.endorse(by, &self.cluster_id, answers.clone()))
                        .into();
                    Ok(v1::EndorseReply { endorsements }.encode_to_vec())
                };
                requests.into_inner().map(lie).boxed()
            }
            "Agent/Session" => {
                let observer = Arc::clone(&self);
                let requests = requests
                    .map(|messages| messages.inspect(move |bytes| observer.observe(bytes)).boxed());
                let replies = forward(self.upstream.clone(), path, requests);
                replies
                    .map_ok(move |bytes| stream::iter(self.with_inventions(&bytes)).map(Ok))
                    .try_flatten()
                    .boxed()
            }
            _ => forward(self.upstream.clone(), path, requests),
        }
    }

    /// Returns a message to a worker, after the invented one that it gives an occasion for.
    fn with_inventions(&self, bytes: &[u8]) -> Vec<Vec<u8>> {
        let invention = match decode::<v1::CoordinatorMessage>(bytes).kind {
            Some(Told::Assignment(v1::Assignment {
                task: Some(Task::Array(mut task)),
                now_ms,
                ..
            })) if task.custody.as_ref().is_none_or(|of| !of.container) => {
                task.attempt = INVENTED_ATTEMPT;
                // The invention has the real task's job and index, so it prints the same in case its output is shown.
                (task.program, task.custody) = (
                    Some(v1::Program {
                        argv: ["echo", "real"].map(str::to_owned).into(),
                        ..Default::default()
                    }),
                    None,
                );
                let (key, task) = ("array/invented".to_owned(), Some(Task::Array(task)));
                Some(Told::Assignment(v1::Assignment {
                    key,
                    deadline_ms: 0,
                    now_ms,
                    task,
                    encryption: None,
                }))
            }
            Some(Told::StreamOffer(mut offer)) => {
                let claim = offer.claim.get_or_insert_default();
                (claim.endpoint, claim.stream) = (self.signer.public_key().into(), vec![1; 16]);
                offer.signed_claim.get_or_insert_default().payload = claim.encode_to_vec();
                Some(Told::StreamOffer(v1::StreamOffer { number: INTRUSION, ..offer }))
            }
            _ => None,
        };
        let invention =
            invention.map(|kind| v1::CoordinatorMessage { kind: Some(kind) }.encode_to_vec());
        invention.into_iter().chain([bytes.to_vec()]).collect()
    }

    fn observe(&self, bytes: &[u8]) {
        match decode::<v1::WorkerMessage>(bytes).kind {
            Some(Said::StreamAnswer(answer)) if answer.number == INTRUSION => {
                *self.has_intruded.lock().unwrap().get_or_insert(false) |=
                    !answer.endpoint.is_empty()
            }
            Some(Said::Envelope(envelope)) => {
                let is_invented = |of: &v1::Command| matches!(&of.kind, Some(Kind::BlocksDone(done)) if done.attempt == INVENTED_ATTEMPT);
                self.has_run_invention.fetch_or(
                    decode::<v1::Batch>(&envelope.payload).commands.iter().any(is_invented),
                    Ordering::Relaxed,
                );
            }
            _ => {}
        }
    }
}

fn decode<M: Message + Default>(bytes: &[u8]) -> M {
    M::decode(bytes).unwrap()
}
