//! Every change that can be asked for: closed, numbered, append-only. The numbers are those of `Command` in ledger.proto.
//!
//! Commands are typed: what a handler receives has the right lengths, amounts within limits and known names. Whether it
//! makes sense in the present state is the handler's to decide.

pub(crate) mod arrays;
pub(crate) mod blocks;
mod keys;
pub(crate) mod market;

pub use arrays::{
    AppendTasks, BlockPart, BlocksDone, BlocksReturned, BorrowMachines, DeclareCapacity, DeclareRoom, Ending, Features,
    HoldJob, LendMachines, Programs, SaveCheckpoint, ShareJob, SubmitArray,
};
pub use blocks::BlockCommand;
pub use keys::{RecoverAccount, RotateKey, SetPayout};
pub use market::{
    AgreementStarted, AmendOffer, AmendOrder, CancelOrder, EndAgreement, MakeOffer, PlaceOrder, RenewAgreement,
    ReportFetching, SubmitTraining, WithdrawOffer,
};

use crate::{
    admin::Action,
    ids::{AccountId, Hash, HoldId, JobId, Key, MachineId, NodeId, ProposalId, UnitId},
    machines::{Inventory, Quality},
    money::Money,
};
use matrixai_protocol::drilling::Kernel;
use serde::{Deserialize, Serialize};

/// A change of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// 1.
    CreateAccount(CreateAccount),
    /// 2.
    FaucetDraw(FaucetDraw),
    /// 3.
    Transfer(Transfer),
    /// 4.
    EnrolMachine(EnrolMachine),
    /// 5.
    RevokeMachine(RevokeMachine),
    /// 6.
    PublishCampaign(PublishCampaign),
    /// 7.
    CommitUnit(CommitUnit),
    /// 8.
    RevealUnit(RevealUnit),
    /// 9.
    MakeOffer(MakeOffer),
    /// 10.
    WithdrawOffer(WithdrawOffer),
    /// 11.
    SubmitTraining(SubmitTraining),
    /// 12.
    CancelJob(CancelJob),
    /// 13.
    TaskDone(TaskDone),
    /// 14.
    RoundReduced(RoundReduced),
    /// 15.
    SegmentReplayed(SegmentReplayed),
    /// 16.
    TraceOpened(TraceOpened),
    /// 17.
    TaskFailed(TaskFailed),
    /// 18.
    Propose(Propose),
    /// 19.
    Approve(Approve),
    /// 20.
    WithdrawProposal(WithdrawProposal),
    /// 30.
    Beat(Beat),
    /// 31.
    MachineOnline(MachineOnline),
    /// 32.
    MachineLost(MachineLost),
    /// 33.
    AttestRoot(AttestRoot),
    /// 34.
    AnnounceRules(AnnounceRules),
    /// 40.
    HoldFunds(HoldFunds),
    /// 41.
    PostHold(PostHold),
    /// 42.
    VoidHold(VoidHold),
    /// 50.
    PlaceOrder(PlaceOrder),
    /// 51.
    AmendOrder(AmendOrder),
    /// 52.
    CancelOrder(CancelOrder),
    /// 53.
    AmendOffer(AmendOffer),
    /// 54.
    EndAgreement(EndAgreement),
    /// 60.
    RotateKey(RotateKey),
    /// 61.
    RecoverAccount(RecoverAccount),
    /// 62.
    SetPayout(SetPayout),
    /// 63.
    AgreementStarted(AgreementStarted),
    /// 64.
    RenewAgreement(RenewAgreement),
    /// 65.
    BurnFunds(BurnFunds),
    /// 80.
    ShowRows(ShowRows),
    /// 81.
    ReportFinding(ReportFinding),
    /// 90.
    AttestMachine(AttestMachine),
    /// 91: a coordinator has measured what a machine's session carries.
    MeasureNetwork(MeasureNetwork),
    /// 92.
    RestMachine(RestMachine),
    /// 100.
    SubmitArray(Box<SubmitArray>),
    /// 101.
    BlocksDone(BlocksDone),
    /// 102.
    DeclareCapacity(DeclareCapacity),
    /// 103.
    BlocksReturned(BlocksReturned),
    /// 104.
    HoldJob(HoldJob),
    /// 105.
    LendMachines(LendMachines),
    /// 106.
    BorrowMachines(BorrowMachines),
    /// 107.
    AppendTasks(AppendTasks),
    /// 108.
    DeclareRoom(DeclareRoom),
    /// 109.
    BlockPart(BlockPart),
    /// 110.
    SaveCheckpoint(SaveCheckpoint),
    /// 111.
    ShareJob(ShareJob),
    /// 112.
    ReportFetching(ReportFetching),
    /// 120 to 125.
    Block(Box<BlockCommand>),
}

