//! Decides what a verifier's report leads to, for every kind of job.
//!
//! A machine that plays loses only a game. A vote of three owners decides about the results of older
//! workers, of native programs, of jobs that began before the upgrade, and of work that exceeds the
//! referee's limits. Accounts are free, so a vote costs its loser the pay for the job and never its
//! deposit.

use crate::{
    context::Context,
    ids::{JobId, MachineId},
    rows::disputes::{DisputeRow, Side, Subject, Verdict},
    state::State,
};

/// A verifier's result, compared with the claim and with an earlier verifier's dissent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ballot {
    Confirms,
    /// The result differs from the claim, and equals the dissenter's.
    Seconds,
    /// The result differs from all others.
    Differs,
}

/// The machines that have reported on one claim.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Poll {
    pub(crate) job: JobId,
    pub(crate) subject: Subject,
    /// The machine that made the claim.
    pub(crate) accused: MachineId,
    /// An earlier verifier that contradicted the claim.
    pub(crate) dissenter: Option<MachineId>,
    pub(crate) verifier: MachineId,
    pub(crate) referee: Referee,
}

/// The way in which the coordinators can decide a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Referee {
    /// The coordinators judge a game, which needs two machines that play.
    Game,
    /// The coordinators repeat the whole work.
    Replay,
    /// The coordinators cannot decide the claim.
    None,
}

/// The consequence of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tally {
    /// The claim stands. A dissenter is outvoted, unless only a game can take its pay.
    Confirmed(Option<MachineId>),
    /// The verifier becomes the dissenter. It challenges the accused if `challenges` is set, and
    /// otherwise another machine repeats the check.
    Contested { challenges: bool },
    /// The verifier defends the claim of an older worker against this dissenter.
    Defended(MachineId),
    /// The accused is outvoted.
    Refuted,
    /// Three results differ, so the vote has no majority.
    Split,
}

/// Returns the consequence of a verifier's report.
pub(crate) fn tally(state: &State, poll: &Poll, ballot: Ballot) -> Tally {
    let Poll { job, subject, accused, dissenter, verifier, referee } = *poll;
    let is_refereed = referee != Referee::None && is_refereed(state, job, subject);
    let is_able = |machine| referee == Referee::Replay || is_able(state, machine);
    let may_challenge = |machine| {
        let was_dropped = |row: &DisputeRow| {
            row.verdict == Some(Verdict::Dropped) && row.machine(Side::Challenger) == Some(machine)
        };
        is_able(machine) && !state.disputes.about(job, subject).any(was_dropped)
    };
    match (ballot, dissenter) {
        (Ballot::Confirms, Some(dissenter))
            if is_refereed
                && !state.plays_disputes(accused)
                && referee == Referee::Game
                && is_able(verifier)
                && may_challenge(dissenter) =>
        {
            Tally::Defended(dissenter)
        }
        // Two accounts with older workers could otherwise take the pay of any verifier.
        (Ballot::Confirms, _) => {
            Tally::Confirmed(dissenter.filter(|of| !(is_refereed && state.plays_disputes(*of))))
        }
        (Ballot::Seconds | Ballot::Differs, _) if is_refereed && is_able(accused) => {
            Tally::Contested { challenges: may_challenge(verifier) }
        }
        (Ballot::Seconds | Ballot::Differs, None) => Tally::Contested { challenges: false },
        (Ballot::Seconds, Some(_)) => Tally::Refuted,
        (Ballot::Differs, Some(_)) => Tally::Split,
    }
}

/// Returns whether only a game can take the pay for a machine's claim.
pub(crate) fn is_immune(state: &State, job: JobId, subject: Subject, accused: MachineId) -> bool {
    is_able(state, accused) && is_refereed(state, job, subject)
}

fn is_refereed(state: &State, job: JobId, subject: Subject) -> bool {
    !state.disputes.keeps_votes(job) && count(state, job, subject, Verdict::Undecided) == 0
}

fn is_able(state: &State, machine: MachineId) -> bool {
    state.plays_disputes(machine)
        && state.machines.get(&machine).is_some_and(|row| !row.proven_wrong())
}

/// Returns the number of a subject's disputes that have ended with a verdict.
pub(crate) fn count(state: &State, job: JobId, subject: Subject, verdict: Verdict) -> usize {
    state.disputes.about(job, subject).filter(|row| row.verdict == Some(verdict)).count()
}

/// Chooses a defender and a challenger among machines that have reported the same thing with
/// different results. A pair whose game has failed is skipped, so that two accomplices cannot force
/// a vote on the others.
pub(crate) fn next_game<T: Copy>(
    state: &State,
    (job, subject): (JobId, Subject),
    reports: &[(MachineId, T)],
    conflict: impl Fn(T, T) -> bool,
) -> Option<((MachineId, T), MachineId)> {
    let pair = |row: &DisputeRow| row.machine(Side::Defender).zip(row.machine(Side::Challenger));
    let failed = state
        .disputes
        .about(job, subject)
        .filter(|row| matches!(row.verdict, Some(Verdict::Undecided | Verdict::Dropped)));
    let failed: Vec<_> = failed.filter_map(pair).collect();
    let players: Vec<_> = reports.iter().filter(|(machine, _)| is_able(state, *machine)).collect();
    if state.disputes.keeps_votes(job) {
        return None;
    }
    players.iter().find_map(|&&(defender, claimed)| {
        let objects = |(other, result): &&&(MachineId, T)| {
            conflict(claimed, *result) && !failed.contains(&(defender, *other))
        };
        Some(((defender, claimed), players.iter().find(objects)?.0))
    })
}

/// Records that a vote has cost a machine its pay for a job.
pub(crate) fn announce(ctx: &mut Context, job: JobId, machine: MachineId, reason: &str) {
    ctx.event(
        "job.outvoted",
        job,
        format!("Machine {machine} was outvoted in job {job}: {reason}."),
    );
}
