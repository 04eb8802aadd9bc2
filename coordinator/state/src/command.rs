//! The closed, numbered and append-only list of commands. The numbers are those of `Command` in
//! ledger.proto.
//!
//! Commands are typed: a handler receives fields with the right lengths, amounts within limits and
//! known names. The handler decides whether the command is valid in the current state.

pub(crate) mod access;
pub(crate) mod arrays;
pub(crate) mod beacon;
pub(crate) mod blocks;
pub(crate) mod catalog;
pub(crate) mod disputes;
pub(crate) mod drilling;
pub(crate) mod encryption;
pub(crate) mod keys;
pub(crate) mod market;
pub(crate) mod pools;
pub(crate) mod records;
pub(crate) mod reserve;
pub(crate) mod rounds;
pub(crate) mod steps;
pub(crate) mod storage;
pub(crate) mod verification;

pub use access::{GrantAccess, RevokeAccess};
pub use arrays::{
    Abilities, AppendTasks, BlockPart, BlocksDone, BlocksReturned, BorrowMachines, DeclareCapacity,
    DeclareRoom, DependencyCondition, Features, HoldJob, LendMachines, Programs, SaveCheckpoint,
    ShareJob, SubmitArray,
};
pub use beacon::UpdateBeacon;
pub use blocks::BlockCommand;
pub use catalog::{CatalogCommand, RequestedListings};
pub use disputes::DisputeCommand;
pub use drilling::{CommitUnit, PublishCampaign, ReportFinding, RevealUnit, ShowRows};
pub use encryption::{JobTrust, KeyCommand};
pub use keys::{RecoverAccount, RotateKey, SetPayout};
pub use market::{
    AgreementStarted, AmendOffer, AmendOrder, CancelOrder, EndAgreement, MakeOffer, PlaceOrder,
    RenewAgreement, ReportFetching, SubmitTraining, WithdrawOffer,
};
pub use pools::{CreatePool, JoinPool, PoolCommand, UpdatePool};
pub use records::{ProvenRecord, Recall};
pub use reserve::{ReportChain, ReserveCommand, SignReserve, SignedSubject};
pub use rounds::{RoundReduced, SegmentReplayed, TaskDone, TraceOpened};
pub use steps::{MemberReport, StepCommand};
pub use storage::{CommitVolume, StorageCommand};
pub use verification::{AnswerChecked, AnswerFinding, RerunCompared, RerunFinding, SampleAnswer};

use crate::{
    ids::{AccountId, Hash, HoldId, JobId, Key, MachineId, NodeId, ProposalId},
    money::Money,
    rows::{
        admin::Action,
        machines::{Inventory, Quality},
    },
};