impl Command {
    /// Number on the wire.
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
    /// How much.
    pub amount: Money,
}

/// Moves money from the signer's account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// Receiver.
    pub to: AccountId,
    /// How much.
    pub amount: Money,
    /// Shown in both statements; at most 256 bytes.
    pub memo: String,
    /// Open the receiver if there is none: see `ledger.rs`.
    pub open: bool,
}

/// Lets a machine key act for one machine of the signer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnrolMachine {
    /// The machine's key.
    pub machine_key: Key,
    /// Its signature over "MatrixAI/enrol/v1" || cluster id || account id; checked at the edge and by auditors.
    pub possession: Vec<u8>,
    /// What the worker found (claimed).
    pub inventory: Inventory,
}

/// The machine key can do nothing from now on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokeMachine {
    /// Which.
    pub machine: MachineId,
}

/// A machine's owner lets it rest, or go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestMachine {
    /// Which.
    pub machine: MachineId,
    /// Whether it gets nothing new from now on.
    pub rests: bool,
}

/// Publishes drilling units; admins only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishCampaign {
    /// Which kernel.
    pub kernel: Kernel,
    /// Its parameters, not yet checked against the kernel's ranges.
    pub params: [u32; 8],
    /// The artifact that a program is.
    pub program: Option<Hash>,
    /// How many units.
    pub units: u32,
    /// Machines a unit is given to.
    pub redundancy: u32,
    /// Least ledger time between two units' draws, ms.
    pub interval_ms: u64,
    /// Gives units to fewer where the machines drawn have been right often enough.
    pub adaptive: bool,
    /// What each machine is paid for a verified unit, out of the publisher's or proposer's own money.
    pub reward: Money,
    /// Who that is; known once the command is.
    pub sponsor: Option<AccountId>,
}

/// A machine's commitment to its digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitUnit {
    /// Which unit.
    pub unit: UnitId,
    /// The lease's fencing number.
    pub attempt: u32,
    /// Hides digest and salt.
    pub commitment: Hash,
}

/// Digest and salt behind a commitment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevealUnit {
    /// Which unit.
    pub unit: UnitId,
    /// The result.
    pub digest: Hash,
    /// What hid it.
    pub salt: Hash,
}

/// The rows behind a machine's digest, where digests differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShowRows {
    /// Of which unit.
    pub unit: UnitId,
    /// SHA-256 of the artifact that holds them.
    pub rows: Hash,
}

/// What a coordinator found out about a unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportFinding {
    /// Which.
    pub unit: UnitId,
    /// Parties whose rows it knew.
    pub shown: u32,
    /// Places of those whose results are wrong, ascending.
    pub wrong: Vec<u32>,
    /// The first row that is.
    pub row: Option<u64>,
}

/// The owner ends a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancelJob {
    /// Which.
    pub job: JobId,
}

/// One virtual worker's round is computed and its delta stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskDone {
    /// Which job.
    pub job: JobId,
    /// Which round, from 0.
    pub round: u32,
    /// Which virtual worker.
    pub virtual_worker: u32,
    /// The lease's fencing number.
    pub attempt: u32,
    /// SHA-256 of the delta artifact.
    pub delta: Hash,
    /// The claimed step trace, sealed.
    pub sealed_trace: Hash,
    /// Its public marks, of a language model.
    pub marks: Vec<u64>,
    /// CPU time, microseconds (claimed).
    pub cpu_us: u64,
}

/// The model after `round` rounds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoundReduced {
    /// Which job.
    pub job: JobId,
    /// Rounds behind the model; 0 is the initial one.
    pub round: u32,
    /// SHA-256 of the weights artifact.
    pub weights: Hash,
    /// SHA-256 of the outer momentum artifact.
    pub momentum: Hash,
    /// Right answers on the watch rows.
    pub watch_correct: u32,
    /// Watch rows.
    pub watch_total: u32,
    /// Of a language model instead.
    pub reading: Option<matrixai_protocol::reading::CheckpointReading>,
    /// CPU time, microseconds (claimed).
    pub cpu_us: u64,
}

