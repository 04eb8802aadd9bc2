//! The outcome of a command: done, or refused with a named reason. A refusal is a value that the
//! caller can act on, and it changes nothing. Refusal numbers are append-only.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// The outcome of one command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command was applied.
    Done {
        /// The id of the object that the command created, if any.
        id: Option<[u8; 20]>,
    },
    /// The command was refused and changed nothing.
    Refused(Refusal),
}

impl Outcome {
    /// The outcome of a successful command that created no object.
    pub const DONE: Outcome = Outcome::Done { id: None };

    /// Returns the outcome of a successful command that created the object with this id.
    pub fn created(id: impl Into<[u8; 20]>) -> Outcome {
        Outcome::Done { id: Some(id.into()) }
    }

    /// Returns the four wire fields: code (0 for success), name, detail and id.
    pub fn to_parts(&self) -> (u32, &'static str, String, Option<[u8; 20]>) {
        match self {
            Outcome::Done { id } => (0, "done", String::new(), *id),
            Outcome::Refused(refusal) => {
                (refusal.number(), refusal.name(), refusal.to_string(), None)
            }
        }
    }
}

impl From<Refusal> for Outcome {
    fn from(refusal: Refusal) -> Self {
        Outcome::Refused(refusal)
    }
}

/// Lets handlers use `?` on refusals and still return an outcome.
impl From<Result<Outcome, Refusal>> for Outcome {
    fn from(result: Result<Outcome, Refusal>) -> Self {
        result.unwrap_or_else(Outcome::Refused)
    }
}

/// Text that says which value or field caused a refusal. It is only for the caller and is not
/// stored in the state, so rewording it cannot make replicas diverge.
#[derive(Debug, Clone, Default)]
pub struct Detail(Box<str>);

impl Detail {
    /// Creates a detail. The text should not end with a full stop.
    pub fn new(text: impl fmt::Display) -> Self {
        Self(text.to_string().into())
    }
}

/// A refusal's explanatory detail is omitted when the refusal is serialised.
impl Serialize for Detail {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_unit()
    }
}

impl<'de> Deserialize<'de> for Detail {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <()>::deserialize(deserializer).map(|()| Self::default())
    }
}

/// All explanatory details of refusals compare equal, so that their wording does not distinguish
/// one refusal from another.
impl PartialEq for Detail {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Detail {}

impl fmt::Display for Detail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { Ok(()) } else { write!(f, ": {}", self.0) }
    }
}

/// Defines the `Refusal` enum with each refusal's number, name and sentence in one place.
/// `(detail)` after a variant means that it carries a [`Detail`].
macro_rules! refusals {
    ($($variant:ident $(($detail:ident))? = $number:literal, $name:literal, $sentence:literal;)*) => {
        /// The reason that a command was refused.
        ///
        /// Stored outcomes encode a variant by its position, so add new variants at the end of the
        /// list, whatever their number.
        ///
        /// A recurring job stores the sentence of its last refusal in its row
        /// (`arrays/schedule.rs`). The sentences of `IdReused`, `TooManyOpen`, `InsufficientFunds`,
        /// `UnknownVolume`, `VolumeInUse`, those about members and suspensions,
        /// and the refusals of `PlaceOrder` therefore affect the state root, and may change only
        /// with new rules.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Refusal {
            $(#[doc = $sentence] $variant $((refusals!(@type $detail)))?,)*
        }

        impl Refusal {
            /// The number, name and sentence of every refusal, in order of definition.
            pub const ALL: &'static [(u32, &'static str, &'static str)] = &[$(($number, $name, $sentence)),*];

            /// Returns the refusal's number on the wire. Numbers are append-only.
            pub const fn number(&self) -> u32 {
                match self { $(Refusal::$variant { .. } => $number,)* }
            }

            /// Returns the refusal's name on the wire.
            pub const fn name(&self) -> &'static str {
                match self { $(Refusal::$variant { .. } => $name,)* }
            }

            const fn sentence(&self) -> &'static str {
                match self { $(Refusal::$variant { .. } => $sentence,)* }
            }

            fn detail(&self) -> Option<&Detail> {
                match self { $(Refusal::$variant { $(0: $detail,)? .. } => None $(.or(Some($detail)))?,)* }
            }
        }
    };
    (@type $detail:ident) => { Detail };
}

