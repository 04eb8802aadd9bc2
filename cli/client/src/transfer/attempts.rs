//! The retry policy of a transfer: which coordinator it tries after a failure, and when it gives
//! up.

use crate::{Client, Error, ErrorKind, Result, rpc::is_connection_error};
use matrixai_proto::membership::MemberChannel;
use std::time::Duration;
use tonic::{Status, transport::Channel};

/// The number of consecutive failures without progress that ends a transfer.
const FAILURES_MAX: usize = 10;
const PAUSE: Duration = Duration::from_millis(200);

/// The retry state of one upload or download.
#[derive(Debug)]
pub(super) struct Attempts<'a> {
    client: &'a Client,
    /// The word "upload" or "download", for the error message.
    what: &'static str,
    /// The coordinators in the order in which they are tried. Concurrent reads may reorder the
    /// client's own list.
    coordinators: Vec<(&'a str, &'a Channel)>,
    turn: usize,
    failures: usize,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(client: &'a Client, what: &'static str) -> Self {
        Self { client, what, coordinators: client.coordinators().collect(), turn: 0, failures: 0 }
    }

    /// Returns the address and channel of the coordinator to try now.
    pub(super) fn coordinator(&self) -> Result<(&'a str, MemberChannel)> {
        let found = self.coordinators.get(self.turn % self.coordinators.len().max(1));
        let (address, channel) =
            found.ok_or_else(|| Error::usage("no coordinator address was given"))?;
        Ok((address, self.client.member_channel(channel)))
    }

    /// Whether the transfer has already tried every other coordinator.
    pub(super) fn is_last(&self) -> bool {
        self.turn + 1 >= self.coordinators.len()
    }

    /// Resets the failure count after progress, so that a long transfer survives any number of
    /// interruptions.
    pub(super) fn progressed(&mut self) {
        self.failures = 0;
    }

    /// Chooses the coordinator for the next attempt and waits for it, or gives up.
    pub(super) async fn failed(&mut self, status: &Status) -> Result<()> {
        self.failures += 1;
        if self.failures >= FAILURES_MAX {
            let (what, last) = (&self.what, status.message());
            let reason = if status.code() == tonic::Code::ResourceExhausted {
                format!("the {what} was refused: {last}")
            } else {
                format!("the {what} was interrupted {FAILURES_MAX} times (last error: {last})")
            };
            return Err(Error::new(ErrorKind::Unreachable, reason));
        }
        tokio::time::sleep(PAUSE).await;
        if is_connection_error(status) && self.turn.is_multiple_of(self.coordinators.len()) {
            // Either this coordinator or the whole network is gone. Asking for the status waits out
            // the outage and finds one that answers.
            self.client.demote(self.coordinator()?.0);
            self.client.status().await?;
            self.coordinators = self.client.coordinators().collect();
        } else {
            self.turn += 1;
        }
        Ok(())
    }
}
