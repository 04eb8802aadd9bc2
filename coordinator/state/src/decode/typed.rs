//! Converts wire commands into typed commands. An invalid field causes a refusal that names the
//! field.

use super::{
    array, arrays, blocks, buyers, job, malformed, orders, post_hold, steps,
    values::{money, optional_money, optional_query},
};
use crate::{
    command::{
        AnnounceRules, Approve, AttestMachine, AttestRoot, Beat, BeatShare, BurnFunds, CancelJob,
        Command, CreateAccount, EnrolMachine, FailureReason, FaucetDraw, HoldFunds, MachineLost,
        MachineOnline, MeasureNetwork, PostHold, Propose, RestMachine, RevokeMachine, TaskFailed,
        Transfer, VoidHold, WithdrawProposal,
        drilling::{CommitUnit, PublishCampaign, ReportFinding, RevealUnit, ShowRows},
        keys::{RecoverAccount, RotateKey, SetPayout},
        market::{
            AgreementStarted, CancelOrder, EndAgreement, MakeOffer, RenewAgreement, ReportFetching,
            SubmitTraining, WithdrawOffer,
        },
        rounds::{RoundReduced, SegmentReplayed, TaskDone, TraceOpened},
    },
    genesis::{self, NODES_MAX},
    ids::{
        AccountId, AgreementId, HoldId, MachineId, NodeId, OfferId, OrderId, ProposalId, UnitId,
    },
    money::Money,
    outcome::Refusal,
    rows::{
        accounts::AccountRole,
        admin::Action,
        blocks::BlockPolicy,
        ledger::{Budget, DailyRewards, MonetaryOperation},
        machines::{Gpu, Inventory, Quality},
    },
};
use matrixai_proto::{
    convert::optional,
    v1::{self, command::Kind},
};
use matrixai_protocol::{drilling::Kernel, reading::TRACE_POINTS_MAX};

/// The maximum number of models that a verifier recomputes: the model after a round, and for the
/// first round also the initial model.
const REMADE_MAX: usize = 2;

