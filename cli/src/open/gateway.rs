//! Connects the web pages of `matrixai open` to the cluster through the same client that
//! subcommands use.

use matrixai_client::{Client, ErrorKind};
use matrixai_pages::{Gateway, ServiceChannel};
use matrixai_proto::v1;
use tokio::runtime::Handle;
use tonic::Status;

/// A cluster client and the runtime that drives its connections.
#[derive(Debug)]
pub(super) struct ClientGateway {
    client: Client,
    runtime: Handle,
}

impl ClientGateway {
    pub(super) const fn new(client: Client, runtime: Handle) -> Self {
        Self { client, runtime }
    }
}

#[tonic::async_trait]
impl Gateway for ClientGateway {
    fn channels(&self) -> Vec<ServiceChannel> {
        self.client
            .coordinators()
            .map(|(_, channel)| ServiceChannel::new(channel.clone()))
            .collect()
    }

    async fn submit(&self, envelope: v1::Envelope) -> Result<v1::SubmitReply, Status> {
        let client = self.client.clone();
        let submitted = self.runtime.spawn(async move { client.submit_envelope(envelope).await });
        submitted
            .await
            .map_err(|_| Status::unavailable("`matrixai open` is shutting down"))?
            .map_err(|error| match error.kind() {
                ErrorKind::Unknown | ErrorKind::Unreachable => {
                    Status::unavailable("no majority of the coordinators has answered")
                }
                ErrorKind::Refused | ErrorKind::Usage | ErrorKind::Local => {
                    Status::invalid_argument(error.message_with_hint())
                }
            })
    }
}