/// A request to change the replicated state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Command 1 opens an account.
    CreateAccount(CreateAccount),
    /// Command 2 draws test money from the faucet.
    FaucetDraw(FaucetDraw),
    /// Command 3 transfers money.
    Transfer(Transfer),
    /// Command 4 enrols a machine.
    EnrolMachine(EnrolMachine),
    /// Command 5 revokes a machine's key.
    RevokeMachine(RevokeMachine),
    /// Command 6 publishes a benchmark (drilling) campaign, which is a series of work units.
    PublishCampaign(PublishCampaign),
    /// Command 7 commits a machine to its result for a benchmark (drilling) work unit without
    /// revealing it.
    CommitUnit(CommitUnit),
    /// Command 8 reveals a machine's result for a benchmark (drilling) work unit.
    RevealUnit(RevealUnit),
    /// Command 9 offers a machine for rent.
    MakeOffer(MakeOffer),
    /// Command 10 withdraws an offer.
    WithdrawOffer(WithdrawOffer),
    /// Command 11 submits a training job.
    SubmitTraining(SubmitTraining),
    /// Command 12 cancels a job.
    CancelJob(CancelJob),
    /// Command 13 reports a finished training task.
    TaskDone(TaskDone),
    /// Command 14 reports the model after a training round.
    RoundReduced(RoundReduced),
    /// Command 15 reports the result of a verifier machine's recomputation of one segment of a
    /// training job's steps.
    SegmentReplayed(SegmentReplayed),
    /// Command 16 reveals the hidden commitment to the steps of a training segment that was chosen
    /// for verification.
    TraceOpened(TraceOpened),
    /// Command 17 reports that a machine cannot run a task.
    TaskFailed(TaskFailed),
    /// Command 18 proposes an administrative action.
    Propose(Propose),
    /// Command 19 approves a proposal for an administrative action.
    Approve(Approve),
    /// Command 20 withdraws a proposal for an administrative action.
    WithdrawProposal(WithdrawProposal),
    /// Command 30 adds the next round of the randomness beacon.
    Beat(Beat),
    /// Command 235 maintains the key and the input of the randomness beacon.
    UpdateBeacon(Box<UpdateBeacon>),
    /// Command 31 reports that a machine is online.
    MachineOnline(MachineOnline),
    /// Command 32 reports that a machine is offline.
    MachineLost(MachineLost),
    /// Command 33 attests the state root of an epoch.
    AttestRoot(AttestRoot),
    /// Command 34 announces the newest version of the state machine's rules that a coordinator
    /// supports.
    AnnounceRules(AnnounceRules),
    /// Command 40 reserves funds for another account.
    HoldFunds(HoldFunds),
    /// Command 41 collects held funds.
    PostHold(PostHold),
    /// Command 42 releases held funds back to the payer.
    VoidHold(VoidHold),
    /// Command 50 places an order for machines.
    PlaceOrder(PlaceOrder),
    /// Command 51 amends an order.
    AmendOrder(AmendOrder),
    /// Command 52 cancels an order.
    CancelOrder(CancelOrder),
    /// Command 53 amends an offer.
    AmendOffer(AmendOffer),
    /// Command 54 ends a rental agreement.
    EndAgreement(EndAgreement),
    /// Command 60 rotates an account's key.
    RotateKey(RotateKey),
    /// Command 61 recovers an account with its recovery key.
    RecoverAccount(RecoverAccount),
    /// Command 62 redirects an account's earnings.
    SetPayout(SetPayout),
    /// Command 63 reports that a machine has started to serve an agreement.
    AgreementStarted(AgreementStarted),
    /// Command 64 renews a rental agreement.
    RenewAgreement(RenewAgreement),
    /// Command 65 burns the signer's funds.
    BurnFunds(BurnFunds),
    /// Command 230 gives an amount of the signer's money to one of the network's budgets.
    FundBudget(crate::rows::ledger::Budget, Money),
    /// Command 80 answers a challenge to provide the per-row digests behind a benchmark (drilling)
    /// result.
    ShowRows(ShowRows),
    /// Command 81 reports a coordinator's result from recomputing part of a benchmark work unit (an
    /// inquiry).
    ReportFinding(ReportFinding),
    /// Command 90 records an auditor's attestation of a machine.
    AttestMachine(AttestMachine),
    /// Command 91 records a machine's measured network throughput.
    MeasureNetwork(MeasureNetwork),
    /// Command 92 pauses or resumes a machine.
    RestMachine(RestMachine),
    /// Command 100 submits an array job.
    SubmitArray(Box<SubmitArray>),
    /// Command 101 reports finished chunks of an array job.
    BlocksDone(BlocksDone),
    /// Command 102 declares a machine's capacity for array jobs.
    DeclareCapacity(DeclareCapacity),
    /// Command 103 gives back leased chunks of tasks that the machine has not started.
    BlocksReturned(BlocksReturned),
    /// Command 104 puts an array job on hold or releases it.
    HoldJob(HoldJob),
    /// Command 105 lends machines to another account.
    LendMachines(LendMachines),
    /// Command 106 accepts or ends a loan of machines.
    BorrowMachines(BorrowMachines),
    /// Command 107 appends tasks to an open array job.
    AppendTasks(AppendTasks),
    /// Command 108 declares a machine's spare capacity.
    DeclareRoom(DeclareRoom),
    /// Command 109 reports the finished tasks of a chunk of tasks that is not complete yet.
    BlockPart(BlockPart),
    /// Command 110 records a task's checkpoint.
    SaveCheckpoint(SaveCheckpoint),
    /// Command 111 shares a private job with another account.
    ShareJob(ShareJob),
    /// Command 112 reports the time that a rented machine spent downloading data.
    ReportFetching(ReportFetching),
    /// Commands 120 to 125 elect the machines that check blocks of log entries, and record the
    /// signatures on those blocks.
    Block(Box<BlockCommand>),
    /// Commands 130 to 133 are the reports of the members of a step-synchronous training job.
    Step(Box<StepCommand>),
    /// Command 140 asks for a check of an answer that was sent over a stream.
    SampleAnswer(Box<SampleAnswer>),
    /// Command 141 reports the check of an answer.
    AnswerChecked(Box<AnswerChecked>),
    /// Command 142 reports a coordinator's comparison of a rerun.
    RerunCompared(RerunCompared),
    /// Commands 150 to 152 open, play and judge disputes.
    Dispute(Box<DisputeCommand>),
    /// Creates, updates, joins or leaves a computing pool.
    Pool(Box<PoolCommand>),
    /// Publishes, withdraws or buys a listing of the catalog.
    Catalog(CatalogCommand),
    /// Commands 180 to 185 concern stored data.
    Storage(StorageCommand),
    /// Commands 190 and 191 concern the keys of encrypted jobs.
    Key(KeyCommand),
    /// Command 200 brings a retired job back into the state.
    Recall(Box<Recall>),
    /// Command 210 adds a member to an account, or changes one.
    GrantAccess(Box<GrantAccess>),
    /// Command 211 removes a member of an account.
    RevokeAccess(RevokeAccess),
    /// Commands 220 to 223 concern the reserve contract of a backed network.
    Reserve(ReserveCommand),
}

