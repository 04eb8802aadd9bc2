//! Opens disputes.

use super::{claims::Claimed, funds, turns};
use crate::{
    context::Context,
    ids::{DisputeId, MachineId},
    jobs::language,
    leases::{LEASE_MS_MAX, LEASE_MS_MIN},
    money::Money,
    power::speeds,
    rows::disputes::{DisputeRow, DisputeStage, Party, Player, Subject},
    state::State,
};
use matrixai_proto::v1::{self, dispute_case::Claim};
use matrixai_protocol::ids::derive;
use prost::Message as _;

/// A round allows for the repetitions at a quarter of the measured speed, as a lease does.
const SLACK: u64 = 4;
/// The time that a round allows for loading the model of an inference job, in ms.
const LOADING_MS: u64 = 1_800_000;

/// Opens a dispute in which a machine challenges the machine that made a claim.
pub(crate) fn challenge(
    state: &mut State,
    ctx: &mut Context,
    subject: Subject,
    claimed: Option<Claimed>,
    challenger: MachineId,
) {
    let defender = claimed.as_ref().map_or(challenger, |claimed| claimed.accused);
    between(state, ctx, subject, claimed, [defender, challenger]);
}

/// Opens a dispute between a defender and a challenger.
pub(crate) fn between(
    state: &mut State,
    ctx: &mut Context,
    subject: Subject,
    claimed: Option<Claimed>,
    machines: [MachineId; 2],
) {
    let Some(claimed) = claimed else { return };
    let Some(mut row) = draft(state, subject, &claimed, &machines.map(Player::Machine)) else {
        return;
    };
    if matches!(&claimed.claim, Claim::Answer(claim) if claim.streamed) {
        // The buyer stores the evidence of a streamed answer, and could keep it from the defender.
        row.required = claimed.inputs(true);
    }
    let ([_, challenger], job) = (machines, row.job);
    let text = format!(
        "Machine {challenger} contradicts a result of machine {} in job {job}; dispute {} will decide.",
        row.accused, row.id
    );
    ctx.event("job.disputed", job, text);
    insert(state, ctx, row);
}

/// Asks the coordinators whether they store the artifacts of a claim.
pub(crate) fn inspect_storage(
    state: &mut State,
    ctx: &mut Context,
    subject: Subject,
    claimed: &Claimed,
) {
    if let Some(row) = draft(state, subject, claimed, &[Player::Machine(claimed.accused)]) {
        insert(state, ctx, row);
    }
}

/// Returns the row of a new dispute, or `None` if the subject has a pending one.
pub(super) fn draft(
    state: &State,
    subject: Subject,
    claimed: &Claimed,
    players: &[Player],
) -> Option<DisputeRow> {
    let (job, now_ms, training) = (claimed.job, state.now_ms(), state.jobs.get(&claimed.job));
    let case = v1::DisputeCase {
        job: job.0.into(),
        spec: training.map(|row| (&row.spec).into()),
        beacon: training.and_then(|row| row.beacon).map(Vec::from).unwrap_or_default(),
        claim: Some(claimed.claim.clone()),
        vault: state.masked_vault(job).map(Vec::from).unwrap_or_default(),
        // Every worker that plays has this version. A later one needs an ability of both parties.
        version: 0,
    };
    let parties: Vec<Party> =
        players.iter().map(|player| party(state, claimed, *player)).collect::<Option<_>>()?;
    let cost = match &parties[..] {
        // The defender of a task repeats nothing, and a verifier that is paid by fuel may have earned
        // almost nothing. Only a buyer, who risks no deposit, pays for asking the coordinators.
        [_, verifier]
            if verifier.machine().is_some() && matches!(claimed.claim, Claim::Task(_)) =>
        {
            Money::ZERO
        }
        [defender, _] => funds::cost(state, job, defender.machine()?, claimed.work_ms),
        _ => Money::ZERO,
    };
    // The number of disputes falls when other jobs retire, so the first id may be taken.
    let id = (state.disputes.rows.len()..u64::MAX)
        .map(|number| DisputeId(derive(&[b"MatrixAI/dispute/v1", &job.0, &number.to_le_bytes()])))
        .find(|id| !state.disputes.rows.contains(id))?;
    let row = DisputeRow {
        id,
        job,
        buyer: state.owner_of(job)?,
        subject,
        case: case.encode_to_vec(),
        required: Vec::new(),
        accused: claimed.accused,
        parties,
        is_game: !matches!(claimed.claim, Claim::Task(_) | Claim::Storage(_)),
        stage: DisputeStage::Queued,
        rounds: Vec::new(),
        hearing: 0,
        findings: Vec::new(),
        cost,
        refund: Money::ZERO,
        paid: Money::ZERO,
        verdict: None,
        is_superseded: false,
        opened_ms: now_ms,
        decided_ms: 0,
        charged_ms: now_ms,
        waited_ms: 0,
        due_ms: 0,
    };
    (!state.disputes.is_pending(job, subject)).then_some(row)
}

fn party(state: &State, claimed: &Claimed, player: Player) -> Option<Party> {
    let reference = speeds::fgemm(state, claimed.accused);
    let (owner, speed) = match player {
        Player::Machine(machine) => {
            (state.machines.get(&machine)?.owner, speeds::fgemm(state, machine))
        }
        Player::Buyer(account) => (account, reference),
    };
    let spec = state.jobs.get(&claimed.job).map(|row| &row.spec);
    let billed_ms = u128::from(claimed.work_ms);
    let reference_ms = spec.map_or(billed_ms, |spec| spec.as_in_f32(billed_ms));
    let scaled_ms = reference_ms.saturating_mul(reference.into()).checked_div(speed.into());
    let work_ms = scaled_ms
        .filter(|_| reference > 0)
        .map_or(claimed.work_ms, |ms| ms.try_into().unwrap_or(u64::MAX));
    let inputs_ms = spec.map_or(LOADING_MS, language::transfer_ms);
    let allowance_ms = work_ms
        .saturating_mul(funds::REPETITIONS * SLACK)
        .saturating_add(inputs_ms)
        .saturating_add(LEASE_MS_MIN)
        .min(LEASE_MS_MAX);
    Some(Party {
        player,
        owner,
        bond: Money::ZERO,
        allowance_ms,
        clock_ms: 0,
        is_silent: false,
        is_convicted: false,
    })
}

/// Stores a new dispute, and starts it if it can start.
pub(super) fn insert(state: &mut State, ctx: &mut Context, mut row: DisputeRow) {
    if row.required.is_empty() {
        turns::start(state, ctx, &mut row);
    } else {
        turns::set_stage(&mut row, DisputeStage::Judging);
    }
    turns::store(state, ctx, row);
}
