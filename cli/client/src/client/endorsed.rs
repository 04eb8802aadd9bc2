//! Reads and submissions that need the signatures of several coordinators, in a cluster that tolerates a
//! dishonest one. In other clusters they are plain calls.

use super::{
    Client, RETRY_PAUSE, RETRY_TIMEOUT,
    rpc::{is_transient, may_have_executed, refused, unknown_outcome_error, unreachable_error},
};
use crate::{Error, Result, ask};
use matrixai_proto::{
    bounded::{self, Described},
    endorsement::{Endorsements, REPLY_BYTES_MAX},
    envelope, forwarding,
    v1::{
        self, EndorseRequest, cluster_client::ClusterClient, ledger_client::LedgerClient,
        query::Kind, witness_client::WitnessClient,
    },
};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};
use tonic::{Code, Response, Status, transport::Channel};

/// The time that one coordinator gets for a submission. Sending the envelope to the next one as well is
/// harmless, and a censor can delay a command no longer than this.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The answer on which enough voters agree, and their endorsements.
#[derive(Debug)]
pub(crate) struct Endorsed {
    pub(crate) answer: Vec<u8>,
    pub(crate) endorsements: Vec<v1::Endorsement>,
    /// The proof of who the voters are.
    pub(crate) lineage: v1::Lineage,
}

impl Client {
    /// Returns the number of dishonest coordinators that the cluster has proven to tolerate.
    pub fn tolerates(&self) -> u32 {
        self.trust.current().voters().map_or(0, |voters| voters.tolerates)
    }

    /// Returns whether the coordinators have proven who the voters are. Those of earlier releases do not.
    pub(crate) fn knows_voters(&self) -> bool {
        self.trust.current().voters().is_some()
    }

    /// Returns whether reads need endorsements. A weaker consistency asks for one coordinator's own view.
    fn confirms_reads(&self) -> bool {
        self.tolerates() > 0 && self.consistency == "linearizable"
    }

    /// Fetches an account by its id or its key.
    ///
    /// # Errors
    /// Fails with the name `not_found` if there is no such account, or if the cluster is unreachable.
    pub async fn account(&self, account: &[u8]) -> Result<v1::Account> {
        if !self.confirms_reads() {
            let request = v1::GetAccountRequest { account: account.to_vec() };
            return ask!(self, accounts_client::AccountsClient.get_account, request);
        }
        let found = self.confirmed(Kind::Account(account.to_vec())).await?;
        found.ok_or_else(|| {
            refused(&Status::not_found(format!("there is no account {}", hex::encode(account))))
        })
    }

