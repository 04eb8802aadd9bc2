//! The election of verifiers, which happens after the commit. A verifier's owner is neither the
//! prover's owner nor the buyer. Machines outside the job that are offered within its price limit
//! and satisfy its verifier query are preferred, and members, which can read the job in any case,
//! are the fallback. A pool counts as one owner.

use super::{
    replay_leases::{self, Candidate},
    settle,
};
use crate::{
    beacon,
    command::arrays::Abilities,
    context::Context,
    ids::{AccountId, Hash, JobId, MachineId},
    jobs::members,
    market::attributes::OfferRows,
    rows::{
        jobs::{JobRow, JobState, MemberStatus},
        market::PriceClass,
        replays::{ReplayRow, ReplayState},
    },
    state::State,
};
use matrixai_protocol::{
    language::LanguageSpec,
    philox::Draw,
    training::{challenge as rho_of, merkle_root, verifier_draw},
};
use std::collections::BTreeMap;

/// The maximum number of verifiers elected at once. The rest are elected in the next beacon round.
const VERIFIERS_PER_BEAT_MAX: usize = 64;
/// The maximum number of market offers that are scanned to find verifiers for a training job.
const OFFERS_SCANNED_MAX: usize = 4_096;
/// The number of random samples before the first eligible candidate is taken instead. This is
/// enough for any pool in which a tenth is eligible.
const SAMPLES_MAX: usize = 64;

