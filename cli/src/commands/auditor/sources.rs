//! The coordinators that an auditor polls, each from its own log position. None is trusted, and
//! none can delay the others for long.

use crate::output;
use futures::future::join_all;
use matrixai_client::{
    Client, Result, acknowledgements::request_acknowledgement, rpc::MESSAGE_BYTES_MAX,
};
use matrixai_coordinator::{
    auditor::following::{FollowError, LogFollower},
    witness,
};
use matrixai_proto::membership::MemberChannel;
use matrixai_proto::v1::{self, SignedEntry, Testimony, witness_client::WitnessClient};
use prost::Message as _;
use std::time::Duration;
use tokio::{task::block_in_place, time::timeout};

/// The limits on the entries, bytes and time for one coordinator in one poll.
const PAGE_ENTRIES: u64 = 4_096;
const PAGE_BYTES: usize = 16 << 20;
const PAGE_TIME: Duration = Duration::from_secs(10);
/// The maximum number of addresses to poll, because an untrusted status reply may list any number.
const SOURCES_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Sources(Vec<Source>);

#[derive(Debug)]
struct Source {
    address: String,
    channel: MemberChannel,
    next: u64,
    /// Whether the source's failure has been reported and it has not answered since.
    failing: bool,
}

/// A batch of consecutive log entries, with either a flag that the coordinator has more or the
/// error that ended the fetch.
type Page = (Vec<SignedEntry>, std::result::Result<bool, String>);

/// The result of polling every coordinator once for new log entries.
#[derive(Debug, Default)]
pub(super) struct PollResult {
    /// The number of coordinator keys whose signed entries all passed the checks.
    pub(super) responders: usize,
    pub(super) caught_up: bool,
    /// A contradiction if one was found, and otherwise the first mismatch with the replay.
    pub(super) finding: Option<FollowError>,
}

impl Sources {
    /// Creates sources for the configured addresses and for the members that those coordinators
    /// report.
    pub(super) async fn of(client: &Client) -> Result<Self> {
        let (mut sources, known) = (Self(Vec::new()), client.status().await?.nodes);
        client
            .addresses()
            .iter()
            .chain(known.iter().map(|node| &node.grpc))
            .for_each(|address| sources.add(client, address));
        Ok(sources)
    }

    /// Adds the voters known to the replay, and drops failing sources that have left the cluster.
    pub(super) fn update_members(&mut self, client: &Client, follower: &LogFollower) {
        let state = follower.auditor().state();
        let has_left = |address: &String| {
            state.nodes().any(|node| node.grpc == *address)
                && state.voters().all(|node| node.grpc != *address)
        };
        self.0.retain(|source| !(source.failing && has_left(&source.address)));
        state.voters().for_each(|node| self.add(client, &node.grpc));
    }

    fn add(&mut self, client: &Client, address: &str) {
        if self.0.len() < SOURCES_MAX
            && self.0.iter().all(|source| source.address != address)
            && let Ok(channel) = client.channel(address)
        {
            let channel = client.member_channel(&channel);
            self.0.push(Source { address: address.to_owned(), channel, next: 0, failing: false });
        }
    }

    pub(super) async fn poll(&mut self, follower: &mut LogFollower) -> PollResult {
        // Each source's last entry is requested again, because a coordinator that was rolled back
        // has a different entry there.
        let from = |source: &Source| source.next.saturating_sub(1).max(follower.oldest());
        let pages =
            join_all(self.0.iter().map(|source| page(&source.channel, from(source), PAGE_ENTRIES)))
                .await;
        let (mut round, mut keys) =
            (PollResult { caught_up: true, ..PollResult::default() }, Vec::new());
        // Anyone can sign with a new key, so unknown keys are distrusted. But while the replay is
        // behind, the only coordinators left may be ones that joined later.
        let signer = |entries: &[SignedEntry]| {
            entries.first().and_then(|signed| Some(signed.statement.as_ref()?.key.clone()))
        };
        let known = |(entries, _): &Page| {
            signer(entries).is_some_and(|key| follower.is_coordinator_key(&key))
        };
        let any_known = pages.iter().any(known);
        // Process known coordinators first, because their log entries introduce the other
        // coordinators.
        let mut replies: Vec<_> = self.0.iter_mut().zip(pages).collect();
        replies.sort_by_key(|(_, page)| !known(page));
        for (source, (entries, more)) in replies {
            let (before, key) = (source.next, signer(&entries));
            let heard =
                match key.as_ref().filter(|key| any_known && !follower.is_coordinator_key(key)) {
                    Some(_) if !round.caught_up => continue,
                    Some(_) => Err(FollowError::Unusable(
                        "its key does not belong to any known coordinator".to_owned(),
                    )),
                    None => block_in_place(|| source.feed(follower, entries)),
                };
            round.caught_up &= source.next <= before || more == Ok(false);
            match (heard, more) {
                (Err(FollowError::Unusable(_)), _) if round.finding.is_some() => {}
                (Err(FollowError::Unusable(reason)), _) | (Ok(()), Err(reason)) => {
                    source.failed(&reason)
                }
                (Err(found @ FollowError::Contradiction(_)), _) => {
                    return PollResult { finding: Some(found), ..round };
                }
                (Err(other), _) => drop(round.finding.get_or_insert(other)),
                (Ok(()), Ok(_)) => {
                    source.failing = false;
                    keys.extend(
                        key.filter(|key| follower.is_coordinator_key(key) && !keys.contains(key)),
                    );
                }
            }
        }
        PollResult { responders: keys.len(), ..round }
    }