/// Converts one wire command into a typed command.
///
/// # Errors
/// Refuses with `malformed`, `bad_amount` or `unknown_kernel`, naming the invalid field.
pub fn command(wire: v1::Command) -> Result<Command, Refusal> {
    let Some(kind) = wire.kind else {
        return Err(malformed("the command is empty"));
    };
    Ok(match kind {
        Kind::CreateAccount(c) => Command::CreateAccount(CreateAccount {
            recovery_key: optional("recovery_key", &c.recovery_key)?,
        }),
        Kind::RotateKey(c) => Command::RotateKey(RotateKey {
            new_key: array("new_key", &c.new_key)?,
            possession: c.possession,
        }),
        Kind::RecoverAccount(c) => Command::RecoverAccount(RecoverAccount {
            account: AccountId(array("account", &c.account)?),
            new_key: array("new_key", &c.new_key)?,
            possession: c.possession,
            recovery_key: optional("recovery_key", &c.recovery_key)?,
        }),
        Kind::SetPayout(c) => {
            Command::SetPayout(SetPayout { to: optional("to", &c.to)?.map(AccountId) })
        }
        Kind::FaucetDraw(c) => {
            Command::FaucetDraw(FaucetDraw { amount: money("amount", &c.amount)? })
        }
        Kind::Transfer(c) => Command::Transfer(Transfer {
            to: AccountId(array("to", &c.to)?),
            amount: money("amount", &c.amount)?,
            memo: c.memo,
            open: c.open,
        }),
        Kind::EnrolMachine(c) => Command::EnrolMachine(EnrolMachine {
            machine_key: array("machine_key", &c.machine_key)?,
            possession: c.possession,
            inventory: inventory(
                c.inventory.ok_or_else(|| malformed("the enrolment has no hardware inventory"))?,
            ),
        }),
        Kind::RevokeMachine(c) => Command::RevokeMachine(RevokeMachine {
            machine: MachineId(array("machine", &c.machine)?),
        }),
        Kind::PublishCampaign(c) => Command::PublishCampaign(campaign(&c)?),
        Kind::CommitUnit(c) => Command::CommitUnit(CommitUnit {
            unit: UnitId(array("unit", &c.unit)?),
            attempt: c.attempt,
            commitment: array("commitment", &c.commitment)?,
        }),
        Kind::RevealUnit(c) => Command::RevealUnit(RevealUnit {
            unit: UnitId(array("unit", &c.unit)?),
            digest: array("digest", &c.digest)?,
            salt: array("salt", &c.salt)?,
        }),
        Kind::MakeOffer(c) => Command::MakeOffer(MakeOffer {
            machine: MachineId(array("machine", &c.machine)?),
            price_per_hour: money("price_per_hour", &c.price_per_hour)?,
            duration_min_s: c.duration_min_s,
            duration_max_s: c.duration_max_s,
            expires_ms: c.expires_ms,
            disk_gib: (c.disk_gib != 0).then_some(c.disk_gib),
            reserve_price: optional_money("reserve_price", &c.reserve_price)?,
            grace_min: c.grace_min,
            by_second: c.by_second,
            buyers: buyers(&c.buyers)?,
        }),
        Kind::WithdrawOffer(c) => {
            Command::WithdrawOffer(WithdrawOffer { offer: OfferId(array("offer", &c.offer)?) })
        }
        Kind::SubmitTraining(c) => Command::SubmitTraining(SubmitTraining {
            name: c.name,
            spec: c.spec.ok_or_else(|| malformed("the spec is missing"))?.try_into()?,
            order: orders::terms(c.order.ok_or_else(|| malformed("the order is missing"))?)?,
            vault: (!c.vault.is_empty()).then(|| array("vault", &c.vault)).transpose()?,
            verifier_query: optional_query(&c.verifier_query)?,
            trust: c.trust.map(super::encryption::trust).transpose()?,
            in_house: c.in_house,
        }),
        Kind::CancelJob(c) => Command::CancelJob(CancelJob { job: job(&c.job)? }),
        Kind::TaskDone(c) => Command::TaskDone(TaskDone {
            job: job(&c.job)?,
            round: c.round,
            virtual_worker: c.virtual_worker,
            attempt: c.attempt,
            delta: array("delta", &c.delta)?,
            sealed_trace: array("sealed_trace", &c.sealed_trace)?,
            marks: c.marks.into_iter().take(TRACE_POINTS_MAX as usize).collect(),
            cpu_us: c.cpu_us,
        }),
        Kind::RoundReduced(c) => Command::RoundReduced(RoundReduced {
            job: job(&c.job)?,
            round: c.round,
            attempt: c.attempt,
            weights: array("weights", &c.weights)?,
            momentum: array("momentum", &c.momentum)?,
            watch_correct: c.watch_correct,
            watch_total: c.watch_total,
            reading: c
                .reading
                .map(TryInto::try_into)
                .transpose()
                .map_err(|_| malformed("excerpt must have 32 bytes"))?,
            cpu_us: c.cpu_us,
        }),
        Kind::SegmentReplayed(c) => Command::SegmentReplayed(SegmentReplayed {
            job: job(&c.job)?,
            segment: c.segment,
            attempt: c.attempt,
            trace_root: array("trace_root", &c.trace_root)?,
            delta: array("delta", &c.delta)?,
            false_delta: super::disputes::false_delta(c.false_delta.as_ref())?,
            first_correct: c.first_correct,
            last_correct: c.last_correct,
            validation_total: c.validation_total,
            condition_failed: c.condition_failed,
            marks: c.marks.into_iter().take(TRACE_POINTS_MAX as usize).collect(),
            cpu_us: c.cpu_us,
            remade: c
                .remade
                .iter()
                .take(REMADE_MAX)
                .map(|hash| array("remade", hash))
                .collect::<Result<_, _>>()?,
        }),
        Kind::TraceOpened(c) => Command::TraceOpened(TraceOpened {
            job: job(&c.job)?,
            segment: c.segment,
            trace_root: array("trace_root", &c.trace_root)?,
            salt: array("salt", &c.salt)?,
        }),
        Kind::TaskFailed(c) => Command::TaskFailed(TaskFailed {
            job: job(&c.job)?,
            attempt: c.attempt,
            reason: match c.reason.as_str() {
                "bad_data" => FailureReason::BadData,
                "lost_input" => FailureReason::LostInput,
                "internal" => FailureReason::Internal,
                "crashed" => FailureReason::Crashed,
                "program" => FailureReason::Program,
                "cannot_start" => FailureReason::CannotStart,
                "unreachable" => FailureReason::Unreachable,
                _ => return Err(malformed("the reason must be bad_data, lost_input or internal")),
            },
            detail: c.detail,
            block: c.block,
            false_delta: super::disputes::false_delta(c.false_delta.as_ref())?,
        }),
        Kind::Propose(c) => Command::Propose(Propose {
            action: action(
                c.action
                    .and_then(|action| action.kind)
                    .ok_or_else(|| malformed("the action is missing"))?,
            )?,
            expires_ms: c.expires_ms,
        }),
        Kind::Approve(c) => {
            Command::Approve(Approve { proposal: ProposalId(array("proposal", &c.proposal)?) })
        }
        Kind::WithdrawProposal(c) => Command::WithdrawProposal(WithdrawProposal {
            proposal: ProposalId(array("proposal", &c.proposal)?),
        }),
        Kind::AnnounceRules(c) => Command::AnnounceRules(AnnounceRules { version: c.version }),
        Kind::HoldFunds(c) => Command::HoldFunds(HoldFunds {
            to: AccountId(array("to", &c.to)?),
            amount: money("amount", &c.amount)?,
            duration_s: c.duration_s,
            memo: c.memo,
        }),
        Kind::PostHold(c) => {
            let (hold, amount) = post_hold(&c.hold, &c.amount)?;
            Command::PostHold(PostHold { hold, amount })
        }
        Kind::VoidHold(c) => Command::VoidHold(VoidHold { hold: HoldId(array("hold", &c.hold)?) }),
        Kind::PlaceOrder(c) => Command::PlaceOrder(orders::place(&c)?),
        Kind::AmendOrder(c) => Command::AmendOrder(orders::amend(&c)?),
        Kind::CancelOrder(c) => {
            Command::CancelOrder(CancelOrder { order: OrderId(array("order", &c.order)?) })
        }
        Kind::AmendOffer(c) => Command::AmendOffer(orders::amend_offer(&c)?),
        Kind::EndAgreement(c) => Command::EndAgreement(EndAgreement {
            agreement: AgreementId(array("agreement", &c.agreement)?),
        }),
        Kind::AgreementStarted(c) => Command::AgreementStarted(AgreementStarted {
            agreement: AgreementId(array("agreement", &c.agreement)?),
        }),
        Kind::RenewAgreement(c) => Command::RenewAgreement(RenewAgreement {
            agreement: AgreementId(array("agreement", &c.agreement)?),
            duration_s: c.duration_s,
            cost_limit: optional_money("cost_limit", &c.cost_limit)?,
        }),
        Kind::SubmitArray(c) => Command::SubmitArray(Box::new(arrays::submit(*c)?)),
        Kind::BlocksDone(c) => Command::BlocksDone(arrays::blocks_done(&c)?),
        Kind::BlocksReturned(c) => Command::BlocksReturned(arrays::blocks_returned(c)?),
        Kind::HoldJob(c) => Command::HoldJob(arrays::hold(&c)?),
        Kind::AppendTasks(c) => Command::AppendTasks(arrays::append(&c)?),
        Kind::LendMachines(c) => Command::LendMachines(arrays::lend(&c)?),
        Kind::BorrowMachines(c) => Command::BorrowMachines(arrays::borrow(&c)?),
        Kind::DeclareCapacity(c) => Command::DeclareCapacity(arrays::capacity(c)?),
        Kind::DeclareRoom(c) => Command::DeclareRoom(arrays::spare_capacity(c)?),
        Kind::BlockPart(c) => Command::BlockPart(arrays::block_part(&c)?),
        Kind::CreatePool(c) => Command::Pool(super::pools::create(c)?.into()),
        Kind::UpdatePool(c) => Command::Pool(super::pools::update(c)?.into()),
        Kind::JoinPool(c) => Command::Pool(super::pools::join(c)?.into()),
        Kind::LeavePool(c) => Command::Pool(super::pools::leave(&c)?.into()),
        Kind::PublishListing(c) => Command::Catalog(super::catalog::publish(*c)?),
        Kind::WithdrawListing(c) => Command::Catalog(super::catalog::withdraw(c)?),
        Kind::BuyListing(c) => Command::Catalog(super::catalog::buy(&c)?),
        Kind::ReserveTokens(c) => Command::Catalog(super::catalog::reserve_tokens(&c)?),
        Kind::GrantAccess(c) => Command::GrantAccess(Box::new(super::access::grant(c)?)),
        Kind::RevokeAccess(c) => Command::RevokeAccess(super::access::revoke(c)),
        Kind::WithdrawTokens(c) => Command::Reserve(super::reserve::withdraw(&c)?),
        Kind::SetAutoWithdrawal(c) => Command::Reserve(super::reserve::set_automatic(&c)?),
        Kind::ReportChain(c) => Command::Reserve(super::reserve::report(&c)?),
        Kind::SignReserve(c) => Command::Reserve(super::reserve::sign(&c)?),
        Kind::Recall(c) => Command::Recall(Box::new(super::records::recall(c)?)),
        Kind::CreateVolume(c) => Command::Storage(super::storage::create(c)?),
        Kind::CommitVolume(c) => Command::Storage(super::storage::commit(&c)?),
        Kind::DeleteVolume(c) => Command::Storage(super::storage::delete_volume(&c)?),
        Kind::DeleteJob(c) => Command::Storage(super::storage::delete_job(&c)?),
        Kind::RenewUrls(c) => Command::Storage(super::storage::renew(&c)?),
        Kind::ReportStorage(c) => Command::Storage(super::storage::report(&c)?),
        Kind::GrantKeys(c) => Command::Key(super::encryption::grant(c)?),
        Kind::ConfirmMachine(c) => Command::Key(super::encryption::confirm(&c)?),
        Kind::ShareJob(c) => Command::ShareJob(arrays::share(&c)?),
        Kind::ReportFetching(c) => {
            Command::ReportFetching(ReportFetching { bytes: c.bytes, took_ms: c.took_ms })
        }
        Kind::CommitOwnUnit(c) => Command::Block(blocks::own_unit(&c)?.into()),
        Kind::EnterTicket(c) => Command::Block(blocks::ticket(&c)?.into()),
        Kind::SignDraw(c) => Command::Block(blocks::draw(&c)?.into()),
        Kind::WriteBlock(c) => Command::Block(blocks::write(*c)?.into()),
        Kind::AttestBlock(c) => Command::Block(blocks::attestation(&c)?.into()),
        Kind::SignHandover(c) => Command::Block(blocks::handover(&c)?.into()),
        Kind::CheckpointReached(c) => steps::checkpoint_reached(*c)?,
        Kind::SharesChecked(c) => steps::shares_checked(c)?,
        Kind::AggregatorLost(c) => steps::aggregator_lost(&c)?,
        Kind::ModelDelivered(c) => steps::model_delivered(&c)?,
        Kind::SampleAnswer(c) => Command::SampleAnswer(super::verification::sample(&c)?.into()),
        Kind::AnswerChecked(c) => Command::AnswerChecked(super::verification::checked(&c)?.into()),
        Kind::RerunCompared(c) => Command::RerunCompared(super::verification::compared(&c)?),
        Kind::OpenDispute(c) => super::disputes::open(&c)?,
        Kind::PlayDispute(c) => super::disputes::play(&c)?,
        Kind::JudgeDispute(c) => super::disputes::judge(c)?,
        Kind::ReportEvidenceSpace(c) => super::disputes::evidence_space(c),
        Kind::SaveCheckpoint(c) => Command::SaveCheckpoint(arrays::save_checkpoint(&c)?),
        Kind::ShowRows(c) => Command::ShowRows(ShowRows {
            unit: UnitId(array("unit", &c.unit)?),
            rows: array("rows", &c.rows)?,
        }),
        Kind::ReportFinding(c) => Command::ReportFinding(ReportFinding {
            unit: UnitId(array("unit", &c.unit)?),
            shown: c.shown,
            wrong: c.wrong,
            row: c.row.checked_sub(1),
        }),
        Kind::AttestMachine(c) => Command::AttestMachine(AttestMachine {
            machine: MachineId(array("machine", &c.machine)?),
            quality: Quality::named(&c.quality)
                .ok_or_else(|| malformed("the attested quality is unknown"))?,
            value: c.value,
        }),
        Kind::RestMachine(c) => Command::RestMachine(RestMachine {
            machine: MachineId(array("machine", &c.machine)?),
            paused: c.rests,
        }),
        Kind::MeasureNetwork(c) => Command::MeasureNetwork(MeasureNetwork {
            machine: MachineId(array("machine", &c.machine)?),
            bytes_per_s: c.bytes_per_s,
        }),
        Kind::FundBudget(c) => Command::FundBudget(budget(&c.budget)?, money("amount", &c.amount)?),
        Kind::BurnFunds(c) => Command::BurnFunds(BurnFunds { amount: money("amount", &c.amount)? }),
        Kind::Beat(c) => Command::Beat(beat(c)?),
        Kind::UpdateBeacon(c) => Command::UpdateBeacon(Box::new(super::beacon::update(c)?)),
        Kind::MachineOnline(c) => Command::MachineOnline(MachineOnline {
            machine: MachineId(array("machine", &c.machine)?),
            round_trip_us: c.round_trip_us,
        }),
        Kind::MachineLost(c) => Command::MachineLost(MachineLost {
            machine: MachineId(array("machine", &c.machine)?),
            silent_ms: c.silent_ms,
        }),
        Kind::AttestRoot(c) => Command::AttestRoot(AttestRoot {
            epoch: c.epoch,
            index: c.index,
            root: array("root", &c.root)?,
            segment: if c.segment.is_empty() { None } else { Some(array("segment", &c.segment)?) },
        }),
    })
}

