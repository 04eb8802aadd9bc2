//! The election of verifiers, which happens after the commit. A verifier's owner is neither the
//! prover's owner nor the buyer. Machines outside the job that are offered within its price limit
//! and satisfy its verifier query are preferred, and members, which can read the job in any case,
//! are the fallback. Machines that play in disputes precede all that do not. A pool counts as one owner.

use super::{
    commitment::rho,
    replay_leases::{self, Candidate},
    settle, unchecked,
};
use crate::rows::disputes::Side;
use crate::{
    beacon::{self, ranking::Ranking},
    closing::CloseReason,
    command::arrays::Abilities,
    context::Context,
    disputes::vote,
    ids::{AccountId, JobId, MachineId},
    jobs::in_house,
    jobs::members,
    market::attributes::MachineRows,
    market::attributes::OfferRows,
    money::Money,
    rows::{
        disputes::{Subject, Verdict},
        jobs::{JobRow, JobState, MemberStatus},
        market::PriceClass,
        replays::{ReplayRow, ReplayState},
    },
    state::State,
};
use matrixai_protocol::{language::LanguageSpec, philox::Draw, training::verifier_draw};
use std::collections::BTreeMap;

/// The number of eliminated challengers after which a segment gets no further verifier. A prover
/// gains nothing from this limit, because its accomplices could simply confirm the segment.
const CHALLENGERS_MAX: usize = 3;
/// The maximum number of verifiers elected at once. The rest are elected in the next beacon round.
const VERIFIERS_PER_BEAT_MAX: usize = 64;
/// The maximum number of market offers that are scanned to find verifiers for a training job.
const OFFERS_SCANNED_MAX: usize = 4_096;
/// The number of random samples before the first eligible candidate is taken instead. This is
/// enough for any pool in which a tenth is eligible.
const SAMPLES_MAX: usize = 64;

/// Elects verifiers for the segments that lack one, and settles a job whose segments are all decided.
/// Segments without an available verifier wait for the next beacon round.
pub(crate) fn assign(state: &mut State, ctx: &mut Context, job: JobId) {
    let lacking =
        |replay: &&ReplayRow| replay.state == ReplayState::Waiting && replay.verifier.is_none();
    let segments: Vec<u64> =
        state.replays_of(job).filter(lacking).map(|replay| replay.segment).collect();
    if !segments.is_empty() && !elect(state, ctx, job, &segments) {
        let next = state.beats.newest().number.saturating_add(1);
        beacon::wait_for(state, job, next);
    }
    settle::conclude(state, ctx, job);
}

/// Returns whether none of these segments has to wait for a verifier any longer.
fn elect(state: &mut State, ctx: &mut Context, job: JobId, segments: &[u64]) -> bool {
    let Some((row, rho)) =
        state.jobs.get(&job).filter(|row| row.state == JobState::Verifying).zip(rho(state, job))
    else {
        return true;
    };
    let (outside, members) = (external_candidates(state, ctx.now_ms, row), members(state, row));
    // No machine of an in-house job is more independent than its members, which are idle now.
    let (first, second) =
        if state.is_in_house(job) { (&members, &outside) } else { (&outside, &members) };
    let mut is_complete = segments.len() <= VERIFIERS_PER_BEAT_MAX;
    for &segment in segments.iter().take(VERIFIERS_PER_BEAT_MAX) {
        let (key, subject) = ((job, segment), Subject::Replay(segment));
        let is_vacant = |replay: &ReplayRow| replay.state == ReplayState::Waiting;
        if state.jobs.get(&job).is_none_or(|row| row.state.closed())
            || !state.verdicts.replays.get(&key).is_some_and(is_vacant)
        {
            continue;
        }
        let accused = state.verdicts.dissents.get(&key).map(|dissent| dissent.accused);
        let accused = accused.or_else(|| {
            state
                .verdicts
                .replays
                .get(&key)
                .and_then(|replay| replay.dissenter.and(Some(replay.prover)))
        });
        let is_immune =
            accused.is_some_and(|accused| vote::is_immune(state, job, subject, accused));
        let eliminated = vote::count(state, job, subject, Verdict::ChallengerLost);
        let barred = barred(state, job, segment);
        let Some(attempt) = state.jobs.get_mut_for_verdicts(&job).map(JobRow::next_attempt) else {
            break;
        };
        // Only a machine that plays can press an objection to a machine that plays.
        let fits = |machine: MachineId, party: AccountId| {
            eliminated < CHALLENGERS_MAX
                && !barred.contains(&party)
                && (!is_immune || state.plays_disputes(machine))
        };
        let mut draw = verifier_draw(&rho, segment, attempt);
        let prefers = |players: bool, of: &Candidate| {
            fits(of.machine, of.party) && (!players || state.plays_disputes(of.machine))
        };
        let tiers = [(true, first), (true, second), (false, first), (false, second)];
        let mut tiers = tiers.into_iter().filter(|(players, _)| !players || state.is_refereed(job));
        let found = tiers
            .find_map(|(players, from)| pick(state, &mut draw, from, |of| prefers(players, of)));
        let is_hopeless = (accused.is_some() || eliminated > 0 || state.is_in_house(job))
            && !member_may_return(state, job, fits);
        match (found, accused) {
            (Some(verifier), _) => {
                replay_leases::lease(state, ctx, job, segment, attempt, verifier)
            }
            (None, Some(accused)) if is_hopeless && !is_immune => {
                let text = format!(
                    "A replay of segment {segment} differs from its proof, and no third machine can tell who is wrong."
                );
                settle::reject(state, ctx, key, accused, (CloseReason::Undecided, &text));
            }
            (None, _) if is_hopeless && unchecked::storage_failures(state, key) == 0 => {
                unchecked::give_up(state, ctx, key)
            }
            (None, _) => is_complete = false,
        }
    }
    is_complete
}