impl Command {
    /// Returns the command's field number in the protobuf encoding.
    pub const fn number(&self) -> u32 {
        match self {
            Command::CreateAccount(_) => 1,
            Command::FaucetDraw(_) => 2,
            Command::Transfer(_) => 3,
            Command::EnrolMachine(_) => 4,
            Command::RevokeMachine(_) => 5,
            Command::PublishCampaign(_) => 6,
            Command::CommitUnit(_) => 7,
            Command::RevealUnit(_) => 8,
            Command::MakeOffer(_) => 9,
            Command::WithdrawOffer(_) => 10,
            Command::SubmitTraining(_) => 11,
            Command::CancelJob(_) => 12,
            Command::TaskDone(_) => 13,
            Command::RoundReduced(_) => 14,
            Command::SegmentReplayed(_) => 15,
            Command::TraceOpened(_) => 16,
            Command::TaskFailed(_) => 17,
            Command::Propose(_) => 18,
            Command::Approve(_) => 19,
            Command::WithdrawProposal(_) => 20,
            Command::Beat(_) => 30,
            Command::UpdateBeacon(_) => 235,
            Command::MachineOnline(_) => 31,
            Command::MachineLost(_) => 32,
            Command::AttestRoot(_) => 33,
            Command::AnnounceRules(_) => 34,
            Command::HoldFunds(_) => 40,
            Command::PostHold(_) => 41,
            Command::VoidHold(_) => 42,
            Command::PlaceOrder(_) => 50,
            Command::AmendOrder(_) => 51,
            Command::CancelOrder(_) => 52,
            Command::AmendOffer(_) => 53,
            Command::EndAgreement(_) => 54,
            Command::RotateKey(_) => 60,
            Command::RecoverAccount(_) => 61,
            Command::SetPayout(_) => 62,
            Command::AgreementStarted(_) => 63,
            Command::RenewAgreement(_) => 64,
            Command::BurnFunds(_) => 65,
            Command::FundBudget(..) => 230,
            Command::AttestMachine(_) => 90,
            Command::MeasureNetwork(_) => 91,
            Command::ShowRows(_) => 80,
            Command::ReportFinding(_) => 81,
            Command::RestMachine(_) => 92,
            Command::SubmitArray(_) => 100,
            Command::BlocksDone(_) => 101,
            Command::DeclareCapacity(_) => 102,
            Command::BlocksReturned(_) => 103,
            Command::HoldJob(_) => 104,
            Command::LendMachines(_) => 105,
            Command::BorrowMachines(_) => 106,
            Command::AppendTasks(_) => 107,
            Command::DeclareRoom(_) => 108,
            Command::BlockPart(_) => 109,
            Command::SaveCheckpoint(_) => 110,
            Command::ShareJob(_) => 111,
            Command::ReportFetching(_) => 112,
            Command::Block(command) => command.number(),
            Command::Step(command) => command.number(),
            Command::Catalog(command) => command.number(),
            Command::Storage(command) => command.number(),
            Command::Key(command) => command.number(),
            Command::Recall(_) => 200,
            Command::GrantAccess(_) => 210,
            Command::RevokeAccess(_) => 211,
            Command::Reserve(command) => command.number(),
            Command::Pool(command) => command.number(),
            Command::Dispute(command) => command.number(),
            Command::SampleAnswer(_) => 140,
            Command::AnswerChecked(_) => 141,
            Command::RerunCompared(_) => 142,
        }
    }
}

