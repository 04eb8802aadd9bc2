//! Finality certificates and recovery.
//!
//! Raft is not modelled: it may commit any chain on any voter at any time. The dishonest voters have
//! signed every statement, and evidence against one of them may appear at any time. Statements are
//! never lost, because a lost statement can only prevent a certificate.

use super::{assert_holds, assert_violates, chain::Chain};
use stateright::{Model, Property};

const NO_CONFLICT: &str = "certificates never conflict";
const NOTHING_LOST: &str = "a recovery keeps every certified entry";
const NOBODY_FRAMED: &str = "no evidence accuses an honest voter";

/// A rule of the design that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// A voter signs whatever it stores, as if a quorum of acknowledgements were final.
    SignsOverwrittenEntries,
    SendsBeforeSyncing,
    StopsWithoutSyncing,
    RecoversWithoutEvidence,
    /// A recovery does not wait for the report of every remaining voter.
    RecoversFromSomeReports,
    /// A recovery chooses between two chains that may both be certified.
    BreaksTies,
    /// Statements of different eras count as a contradiction.
    EvidenceSpansEras,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Phase {
    #[default]
    OldEra,
    Stopped,
    NewEra,
}

/// The record with which a voter keeps itself from signing two chains.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct SigningRecord {
    phase: Phase,
    last: Chain,
}

/// An honest voter.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Voter {
    memory: SigningRecord,
    disk: SigningRecord,
    /// The chains for which it has sent `Final` in the old and in the new era, in order.
    sent: [Vec<Chain>; 2],
    /// The chain that it has reported as its last one of the old era.
    report: Option<Chain>,
    is_excluded: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    /// The voters are interchangeable, so they are kept sorted.
    voters: Vec<Voter>,
    /// The chain from which the new era starts.
    base: Option<Chain>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Sign(usize, Chain),
    Crash(usize),
    Stop(usize),
    /// The operators exclude this honest voter instead of a dishonest one.
    Exclude(usize),
    /// The operators start the new era. The dishonest voters that remain report this chain.
    Recover(Chain),
    Join(usize),
}

#[derive(Debug, Clone, Copy)]
struct Signing {
    voters: usize,
    tolerates: usize,
    entries: u8,
    bug: Option<Bug>,
}

const fn quorum(voters: usize, tolerates: usize) -> usize {
    (voters + tolerates) / 2 + 1
}