refusals! {
    // Refusals 1–19 concern the envelope and its signer, in order of precedence.
    Malformed(detail) = 1, "malformed", "the envelope or command is not well-formed";
    WrongCluster = 2, "wrong_cluster", "the envelope was signed for another cluster; check that \
        you are connected to the intended cluster";
    Expired = 3, "expired", "the envelope has expired; sign and send a new one";
    ExpiresTooFar = 4, "expires_too_far", "the envelope expires more than 10 minutes from now; \
        choose an earlier expiry, or check your clock";
    UnknownSigner = 5, "unknown_signer", "no account, machine or coordinator has this key; open an \
        account or enrol the machine first";
    Revoked = 6, "revoked", "this machine key was revoked by its owner";
    Forbidden = 7, "forbidden", "this kind of key may not sign this command; use the account, \
        machine or coordinator key that it requires";
    IdReused = 8, "id_reused", "this command id was already used for other contents; choose a new \
        one";
    WindowFull = 9, "window_full", "this key has sent too many envelopes that have not expired \
        yet; wait until some expire, or use shorter expiry times";

    // Refusals 20–39 concern accounts and money.
    BadAmount(detail) = 20, "bad_amount", "an amount must be a decimal number of minor units, at \
        most 10^27";
    ZeroAmount = 21, "zero_amount", "the amount must be above zero";
    InsufficientFunds = 22, "insufficient_funds", "the account's free balance is too small";
    UnknownAccount = 23, "unknown_account", "there is no such account";
    AccountExists = 24, "account_exists", "this key already has an account";
    KeyInUse = 25, "key_in_use", "this key already belongs to an account, a machine or a \
        coordinator; generate a new key";
    SelfTransfer = 26, "self_transfer", "an account cannot pay itself";
    SystemAccount = 27, "system_account", "this is a system account, which cannot be paid directly";
    MemoTooLong = 28, "memo_too_long", "the memo is longer than 256 bytes; shorten it";
    NoFaucet = 29, "no_faucet", "this network is not a test network and has no faucet";
    FaucetDaily = 30, "faucet_daily", "the account has reached its faucet limit for 24 hours; draw \
        less, or try again later";
    FaucetExhausted = 31, "faucet_exhausted", "the faucet has reached the total limit set in the \
        genesis; ask another account for a transfer";
    NotAdmin = 32, "not_admin", "only an admin account may do this";
    BadKey = 33, "bad_key", "the recovery key must differ from the account's own key";

    // Refusals 40–59 concern machines.
    UnknownMachine = 40, "unknown_machine", "there is no such machine";
    NotYourMachine = 41, "not_your_machine", "the machine belongs to another account";
    MachineRevoked = 42, "machine_revoked", "the machine was revoked by its owner";
    MachineSuspended = 43, "machine_suspended", "the machine is suspended, because one of its \
        results was proven wrong or it has not answered a row challenge; `drill explain` shows the \
        details";
    MachineEnrolled = 44, "machine_enrolled", "a machine with this key is already enrolled";
    BadInventory(detail) = 45, "bad_inventory", "the machine's hardware description is invalid";
    MachineOffline = 46, "machine_offline", "the machine is already offline";
    TooManyMachines = 47, "too_many_machines", "the account has reached the limit of 10,000 \
        enrolled machines";

    // Refusals 60–79 concern the market.
    ZeroPrice = 60, "zero_price", "a price must be above zero";
    ZeroDuration = 61, "zero_duration", "a duration must be above zero";
    BadDuration = 62, "bad_duration", "a rent lasts at most 30 days, and the shortest is no longer \
        than the longest";
    OfferExpired = 63, "offer_expired", "the offer's expiry time is in the past; choose a later \
        one";
    UnknownOffer = 64, "unknown_offer", "there is no such offer";
    NotYourOffer = 65, "not_your_offer", "the offer belongs to another account";
    OfferClosed = 66, "offer_closed", "the offer was withdrawn or has lapsed";
    TooManyOffers = 67, "too_many_offers", "the machine has too many open offers; withdraw one \
        first";
    ZeroMachines = 68, "zero_machines", "an order must want at least one machine";
    TooManyWanted = 69, "too_many_wanted", "an order may want at most 64 machines";
    NoCapableMachine = 70, "no_capable_machine", "too few machines with enough memory are \
        enrolled: each machine of the job must have a different owner, and none may be your own; \
        ask for fewer machines or a smaller job";
    BadStartDeadline = 71, "bad_start_deadline", "the start deadline is over 30 days";

    // Refusals 80–99 concern verified benchmarking (drilling).
    UnknownKernel = 80, "unknown_kernel", "the kernel must be igemm, fgemm, memwalk, qmlp or \
        program";
    BadParams(detail) = 81, "bad_params", "the kernel's parameters are out of range";
    BadRedundancy = 82, "bad_redundancy", "the redundancy must be 2 to 7 machines per work unit";
    BadUnits = 83, "bad_units", "a campaign must have 1 to 10,000 work units";
    UnknownUnit = 84, "unknown_unit", "there is no such work unit";
    NotAMember = 85, "not_a_member", "the machine is not assigned to this work unit or job";
    StaleAttempt = 86, "stale_attempt", "this lease has ended, and its tasks were reassigned";
    AlreadyCommitted = 87, "already_committed", "the machine has already committed to a result for \
        this work unit";
    TooEarly = 88, "too_early", "a result can be revealed only after all machines have committed \
        to theirs";
    WrongReveal = 89, "wrong_reveal", "the digest and salt do not match the commitment";
    AlreadyRevealed = 90, "already_revealed", "the machine has already revealed its result for \
        this work unit";
    UnitClosed = 91, "unit_closed", "the work unit has already been decided";
    BadInterval = 92, "bad_interval", "the interval between work units must be at most one day";

    // Refusals 100–129 concern jobs.
    BadSpec(detail) = 100, "bad_spec", "the training job's specification is invalid";
    BadName = 101, "bad_name", "a job's name must have 1 to 64 bytes and no control characters";
    UnknownJob = 102, "unknown_job", "there is no such job";
    NotYourJob = 103, "not_your_job", "the job belongs to another account";
    JobClosed = 104, "job_closed", "the job is already closed";
    WrongRound = 105, "wrong_round", "this is not the job's current round or stage";
    WrongState = 106, "wrong_state", "the job's current state does not allow this command";
    BadVirtualWorker = 107, "bad_virtual_worker", "the lease does not hold this virtual worker";
    AlreadyDone = 108, "already_done", "this work has already been reported";
    BadFigures = 109, "bad_figures", "the reported metrics are inconsistent: there are more \
        correct answers than rows, there are no rows, or they do not fit the kind of model";
    UnknownSegment = 110, "unknown_segment", "this segment was not challenged";
    WrongSeal = 111, "wrong_seal", "the trace root and salt do not match the sealed trace";
    DetailTooLong = 112, "detail_too_long", "the failure description is longer than 256 bytes; \
        shorten it";

    // Refusals 150–169 concern coordinators.
    WrongBeat = 150, "wrong_beat", "this is not the next beacon round";
    TooFewShares = 151, "too_few_shares", "a beacon round needs shares from a majority of the \
        voting coordinators";
    BadShare = 152, "bad_share", "a share is not its coordinator's proof for this beacon round, or \
        the shares are duplicated or out of order";
    UnknownEpoch = 153, "unknown_epoch", "this epoch has not closed yet or is no longer retained";
    AlreadyAttested = 154, "already_attested", "this coordinator has already attested a different \
        result for this epoch or block";
    WrongIndex = 155, "wrong_index", "the epoch closed at a different log index";

    // Refusals that were added later follow in the order of their addition. Each number shows the
    // group to which it belongs.
    NotGranted = 93, "not_granted", "this lease is still queued on the machine, so nothing can be \
        reported under it yet";
    TooManyCampaigns = 94, "too_many_campaigns", "64 campaigns still have unassigned work units, \
        which is the limit; wait until one has assigned all of its units";

    // Refusals 160–199 concern administration, cluster membership, limits and rules versions.
    NodeRemoved = 160, "node_removed", "this coordinator was removed from the cluster, and its id \
        and key cannot be reused";
    NotAllowed = 161, "not_allowed", "the account's role does not allow this";
    NeedsProposal = 162, "needs_proposal", "on this network several admins must approve this \
        action; submit it as a proposal";
    UnknownProposal = 163, "unknown_proposal", "there is no such open proposal; it may have been \
        executed or withdrawn, or have expired";
    NotYourProposal = 164, "not_your_proposal", "the proposal was made by another account";
    AlreadyApproved = 165, "already_approved", "this admin has already approved the proposal";
    TooManyProposals = 166, "too_many_proposals", "too many proposals are open (64 in total, or 16 \
        per account); withdraw one or wait until one expires";
    BadExpiry = 167, "bad_expiry", "a proposal's expiry must be in the future, by at most 30 days";
    UnknownNode = 168, "unknown_node", "there is no such coordinator";
    NodeRetired = 169, "node_retired", "this key belonged to a coordinator that was removed; join \
        with a new key";
    TooManyNodes = 170, "too_many_nodes", "a cluster may have at most 15 coordinators at a time, \
        and 1,024 over its lifetime";
    BadAddress(detail) = 171, "bad_address", "an address must be host:port, have at most 256 \
        bytes, and not be used by another server";
    WrongStanding(detail) = 172, "wrong_standing", "the node's role does not allow this change";
    LastVoter = 173, "last_voter", "the last voter cannot be removed";
    BadThreshold = 174, "bad_threshold", "the approval threshold must be between 1 and the number \
        of admins";
    BadFee = 175, "bad_fee", "the fee must be at most 10,000 basis points";
    BadRole(detail) = 176, "bad_role", "the account cannot be given this role";
    NotIndependent = 177, "not_independent", "an auditor must never have had machines, and must \
        have no open offers or jobs; use a separate account";
    BadLimits(detail) = 178, "bad_limits", "the limits are invalid";
    RateLimited = 179, "rate_limited", "the key has exceeded its account's rate limit; wait, and \
        send fewer commands at once";
    TooManyOpen = 180, "too_many_open", "the account has as many open offers and jobs as its \
        limits allow; close one first";
    BelowMinimum = 181, "below_minimum", "the transfer that opens an account must be at least the \
        network's minimum balance";
    AccountUnfunded = 182, "account_unfunded", "on this network an account must be funded before \
        it can be opened; ask another account to transfer the minimum balance to it";
    BadRulesVersion = 183, "bad_rules_version", "the rules version can advance only one version at \
        a time";
    RulesNotAnnounced(detail) = 184, "rules_not_announced", "not every voting coordinator supports \
        these rules yet, so upgrade the coordinators first";
    NotReady = 185, "not_ready", "a machine must be online and benchmarked before it can be \
        offered; `machine explain` shows what is missing";

    // Refusals 200–209 concern two-phase transfers.
    UnknownHold = 200, "unknown_hold", "there is no such open hold; it may have been posted or \
        voided, or have expired";
    NotYourHold = 201, "not_your_hold", "only a hold's payee may post or void it";
    BadHoldDuration = 202, "bad_hold_duration", "a hold must last between 1 second and 30 days";
    TooManyHolds = 203, "too_many_holds", "the account has reached the limit of 1,024 open holds; \
        wait until one is posted or voided, or expires";
    HoldExceeded = 204, "hold_exceeded", "the amount exceeds the amount on hold";

    // These refusals concern the market and were added later.
    BadQuery(detail) = 72, "bad_query", "the query is invalid";
    // These refusals concern envelopes (signed batches of commands) and were added later.
    LinkedRefused = 10, "linked_refused", "this command was not applied, because it is linked to \
        another command of the envelope that was refused";
    TooManyLinked = 11, "too_many_linked", "the log entry has reached its limit of linked \
        envelopes; send the same envelope again shortly";

    // Refusals 210–219 concern the issuance of money and the rest of the economy.
    NoIssuer = 210, "no_issuer", "the genesis names no issuer, so money cannot be issued or \
        redeemed";
    IssueCap = 211, "issue_cap", "the outstanding issued amount would exceed the cap in the \
        genesis; issue less, or redeem some first";
    ReferenceUsed = 212, "reference_used", "this external reference has already been used, and \
        each reference can be used only once";
    BadReference = 213, "bad_reference", "an external reference must have 1 to 64 bytes";

    // These refusals were added later for the market. Numbers 220–239 concern orders and rental
    // agreements.
    BadLeast = 73, "bad_least", "an order takes at least one machine at once, and at most as many \
        as it wants";
    BadOrderExpiry = 220, "bad_order_expiry", "an order waits until a time that is ahead, by at \
        most 30 days";
    UnknownOrder = 221, "unknown_order", "there is no such waiting order; it may have been filled \
        or cancelled, or have expired";
    NotYourOrder = 222, "not_your_order", "the order was placed by another account";
    OrderOfJob = 223, "order_of_job", "the order belongs to a job: cancel the job instead";
    BadSelect = 224, "bad_select", "an order that names an offer wants one machine";
    UnknownAgreement = 225, "unknown_agreement", "there is no such agreement; `order list` shows \
        your agreements beside their orders";
    NotYourAgreement = 226, "not_your_agreement", "only the buyer or the seller may end an \
        agreement, only the buyer may renew it, and only its machine may start it";
    AgreementClosed = 227, "agreement_closed", "the agreement has already ended";
    // These refusals concern signing keys and were added later.
    KeyRetired = 12, "key_retired", "this key has been replaced and can no longer sign; use the \
        account's current key";
    NotRecoveryKey = 34, "not_recovery_key", "this is not the account's recovery key";
    TooManyKeys = 35, "too_many_keys", "the account has reached the limit of 1,024 key changes of \
        this kind";
    // These refusals concern rental agreements and were added later.
    NoRenewal = 228, "no_renewal", "the rental cannot be renewed: the offer was withdrawn, expires \
        too soon or has a shorter maximum duration, or the machine is being preempted; place a new \
        order instead";
    BadAway = 229, "bad_away", "a machine may stay away for at most 30 days";
    // These refusals concern offers of machines and were added later.
    BadDisk(detail) = 230, "bad_disk", "an offer cannot include more disk space than its machine \
        has";
    BadReserve = 231, "bad_reserve", "the reserve price for preempting a rental must be at least \
        the offer's price";
    AgreementWaits = 233, "agreement_waits", "another buyer still has the machine; wait until that \
        buyer's grace period ends or the buyer releases it";
    BadGrace = 232, "bad_grace", "an interruptible offer needs a reserve price and a grace period \
        of 1 to 720 minutes, and an on-demand offer must have neither";
    BadPreference = 234, "bad_preference", "an order that prefers some machines holds enough for \
        as many as it wants, each at its price limit";
    // Refusals for array jobs.
    BadArray(detail) = 113, "bad_array", "the array job or its program is invalid";
    BadBlocks = 114, "bad_blocks", "the reported chunks or task counts do not match the lease";
    // These refusals concern verified benchmarking (drilling) and were added later.
    NotDisputed = 240, "not_disputed", "there is no open inquiry into this work unit";
    StaleFinding = 241, "stale_finding", "the finding is outdated because more rows have been \
        submitted, or it would accept two different results";
    // These refusals concern array jobs and were added later.
    NotLent = 115, "not_lent", "there is no loan of machines between these accounts; the machines' \
        owner must first run `machine lend`";
    BadCheckpoint = 117, "bad_checkpoint", "the checkpoint is too large, or its task is not in the \
        lease, or the job has no checkpoint directory";
    // These refusals concern blocks, which are ranges of log entries that elected machines check
    // and sign.
    NoBlocks = 250, "no_blocks", "this cluster produces no blocks; its admins can enable them with \
        `admin blocks`";
    BlockClosed = 251, "block_closed", "there is no such block, or its current stage does not \
        accept this command";
    BadTicket = 252, "bad_ticket", "the ticket is not a valid proof from a machine with a weight, \
        or it qualifies for no writer's seat";
    NotDrawn = 253, "not_drawn", "other machines were elected to write this block";
    BadStatement = 254, "bad_statement", "the signature is not valid for this block, or for a \
        handover that the signer still has to sign";
    BadBlockShare = 255, "bad_block_share", "block rewards cannot exceed the treasury's share of \
        the emission, and blocks need epochs of at least two beacon rounds";
    // Refusals 270–289 concern computing pools.
    UnknownPool = 270, "unknown_pool", "there is no such pool; `pool list` shows the pools";
    BadPoolName = 271, "bad_pool_name", "a pool's name must have 1 to 32 lowercase letters, digits \
        or hyphens, and start with a letter";
    BadPoolFee = 272, "bad_pool_fee", "a pool's fee can be at most 50 %";
    PoolExists = 273, "pool_exists", "a pool with this name exists already; choose another name";
    NotYourPool = 274, "not_your_pool", "only the pool's operator can change its terms";
    OtherPool = 275, "other_pool", "the account already belongs to a pool; an operator does so \
        permanently, and a member until a day after it has left and its rentals are settled";
    PoolTerms(detail) = 276, "pool_terms", "the pool's terms are outside a member's minimum price \
        or maximum fee";
    NotAdmitted(detail) = 277, "not_admitted", "the machine does not satisfy the pool's admission \
        query";
    PoolFull = 278, "pool_full", "a pool can have at most 256 machines; choose another pool";
    WorkPending = 279, "work_pending", "a rented machine cannot join a pool, and an account's \
        first machine can join only once all of the account's earnings are paid out; use `machine \
        drain` and try again later";
    MachineInPool = 280, "machine_in_pool", "the machine's pool controls its offer; `pool leave` \
        withdraws it";
    NotInPool = 281, "not_in_pool", "the machine is not in a pool";
    // Refusals 290–299 concern the catalog.
    BadListing(detail) = 290, "bad_listing", "the listing is invalid";
    UnknownListing = 291, "unknown_listing", "there is no such listing; `catalog list` shows the \
        listings";
    ListingExists = 292, "listing_exists", "the account has already published a listing with this \
        name; choose another name";
    ListingWithdrawn = 293, "listing_withdrawn", "the seller has withdrawn this listing";
    ListingTerms(detail) = 294, "listing_terms", "the listing's terms do not allow this";

    // Refusals 300–309 concern disputes.
    UnknownDispute = 300, "unknown_dispute", "there is no such dispute; `dispute list` shows the \
        disputes";
    NotYourTurn = 301, "not_your_turn", "the dispute does not await a move of this party in this \
        round";
    StaleHearing = 302, "stale_hearing", "the dispute does not await this finding";
    CannotDispute(detail) = 303, "cannot_dispute", "this result cannot be challenged";
    BondLimit(detail) = 304, "bond_limit", "the bond exceeds the stated limit";
    NotSuspended = 305, "not_suspended", "the machine is not suspended for a wrong result";
    CannotTolerate(detail) = 310, "cannot_tolerate", "the cluster could not tolerate a dishonest coordinator";
    // Refusals 320–329 concern stored data.
    BadVolume(detail) = 320, "bad_volume", "the volume or its use is not valid";
    UnknownVolume = 321, "unknown_volume", "the account has no such volume";
    VolumeExists = 322, "volume_exists", "the account already has a volume of this name";
    VolumeInUse(detail) = 323, "volume_in_use", "a volume has one writer or many readers, and \
        another job uses this one";
    VolumeChanged = 324, "volume_changed", "the volume has changed meanwhile; try again";
    JobOpen = 325, "job_open", "the job has not ended; stop it first";
    JobDeleted = 326, "job_deleted", "the job's owner has deleted its data";
    // Refusals 330–339 concern records and budgets.
    BadProof = 330, "bad_proof", "a record does not belong to this job or to a recent root";
    StateFull = 331, "state_full", "the cluster has reached its limit on open work and accepts no \
        new work; try again later, or ask an administrator to raise it with `admin budgets`";
    StateBudget = 332, "state_budget", "the account has used up its budget for jobs, offers, \
        machines and volumes; cancel open jobs and try again later, or ask an administrator to raise \
        it with `admin budgets`";
    LogBudget = 333, "log_budget", "this key has sent more bytes than its daily budget allows; try \
        again later, or ask an administrator to raise it with `admin budgets`";
    UnfundedBudget = 334, "unfunded_budget", "the accounts without money have used up their common \
        budget; pay money into the account, or try again later";
    // Refusals 340–359 concern members and closed networks.
    KeyRevoked = 340, "key_revoked", "this delegated key was revoked; ask the team for a new one";
    KeyExpired = 341, "key_expired", "this delegated key has expired; sign in again with `login \
        --sso`, or ask the team to renew it";
    BeyondRole(detail) = 342, "beyond_role", "this delegated key's role does not allow this";
    OverBudget(detail) = 343, "over_budget", "this would exceed the daily budget of a delegated key";
    SellerNotAllowed(detail) = 344, "seller_not_allowed", "this delegated key may pay only the \
        sellers that `access list` shows";
    MemberLimit(detail) = 345, "member_limit", "the job does not fit into its member's limits";
    BadMember(detail) = 346, "bad_member", "the member's name, terms or keys are invalid";
    MemberExists = 347, "member_exists", "the account already has a member of this name; choose \
        another name, or change that member with `access update`";
    UnknownMember = 348, "unknown_member", "the account has no member of this name; `access list` \
        shows its members";
    AccountSuspended = 349, "account_suspended", "the administrators have suspended this account";
    NetworkClosed = 350, "network_closed", "this network is closed; sign in with `login --sso`, or \
        ask an administrator to admit the account with `admin admit`";
    MachineDrained = 351, "machine_drained", "the administrators have drained this machine, and \
        only they can resume it";
    NoOwnMachines = 352, "no_own_machines", "the account neither owns nor borrows a machine with \
        enough memory for this job";
    // This refusal was added later for the issuance of money.
    RedeemCap(detail) = 214, "redeem_cap", "the total redeemed would exceed the total issued";
    // Refusals 420–439 concern the economy of a backed network.
    StoragePriceCap(detail) = 420, "storage_price_cap", "the price exceeds the cap in this \
        network's genesis";
    BlocksDisabled = 421, "blocks_disabled", "this network makes no blocks that could be rewarded; \
        enable them first with `admin blocks 1`";
    // Refusals 440–449 concern the key of the beacon.
    NoBeaconKey = 440, "no_beacon_key", "no beacon round is possible until the voting coordinators \
        have generated a key";
    StaleBeaconUpdate = 441, "stale_beacon_update", "the beacon does not need this update, or not yet";
    BadDealing = 442, "bad_dealing", "the dealing is malformed, or its proofs are not those of this \
        coordinator for this key";
    BadComplaint = 443, "bad_complaint", "the complaint does not prove that another coordinator has \
        dealt an invalid share";
    // Refusals 400–419 concern the reserve contract of a backed network.
    NotBacked = 400, "not_backed", "this network's money is not backed by a token";
    ReserveHalted(detail) = 401, "reserve_halted", "the network accepts no withdrawals at present; \
        `reserve status` shows when they resume";
    BadReceiver = 402, "bad_receiver", "the receiver cannot be the zero address, the token or the \
        reserve contract; use the address of a wallet";
    BadWithdrawal(detail) = 403, "bad_withdrawal", "this amount cannot be withdrawn";
    TooManyWithdrawals = 404, "too_many_withdrawals", "too many parts of withdrawals are open (128 per \
        account, or 65,536 in total); wait until some are paid";
    NotVoter = 405, "not_voter", "only a voting coordinator may report the chain or sign for the \
        reserve contract";
    WrongEra = 406, "wrong_era", "the signatures name an era other than the ledger's";
    BadSignatureExpiry = 407, "bad_signature_expiry", "a signature expires later than the genesis \
        allows";
    SignerChanged = 408, "signer_changed", "this coordinator has reported another signer's address \
        before, and only a new coordinator can have a new one";
    NothingToReconcile(detail) = 409, "nothing_to_reconcile", "no withdrawal up to this event can be \
        reconciled";
    SignerNeeded = 410, "signer_needed", "too few of the reserve contract's signers would remain; wait \
        until `reserve status` lists the new coordinators as signers";
}

