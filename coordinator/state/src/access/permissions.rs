//! The commands that each role may sign, and those that a suspended account may still sign. The matches are
//! exhaustive, so a new command cannot be added without a decision.

use crate::{
    command::{
        Command, catalog::CatalogCommand, disputes::DisputeCommand, encryption::KeyCommand,
        reserve::ReserveCommand, storage::StorageCommand,
    },
    ids::{AccountId, AgreementId, JobId, OrderId, VolumeId},
    outcome::{Detail, Refusal},
    rows::access::{MemberRole, MemberRow, OWN_KEY},
    state::State,
};

/// The weakest signer that may sign a command for an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Needed {
    /// A member with the role `submit`.
    Submit,
    /// The member that has submitted this job, or one with the role `admin`.
    Submitter(JobId),
    /// The member that has created this order, rental or volume, or one with the role `admin`.
    Creator([u8; 20]),
    /// A member with the role `admin`.
    Admin,
    /// The account's own key.
    OwnKey,
    /// A machine or a coordinator.
    NoAccount,
}

fn needed(state: &State, account: AccountId, command: &Command) -> Needed {
    match command {
        Command::SubmitArray(_)
        | Command::SubmitTraining(_)
        | Command::PlaceOrder(_)
        | Command::Catalog(CatalogCommand::Buy(_))
        | Command::Storage(StorageCommand::CreateVolume(..) | StorageCommand::CommitVolume(_)) => {
            Needed::Submit
        }
        Command::CancelJob(c) => Needed::Submitter(c.job),
        Command::HoldJob(c) => Needed::Submitter(c.job),
        Command::AppendTasks(c) => Needed::Submitter(c.job),
        Command::ShareJob(c) => Needed::Submitter(c.job),
        Command::SampleAnswer(c) => Needed::Submitter(c.job),
        Command::Catalog(CatalogCommand::ReserveTokens(job, ..))
        | Command::Key(KeyCommand::Grant(job, _))
        | Command::Storage(StorageCommand::DeleteJob(job) | StorageCommand::RenewUrls(job, _)) => {
            Needed::Submitter(*job)
        }
        Command::Dispute(dispute) => match &**dispute {
            DisputeCommand::Open(c) => Needed::Submitter(c.job),
            DisputeCommand::Play(c) => {
                state.dispute(c.dispute).map_or(Needed::Submit, |row| Needed::Submitter(row.job))
            }
            DisputeCommand::Judge(_) | DisputeCommand::ReportEvidenceSpace { .. } => {
                Needed::NoAccount
            }
        },
        Command::AmendOrder(c) => Needed::Creator(c.order.0),
        Command::CancelOrder(c) => Needed::Creator(c.order.0),
        Command::RenewAgreement(c) => Needed::Creator(c.agreement.0),
        // A seller that ends a rental loses its pay and its reliability.
        Command::EndAgreement(c)
            if state.agreements.get(&c.agreement).is_some_and(|row| row.seller == account) =>
        {
            Needed::OwnKey
        }
        Command::EndAgreement(c) => Needed::Creator(c.agreement.0),
        Command::Storage(StorageCommand::DeleteVolume(volume)) => Needed::Creator(volume.0),
        Command::GrantAccess(_)
        | Command::RevokeAccess(_)
        | Command::BorrowMachines(_)
        | Command::RestMachine(_) => Needed::Admin,
        Command::CreateAccount(_)
        | Command::RotateKey(_)
        | Command::RecoverAccount(_)
        | Command::SetPayout(_)
        | Command::FaucetDraw(_)
        | Command::Transfer(_)
        | Command::HoldFunds(_)
        | Command::PostHold(_)
        | Command::VoidHold(_)
        | Command::BurnFunds(_)
        | Command::FundBudget(..)
        | Command::Reserve(ReserveCommand::Withdraw { .. } | ReserveCommand::SetAutomatic(_))
        | Command::EnrolMachine(_)
        | Command::RevokeMachine(_)
        | Command::AttestMachine(_)
        | Command::LendMachines(_)
        | Command::MakeOffer(_)
        | Command::AmendOffer(_)
        | Command::WithdrawOffer(_)
        | Command::PublishCampaign(_)
        | Command::Propose(_)
        | Command::Approve(_)
        | Command::WithdrawProposal(_)
        | Command::Pool(_)
        | Command::Catalog(CatalogCommand::Publish(..) | CatalogCommand::Withdraw(_))
        | Command::Key(KeyCommand::ConfirmMachine(_)) => Needed::OwnKey,
        Command::CommitUnit(_)
        | Command::RevealUnit(_)
        | Command::ShowRows(_)
        | Command::ReportFinding(_)
        | Command::TaskDone(_)
        | Command::RoundReduced(_)
        | Command::SegmentReplayed(_)
        | Command::TraceOpened(_)
        | Command::TaskFailed(_)
        | Command::Beat(_)
        | Command::UpdateBeacon(_)
        | Command::MachineOnline(_)
        | Command::MachineLost(_)
        | Command::MeasureNetwork(_)
        | Command::AttestRoot(_)
        | Command::AnnounceRules(_)
        | Command::AgreementStarted(_)
        | Command::BlocksDone(_)
        | Command::BlocksReturned(_)
        | Command::BlockPart(_)
        | Command::DeclareCapacity(_)
        | Command::DeclareRoom(_)
        | Command::SaveCheckpoint(_)
        | Command::ReportFetching(_)
        | Command::Block(_)
        | Command::Step(_)
        | Command::AnswerChecked(_)
        | Command::RerunCompared(_)
        | Command::Storage(StorageCommand::Report(_))
        | Command::Reserve(ReserveCommand::Report(_) | ReserveCommand::Sign(_))
        | Command::Recall(_) => Needed::NoAccount,
    }
}