/// A verifier's own replay of one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentReplayed {
    /// Which job.
    pub job: JobId,
    /// round * virtual workers + virtual worker.
    pub segment: u64,
    /// The lease's fencing number.
    pub attempt: u32,
    /// Root of its own step trace.
    pub trace_root: Hash,
    /// SHA-256 of its own delta.
    pub delta: Hash,
    /// Right answers of the first model on the validation rows.
    pub first_correct: u32,
    /// Right answers of the last model on the validation rows.
    pub last_correct: u32,
    /// Validation rows.
    pub validation_total: u32,
    /// CPU time, microseconds (claimed).
    pub cpu_us: u64,
    /// Fingerprints of the models that it was to make again.
    pub remade: Vec<Hash>,
    /// The public marks of its trace, of a language model.
    pub marks: Vec<u64>,
    /// Whether it saw one of the six conditions fail.
    pub condition_failed: bool,
}

/// Opens the seal of a challenged segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceOpened {
    /// Which job.
    pub job: JobId,
    /// Which segment.
    pub segment: u64,
    /// The claimed trace's root.
    pub trace_root: Hash,
    /// What sealed it.
    pub salt: Hash,
}

/// Why a machine cannot do a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureReason {
    /// The input is wrong: closes the job with a full refund.
    BadData,
    /// An artifact could not be fetched.
    LostInput,
    /// The machine's own fault: its tasks move.
    Internal,
    /// The worker there ended while it ran them.
    Crashed,
    /// Its program failed on a machine where nothing of the job has succeeded.
    Program,
    /// The machine's own fault, before the program ran: a rental is refunded.
    CannotStart,
}

/// A machine cannot do a task of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskFailed {
    /// Which job.
    pub job: JobId,
    /// The lease's fencing number.
    pub attempt: u32,
    /// Why.
    pub reason: FailureReason,
    /// One sentence for the owner of the job; at most 256 bytes.
    pub detail: String,
    /// The block of an array that is given back, where the lease goes on.
    pub block: Option<u32>,
    /// The virtual worker and the hash of the delta that spoils a language model's reduction.
    pub false_delta: Option<(u32, Hash)>,
}

/// Puts an action up for approval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Propose {
    /// What is to be done.
    pub action: Action,
    /// Ledger time at which the proposal lapses, ms.
    pub expires_ms: u64,
}

/// An admin's approval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Approve {
    /// Of which proposal.
    pub proposal: ProposalId,
}

/// Takes a proposal back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WithdrawProposal {
    /// Which.
    pub proposal: ProposalId,
}

/// The beacon's next beat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Beat {
    /// Which, from 1.
    pub number: u64,
    /// VRF proofs (80 bytes each); not yet checked. At most as many as genesis may have nodes.
    pub shares: Vec<BeatShare>,
}

/// One coordinator's share of a beat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeatShare {
    /// Whose.
    pub node: NodeId,
    /// ECVRF proof over the beat's alpha.
    pub proof: [u8; 80],
}

/// A coordinator holds a live session of a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineOnline {
    /// Which.
    pub machine: MachineId,
    /// Round trip of the session, microseconds.
    pub round_trip_us: u64,
}

/// A coordinator has measured what a machine's session carries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeasureNetwork {
    /// Which.
    pub machine: MachineId,
    /// To the machine, bytes a second.
    pub bytes_per_s: u64,
}

/// No coordinator has had a live session of a machine for a whole timeout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineLost {
    /// Which.
    pub machine: MachineId,
    /// For how long nothing has been heard of it, ms.
    pub silent_ms: u64,
}

/// A node's root of the state at the entry that closed an epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttestRoot {
    /// Which epoch.
    pub epoch: u64,
    /// Index of the entry that closed it.
    pub index: u64,
    /// The node's root.
    pub root: Hash,
    /// Hash of the epoch's segment of the log, once the node has sealed it.
    pub segment: Option<Hash>,
}

/// The newest rules that a node's build applies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnounceRules {
    /// Their version.
    pub version: u32,
}

/// Sets money of the signer's account aside for another account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoldFunds {
    /// Who decides about it.
    pub to: AccountId,
    /// How much.
    pub amount: Money,
    /// Ledger time until it lapses, seconds.
    pub duration_s: u64,
    /// Shown in both statements; at most 256 bytes.
    pub memo: String,
}

/// The account that a hold is for takes the money.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostHold {
    /// Which.
    pub hold: HoldId,
    /// How much of it; all if none.
    pub amount: Option<Money>,
}

/// The account that a hold is for lets it go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoidHold {
    /// Which.
    pub hold: HoldId,
}

/// Unmakes money of the signer's account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BurnFunds {
    /// How much.
    pub amount: Money,
}

/// An auditor says how much a machine has of something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttestMachine {
    /// Which.
    pub machine: MachineId,
    /// Of what.
    pub quality: Quality,
    /// How much; 0 takes back what was said.
    pub value: u64,
}