impl Refusal {
    /// Drops the detail of a refusal that a member's terms have caused, before its sentence is stored.
    pub(crate) fn without_member_detail(self) -> Self {
        let plain = [Self::OverBudget, Self::SellerNotAllowed, Self::BadQuery]
            .map(|of| of(Detail::default()));
        plain.into_iter().find(|plain| *plain == self).unwrap_or(self)
    }
}

/// Formats the sentence that explains why a command was refused, followed by any detail about this
/// particular case.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.sentence())?;
        self.detail().map_or(Ok(()), |detail| detail.fmt(f))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn numbers_and_names_are_unique() {
        let numbers: BTreeSet<u32> = Refusal::ALL.iter().map(|(number, _, _)| *number).collect();
        let names: BTreeSet<&str> = Refusal::ALL.iter().map(|(_, name, _)| *name).collect();
        assert_eq!((numbers.len(), names.len()), (Refusal::ALL.len(), Refusal::ALL.len()));
        assert!(!numbers.contains(&0), "0 means done");
    }

    #[test]
    fn a_detail_is_for_the_caller_only() {
        let refusal = Refusal::BadSpec(Detail::new("batch is 0, must be 1 to 1024"));
        assert_eq!(
            refusal.to_string(),
            "the training job's specification is invalid: batch is 0, must be 1 to 1024"
        );
        assert_eq!(refusal, Refusal::BadSpec(Detail::default()));
        let stored = |refusal: &Refusal| postcard::to_vec(refusal).ok();
        assert_eq!(stored(&refusal), stored(&Refusal::BadSpec(Detail::default())));
    }
}