impl Signing {
    fn chains(&self) -> Vec<Chain> {
        Chain::all(self.entries, 1)
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    /// Returns the number of dishonest voters that remain after the exclusion of one voter.
    fn hidden_liars(&self, state: &State) -> usize {
        self.tolerates - usize::from(!state.voters.iter().any(|voter| voter.is_excluded))
    }

    /// Returns the chains that have a certificate of an era.
    fn certified(&self, state: &State, era: usize) -> Vec<Chain> {
        let (liars, needed) = match era {
            0 => (self.tolerates, quorum(self.voters, self.tolerates)),
            _ => (self.hidden_liars(state), quorum(self.voters - 1, self.tolerates - 1)),
        };
        let signers =
            |chain| state.voters.iter().filter(|of| of.sent[era].contains(&chain)).count();
        self.chains().into_iter().filter(|chain| signers(*chain) + liars >= needed).collect()
    }

    fn have_all_reported(&self, state: &State) -> bool {
        let silent = state.voters.iter().filter(|of| of.report.is_none() && !of.is_excluded);
        silent.count() <= usize::from(self.has(Bug::RecoversFromSomeReports))
    }

    /// Returns the longest chain that may have a certificate, or `None` if two such chains conflict.
    /// At least q − f signers of a certificate are honest, and their reports extend its chain.
    fn base(&self, state: &State, lie: Chain) -> Option<Chain> {
        let honest = state.voters.iter().filter(|of| !of.is_excluded).filter_map(|of| of.report);
        let reports: Vec<_> = honest.chain(vec![lie; self.hidden_liars(state)]).collect();
        let needed = quorum(self.voters, self.tolerates) - self.tolerates;
        let mut possible = self.chains();
        possible.retain(|chain| reports.iter().filter(|of| of.extends(*chain)).count() >= needed);
        let longest = *possible.last()?;
        (self.has(Bug::BreaksTies) || !has_conflict(&possible)).then_some(longest)
    }

    fn sign(&self, voter: &mut Voter, chain: Chain) -> Option<()> {
        let SigningRecord { phase, last } = voter.memory;
        let sent = &mut voter.sent[usize::from(phase == Phase::NewEra)];
        let is_allowed = chain.extends(last) || self.has(Bug::SignsOverwrittenEntries);
        if phase == Phase::Stopped || !is_allowed || chain == last || sent.contains(&chain) {
            return None;
        }
        sent.push(chain);
        sent.sort();
        voter.memory.last = chain;
        if !self.has(Bug::SendsBeforeSyncing) {
            voter.disk = voter.memory;
        }
        Some(())
    }
}

fn has_conflict(chains: &[Chain]) -> bool {
    chains.iter().any(|one| chains.iter().any(|other| one.conflicts_with(*other)))
}

impl Model for Signing {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State { voters: vec![Voter::default(); self.voters - self.tolerates], base: None }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let chains = self.chains();
        let may_exclude = self.has(Bug::RecoversWithoutEvidence)
            && state.base.is_none()
            && state.voters.iter().all(|voter| !voter.is_excluded);
        for (number, voter) in state.voters.iter().enumerate() {
            actions.extend(chains[1..].iter().map(|chain| Action::Sign(number, *chain)));
            actions.extend((voter.memory != voter.disk).then_some(Action::Crash(number)));
            actions.extend(voter.report.is_none().then_some(Action::Stop(number)));
            actions.extend(may_exclude.then_some(Action::Exclude(number)));
            let may_join = voter.memory.phase == Phase::Stopped && !voter.is_excluded;
            actions.extend(state.base.filter(|_| may_join).map(|_| Action::Join(number)));
        }
        if state.base.is_none() && self.have_all_reported(state) {
            actions.extend(chains.into_iter().map(Action::Recover));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Sign(number, chain) => self.sign(&mut next.voters[number], chain)?,
            Action::Crash(number) => next.voters[number].memory = state.voters[number].disk,
            Action::Stop(number) => {
                let voter = &mut next.voters[number];
                (voter.memory.phase, voter.report) = (Phase::Stopped, Some(voter.memory.last));
                if !self.has(Bug::StopsWithoutSyncing) {
                    voter.disk = voter.memory;
                }
            }
            Action::Exclude(number) => next.voters[number].is_excluded = true,
            Action::Recover(lie) => next.base = Some(self.base(state, lie)?),
            Action::Join(number) => {
                let record = SigningRecord { phase: Phase::NewEra, last: state.base? };
                (next.voters[number].memory, next.voters[number].disk) = (record, record);
            }
        }
        next.voters.sort();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(NO_CONFLICT, |model, state| {
                !has_conflict(&[0, 1].map(|era| model.certified(state, era)).concat())
            }),
            Property::<Self>::always(NOTHING_LOST, |model, state| {
                let keeps =
                    |base: Chain| model.certified(state, 0).iter().all(|of| base.extends(*of));
                state.base.is_none_or(keeps)
            }),
            Property::<Self>::always(NOBODY_FRAMED, |model, state| {
                state.voters.iter().all(|voter| match model.has(Bug::EvidenceSpansEras) {
                    true => !has_conflict(&voter.sent.concat()),
                    false => voter.sent.iter().all(|sent| !has_conflict(sent)),
                })
            }),
            Property::<Self>::always(
                "a recovery from the only liar never refuses",
                |model, state| {
                    model.tolerates > 1
                        || !model.have_all_reported(state)
                        || model.base(state, Chain::default()).is_some()
                },
            ),
            Property::<Self>::sometimes(
                "a voter leaves its branch, and signs on",
                |model, state| {
                    let has_left = |voter: &Voter| {
                        let certified = model.certified(state, 1);
                        let mut signed = certified.iter().filter(|of| voter.sent[1].contains(of));
                        signed
                            .any(|of| voter.report.is_some_and(|report| report.conflicts_with(*of)))
                    };
                    state.voters.iter().any(has_left)
                },
            ),
        ]
    }
}

const FOUR: Signing = Signing { voters: 4, tolerates: 1, entries: 2, bug: None };
const FIVE: Signing = Signing { voters: 5, entries: 1, ..FOUR };
const SEVEN: Signing = Signing { voters: 7, tolerates: 2, ..FIVE };

#[test]
fn certificates_never_conflict_and_survive_a_recovery() {
    [FOUR, FIVE, SEVEN].into_iter().for_each(assert_holds);
}

#[test]
fn every_rule_is_needed() {
    for (model, bug, property) in [
        (FOUR, Bug::SignsOverwrittenEntries, NO_CONFLICT),
        (FOUR, Bug::SendsBeforeSyncing, NO_CONFLICT),
        (FOUR, Bug::StopsWithoutSyncing, NOTHING_LOST),
        (FOUR, Bug::RecoversWithoutEvidence, NOTHING_LOST),
        (FOUR, Bug::RecoversFromSomeReports, NOTHING_LOST),
        (FOUR, Bug::EvidenceSpansEras, NOBODY_FRAMED),
        (SEVEN, Bug::BreaksTies, NOTHING_LOST),
    ] {
        assert_violates(Signing { bug: Some(bug), ..model }, property);
    }
}