    /// Fetches an owner's offers, or those of all owners if `owner` is empty. Closed offers need `all`,
    /// which returns only the newest 10,000.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn offers_of(&self, owner: Vec<u8>, all: bool) -> Result<Vec<v1::Offer>> {
        let (mut offers, mut cursor) = (Vec::new(), Vec::new());
        loop {
            let page = self.offers_page(owner.clone(), all, cursor).await?;
            offers.extend(page.offers);
            if all || page.next_cursor.is_empty() {
                return Ok(offers);
            }
            cursor = page.next_cursor;
        }
    }

    /// Fetches offers like [`Self::offers_of`], starting at the cursor of an earlier reply. The voters
    /// endorse only the first page, so later pages rest on the word of one coordinator.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn offers_page(
        &self,
        owner: Vec<u8>,
        all: bool,
        cursor: Vec<u8>,
    ) -> Result<v1::ListOffersReply> {
        /// The number of offers on a full page.
        const PAGE: usize = 10_000;
        let request = v1::ListOffersRequest { all, owner: owner.clone(), cursor, limit: 0 };
        if !self.confirms_reads() || !request.cursor.is_empty() {
            return ask!(self, market_client::MarketClient.list_offers, request);
        }
        let mut reply: v1::ListOffersReply =
            self.confirmed(Kind::Offers(v1::OffersQuery { all, owner })).await?.unwrap_or_default();
        if reply.offers.len() >= PAGE {
            // An endorsed answer has no cursor.
            reply.next_cursor =
                ask!(self, market_client::MarketClient.list_offers, request)?.next_cursor;
        }
        Ok(reply)
    }

    /// Checks that the machine which runs a task has sent this answer to a claim, so that no coordinator can
    /// put its own endpoint in between. `endpoint` is the caller's key in that claim.
    ///
    /// # Errors
    /// Fails with the name `unproven` otherwise, and the next request then goes to another coordinator.
    pub async fn check_stream_answer(
        &self,
        claim: v1::Envelope,
        endpoint: &[u8],
        answer: &v1::StreamAnswer,
    ) -> Result<()> {
        if self.tolerates() == 0 {
            return Ok(());
        }
        let suspect = self.order.positions().into_iter().next();
        let grant: Option<v1::StreamGrant> = self.confirmed(Kind::Stream(claim)).await?;
        if grant.is_some_and(|grant| answer.is_from(&grant.machine_key, &self.cluster_id, endpoint))
        {
            return Ok(());
        }
        suspect.into_iter().for_each(|position| self.order.failed(position));
        let reason =
            "the task's machine has not signed the endpoint that the coordinator has named";
        Err(Error::refused(reason)
            .with_hint(": try again, and check that its worker is up to date")
            .named("unproven"))
    }

    /// Returns the answer on which f + 1 voters agree, or `None` if they agree that there is none.
    async fn confirmed<M: Described>(&self, query: Kind) -> Result<Option<M>> {
        let request = fresh(query)?;
        let answer = self.read(|channel| self.endorse(channel, &request)).await?.answer;
        let decoded = (!answer.is_empty()).then(|| bounded::decode(&answer)).transpose();
        decoded.map_err(|error| {
            Error::refused(format!("the coordinators' answer is malformed: {error}"))
        })
    }

    /// Checks a coordinator's ledger time. An envelope that was signed for a false time would be refused now,
    /// and could be executed after the user has repeated its command.
    pub(super) async fn check_time(&self, channel: Channel, now_ms: u64) -> Result<(), Status> {
        if self.tolerates() == 0 {
            return Ok(());
        }
        let request =
            fresh(Kind::TimeMs(now_ms)).map_err(|error| Status::internal(error.to_string()))?;
        match self.endorse(channel, &request).await?.get_ref().answer.is_empty() {
            true => {
                Err(Status::unavailable("the other coordinators do not confirm this one's time"))
            }
            false => Ok(()),
        }
    }

    /// Asks one coordinator for enough endorsements of a request with one query. Every failure is transient,
    /// because that coordinator may be lying.
    pub(crate) async fn endorse(
        &self,
        channel: Channel,
        request: &EndorseRequest,
    ) -> Result<Response<Endorsed>, Status> {
        let mut witness = WitnessClient::new(self.member_channel(&channel))
            .max_decoding_message_size(REPLY_BYTES_MAX);
        let transient = |status: Status| {
            if is_transient(&status) { status } else { Status::unavailable(status.message()) }
        };
        let received =
            witness.endorse(request.clone()).await.map_err(transient)?.into_inner().endorsements;
        if let Some(endorsed) = self.count(request, received.clone()) {
            return Ok(Response::new(endorsed));
        }
        // The voters may have changed since the client connected.
        let status = ClusterClient::new(channel)
            .get_status(v1::GetStatusRequest {})
            .await
            .map_err(transient)?;
        let followed = self.trust.follow(&self.cluster_id, status.into_inner().lineage);
        followed.map_err(|error| Status::unavailable(error.to_string()))?;
        let endorsed = self.count(request, received).map(Response::new);
        endorsed
            .ok_or_else(|| Status::unavailable("too few coordinators have signed the same answer"))
    }

    fn count(&self, request: &EndorseRequest, received: Vec<v1::Endorsement>) -> Option<Endorsed> {
        let trust = self.trust.current().clone();
        let mut valid = Endorsements::new(&self.cluster_id, trust.voters()?, request);
        valid.extend(received);
        let answer = valid.answer(0)?.to_vec();
        Some(Endorsed { answer, endorsements: valid.into_vec(), lineage: trust.lineage().clone() })
    }

    /// Submits an envelope to one coordinator after the other, until f + 1 voters have signed its outcome.
    ///
    /// A refusal before the log has no signatures. It counts once f + 1 addresses have given one, or all that
    /// the client has, unless an earlier attempt has had no answer and may still be executed.
    pub(super) async fn submit_confirmed(
        &self,
        envelope: &v1::Envelope,
    ) -> Result<v1::SubmitReply> {
        let (started, needed) =
            (Instant::now(), self.addresses.len().min(self.tolerates() as usize + 1));
        let (key, command_id) = (envelope.key.clone(), envelope.command_id.clone());
        let query = Kind::Outcome(v1::OutcomeQuery {
            key,
            command_id,
            payload_sha256: matrixai_protocol::sha256(&[&envelope.payload]).to_vec(),
        });
        let (mut refusers, mut last, mut is_sent) = (BTreeSet::new(), String::new(), false);
        let mut is_unanswered = false;
        for position in self
            .order
            .positions()
            .into_iter()
            .cycle()
            .take_while(|_| started.elapsed() < RETRY_TIMEOUT)
        {
            let mut ledger = LedgerClient::new(self.channels[position].clone());
            let claimed = timeout(
                SUBMIT_TIMEOUT,
                ledger.submit(forwarding::submit_request(envelope.clone())),
            )
            .await;
            let claimed = claimed.unwrap_or_else(|_| {
                Err(Status::deadline_exceeded("the coordinator did not answer in time"))
            });
            let claimed = match claimed {
                Err(status)
                    if is_transient(&status) || status.code() == Code::FailedPrecondition =>
                {
                    is_unanswered |= may_have_executed(&status);
                    // A dishonest coordinator can keep an envelope that it claims to have rejected.
                    is_sent |= is_unanswered || std::error::Error::source(&status).is_none();
                    last = status.message().to_owned();
                    self.order.failed(position);
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                claimed => claimed.map(Response::into_inner),
            };
            let recorded = self.confirmed::<v1::SubmitReply>(query.clone()).await;
            if let Some(reply) =
                recorded.map_err(|error| unknown_outcome_error(envelope, error.message()))?
            {
                return Ok(reply.explained_by(&claimed.unwrap_or_default()));
            }
            let is_refusal = |reply: &v1::SubmitReply| {
                !reply.outcomes.is_empty() && reply.outcomes.iter().all(|of| of.code != 0)
            };
            if let Some(reply) = claimed.as_ref().ok().filter(|reply| !is_refusal(reply)) {
                let is_recovered = self.confirms_recovery(envelope).await;
                if is_recovered.map_err(|error| unknown_outcome_error(envelope, error.message()))? {
                    let done = v1::Outcome { name: "done".to_owned(), ..Default::default() };
                    return Ok(v1::SubmitReply { index: reply.index, outcomes: vec![done] });
                }
                (is_sent, last) =
                    (true, "the other coordinators do not confirm the outcome".to_owned());
                self.order.failed(position);
                sleep(RETRY_PAUSE).await;
            } else if refusers.insert(position) && refusers.len() >= needed {
                if !is_unanswered {
                    return claimed.map_err(|status| refused(&status));
                }
                let reason = match claimed {
                    Ok(reply) => reply.outcomes[0].name.clone(),
                    Err(status) => status.message().to_owned(),
                };
                let last =
                    format!("one attempt had no answer, and later ones were refused: {reason}");
                return Err(unknown_outcome_error(envelope, &last));
            }
        }
        Err(if is_sent || !refusers.is_empty() {
            unknown_outcome_error(envelope, &last)
        } else {
            unreachable_error(&last)
        })
    }

    /// Returns whether an envelope is an account recovery whose effect f + 1 voters confirm. The ledger keeps no
    /// outcomes for a recovery key that has no account, but the account's keys show the result.
    async fn confirms_recovery(&self, envelope: &v1::Envelope) -> Result<bool> {
        let batch: v1::Batch = bounded::decode(&envelope.payload).unwrap_or_default();
        let [v1::Command { kind: Some(v1::command::Kind::RecoverAccount(recovery)) }] =
            &batch.commands[..]
        else {
            return Ok(false);
        };
        let recovery_key =
            if recovery.recovery_key.is_empty() { &envelope.key } else { &recovery.recovery_key };
        let account: Option<v1::Account> =
            self.confirmed(Kind::Account(recovery.account.clone())).await?;
        Ok(account.is_some_and(|of| of.key == recovery.new_key && of.recovery_key == *recovery_key))
    }
}

/// Returns a request to which no earlier endorsement fits.
fn fresh(query: Kind) -> Result<EndorseRequest> {
    let nonce: [u8; 16] =
        envelope::random().map_err(|error| Error::local("generate a nonce", error))?;
    Ok(EndorseRequest::new(&nonce, [query]))
}