/// Opens the account of the signing key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateAccount {
    /// A second key that may recover the account.
    pub recovery_key: Option<Key>,
}

/// Draws test money into the signer's account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaucetDraw {
    /// The amount to draw.
    pub amount: Money,
}

/// Moves money from the signer's account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// The receiving account.
    pub to: AccountId,
    /// The amount to transfer.
    pub amount: Money,
    /// A memo of at most 256 bytes that appears in both accounts' statements.
    pub memo: String,
    /// Whether to create the receiving account if it does not exist: see `ledger.rs`.
    pub open: bool,
}

/// Registers a machine key that acts for one of the signer's machines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnrolMachine {
    /// The machine's key.
    pub machine_key: Key,
    /// The machine key's signature over "MatrixAI/enrol/v1" || cluster id || account id. It is
    /// verified at ingress and by auditors.
    pub possession: Vec<u8>,
    /// The hardware that the worker claims to have detected.
    pub inventory: Inventory,
}

/// Permanently revokes a machine's key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokeMachine {
    /// The machine to revoke.
    pub machine: MachineId,
}

/// Pauses or resumes a machine at its owner's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestMachine {
    /// The machine to pause or resume.
    pub machine: MachineId,
    /// Whether the machine is paused, and so gets no new work.
    pub paused: bool,
}

/// Cancels a job at the request of its owner, of a lender or of an administrator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancelJob {
    /// The job to cancel.
    pub job: JobId,
}

/// The reason that a machine cannot run a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureReason {
    /// The input is invalid, which closes the job with a full refund.
    BadData,
    /// An artifact could not be fetched.
    LostInput,
    /// The machine itself is at fault, so its tasks move to other machines.
    Internal,
    /// The machine's worker died while it was running the tasks.
    Crashed,
    /// The job's program failed on a machine where none of the job's tasks has succeeded.
    Program,
    /// The machine could not start the program through its own fault, so a rental is refunded.
    CannotStart,
    /// The machines of a gang cannot connect to each other, so this one's rental is refunded.
    Unreachable,
}

