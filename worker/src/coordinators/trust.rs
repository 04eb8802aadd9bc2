//! The voters that this worker has verified, and the answers on which enough of them agree.

use super::{Coordinator, Coordinators};
use crate::identity::write_atomically;
use matrixai_proto::{
    bounded,
    endorsement::{Endorsements, REPLY_BYTES_MAX},
    envelope::random,
    v1::{
        self, EndorseRequest, cluster_client::ClusterClient, query::Kind,
        witness_client::WitnessClient,
    },
    voters::{Trust, Voters},
};
use matrixai_protocol::Hash;
use prost::Message as _;
use std::{
    fs,
    path::PathBuf,
    sync::{MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::timeout;

/// The name of the file in the data directory that holds the verified lineage.
const FILE: &str = "voters";
/// The time that a coordinator gets to collect endorsements, for which it waits two seconds itself.
const ENDORSE_TIMEOUT: Duration = Duration::from_secs(3);

impl Coordinators {
    fn trust(&self) -> MutexGuard<'_, Trust> {
        self.trust.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn trust_file(&self) -> PathBuf {
        self.file.with_file_name(FILE)
    }

    /// Returns the voters if the word of one of them does not suffice.
    pub(crate) fn distrusted(&self) -> Option<Voters> {
        self.trust().distrusted().cloned()
    }

    /// Adopts a coordinator's lineage if it continues the saved one. A coordinator that sends none, or an older
    /// one, changes nothing.
    ///
    /// # Errors
    /// Returns the reason why the lineage is forged.
    pub(crate) fn follow(
        &self,
        cluster: &Hash,
        lineage: Option<v1::Lineage>,
    ) -> Result<(), String> {
        let mut trust = self.trust();
        if trust.voters().is_none()
            && let Some(saved) =
                fs::read(self.trust_file()).ok().and_then(|bytes| bounded::decode(&bytes).ok())
        {
            trust.follow(cluster, saved)?;
        }
        let has_changed = lineage.map_or(Ok(false), |lineage| trust.follow(cluster, lineage))?;
        if has_changed
            && trust.is_worth_keeping()
            && let Err(error) =
                write_atomically(&self.trust_file(), &trust.lineage().encode_to_vec(), 0o644)
        {
            tracing::warn!(%error, "failed to save the cluster's voters");
        }
        Ok(())
    }

    /// Returns the addresses that no single coordinator may make this worker forget: those that it knows and
    /// those of the genesis. The list is empty in a cluster that trusts its coordinators.
    pub(super) fn lasting_addresses(&self) -> Vec<String> {
        let trust = self.trust().clone();
        let Some(voters) = trust.distrusted() else { return Vec::new() };
        let founders =
            bounded::decode::<v1::Genesis>(&trust.lineage().genesis).unwrap_or_default().nodes;
        let founders =
            founders.into_iter().filter(|node| voters.keys.iter().any(|key| node.key == key));
        let known = self.preferred_first().into_iter().map(|of| of.address.clone());
        founders.map(|node| node.grpc).chain(known).collect()
    }

    /// Asks one coordinator after the other, and returns for each query the answer on which f + 1 voters
    /// agree, if there is one yet.
    pub(crate) async fn endorsed(
        &self,
        cluster: &Hash,
        queries: Vec<Kind>,
    ) -> Vec<Option<Vec<u8>>> {
        let mut answers = vec![None; queries.len()];
        let Ok(nonce) = random::<16>() else { return answers };
        let request = EndorseRequest::new(&nonce, queries);
        for coordinator in self.preferred_first() {
            let mut witness = WitnessClient::new(coordinator.channel.clone())
                .max_decoding_message_size(REPLY_BYTES_MAX);
            let Ok(Ok(reply)) = timeout(ENDORSE_TIMEOUT, witness.endorse(request.clone())).await
            else {
                continue;
            };
            let voters = self.trust().voters().cloned().unwrap_or_default();
            let mut valid = Endorsements::new(cluster, &voters, &request);
            valid.extend(reply.into_inner().endorsements);
            answers =
                (0..answers.len()).map(|query| valid.answer(query).map(<[u8]>::to_vec)).collect();
            if answers.iter().any(Option::is_some) {
                self.prefer(&coordinator);
                break;
            }
            self.refresh(cluster, &coordinator).await;
        }
        answers
    }

    /// Returns the decoded answer to one query, or `None` if the voters agree on none.
    pub(crate) async fn confirmed<M: bounded::Described>(
        &self,
        cluster: &Hash,
        query: Kind,
    ) -> Option<M> {
        let answer = self.endorsed(cluster, vec![query]).await.pop()??;
        bounded::decode(&answer).ok().filter(|_| !answer.is_empty())
    }

    /// Learns the changes of the voters and their addresses from one coordinator.
    pub(crate) async fn refresh(&self, cluster: &Hash, coordinator: &Coordinator) {
        let mut client = ClusterClient::new(coordinator.channel.clone());
        let Ok(Ok(status)) =
            timeout(self.timeout, client.get_status(v1::GetStatusRequest {})).await
        else {
            return;
        };
        let v1::GetStatusReply { lineage, nodes, .. } = status.into_inner();
        match self.follow(cluster, lineage) {
            Ok(()) => self.learn(&nodes.into_iter().map(|node| node.grpc).collect::<Vec<_>>()),
            Err(reason) => tracing::warn!(
                address = coordinator.address,
                reason,
                "a coordinator's list of voters is not proven"
            ),
        }
    }
}