fn campaign(wire: &v1::PublishCampaign) -> Result<PublishCampaign, Refusal> {
    Ok(PublishCampaign {
        kernel: Kernel::parse(&wire.kernel).ok_or(Refusal::UnknownKernel)?,
        params: wire
            .params
            .as_slice()
            .try_into()
            .map_err(|_| malformed("params must be eight numbers"))?,
        program: if wire.program.is_empty() {
            None
        } else {
            Some(array("program", &wire.program)?)
        },
        units: wire.units,
        redundancy: wire.redundancy,
        interval_ms: wire.interval_ms,
        adaptive: wire.adaptive,
        reward: if wire.reward.is_empty() { Money::ZERO } else { money("reward", &wire.reward)? },
        sponsor: None,
    })
}

fn action(wire: v1::admin_action::Kind) -> Result<Action, Refusal> {
    use v1::admin_action::Kind;
    let deed = |deed, amount: &str, reference| {
        money("amount", amount).map(|amount| Action::Money { operation: deed, amount, reference })
    };
    Ok(match wire {
        Kind::AddNode(c) => {
            Action::AddNode { key: array("key", &c.key)?, grpc: c.grpc, web: c.web }
        }
        Kind::ReplaceNode(c) => Action::ReplaceNode {
            node: NodeId(c.node),
            key: array("key", &c.key)?,
            grpc: c.grpc,
            web: c.web,
        },
        Kind::PromoteNode(c) => Action::PromoteNode(NodeId(c.node)),
        Kind::RemoveNode(c) => Action::RemoveNode(NodeId(c.node)),
        Kind::SetNodeAddress(c) => {
            Action::SetNodeAddress { node: NodeId(c.node), grpc: c.grpc, web: c.web }
        }
        Kind::SetFee(c) => Action::SetFee(c.fee_bp),
        Kind::SetLimits(c) => Action::SetLimits {
            account: optional("account", &c.account)?.map(AccountId),
            limits: c.limits.as_ref().map(genesis::limits),
        },
        Kind::SetRole(c) => Action::SetRole {
            account: AccountId(array("account", &c.account)?),
            role: match c.role.as_str() {
                "admin" => AccountRole::Admin,
                "operator" => AccountRole::Operator,
                "auditor" => AccountRole::Auditor,
                "user" => AccountRole::User,
                _ => return Err(malformed("the role must be admin, operator, auditor or user")),
            },
        },
        Kind::SetThreshold(c) => Action::SetThreshold(c.threshold),
        Kind::PublishCampaign(c) => Action::PublishCampaign(campaign(&c)?),
        Kind::SwitchRules(c) => Action::SwitchRules(c.version),
        Kind::SetDisagreement(c) => Action::SetDisagreement {
            credit_correct: genesis::disagreement(&c.policy)
                .ok_or_else(|| malformed("the policy must be all_lose or wrong_lose"))?,
        },
        Kind::SetMinimumBalance(c) => Action::SetMinimumBalance(money("amount", &c.amount)?),
        Kind::SetPowerPolicy(c) => {
            let policy = c.policy.as_ref().and_then(genesis::power);
            Action::SetPowerPolicy(policy.ok_or_else(|| {
                malformed("the power combination must be additive or literal-product")
            })?)
        }
        Kind::SetStake(c) => Action::SetStake(money("amount", &c.amount)?),
        Kind::RaiseTolerance(c) => Action::RaiseTolerance(c.tolerates),
        Kind::SetRetirement(c) => Action::SetRetirement(super::records::retirement(c)?),
        Kind::SetBudgets(c) => {
            let funded_balance = money("funded_balance", &c.funded_balance)?;
            Action::SetBudgets(super::records::budgets(&c, funded_balance)?)
        }
        Kind::SetRewards(c) => Action::SetRewards(DailyRewards {
            subsidy: optional_money("subsidy", &c.subsidy)?,
            campaigns: optional_money("campaigns", &c.campaigns)?,
            blocks: optional_money("blocks", &c.blocks)?,
        }),
        Kind::SetStoragePrice(c) => Action::SetStoragePrice(money("amount", &c.amount)?),
        Kind::SetDisputeOutage(c) => Action::SetDisputeOutage(super::disputes::outage_s(c)?),
        Kind::SuspendAccount(c) => Action::SuspendAccount {
            account: AccountId(array("account", &c.account)?),
            resumes: c.resumes,
        },
        Kind::AdmitAccounts(c) => super::access::admit(&c)?,
        Kind::SetMembership(c) => Action::SetMembership(c.is_required),
        Kind::CancelJobs(c) => super::access::cancel(&c)?,
        Kind::DrainMachine(c) => Action::DrainMachine {
            machine: MachineId(array("machine", &c.machine)?),
            resumes: c.resumes,
        },
        Kind::DeleteData(c) => super::access::delete(&c)?,
        Kind::ReconcileReserve(c) => Action::ReconcileReserve {
            up_to_event: c.up_to_event,
            spares_accounts: c.spares_accounts,
        },
        Kind::SetPortal(c) => super::access::portal(c)?,
        Kind::PardonMachine(c) => Action::PardonMachine(MachineId(array("machine", &c.machine)?)),
        Kind::SetBlocks(c) => {
            Action::SetBlocks(BlockPolicy { block_bp: c.block_bp, epochs: c.block_epochs })
        }
        Kind::Issue(c) => deed(MonetaryOperation::Issue, &c.amount, c.reference)?,
        Kind::Redeem(c) => deed(MonetaryOperation::Redeem, &c.amount, c.reference)?,
        Kind::Grant(c) => {
            let from = budget(&c.budget)?;
            deed(
                MonetaryOperation::Grant { from, to: AccountId(array("to", &c.to)?) },
                &c.amount,
                c.reference,
            )?
        }
    })
}