/// Elects verifiers for the segments that lack one. Segments without an available verifier wait for
/// the next beacon round.
pub(crate) fn assign(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some((row, rho)) =
        state.jobs.get(&job).filter(|row| row.state == JobState::Verifying).zip(rho(state, job))
    else {
        return;
    };
    let outside = external_candidates(state, ctx.now_ms, row);
    let members = members(state, row);
    let lacking =
        |replay: &&ReplayRow| replay.state == ReplayState::Waiting && replay.verifier.is_none();
    let segments: Vec<u64> =
        state.replays_of(job).filter(lacking).map(|replay| replay.segment).collect();
    let mut waiting = segments.len() > VERIFIERS_PER_BEAT_MAX;
    for segment in segments.into_iter().take(VERIFIERS_PER_BEAT_MAX) {
        let barred = barred(state, job, segment);
        let Some(attempt) = state.jobs.get_mut_for_verdicts(&job).map(JobRow::next_attempt) else {
            return;
        };
        let mut draw = verifier_draw(&rho, segment, attempt);
        let found =
            pick(&mut draw, &outside, &barred).or_else(|| pick(&mut draw, &members, &barred));
        let disputed = state
            .verdicts
            .replays
            .get(&(job, segment))
            .is_some_and(|replay| replay.dissenter.is_some());
        match found {
            Some(verifier) => replay_leases::lease(state, ctx, job, segment, attempt, verifier),
            None if disputed && !member_may_return(state, job, &barred) => {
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

/// Returns the machines outside the job that are offered within its price limit and satisfy its
/// verifier query, each at its cheapest offer, in order of id. If there are too many offers, the
/// cheapest are scanned, to within a price bucket of about a quarter.
fn external_candidates(state: &State, now_ms: u64, job: &JobRow) -> Vec<Candidate> {
    let memory_bytes = members::memory_bytes(&job.spec);
    let needs_current_workers =
        job.spec.language().is_some_and(LanguageSpec::needs_current_workers);
    let mut found: BTreeMap<MachineId, Candidate> = BTreeMap::new();
    let price_limit = job.order.price_limit;
    let query = state.custodies.verifier_query(job.id);
    let affordable =
        state.open_offers_by_class().take_while(|(class, _)| *class <= PriceClass::of(price_limit));
    let seen = affordable.take(OFFERS_SCANNED_MAX).map(|(_, offer)| offer);
    for offer in
        seen.filter(|offer| offer.price_per_hour <= price_limit && offer.expires_ms > now_ms)
    {
        let free = state.machines.get(&offer.machine).is_some_and(|row| {
            let is_gpu = state.abilities(row.id).contains(Abilities::MODELS_ON_GPU);
            let computes = job.spec.language().map_or(!is_gpu, |_| row.inventory.has_fma())
                && (!needs_current_workers || state.machines.decoder_features().contains(&row.id));
            let reads = state.custodies.get(&job.id).is_none()
                || state.machines.features().contains(&row.id);
            row.may_be_hired() && row.inventory.ram_bytes >= memory_bytes && computes && reads
        });
        let is_trusted = || query.is_none_or(|query| query.accepts(&OfferRows::of(state, offer)));
        if free && offer.owner != job.owner && is_trusted() {
            let Candidate { price_per_hour, .. } =
                found.entry(offer.machine).or_insert(Candidate {
                    machine: offer.machine,
                    party: state.party_of_owner(offer.owner),
                    price_per_hour: offer.price_per_hour,
                });
            *price_per_hour = offer.price_per_hour.min(*price_per_hour);
        }
    }
    found.into_values().collect()
}

/// Returns the training job's available machines as candidate verifiers, at their agreed prices.
fn members(state: &State, job: &JobRow) -> Vec<Candidate> {
    job.members
        .iter()
        .filter(|member| member.status != MemberStatus::Guilty)
        .filter(|member| {
            state
                .machines
                .get(&member.machine)
                .is_some_and(|row| row.available() && !row.is_unresponsive())
        })
        .map(|member| Candidate {
            machine: member.machine,
            party: state.party_of_owner(member.owner),
            price_per_hour: member.price_per_hour,
        })
        .collect()
}

/// Returns the parties whose machines may not verify a segment: those of the prover, of any
/// sole reducer of an adjacent model, and of an earlier dissenting verifier.
fn barred(state: &State, job: JobId, segment: u64) -> Vec<AccountId> {
    let Some(replay) = state.verdicts.replays.get(&(job, segment)) else { return Vec::new() };
    let reducers = state.reduced_alone(replay.round, job).map(|(_, machine)| machine);
    [Some(replay.prover), replay.dissenter]
        .into_iter()
        .flatten()
        .chain(reducers)
        .filter_map(|machine| state.machines.get(&machine).map(|row| state.party_of(row)))
        .collect()
}

/// Returns whether a member that is offline now could verify the segment later.
fn member_may_return(state: &State, job: JobId, barred: &[AccountId]) -> bool {
    let usable = |machine: MachineId| {
        state.machines.get(&machine).is_some_and(|row| !row.revoked && !row.proven_wrong())
    };
    state.jobs.get(&job).is_some_and(|row| {
        row.members.iter().any(|member| {
            member.status != MemberStatus::Guilty
                && !barred.contains(&state.party_of_owner(member.owner))
                && usable(member.machine)
        })
    })
}

fn pick(draw: &mut Draw, from: &[Candidate], barred: &[AccountId]) -> Option<Candidate> {
    let fits = |candidate: &&Candidate| !barred.contains(&candidate.party);
    from.iter().find(fits)?;
    let sampled = (0..SAMPLES_MAX)
        .find_map(|_| from.get(draw.below(from.len() as u64) as usize).filter(fits));
    sampled.or_else(|| from.iter().find(fits)).copied()
}

/// Commits the checkpoint chain once the final model exists. The challenge then waits for the
/// beacon value that follows the commit.
pub(crate) fn commit(state: &mut State, ctx: &mut Context, job: JobId) {
    let leaves: Vec<Hash> = state.rounds_of(job).map(|round_row| round_row.leaf).collect();
    let root = merkle_root(&leaves);
    let Some(row) = state.jobs.get_mut_for_verdicts(&job) else { return };
    row.state = JobState::Challenging;
    row.root = Some(root);
    for member in &mut row.members {
        member.vote = None;
        ctx.notify_machine(member.machine);
    }
    ctx.event(
        "job.committed",
        job,
        format!("Job {job} is trained; its chain of {} models is committed.", leaves.len()),
    );
    let due = state.beats.newest().after_now();
    beacon::wait_for(state, job, due);
}

/// Returns the randomness from which challenges and verifiers are sampled, or `None` before the
/// beacon value that follows the commit.
pub(super) fn rho(state: &State, job: JobId) -> Option<Hash> {
    let row = state.jobs.get(&job)?;
    Some(rho_of(&state.cluster_id, &job.0, &row.root?, &row.challenge_beacon?))
}
