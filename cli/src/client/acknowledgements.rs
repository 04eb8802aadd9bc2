//! The file of `--acknowledgements`: a line of JSON for each envelope, with a coordinator's signature on what became of it.

use super::{CALL_TIMEOUT, Client, message_bytes_max};
use crate::output;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_coordinator::witness::{check_acknowledgement, cluster_id, coordinators};
use matrixai_proto::v1::{self, cluster_client::ClusterClient, witness_client::WitnessClient};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use std::{fs::OpenOptions, io::Write as _, path::PathBuf};
use tonic::transport::Channel;

/// One line.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AcknowledgementLine {
    /// In hex.
    pub(crate) cluster_id: String,
    /// For people: the entry, and the envelope's command id in hex.
    index: u64,
    command_id: String,
    /// The message, in base64.
    pub(crate) acknowledgement: String,
}

/// Asks one coordinator.
pub(crate) async fn ask_one(channel: &Channel, request: v1::AcknowledgeRequest) -> Result<v1::Acknowledgement, String> {
    let mut witness = WitnessClient::new(channel.clone()).max_decoding_message_size(message_bytes_max());
    let answer =
        tokio::time::timeout(CALL_TIMEOUT, witness.acknowledge(request)).await.map_err(|late| late.to_string())?;
    answer.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
}

impl Client {
    /// The same, adding to this file.
    pub(crate) fn keeping_acknowledgements(self, acknowledgements: Option<PathBuf>) -> Self {
        Self { acknowledgements, ..self }
    }

    /// A failure is only told: the commands are decided, and an error would have people send them again.
    pub(super) async fn keep_acknowledgement(&self, envelope: &v1::Envelope, reply: &v1::SubmitReply) {
        // What is refused before the log has no entry.
        let Some(path) = self.acknowledgements.as_ref().filter(|_| reply.index > 0) else { return };
        let kept = self.acknowledgement(envelope, reply).await.and_then(|said| {
            let line = AcknowledgementLine {
                cluster_id: hex::encode(self.cluster_id),
                index: reply.index,
                command_id: hex::encode(&envelope.command_id),
                acknowledgement: STANDARD.encode(said.encode_to_vec()),
            };
            // One write, so that lines of several programs do not mix.
            let line = format!("{}\n", serde_json::json!(line));
            let file = OpenOptions::new().create(true).append(true).open(path);
            file.and_then(|mut file| file.write_all(line.as_bytes()).and_then(|()| file.sync_data()))
                .map_err(|error| error.to_string())
        });
        if let Err(why) = kept {
            output::note(&format!(
                "no acknowledgement of entry {} was added to {}: {why}",
                reply.index,
                path.display()
            ));
        }
    }

    /// The keys that strangers can tell to be coordinators'.
    async fn provable_keys(&self) -> Vec<[u8; 32]> {
        let genesis =
            self.read_once(async |channel| ClusterClient::new(channel).get_genesis(v1::GetGenesisRequest {}).await);
        let genesis = genesis.await.ok().flatten().unwrap_or_default().genesis;
        let listed = self
            .read_once(async |channel| WitnessClient::new(channel).list_handovers(v1::ListHandoversRequest {}).await);
        let handovers = listed.await.ok().flatten().unwrap_or_default().handovers;
        let ours = cluster_id(&genesis) == self.cluster_id;
        coordinators(&genesis, &handovers).ok().filter(|_| ours).unwrap_or_default().concat()
    }

    /// One that says what the reply does, by a coordinator's key if that can be had.
    async fn acknowledgement(
        &self,
        envelope: &v1::Envelope,
        reply: &v1::SubmitReply,
    ) -> Result<v1::Acknowledgement, String> {
        let (index, key, command_id) = (reply.index, envelope.key.clone(), envelope.command_id.clone());
        let command = |outcome: &v1::Outcome| v1::DecidedCommand { code: outcome.code, id: outcome.id.clone() };
        let hash = matrixai_protocol::sha256(&[&envelope.encode_to_vec()]).to_vec();
        let commands = reply.outcomes.iter().map(command).collect();
        let told = v1::Decision { key: key.clone(), command_id: command_id.clone(), envelope: hash, index, commands };
        let (request, mut why) = (v1::AcknowledgeRequest { index, key, command_id }, String::new());
        let (keys, mut unproven) = (self.provable_keys().await, None);
        for (address, channel) in self.coordinators() {
            let said = ask_one(channel, request.clone()).await.and_then(|said| {
                let same = check_acknowledgement(&self.cluster_id, &said)?.index == index
                    && said.decision.as_ref() == Some(&told);
                if same { Ok(said) } else { Err("it has signed another outcome than the leader answered".to_owned()) }
            });
            match said {
                Ok(said) if keys.iter().any(|key| said.statement.as_ref().is_some_and(|of| of.key == key)) => {
                    return Ok(said);
                }
                Ok(said) => unproven = Some(said),
                Err(this) => why = format!("{address}: {this}"),
            }
        }
        unproven
            .ok_or(why)
            .inspect(|_| output::note("the acknowledgement is by a key that neither the genesis nor a handover names"))
    }
}