/// Reports that a machine cannot run a task of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskFailed {
    /// The job to which the task belongs.
    pub job: JobId,
    /// The lease's fencing token.
    pub attempt: u32,
    /// The kind of failure.
    pub reason: FailureReason,
    /// An explanation for the job's owner, as one sentence of at most 256 bytes.
    pub detail: String,
    /// The chunk of an array job that is returned, if the rest of the lease continues.
    pub block: Option<u32>,
    /// The virtual worker and the hash of the invalid delta that prevents a language model's
    /// reduction.
    pub false_delta: Option<(u32, Hash)>,
}

/// Proposes an administrative action for approval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Propose {
    /// The proposed action.
    pub action: Action,
    /// The ledger time at which the proposal expires, in ms.
    pub expires_ms: u64,
}

/// An administrator's approval of a proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Approve {
    /// The proposal to approve.
    pub proposal: ProposalId,
}

/// Withdraws one of the signer's proposals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WithdrawProposal {
    /// The proposal to withdraw.
    pub proposal: ProposalId,
}

/// The next round of the random beacon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Beat {
    /// The round's number, counted from 1.
    pub number: u64,
    /// The unverified VRF proofs, of 80 bytes each. Their number is limited to the maximum number
    /// of nodes in a genesis.
    pub shares: Vec<BeatShare>,
}

/// One coordinator's contribution to a round of the randomness beacon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeatShare {
    /// The contributing coordinator.
    pub node: NodeId,
    /// The coordinator's ECVRF proof over the input (alpha) of this round of the randomness beacon.
    pub proof: [u8; 80],
}

/// Reports that a coordinator has a live session with a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineOnline {
    /// The machine that is online.
    pub machine: MachineId,
    /// The session's round-trip time, in microseconds.
    pub round_trip_us: u64,
}

/// Reports the throughput that a coordinator has measured on a machine's session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeasureNetwork {
    /// The measured machine.
    pub machine: MachineId,
    /// The throughput towards the machine, in bytes per second.
    pub bytes_per_s: u64,
}

/// Reports that no coordinator has had a live session with a machine for a full timeout period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineLost {
    /// The machine that is offline.
    pub machine: MachineId,
    /// The time since the machine was last heard from, in ms.
    pub silent_ms: u64,
}

/// A coordinator's attestation of the state root at the entry that closed an epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttestRoot {
    /// The epoch's number.
    pub epoch: u64,
    /// The index of the log entry that closed the epoch.
    pub index: u64,
    /// The state root that the coordinator computed.
    pub root: Hash,
    /// The hash of the epoch's archive file, once the coordinator has sealed it.
    pub segment: Option<Hash>,
}

/// Announces the newest version of the state machine's rules that a coordinator's build supports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnounceRules {
    /// The newest supported rules version.
    pub version: u32,
}

/// Reserves some of the signer's money for another account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldFunds {
    /// The payee, who may collect (post) or release (void) the reserved money.
    pub to: AccountId,
    /// The amount to reserve.
    pub amount: Money,
    /// The ledger time until the hold expires, in seconds.
    pub duration_s: u64,
    /// A memo of at most 256 bytes that appears in both accounts' statements.
    pub memo: String,
}

/// Collects held funds. The hold's payee sends this command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostHold {
    /// The reservation of money (hold) from which the payee collects.
    pub hold: HoldId,
    /// The amount to collect, or `None` for all of it.
    pub amount: Option<Money>,
}

/// Releases held funds back to the payer. The hold's payee sends this command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoidHold {
    /// The reservation of money (hold) to release back to the payer.
    pub hold: HoldId,
}

/// Burns some of the signer's money.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BurnFunds {
    /// The amount to burn.
    pub amount: Money,
}

/// An auditor's attestation of one measurable quality of a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttestMachine {
    /// The attested machine.
    pub machine: MachineId,
    /// The quality that is attested.
    pub quality: Quality,
    /// The attested value; 0 withdraws an earlier attestation.
    pub value: u64,
}
