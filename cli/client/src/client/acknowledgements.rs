//! The `--acknowledgements` file: one JSON line per envelope, with a coordinator's signature on its
//! outcome.

use super::{CALL_TIMEOUT, Client, rpc::MESSAGE_BYTES_MAX};
use crate::Notice;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_proto::membership::MemberChannel;
use matrixai_proto::{
    v1::{self, cluster_client::ClusterClient, witness_client::WitnessClient},
    witness::check_acknowledgement,
};
use matrixai_state::{blocks::light::coordinators, ids::cluster_id};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use std::{fs::OpenOptions, io::Write as _, path::PathBuf};

/// One line of the file in which the client saves coordinators' signed acknowledgements of its
/// commands.
#[derive(Debug, Serialize, Deserialize)]
pub struct AcknowledgementLine {
    /// The cluster id, in hex.
    pub cluster_id: String,
    /// The log index and, below, the envelope's command id in hex. Both are only informational.
    index: u64,
    command_id: String,
    /// The encoded `Acknowledgement` message, in base64.
    pub acknowledgement: String,
}

/// Requests a signed acknowledgement from one coordinator.
///
/// # Errors
/// Returns the reason if the coordinator refuses or does not answer in time.
pub async fn request_acknowledgement(
    channel: &(impl Into<MemberChannel> + Clone),
    request: v1::AcknowledgeRequest,
) -> Result<v1::Acknowledgement, String> {
    let mut witness =
        WitnessClient::new(channel.clone().into()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let answer = tokio::time::timeout(CALL_TIMEOUT, witness.acknowledge(request))
        .await
        .map_err(|late| late.to_string())?;
    answer.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
}

impl Client {
    /// Sets the file to which the coordinators' signed acknowledgements of commands are appended.
    pub fn with_acknowledgements(self, acknowledgements: Option<PathBuf>) -> Self {
        Self { acknowledgements, ..self }
    }

    /// Appends the acknowledgement of an envelope to the file. A failure is only a warning, because
    /// the commands are already committed and an error would prompt users to repeat them.
    pub(super) async fn save_acknowledgement(
        &self,
        envelope: &v1::Envelope,
        reply: &v1::SubmitReply,
    ) {
        // An envelope that was refused before reaching the log has no entry to acknowledge.
        let Some(path) = self.acknowledgements.as_ref().filter(|_| reply.index > 0) else { return };
        let saved = self.acknowledgement(envelope, reply).await.and_then(|signed| {
            let line = AcknowledgementLine {
                cluster_id: hex::encode(self.cluster_id),
                index: reply.index,
                command_id: hex::encode(&envelope.command_id),
                acknowledgement: STANDARD.encode(signed.encode_to_vec()),
            };
            // A single write keeps the lines of concurrent processes from interleaving.
            let line = format!("{}\n", matrixai_views::sorted(serde_json::json!(line)));
            let file = OpenOptions::new().create(true).append(true).open(path);
            file.and_then(|mut file| {
                file.write_all(line.as_bytes()).and_then(|()| file.sync_data())
            })
            .map_err(|error| error.to_string())
        });
        if let Err(reason) = saved {
            self.observer.notice(Notice::AcknowledgementNotSaved {
                index: reply.index,
                file: path.clone(),
                reason,
            });
        }
    }

    /// Returns the keys that a third party can verify as coordinators' keys, from the genesis and
    /// the handovers.
    async fn provable_keys(&self) -> Vec<[u8; 32]> {
        let genesis = self.read_once(async |channel| {
            ClusterClient::new(channel).get_genesis(v1::GetGenesisRequest {}).await
        });
        let genesis = genesis.await.ok().flatten().unwrap_or_default().genesis;
        let listed = self.read_once(async |channel| {
            WitnessClient::new(self.member_channel(&channel))
                .list_handovers(v1::ListHandoversRequest {})
                .await
        });
        let handovers = listed.await.ok().flatten().unwrap_or_default().handovers;
        let ours = cluster_id(&genesis) == self.cluster_id;
        coordinators(&genesis, &handovers).ok().filter(|_| ours).unwrap_or_default().concat()
    }

    /// Fetches an acknowledgement that matches the reply, preferring one signed by a provable
    /// coordinator key.
    async fn acknowledgement(
        &self,
        envelope: &v1::Envelope,
        reply: &v1::SubmitReply,
    ) -> Result<v1::Acknowledgement, String> {
        let (index, key, command_id) =
            (reply.index, envelope.key.clone(), envelope.command_id.clone());
        let command = |outcome: &v1::Outcome| v1::DecidedCommand {
            code: outcome.code,
            id: outcome.id.clone(),
        };
        let hash = matrixai_protocol::sha256(&[&envelope.encode_to_vec()]).to_vec();
        let commands = reply.outcomes.iter().map(command).collect();
        let expected = v1::Decision {
            key: key.clone(),
            command_id: command_id.clone(),
            envelope: hash,
            index,
            commands,
        };
        let (request, mut reason) =
            (v1::AcknowledgeRequest { index, key, command_id }, String::new());
        let (keys, mut unproven) = (self.provable_keys().await, None);
        for (address, channel) in self.coordinators() {
            let signed = request_acknowledgement(&self.member_channel(channel), request.clone())
                .await
                .and_then(|signed| {
                    let same = check_acknowledgement(&self.cluster_id, &signed)?.index == index
                        && signed.decision.as_ref() == Some(&expected);
                    if same {
                        Ok(signed)
                    } else {
                        Err("the coordinator signed a different outcome than the leader returned"
                            .to_owned())
                    }
                });
            match signed {
                Ok(signed)
                    if keys
                        .iter()
                        .any(|key| signed.statement.as_ref().is_some_and(|of| of.key == key)) =>
                {
                    return Ok(signed);
                }
                Ok(signed) => unproven = Some(signed),
                Err(this) => reason = format!("{address}: {this}"),
            }
        }
        unproven.ok_or(reason).inspect(|_| self.observer.notice(Notice::AcknowledgementUnprovable))
    }
}
