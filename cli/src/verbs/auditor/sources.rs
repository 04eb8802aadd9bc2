//! The coordinators that an auditor hears, each from where it stopped. None is believed, and none can hold up the others for long.

use crate::{
    client::{Client, acknowledgements::ask_one, message_bytes_max},
    error::Result,
    output,
};
use futures::future::join_all;
use matrixai_coordinator::{
    auditor::following::{Follower, Trouble},
    witness,
};
use matrixai_proto::v1::{self, SignedEntry, Testimony, witness_client::WitnessClient};
use prost::Message as _;
use std::time::Duration;
use tokio::{task::block_in_place, time::timeout};
use tonic::transport::Channel;

/// What is taken of one coordinator in a round, and how long it has for that.
const PAGE_ENTRIES: u64 = 4_096;
const PAGE_BYTES: usize = 16 << 20;
const PAGE_TIME: Duration = Duration::from_secs(10);
/// Addresses that are heard: a status may name any number.
const SOURCES_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Sources(Vec<Source>);

#[derive(Debug)]
struct Source {
    address: String,
    channel: Channel,
    next: u64,
    /// Its failure has been told, and it has not answered since.
    silent: bool,
}

/// Entries in order, and whether the coordinator has more; or why it stopped.
type Page = (Vec<SignedEntry>, std::result::Result<bool, String>);

/// What came of asking each once.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// Keys whose signed entries all held.
    pub(super) heard: usize,
    pub(super) caught_up: bool,
    /// A contradiction if there is one; else the first thing that the replay did not bear out.
    pub(super) trouble: Option<Trouble>,
}

impl Sources {
    /// Those that were named, and those that they know.
    pub(super) async fn of(client: &Client) -> Result<Self> {
        let (mut sources, known) = (Self(Vec::new()), client.status().await?.nodes);
        client
            .addresses()
            .iter()
            .chain(known.iter().map(|node| &node.grpc))
            .for_each(|address| sources.add(client, address));
        Ok(sources)
    }

    /// Adds the voters that the replay knows, and forgets the addresses of those who have left.
    pub(super) fn learn(&mut self, client: &Client, follower: &Follower) {
        let state = follower.auditor().state();
        let has_left = |address: &String| {
            state.nodes().any(|node| node.grpc == *address) && state.voters().all(|node| node.grpc != *address)
        };
        self.0.retain(|source| !(source.silent && has_left(&source.address)));
        state.voters().for_each(|node| self.add(client, &node.grpc));
    }

    fn add(&mut self, client: &Client, address: &str) {
        if self.0.len() < SOURCES_MAX
            && self.0.iter().all(|source| source.address != address)
            && let Ok(channel) = client.channel(address)
        {
            self.0.push(Source { address: address.to_owned(), channel, next: 0, silent: false });
        }
    }

    pub(super) async fn round(&mut self, follower: &mut Follower) -> Round {
        // Each is asked for its last entry again: a coordinator that was rolled back has another one there.
        let from = |source: &Source| source.next.saturating_sub(1).max(follower.oldest());
        let pages = join_all(self.0.iter().map(|source| page(&source.channel, from(source), PAGE_ENTRIES))).await;
        let (mut round, mut keys) = (Round { caught_up: true, ..Round::default() }, Vec::new());
        // Anybody can sign with a new key. But while the replay is behind, the only ones left may be those who joined later.
        let signer =
            |entries: &[SignedEntry]| entries.first().and_then(|signed| Some(signed.statement.as_ref()?.key.clone()));
        let known = |(entries, _): &Page| signer(entries).is_some_and(|key| follower.knows(&key));
        let any_known = pages.iter().any(known);
        // The entries of those who are known make the others known.
        let mut told: Vec<_> = self.0.iter_mut().zip(pages).collect();
        told.sort_by_key(|(_, page)| !known(page));
        for (source, (entries, more)) in told {
            let (before, key) = (source.next, signer(&entries));
            let heard = match key.as_ref().filter(|key| any_known && !follower.knows(key)) {
                Some(_) if !round.caught_up => continue,
                Some(_) => Err(Trouble::Unusable("its key is no coordinator's so far".to_owned())),
                None => block_in_place(|| source.tell(follower, entries)),
            };
            round.caught_up &= source.next <= before || more == Ok(false);
            match (heard, more) {
                (Err(Trouble::Unusable(_)), _) if round.trouble.is_some() => {}
                (Err(Trouble::Unusable(why)), _) | (Ok(()), Err(why)) => source.failed(&why),
                (Err(found @ Trouble::Contradiction(_)), _) => return Round { trouble: Some(found), ..round },
                (Err(other), _) => drop(round.trouble.get_or_insert(other)),
                (Ok(()), Ok(_)) => {
                    source.silent = false;
                    keys.extend(key.filter(|key| follower.knows(key) && !keys.contains(key)));
                }
            }
        }
        Round { heard: keys.len(), ..round }
    }

