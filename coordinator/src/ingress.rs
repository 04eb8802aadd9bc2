//! Ingress validation: the checks applied to a signed envelope before anything else handles it.
//! Signatures are verified here and by auditors, never by the state machine, so every envelope must
//! pass [`check_form`], signature verification and [`check_contents`] before it reaches the log.
//! See `submitting.rs`.

use crate::{
    admission::NotAdmitted,
    core::PeerRefusal,
    directory::Directory,
    records::named_jobs::{absent_from_market, named_jobs, returning_machine},
    state_machine::{Owner, owner},
};
use matrixai_proto::{
    bounded, decode_strict,
    envelope::{
        self, COMMANDS, EXPIRY_AHEAD_MS_MAX, PAYLOAD_BYTES_MAX, PEER, SESSION, SignatureError,
    },
    v1::{self, Batch, Command, Envelope, PeerClaim, SessionClaim, SubmitReply, command::Kind},
};
use matrixai_protocol::access::{DELEGATED_KEY_DOMAIN, KEYS_PER_MEMBER_MAX};
use matrixai_protocol::ids::{ACCOUNT_KEY_DOMAIN, ENROL_DOMAIN, has_consented};
use matrixai_state::{
    Outcome, Refusal, State, decode,
    ids::{AccountId, Hash, JobId, Key, MachineId},
    outcome::Detail,
    unknown_signers::RequestBound,
};
use matrixai_transport::Caller;
use std::collections::BTreeSet;
use tonic::{Code, Status};

/// The metadata key that carries the name of a refusal when the reply has no outcomes.
pub(crate) const REFUSAL: &str = "matrixai-refusal";

/// The name of the refusal sent to a coordinator that the refusing node does not know.
const UNKNOWN_NODE: &str = "stranger";
/// The name of the refusal sent to a coordinator that was restored from a different snapshot than
/// the refusing node.
const OTHER_ERA: &str = "other_era";
/// The name of the refusal sent to a coordinator whose node key is already in use by another
/// process.
const DUPLICATE_NODE: &str = "twin";
const HIGHEST_KNOWN_NODE: &str = "matrixai-knows-nodes-to";

/// The token bucket refill, in milliseconds of ledger time, that ingress validation credits in
/// advance. A view may lag by one entry, and entries may be a beacon round apart. The state machine
/// enforces the exact limit.
const RATE_AHEAD_MS: u64 = 2_000;
/// The limits on the number of assignment keys that a worker may report holding, and on the length
/// of each.
const HOLDING_MAX: usize = 1_024;
const HOLDING_KEY_BYTES_MAX: usize = 256;

/// The limits on commands and bytes in an envelope from a key without an account. They suffice to
/// open an account, draw from the faucet and enrol a machine.
const NEW_KEY_COMMANDS_MAX: usize = 4;
const NEW_KEY_BYTES_MAX: usize = 1 << 10;

/// Whether the key that signed an envelope is known in a read-only copy (view) of the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SignerStatus {
    /// The signer is, or once was, an account, a machine or a node.
    Known(Contents),
    /// The signing key is not known in this copy of the state.
    Unknown,
}

/// The facts about a valid envelope that its admission to the log depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    pub(crate) commands: usize,
    /// The jobs whose rows the commands read.
    pub(crate) jobs: BTreeSet<JobId>,
    /// The offer or agreement of the only command if it may have retired, and the refusal if it has.
    pub(crate) ended: Option<([u8; 20], Refusal)>,
    /// The signing machine, if it returns from retirement and its envelope is still in a record.
    pub(crate) returning: Option<MachineId>,
}

/// The reason that the coordinator answers a signed envelope itself instead of proposing it to the
/// Raft log.
#[derive(Debug)]
pub(crate) enum Rejection {
    /// The state machine would refuse the envelope, so it is refused without taking space in the
    /// log.
    Refused(Refusal),
    /// The envelope was already applied, with this reply.
    Duplicate(SubmitReply),
    /// The signature is invalid, so there is no authenticated signer to give an outcome to.
    Unauthenticated(Status),
    /// Too many envelopes are queued ahead of this one.
    Busy(Status),
}