fn beat(wire: v1::Beat) -> Result<Beat, Refusal> {
    if wire.shares.len() > NODES_MAX {
        return Err(malformed("a beacon round has at most one share per node"));
    }
    let share = |share: &v1::BeatShare| -> Result<BeatShare, Refusal> {
        Ok(BeatShare { node: NodeId(share.node), proof: array("proof", &share.proof)? })
    };
    Ok(Beat {
        number: wire.number,
        shares: wire.shares.iter().map(share).collect::<Result<_, _>>()?,
    })
}

fn budget(name: &str) -> Result<Budget, Refusal> {
    let named = Budget::ALL.into_iter().find(|budget| budget.as_str() == name);
    named.ok_or_else(|| malformed("the budget must be treasury, subsidy or campaigns"))
}

fn inventory(wire: v1::Inventory) -> Inventory {
    Inventory {
        cpu_model: wire.cpu_model,
        cores: wire.cores,
        isa: wire.isa,
        ram_bytes: wire.ram_bytes,
        disk_bytes: wire.disk_bytes,
        gpus: wire
            .gpus
            .into_iter()
            .map(|gpu| Gpu { model: gpu.model, ram_bytes: gpu.ram_bytes })
            .collect(),
        os: wire.os,
        region: wire.region,
        disk_bytes_per_s: wire.disk_bytes_per_s,
    }
}
