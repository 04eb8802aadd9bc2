//! The stream to one machine that serves a model.

use crate::{allowance::Allowance, market::Buyer};
use futures::future::OptionFuture;
use matrixai_answers::frames;
use matrixai_proto::v1;
use std::{convert::Infallible, time::Duration};
use tokio::{
    io::{BufReader, split},
    sync::mpsc,
    time::timeout,
};

/// The time within which a rented machine must start its task and accept the stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// The silence after which a machine counts as lost. It sends two heartbeats a second.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The interval at which the machine is told that the buyer is still there.
const HEARTBEAT: Duration = Duration::from_secs(10);

/// Carries requests to a job's machine and passes its replies to `take`, until the sender of the
/// requests is dropped. A job with a listed model has an `allowance`.
///
/// # Errors
/// Returns the reason why the machine is lost.
pub(crate) async fn run(
    buyer: &Buyer,
    job: Vec<u8>,
    allowance: Option<&Allowance>,
    mut requests: mpsc::UnboundedReceiver<v1::ServingRequest>,
    take: impl Fn(v1::ServingReply),
) -> Result<(), String> {
    let connected = timeout(CONNECT_TIMEOUT, (buyer.connect)(job)).await;
    let stream =
        connected.map_err(|_| "it did not start")?.map_err(|error| error.message().to_owned())?;
    let (from, mut to) = split(stream);
    let send = async {
        loop {
            let request = match timeout(HEARTBEAT, requests.recv()).await {
                Ok(None) => return Ok(()),
                next => next.ok().flatten().unwrap_or_default(),
            };
            allowance.inspect(|allowance| allowance.on_sent(&request));
            frames::write(&mut to, &request).await.map_err(|error| error.to_string())?;
        }
    };
    let receive = async {
        let mut from = BufReader::new(from);
        loop {
            let read = timeout(SILENCE_MAX, frames::read::<v1::ServingReply>(&mut from)).await;
            let reply = read
                .map_err(|_| "it has stopped answering")?
                .map_err(|_| "its stream has ended")?;
            if !reply.failure.is_empty() {
                return Err::<Infallible, String>(reply.failure.chars().take(300).collect());
            }
            if reply != v1::ServingReply::default() {
                allowance.inspect(|allowance| allowance.on_received(&reply));
                take(reply);
            }
        }
    };
    let pay = OptionFuture::from(allowance.map(|allowance| allowance.maintain(buyer)));
    tokio::select! {
        sent = send => sent,
        Err(reason) = receive => Err(reason),
        Some(Err(error)) = pay => Err(error.message().to_owned()),
    }
}
