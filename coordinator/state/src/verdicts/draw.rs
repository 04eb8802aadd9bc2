//! Who verifies: drawn after the commit, of another owner than the prover and not the buyer's; machines that are no
//! members of the job and offer themselves within its price limit if there are any, else members.

use super::{
    ReplayState,
    replay_leases::{self, Candidate},
    settle,
};
use crate::{
    beacon,
    context::Context,
    ids::{AccountId, Hash, JobId, MachineId},
    jobs::{JobRow, Standing, members},
    market::prices::PriceClass,
    rows::jobs::JobState,
    state::State,
};
use matrixai_protocol::{
    philox::Draw,
    training::{challenge as rho_of, merkle_root, verifier_draw},
};
use std::collections::BTreeMap;

/// Verifiers drawn in one go; the others at the next beat.
const VERIFIERS_PER_BEAT_MAX: usize = 64;
/// Offers looked at for verifiers.
const OFFERS_SEEN_MAX: usize = 4_096;
/// Draws before the first that fits is taken: enough for any pool of which a tenth fits.
const DRAWS_MAX: usize = 64;

/// Draws verifiers for the segments that lack one. Those for whom nobody is there wait for the next beat.
pub(crate) fn assign(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some((row, rho)) = state.jobs.get(&job).filter(|row| row.state == JobState::Verifying).zip(rho(state, job))
    else {
        return;
    };
    let outside = outsiders(state, ctx.now_ms, row);
    let members = members(state, row);
    let lacking = |replay: &&super::ReplayRow| replay.state == ReplayState::Waiting && replay.verifier.is_none();
    let segments: Vec<u64> = state.replays_of(job).filter(lacking).map(|replay| replay.segment).collect();
    let mut waiting = segments.len() > VERIFIERS_PER_BEAT_MAX;
    for segment in segments.into_iter().take(VERIFIERS_PER_BEAT_MAX) {
        let barred = barred(state, job, segment);
        let Some(attempt) = state.jobs.judged(&job).map(JobRow::next_attempt) else { return };
        let mut draw = verifier_draw(&rho, segment, attempt);
        let found = pick(&mut draw, &outside, &barred).or_else(|| pick(&mut draw, &members, &barred));
        let disputed = state.verdicts.replays.get(&(job, segment)).is_some_and(|replay| replay.dissenter.is_some());
        match found {
            Some(verifier) => replay_leases::lease(state, ctx, job, segment, attempt, verifier),
            None if disputed && !may_come_back(state, job, &barred) => {
                return settle::reject_undecided(state, ctx, job, segment);
            }
            None => waiting = true,
        }
    }
    if waiting {
        let next = state.beats.newest().number.saturating_add(1);
        beacon::wait_for(state, job, next);
    }
}

/// Machines outside the job that offer themselves within its price limit, each at its cheapest offer, in order of id. Where there are
/// more than are looked at, those that cost least are, to within a quarter.
fn outsiders(state: &State, now_ms: u64, job: &JobRow) -> Vec<Candidate> {
    let memory_bytes = members::memory_bytes(&job.spec);
    let mut found: BTreeMap<MachineId, Candidate> = BTreeMap::new();
    let most = job.order.price_limit;
    let affordable = state.open_offers_by_class().take_while(|(class, _)| *class <= PriceClass::of(most));
    let seen = affordable.take(OFFERS_SEEN_MAX).map(|(_, offer)| offer);
    for offer in seen.filter(|offer| offer.price_per_hour <= most && offer.expires_ms > now_ms) {
        let free = state.machines.get(&offer.machine).is_some_and(|row| {
            let computes = job.spec.language().is_none() || row.inventory.fuses();
            let reads = state.custodies.get(&job.id).is_none() || state.machines.features().contains(&row.id);
            row.may_be_hired() && row.inventory.ram_bytes >= memory_bytes && computes && reads
        });
        if free && offer.owner != job.owner {
            let Candidate { price_per_hour, .. } = found.entry(offer.machine).or_insert(Candidate {
                machine: offer.machine,
                owner: offer.owner,
                price_per_hour: offer.price_per_hour,
            });
            *price_per_hour = offer.price_per_hour.min(*price_per_hour);
        }
    }
    found.into_values().collect()
}

/// Members that are there, at the price of their agreement.
fn members(state: &State, job: &JobRow) -> Vec<Candidate> {
    job.members
        .iter()
        .filter(|member| member.standing != Standing::Guilty)
        .filter(|member| state.machines.get(&member.machine).is_some_and(|row| row.available() && !row.is_silent()))
        .map(|member| Candidate { machine: member.machine, owner: member.owner, price_per_hour: member.price_per_hour })
        .collect()
}

/// Accounts whose machines may not verify a segment: the prover's, those of whoever made a model around it alone, and that of whoever has
/// replayed it already.
fn barred(state: &State, job: JobId, segment: u64) -> Vec<AccountId> {
    let Some(replay) = state.verdicts.replays.get(&(job, segment)) else { return Vec::new() };
    let makers = state.made_alone(replay.round, job).map(|(_, machine)| machine);
    [Some(replay.prover), replay.dissenter]
        .into_iter()
        .flatten()
        .chain(makers)
        .filter_map(|machine| state.machines.get(&machine).map(|row| row.owner))
        .collect()
}

/// Whether a member that is away now could verify later.
fn may_come_back(state: &State, job: JobId, barred: &[AccountId]) -> bool {
    let usable =
        |machine: MachineId| state.machines.get(&machine).is_some_and(|row| !row.revoked && !row.proven_wrong());
    state.jobs.get(&job).is_some_and(|row| {
        row.members.iter().any(|member| {
            member.standing != Standing::Guilty && !barred.contains(&member.owner) && usable(member.machine)
        })
    })
}

fn pick(draw: &mut Draw, from: &[Candidate], barred: &[AccountId]) -> Option<Candidate> {
    let fits = |candidate: &&Candidate| !barred.contains(&candidate.owner);
    from.iter().find(fits)?;
    let drawn = (0..DRAWS_MAX).find_map(|_| from.get(draw.below(from.len() as u64) as usize).filter(fits));
    drawn.or_else(|| from.iter().find(fits)).copied()
}

/// The last model is there: commits the chain. The challenge waits for R after this.
pub(crate) fn commit(state: &mut State, ctx: &mut Context, job: JobId) {
    let leaves: Vec<Hash> = state.rounds_of(job).map(|figure| figure.leaf).collect();
    let root = merkle_root(&leaves);
    let Some(row) = state.jobs.judged(&job) else { return };
    row.state = JobState::Challenging;
    row.root = Some(root);
    for member in &mut row.members {
        member.vote = None;
        ctx.owed(member.machine);
    }
    ctx.event(
        "job.committed",
        job,
        format!("Job {job} is trained; its chain of {} models is committed.", leaves.len()),
    );
    let due = state.beats.newest().after_now();
    beacon::wait_for(state, job, due);
}

/// What the challenge and the verifiers are drawn from; none before R after the commit.
pub(super) fn rho(state: &State, job: JobId) -> Option<Hash> {
    let row = state.jobs.get(&job)?;
    Some(rho_of(&state.cluster_id, &job.0, &row.root?, &row.challenge_beacon?))
}