    /// What each signs of one entry.
    pub(super) async fn statements(&self, index: u64, follower: &Follower) -> Vec<Testimony> {
        let pages = join_all(self.answering().map(|channel| page(channel, index, 1))).await;
        let of_it = |signed: &SignedEntry| {
            signed.statement.as_ref().is_some_and(|of| of.index == index && follower.knows(&of.key))
        };
        pages.into_iter().flat_map(|(entries, _)| entries).filter(of_it).map(witness::signed_entry).collect()
    }

    /// Adds to each statement what its signer says of the entry's first envelope, which tells a doubled entry from a dropped one.
    pub(super) async fn with_decisions(&self, mut both: [Testimony; 2], follower: &Follower) -> [Testimony; 2] {
        for Testimony { said, entry } in &mut both {
            let statement = said.as_ref().and_then(|said| said.statement.clone());
            let first =
                entry.as_deref().and_then(|entry| v1::LogEntry::decode(entry).ok()?.envelopes.into_iter().next());
            let first = first.and_then(|bytes| v1::Envelope::decode(bytes.as_slice()).ok());
            let Some((index, envelope)) = statement.as_ref().map(|of| of.index).zip(first) else { continue };
            let request = v1::AcknowledgeRequest { index, key: envelope.key, command_id: envelope.command_id };
            let found = self.acknowledgements(request, follower).await.into_iter().find(|of| of.statement == statement);
            *said = found.or(said.take());
        }
        both
    }

    /// Two acknowledgements of one envelope as done, the second by this entry.
    pub(super) async fn done_again(&self, index: u64, follower: &Follower) -> Option<[Testimony; 2]> {
        for before in follower.done_before(index) {
            let v1::Decision { key, command_id, .. } = before.decision.clone()?;
            for again in self.acknowledgements(v1::AcknowledgeRequest { index, key, command_id }, follower).await {
                let both = [before.clone(), again].map(|said| Testimony { said: Some(said), entry: None });
                if let Ok(Some(_)) = witness::contradiction(follower.auditor().state().cluster_id(), &both[0], &both[1])
                {
                    return Some(both);
                }
            }
        }
        None
    }

    /// The longest chain that holds: the replay may have ended before the signers joined.
    pub(super) async fn handovers(&self, follower: &Follower) -> Vec<v1::Handover> {
        let state = follower.auditor().state();
        let ask = async |channel: &Channel| {
            let listed =
                timeout(PAGE_TIME, WitnessClient::new(channel.clone()).list_handovers(v1::ListHandoversRequest {}))
                    .await;
            Some(listed.ok()?.ok()?.into_inner().handovers)
        };
        let told = join_all(self.answering().map(ask)).await.into_iter().flatten();
        let holding = told.filter(|chain| witness::coordinators(&state.founding().bytes, chain).is_ok());
        holding.chain([state.handovers()]).max_by_key(Vec::len).unwrap_or_default()
    }

    async fn acknowledgements(&self, request: v1::AcknowledgeRequest, follower: &Follower) -> Vec<v1::Acknowledgement> {
        let said =
            join_all(self.answering().map(|channel| ask_one(channel, request.clone()))).await.into_iter().flatten();
        said.filter(|said| witness::check_acknowledgement(follower.auditor().state().cluster_id(), said).is_ok())
            .collect()
    }

    fn answering(&self) -> impl Iterator<Item = &Channel> {
        self.0.iter().filter(|source| !source.silent).map(|source| &source.channel)
    }
}

impl Source {
    fn tell(&mut self, follower: &mut Follower, entries: Vec<SignedEntry>) -> std::result::Result<(), Trouble> {
        let mut signer = None;
        for signed in entries {
            let v1::EntryStatement { index, key, .. } = signed.statement.clone().unwrap_or_default();
            if *signer.get_or_insert_with(|| key.clone()) != key {
                return Err(Trouble::Unusable("it signs with several keys".to_owned()));
            }
            if index >= follower.oldest() {
                follower.hear(signed)?;
                self.next = self.next.max(index + 1);
            }
        }
        Ok(())
    }

    fn failed(&mut self, why: &str) {
        if !std::mem::replace(&mut self.silent, true) {
            output::note(&format!("{} is not heard, and is asked on: {why}", self.address));
        }
    }
}

async fn page(channel: &Channel, from_index: u64, count: u64) -> Page {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    let read = async {
        let mut witness = WitnessClient::new(channel.clone()).max_decoding_message_size(message_bytes_max());
        let request = v1::ExportLogRequest { from_index, to_index: from_index.saturating_add(count - 1) };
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