impl Rejection {
    /// Returns the name of the rejection, for metrics.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Refused(refusal) => refusal.name(),
            Self::Duplicate(_) => "repeated",
            Self::Unauthenticated(..) => "unsigned",
            Self::Busy(..) => "busy",
        }
    }

    /// Converts the rejection into the reply for the submitter.
    pub(crate) fn into_reply(self) -> Result<SubmitReply, Status> {
        match self {
            Self::Refused(refusal) => Ok(SubmitReply {
                index: 0,
                outcomes: vec![wire_outcome(&Outcome::Refused(refusal))],
            }),
            Self::Duplicate(reply) => Ok(reply),
            Self::Unauthenticated(status) | Self::Busy(status) => Err(status),
        }
    }
}

/// Converts a command's outcome to its protobuf form.
pub fn wire_outcome(outcome: &Outcome) -> v1::Outcome {
    let (code, name, detail, id) = outcome.to_parts();
    v1::Outcome { code, name: name.to_owned(), detail, id: id.map(Vec::from).unwrap_or_default() }
}

/// Checks an envelope's method and size, before its signature is verified.
pub(crate) fn check_form(envelope: &Envelope) -> Result<(), Rejection> {
    if envelope.method != COMMANDS {
        return Err(malformed(&"the method must be \"commands\""));
    }
    if envelope.payload.len() > PAYLOAD_BYTES_MAX {
        return Err(malformed(&format_args!("the payload exceeds {PAYLOAD_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// Validates an envelope after signature verification: its cluster, expiry, duplication, encoding,
/// proofs of key possession and the signer's rate limit. Signed envelopes are public, so replaying
/// them must not fill the log. If the view does not know the signer, this only reports that fact.
pub(crate) fn check_contents(
    envelope: &Envelope,
    signed: Result<(), SignatureError>,
    state: &State,
) -> Result<SignerStatus, Rejection> {
    signed.map_err(|error| Rejection::Unauthenticated(bad_signature(error)))?;
    if envelope.cluster_id != *state.cluster_id() {
        return Err(Rejection::Refused(Refusal::WrongCluster));
    }
    // Ledger time never goes backwards, so an envelope that has expired in a stale view has expired
    // for good.
    if envelope.expires_ms < state.now_ms() {
        return Err(Rejection::Refused(Refusal::Expired));
    }
    if let Some((index, outcomes)) =
        state.recorded_outcomes(&envelope.key, &envelope.command_id, &envelope.payload)
    {
        return Err(Rejection::Duplicate(SubmitReply {
            index,
            outcomes: outcomes.iter().map(wire_outcome).collect(),
        }));
    }
    if Key::try_from(envelope.key.as_slice()).is_ok_and(|key| !state.knows_key(&key)) {
        return Ok(SignerStatus::Unknown);
    }
    let contents = match decode::count_transfers(&envelope.payload) {
        Some(commands) => Contents { commands, ..Contents::default() },
        None => check_commands(envelope, state)?,
    };
    if let (Ok(key), Ok(id)) =
        (envelope.key.as_slice().try_into(), envelope.command_id.as_slice().try_into())
        && !state.within_rate_limit(&key, &id, contents.commands, RATE_AHEAD_MS)
    {
        return Err(Rejection::Refused(Refusal::RateLimited));
    }
    Ok(SignerStatus::Known(contents))
}

/// Validates an envelope whose signer is unknown in a linearizable view, so that nothing that the
/// state machine would refuse enters the log. Returns the mechanism that bounds the number of such
/// envelopes.
pub(crate) fn check_unknown_signer(
    envelope: &Envelope,
    state: &State,
) -> Result<RequestBound, Rejection> {
    let key = envelope.key.as_slice().try_into().map_err(|_| malformed(&"key must be 32 bytes"))?;
    if decode::count_transfers(&envelope.payload).is_some() {
        return Err(Rejection::Refused(Refusal::UnknownSigner));
    }
    let batch = decode_batch(envelope)?;
    let first = batch
        .commands
        .first()
        .ok_or_else(|| malformed(&"a batch must contain at least one command"))?;
    let first = decode::command(first.clone()).map_err(Rejection::Refused)?;
    let bound = state.check_unknown_signer(&key, &first).map_err(Rejection::Refused)?;
    let (bytes, commands) = (envelope.payload.len(), batch.commands.len());
    if bytes > NEW_KEY_BYTES_MAX || commands > NEW_KEY_COMMANDS_MAX {
        return Err(malformed(&format_args!(
            "an envelope that opens or recovers an account may have at most \
             {NEW_KEY_COMMANDS_MAX} commands and {NEW_KEY_BYTES_MAX} bytes: send the other \
             commands after it has been applied"
        )));
    }
    for command in &batch.commands {
        check_possession(envelope, command, state.cluster_id(), |key| owner(state, key))?;
    }
    Ok(bound)
}

/// Validates a batch of arbitrary commands.
fn check_commands(envelope: &Envelope, state: &State) -> Result<Contents, Rejection> {
    let batch = decode_batch(envelope)?;
    for command in &batch.commands {
        check_possession(envelope, command, state.cluster_id(), |key| owner(state, key))?;
    }
    let jobs = batch
        .commands
        .iter()
        .filter_map(|of| of.kind.as_ref())
        .flat_map(|kind| named_jobs(state, kind));
    let ended = match &batch.commands[..] {
        [Command { kind: Some(kind) }] if state.records_end() > 0 => {
            absent_from_market(state, kind)
        }
        _ => None,
    };
    let returning = returning_machine(state, &envelope.key, &batch.commands);
    Ok(Contents { commands: batch.commands.len(), jobs: jobs.collect(), ended, returning })
}

/// Decodes an envelope's commands with a memory limit, because anyone with a key can sign one.
fn decode_batch(envelope: &Envelope) -> Result<Batch, Rejection> {
    /// The decoding memory limit, which exceeds what the largest valid batch needs.
    const OVERHEAD_BYTES_MAX: usize = 32 << 20;
    bounded::overhead::<Batch>(&envelope.payload, OVERHEAD_BYTES_MAX)
        .map_err(|error| malformed(&error))?;
    decode_strict(&envelope.payload).map_err(|error| malformed(&error))
}

/// Verifies the signed claim with which a worker opens its session, and returns the claim's
/// payload.
pub(crate) fn session_claim(claim: &Envelope, state: &State) -> Result<SessionClaim, Status> {
    let payload: SessionClaim = verify_claim(claim, SESSION, state)?;
    let too_long = payload.holding.iter().any(|key| key.len() > HOLDING_KEY_BYTES_MAX);
    if payload.holding.len() > HOLDING_MAX || too_long {
        return Err(Status::invalid_argument(format!(
            "a worker may report at most {HOLDING_MAX} assignments"
        )));
    }
    Ok(payload)
}

/// Verifies the claim that opens a stream between coordinators, and returns its payload. A claim
/// could have been intercepted, so the TLS connection must belong to the same node key. `node` and
/// `era` identify this coordinator.
pub(crate) fn peer_claim(
    claim: Option<&Envelope>,
    caller: Option<&Caller>,
    state: &State,
    (node, era): (u64, &[u8]),
    directory: &Directory,
) -> Result<PeerClaim, Status> {
    let claim =
        claim.ok_or_else(|| Status::unauthenticated("the stream must begin with a claim"))?;
    let payload: PeerClaim = verify_claim(claim, PEER, state)?;
    let unknown = || {
        Status::unauthenticated(
            "the claim is not from a coordinator of this cluster, or is addressed to another \
             coordinator",
        )
    };
    if payload.to != node {
        return Err(unknown());
    }
    if payload.era != era {
        let message = "the two coordinators were not restored from the same snapshot, so their \
                       logs may differ";
        return Err(unauthenticated(OTHER_ERA, message));
    }
    match directory.admit(payload.from, &claim.key) {
        Ok(()) => {}
        Err(NotAdmitted::Impostor) => return Err(unknown()),
        Err(NotAdmitted::Removed) => return Err(removed_node()),
        Err(NotAdmitted::Unknown { highest_known }) => return Err(unknown_node(highest_known)),
    }
    let key = <[u8; 32]>::try_from(claim.key.as_slice()).map_err(|_| unknown())?;
    let caller = caller.ok_or_else(|| Status::internal("the connection has no caller identity"))?;
    caller.is_node(&key).map_err(|error| unauthenticated("not_that_node", &error.to_string()))?;
    Ok(payload)
}

/// Returns the refusal for a coordinator whose node key is already in use by another connected
/// process.
pub(crate) fn duplicate_node() -> Status {
    let message = "another process with this coordinator's node key is already connected: check \
                   whether its data directory was copied";
    unauthenticated(DUPLICATE_NODE, message)
}

/// Returns the refusal for a coordinator that has been removed from the cluster.
pub(crate) fn removed_node() -> Status {
    unauthenticated(Refusal::NodeRemoved.name(), &Refusal::NodeRemoved.to_string())
}

/// Returns the refusal for a coordinator that is not in this node's log.
fn unknown_node(highest_known: u64) -> Status {
    let message = format!(
        "this coordinator knows only the members in its own log, up to node {highest_known}"
    );
    let mut status = unauthenticated(UNKNOWN_NODE, &message);
    status
        .metadata_mut()
        .insert(HIGHEST_KNOWN_NODE, tonic::metadata::MetadataValue::from(highest_known));
    status
}

/// Extracts from a gRPC status the reason that a peer refused this node, if it is one that this
/// node can act on.
pub(crate) fn peer_refusal(status: &Status) -> Option<PeerRefusal> {
    let text = |name| status.metadata().get(name).and_then(|value| value.to_str().ok());
    match text(REFUSAL)? {
        OTHER_ERA => Some(PeerRefusal::OtherEra),
        DUPLICATE_NODE => Some(PeerRefusal::Duplicate),
        UNKNOWN_NODE => text(HIGHEST_KNOWN_NODE)?
            .parse()
            .ok()
            .map(|highest_known| PeerRefusal::Unknown { highest_known }),
        name if name == Refusal::NodeRemoved.name() => Some(PeerRefusal::Removed),
        _ => None,
    }
}

/// Returns a claim's payload after checking its method, signature, cluster and expiry in ledger
/// time.
pub(crate) fn verify_claim<M: prost::Message + Default>(
    claim: &Envelope,
    method: &str,
    state: &State,
) -> Result<M, Status> {
    if claim.method != method {
        return Err(Status::invalid_argument(format!("the claim's method must be {method:?}")));
    }
    check_signed_claim(claim, state)?;
    decode_strict(&claim.payload).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Checks a claim's signature, its cluster and that it has not expired.
pub(crate) fn check_signed_claim(claim: &Envelope, state: &State) -> Result<(), Status> {
    signed(claim)?;
    if claim.cluster_id != *state.cluster_id() {
        return Err(unauthenticated("wrong_cluster", "the claim was signed for another cluster"));
    }
    if claim.expires_ms < state.now_ms() {
        return Err(unauthenticated("expired", "the claim has expired; sign a new one"));
    }
    Ok(())
}

/// Checks that a claim expires no further ahead than an envelope may. A new replica's ledger time
/// lags, so this applies only to clients' claims, against a linearizable view.
pub(crate) fn check_lifetime(claim: &Envelope, state: &State) -> Result<(), Status> {
    if claim.expires_ms > state.now_ms().saturating_add(EXPIRY_AHEAD_MS_MAX) {
        return Err(unauthenticated(
            "expires_too_far",
            "the claim expires more than 10 minutes in the future",
        ));
    }
    Ok(())
}

fn signed(envelope: &Envelope) -> Result<(), Status> {
    envelope::verify(envelope).map_err(bad_signature)
}

fn bad_signature(error: SignatureError) -> Status {
    unauthenticated("bad_signature", &error.to_string())
}

fn malformed(what: &dyn std::fmt::Display) -> Rejection {
    Rejection::Refused(Refusal::Malformed(Detail::new(what)))
}

/// Verifies the proof of possession in a command that registers a key: the key's own signature over
/// the id of its future account. Commands that register no key pass.
pub(crate) fn check_possession(
    envelope: &Envelope,
    command: &Command,
    cluster_id: &Hash,
    owner_of: impl FnOnce(&Key) -> Owner,
) -> Result<(), Rejection> {
    let Ok(signer) = Key::try_from(envelope.key.as_slice()) else { return Ok(()) };
    let (domain, key, possession, account) = match &command.kind {
        Some(Kind::EnrolMachine(c)) => (ENROL_DOMAIN, &c.machine_key, &c.possession, None),
        Some(Kind::RotateKey(c)) => (ACCOUNT_KEY_DOMAIN, &c.new_key, &c.possession, None),
        Some(Kind::RecoverAccount(c)) => {
            let Ok(account) = c.account.as_slice().try_into() else { return Ok(()) };
            (ACCOUNT_KEY_DOMAIN, &c.new_key, &c.possession, Some(AccountId(account)))
        }
        Some(Kind::GrantAccess(c)) => {
            // The state machine refuses any other signer, and more keys than a member can have.
            let account = match owner_of(&signer) {
                Owner::Account(account) | Owner::Retired(account) => account,
                Owner::Nobody => AccountId::of_key(cluster_id, &signer).0,
                Owner::Machine(_) | Owner::Node(_) => return Ok(()),
            };
            let consents = |of: &matrixai_proto::v1::DelegatedKey| {
                has_consented(&of.key, DELEGATED_KEY_DOMAIN, cluster_id, &account, &of.possession)
            };
            let is_valid = c.keys.iter().take(KEYS_PER_MEMBER_MAX).all(consents);
            return is_valid
                .then_some(())
                .ok_or_else(|| Rejection::Unauthenticated(bad_possession()));
        }
        _ => return Ok(()),
    };
    let signed_for =
        |account: AccountId| has_consented(key, domain, cluster_id, &account.0, possession);
    // The proof may name either the signer's account or the id derived from the signer's key.
    // Nobody else can have that id, and a view that does not know the key yet knows no other. An
    // auditor later accepts everything that was accepted here.
    let first = AccountId::of_key(cluster_id, &signer);
    let accounts = match account {
        Some(account) => [Some(account), None],
        None => match owner_of(&signer) {
            // Machine and coordinator keys pass this check, because the state machine gives them a
            // more specific refusal.
            Owner::Machine(_) | Owner::Node(_) => return Ok(()),
            Owner::Account(account) | Owner::Retired(account) => {
                [Some(first), Some(AccountId(account))]
            }
            Owner::Nobody => [Some(first), None],
        },
    };
    if accounts.into_iter().flatten().any(signed_for) {
        return Ok(());
    }
    Err(Rejection::Unauthenticated(bad_possession()))
}

/// Whether a machine's key has signed its consent to being enrolled under `owner`.
pub(crate) fn consents(enrolment: &v1::EnrolMachine, cluster_id: &Hash, owner: AccountId) -> bool {
    has_consented(&enrolment.machine_key, ENROL_DOMAIN, cluster_id, &owner.0, &enrolment.possession)
}

pub(crate) fn bad_possession() -> Status {
    unauthenticated(
        "bad_possession",
        "the key being registered has not signed a valid proof of possession for this account",
    )
}

fn unauthenticated(name: &'static str, message: &str) -> Status {
    let mut status = Status::new(Code::Unauthenticated, format!("{name}: {message}"));
    status.metadata_mut().insert(REFUSAL, tonic::metadata::MetadataValue::from_static(name));
    status
}