    /// Fetches each coordinator's signed statement about one log entry.
    pub(super) async fn statements(&self, index: u64, follower: &LogFollower) -> Vec<Testimony> {
        let pages = join_all(self.answering().map(|channel| page(channel, index, 1))).await;
        let of_it = |signed: &SignedEntry| {
            signed
                .statement
                .as_ref()
                .is_some_and(|of| of.index == index && follower.is_coordinator_key(&of.key))
        };
        pages
            .into_iter()
            .flat_map(|(entries, _)| entries)
            .filter(of_it)
            .map(witness::signed_entry)
            .collect()
    }

    /// Adds to each statement its signer's acknowledgement of the entry's first envelope, which
    /// distinguishes a duplicated entry from a dropped one.
    pub(super) async fn with_decisions(
        &self,
        mut both: [Testimony; 2],
        follower: &LogFollower,
    ) -> [Testimony; 2] {
        for Testimony { said: acknowledgement, entry } in &mut both {
            let statement = acknowledgement
                .as_ref()
                .and_then(|acknowledgement| acknowledgement.statement.clone());
            let first = entry
                .as_deref()
                .and_then(|entry| v1::LogEntry::decode(entry).ok()?.envelopes.into_iter().next());
            let first = first.and_then(|bytes| v1::Envelope::decode(bytes.as_slice()).ok());
            let Some((index, envelope)) = statement.as_ref().map(|of| of.index).zip(first) else {
                continue;
            };
            let request = v1::AcknowledgeRequest {
                index,
                key: envelope.key,
                command_id: envelope.command_id,
            };
            let found = self
                .acknowledgements(request, follower)
                .await
                .into_iter()
                .find(|of| of.statement == statement);
            *acknowledgement = found.or(acknowledgement.take());
        }
        both
    }

    /// Finds two acknowledgements that one envelope was executed, the second at `index`.
    pub(super) async fn find_double_execution(
        &self,
        index: u64,
        follower: &LogFollower,
    ) -> Option<[Testimony; 2]> {
        for before in follower.original_acknowledgements(index) {
            let v1::Decision { key, command_id, .. } = before.decision.clone()?;
            for again in self
                .acknowledgements(v1::AcknowledgeRequest { index, key, command_id }, follower)
                .await
            {
                let both = [before.clone(), again]
                    .map(|acknowledgement| Testimony { said: Some(acknowledgement), entry: None });
                if let Ok(Some(_)) = witness::contradiction(
                    follower.auditor().state().cluster_id(),
                    &both[0],
                    &both[1],
                ) {
                    return Some(both);
                }
            }
        }
        None
    }

    /// Returns the longest valid handover chain, because the replay may have stopped before the
    /// signers joined.
    pub(super) async fn handovers(&self, follower: &LogFollower) -> Vec<v1::Handover> {
        let state = follower.auditor().state();
        let ask = async |channel: &MemberChannel| {
            let listed = timeout(
                PAGE_TIME,
                WitnessClient::new(channel.clone()).list_handovers(v1::ListHandoversRequest {}),
            )
            .await;
            Some(listed.ok()?.ok()?.into_inner().handovers)
        };
        let replies = join_all(self.answering().map(ask)).await.into_iter().flatten();
        let valid = replies
            .filter(|chain| witness::coordinators(&state.genesis_config().bytes, chain).is_ok());
        valid.chain([state.handovers()]).max_by_key(Vec::len).unwrap_or_default()
    }

    async fn acknowledgements(
        &self,
        request: v1::AcknowledgeRequest,
        follower: &LogFollower,
    ) -> Vec<v1::Acknowledgement> {
        let acknowledgement = join_all(
            self.answering().map(|channel| request_acknowledgement(channel, request.clone())),
        )
        .await
        .into_iter()
        .flatten();
        acknowledgement
            .filter(|acknowledgement| {
                witness::check_acknowledgement(
                    follower.auditor().state().cluster_id(),
                    acknowledgement,
                )
                .is_ok()
            })
            .collect()
    }

    fn answering(&self) -> impl Iterator<Item = &MemberChannel> {
        self.0.iter().filter(|source| !source.failing).map(|source| &source.channel)
    }
}

impl Source {
    fn feed(
        &mut self,
        follower: &mut LogFollower,
        entries: Vec<SignedEntry>,
    ) -> std::result::Result<(), FollowError> {
        let mut signer = None;
        for signed in entries {
            let v1::EntryStatement { index, key, .. } =
                signed.statement.clone().unwrap_or_default();
            if *signer.get_or_insert_with(|| key.clone()) != key {
                return Err(FollowError::Unusable("it signs with several keys".to_owned()));
            }
            if index >= follower.oldest() {
                follower.check_entry(signed)?;
                self.next = self.next.max(index + 1);
            }
        }
        Ok(())
    }

    fn failed(&mut self, reason: &str) {
        if !std::mem::replace(&mut self.failing, true) {
            output::note(&format!(
                "cannot read the log from {}, and will keep retrying: {reason}",
                self.address
            ));
        }
    }
}

async fn page(channel: &MemberChannel, from_index: u64, count: u64) -> Page {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    let read = async {
        let mut witness =
            WitnessClient::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let request =
            v1::ExportLogRequest { from_index, to_index: from_index.saturating_add(count - 1) };
        let mut stream = witness.export_signed_log(request).await?.into_inner();
        while let Some(signed) = stream.message().await? {
            bytes += signed.encoded_len();
            entries.push(signed);
            if bytes >= PAGE_BYTES || entries.len() as u64 >= count {
                return Ok(true);
            }
        }
        Ok::<_, tonic::Status>(false)
    };
    let more = match timeout(PAGE_TIME, read).await {
        Ok(more) => more.map_err(|status| status.message().to_owned()),
        Err(_) => Err(format!("it has not sent its entries in {} s", PAGE_TIME.as_secs())),
    };
    (entries, more)
}
