//! Sends the replica consensus ticks at a fixed rate, each with a wall clock reading.

use crate::{clock, replica::Input};
use actix::{
    Actor, ActorContext as _, ArbiterHandle, AsyncContext as _, Context, Recipient,
    prelude::SendError,
};
use std::time::Duration;

/// The duration of a tick. A follower starts an election after 10 to 19 ticks of silence, so a
/// crashed leader is replaced after 0.3 to 0.6 s plus a round trip; a split vote adds half as much
/// again. Heartbeats are sent every second tick, so a live leader is deposed only if five in a row
/// are lost or it stalls for 0.3 s.
pub(super) const TICK: Duration = Duration::from_millis(30);

#[derive(Debug)]
struct Ticker {
    replica: Recipient<Input>,
}

/// Starts the actor that sends the replica consensus ticks at a fixed rate.
pub(super) fn start(arbiter: &ArbiterHandle, replica: Recipient<Input>) {
    Ticker::start_in_arbiter(arbiter, move |_| Ticker { replica });
}

impl Actor for Ticker {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(TICK, |ticker, ctx| {
            // The tick is skipped if the mailbox is full, because the replica is busy anyway.
            if let Err(SendError::Closed(_)) =
                ticker.replica.try_send(Input::Tick { wall_ms: clock::wall_ms() })
            {
                ctx.stop();
            }
        });
    }
}