/// Returns the refusal of a command that only an account's own key may sign.
pub(crate) fn needs_own_key() -> Refusal {
    Refusal::BeyondRole(Detail::new("only the account's own key may do this"))
}

/// Checks that a member may sign a command. The command's handler still checks the account.
///
/// # Errors
/// Refuses with `forbidden` or `beyond_role`.
pub(crate) fn check(state: &State, member: &MemberRow, command: &Command) -> Result<(), Refusal> {
    let (name, role) = (&member.name, member.terms.role);
    // The handler refuses an id that is unknown or belongs to another account, and says why.
    let creator = match needed(state, member.account, command) {
        Needed::NoAccount => return Err(Refusal::Forbidden),
        Needed::OwnKey => return Err(needs_own_key()),
        Needed::Admin if role == MemberRole::Admin => return Ok(()),
        Needed::Admin => {
            let reason = format!("{name:?} has the role {}, and this needs admin", role.as_str());
            return Err(Refusal::BeyondRole(Detail::new(reason)));
        }
        Needed::Submitter(job) if state.owner_of(job).is_some() => state.submitter(job),
        Needed::Creator(id) if exists(state, id) => {
            state.attribution_of(id).map_or(OWN_KEY, |of| of.member)
        }
        Needed::Submit | Needed::Submitter(_) | Needed::Creator(_) => member.number,
    };
    if state.outranks_or_is(member.number, creator) {
        return Ok(());
    }
    Err(Refusal::BeyondRole(Detail::new(match role {
        MemberRole::Read => format!("{name:?} has the role read, and this needs submit"),
        MemberRole::Submit | MemberRole::Admin => {
            format!("{name:?} has the role submit, and manages only what it has created itself")
        }
    })))
}

fn exists(state: &State, id: [u8; 20]) -> bool {
    state.market.orders().contains(&OrderId(id))
        || state.agreements.get(&AgreementId(id)).is_some()
        || state.volume(VolumeId(id)).is_some()
}

/// Returns whether a suspended account may sign a command. It can still limit its losses, collect what it
/// is owed and take part in disputes, so that a suspension moves no money.
pub(crate) fn survives_suspension(command: &Command) -> bool {
    matches!(
        command,
        Command::CancelJob(_)
            | Command::CancelOrder(_)
            | Command::EndAgreement(_)
            | Command::PostHold(_)
            | Command::SampleAnswer(_)
            | Command::Dispute(_)
            | Command::RevokeAccess(_)
            | Command::Reserve(ReserveCommand::SetAutomatic(None))
            | Command::RecoverAccount(_)
    )
}