/// Returns the machines outside the job that are offered within its price limit and satisfy its
/// verifier query, each at its cheapest offer, in order of id. If there are too many offers, the
/// cheapest are scanned, to within a price bucket of about a quarter.
fn external_candidates(state: &State, now_ms: u64, job: &JobRow) -> Vec<Candidate> {
    if state.is_in_house(job.id) {
        return in_house_candidates(state, job);
    }
    let needs_current_workers =
        job.spec.language().is_some_and(LanguageSpec::needs_current_workers);
    let mut found: BTreeMap<MachineId, Candidate> = BTreeMap::new();
    let (price_limit, needs) = (job.order.price_limit, members::MemberNeeds::of(&job.spec));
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
            row.may_be_hired()
                && needs.are_met_by(state, row.id)
                && computes
                && reads
                && state.can_decrypt(row.id, job.id)
        });
        let is_trusted = || query.is_none_or(|query| query.accepts(&OfferRows::of(state, offer)));
        let is_dismissed =
            job.external_verifiers.iter().any(|of| of.machine == offer.machine && of.guilty);
        if free && offer.owner != job.owner && !is_dismissed && is_trusted() {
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

/// Returns the other machines that could run an in-house job and that belong to the owners of its members. Busy ones
/// are returned only if none is idle, and replay when their tasks have ended. The job waits for them only once.
fn in_house_candidates(state: &State, job: &JobRow) -> Vec<Candidate> {
    let query = state.custodies.verifier_query(job.id);
    let machines = in_house::capable(state, job).filter(|row| {
        job.members.iter().any(|member| member.owner == row.owner)
            && !job.is_guilty(row.id)
            && query.is_none_or(|query| MachineRows::of(state, row).suits_tasks(query))
    });
    let candidates = machines.map(|row| Candidate {
        machine: row.id,
        party: state.party_in(job.id, row.id, row.owner),
        price_per_hour: Money::ZERO,
    });
    let (idle, busy): (Vec<_>, Vec<_>) =
        candidates.partition(|of| in_house::is_idle(state, of.machine));
    // A missed deadline opens a dispute about the storage of the segment's inputs.
    let has_waited = state.disputes.in_job(job.id).next().is_some();
    if idle.is_empty() && !has_waited { busy } else { idle }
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
            party: state.party_in(job.id, member.machine, member.owner),
            price_per_hour: member.price_per_hour,
        })
        .collect()
}

/// Returns the parties whose machines may not verify a segment: those of the prover, of any
/// sole reducer of an adjacent model, and of an earlier dissenting verifier.
fn barred(state: &State, job: JobId, segment: u64) -> Vec<AccountId> {
    let Some(replay) = state.verdicts.replays.get(&(job, segment)) else { return Vec::new() };
    let reducers = state.reduced_alone(replay.round, job).map(|(_, machine)| machine);
    // Without a referee, two dissenters would otherwise take turns at the buyer's expense.
    let undisclosed = state
        .disputes
        .about(job, Subject::Replay(segment))
        .filter(|_| state.withholds_evidence(job));
    [Some(replay.prover), replay.dissenter]
        .into_iter()
        .flatten()
        .chain(undisclosed.filter_map(|row| row.machine(Side::Challenger)))
        .chain(reducers)
        .filter_map(|machine| {
            state.machines.get(&machine).map(|row| state.party_in(job, machine, row.owner))
        })
        .collect()
}

/// Returns whether a member that is offline now could verify the segment later.
fn member_may_return(
    state: &State,
    job: JobId,
    fits: impl Fn(MachineId, AccountId) -> bool,
) -> bool {
    let usable = |machine: MachineId| {
        state.machines.get(&machine).is_some_and(|row| !row.revoked && !row.proven_wrong())
    };
    state.jobs.get(&job).is_some_and(|row| {
        row.members.iter().any(|member| {
            member.status != MemberStatus::Guilty
                && fits(member.machine, state.party_in(job, member.machine, member.owner))
                && usable(member.machine)
        })
    })
}

fn pick(
    state: &State,
    draw: &mut Draw,
    from: &[Candidate],
    fits: impl Fn(&Candidate) -> bool,
) -> Option<Candidate> {
    let fits = |candidate: &&Candidate| fits(candidate);
    if let Some(ranking) = Ranking::draw(state, draw) {
        // `fits` looks up tables, so it is evaluated only for a candidate that would take the lead.
        let rank = |candidate: &Candidate| ranking.of(candidate.machine);
        let leader = from.iter().fold(None, |leader: Option<(u64, &Candidate)>, candidate| {
            let leads = leader.is_none_or(|(best, _)| rank(candidate) < best) && fits(&candidate);
            if leads { Some((rank(candidate), candidate)) } else { leader }
        });
        return leader.map(|(_, candidate)| *candidate);
    }
    from.iter().find(fits)?;
    let sampled = (0..SAMPLES_MAX)
        .find_map(|_| from.get(draw.below(from.len() as u64) as usize).filter(fits));
    sampled.or_else(|| from.iter().find(fits)).copied()
}
