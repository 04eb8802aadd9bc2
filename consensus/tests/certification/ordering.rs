//! Raft behind the gate, with three honest voters and one liar.
//!
//! The liar votes for everybody, acknowledges everything, and sends whatever the gate admits. An
//! election is one step, and an append brings a follower to an entry of its leader's term. Evidence
//! comes only from messages that an honest voter has accepted, which is the worst case.

use super::{assert_holds, assert_violates, chain::Chain};
use stateright::{Model, Property};

const HALTS_ARE_PROVEN: &str = "every halt leaves evidence against the liar";
const TERMS_MAX: usize = 3;

/// A rule of the gate that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// Only acknowledgements and votes are signed, but not the entries that a leader sends.
    AppendsAreUnsigned,
    /// A candidate's own signature proves its head, instead of that of the head's leader.
    HeadsAreUnproven,
    /// The proof of a head is kept only by those that store entries from its leader.
    VotersForgetProofs,
    CommitsAreUnjustified,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Voter {
    term: u8,
    leads: bool,
    log: Chain,
    committed: u8,
    /// The longest chain for which it has signed `Stored` in each term.
    stored: [Chain; TERMS_MAX],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Term {
    is_liars: bool,
    /// The chain with which its leader was elected.
    head: Chain,
    /// The log of an honest leader.
    proposed: Chain,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    /// The honest voters are interchangeable, so they are kept sorted.
    voters: [Voter; 3],
    terms: [Option<Term>; TERMS_MAX],
    /// The longest chain of each term for which an honest voter keeps a statement of the liar.
    kept: [Chain; TERMS_MAX],
    has_evidence: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    /// The first voter is elected with the votes of the second and of the liar.
    Elect {
        term: u8,
        voters: [usize; 2],
    },
    ElectLiar {
        term: u8,
        voters: [usize; 2],
        head: Chain,
    },
    Propose {
        leader: usize,
    },
    Append {
        term: u8,
        to: usize,
        chain: Chain,
    },
    Commit {
        voter: usize,
        len: u8,
    },
}

impl State {
    fn term(&self, term: u8) -> Option<Term> {
        self.terms[usize::from(term.checked_sub(1)?)]
    }

    /// Keeps a statement of the liar. Two statements of one term must lie on one chain.
    fn keep(&mut self, term: u8, chain: Chain) {
        let kept = &mut self.kept[usize::from(term - 1)];
        self.has_evidence |= chain.conflicts_with(*kept);
        *kept = chain.max(*kept);
    }

    /// Returns the number of honest voters that have signed `Stored` for a chain in its last term.
    fn acknowledgements(&self, chain: Chain) -> usize {
        let term = usize::from(chain.last_term() - 1);
        self.voters.iter().filter(|voter| voter.stored[term].extends(chain)).count()
    }

    /// Returns whether the honest voters cannot continue without the liar. They need all three, so
    /// only the most recent log can win an election, and the others must be able to adopt it.
    fn is_halted(&self) -> bool {
        let logs = self.voters.iter().map(|voter| voter.log);
        let best = logs.max_by_key(|log| log.recency()).unwrap_or_default();
        !self.voters.iter().all(|voter| voter.can_adopt(best))
    }

    fn elect(&mut self, term: u8, voters: [usize; 2], head: Chain, is_liars: bool) {
        self.terms[usize::from(term - 1)] = Some(Term { is_liars, head, proposed: head });
        for number in voters {
            (self.voters[number].term, self.voters[number].leads) = (term, false);
        }
        self.voters[voters[0]].leads = !is_liars;
    }
}

impl Term {
    /// Returns whether a chain consists of this term's head, followed only by entries of one term.
    fn admits(self, chain: Chain) -> bool {
        chain.extends(self.head)
            && chain.prefix(self.head.len() + 1).last_term() == chain.last_term()
    }
}

impl Voter {
    fn can_adopt(&self, chain: Chain) -> bool {
        chain.extends(self.log.prefix(self.committed)) && !chain.clashes_with(self.log)
    }

    fn store(&mut self, chain: Chain) {
        (self.log, self.stored[usize::from(self.term - 1)]) = (chain, chain);
    }
}

#[derive(Debug)]
struct Ordering {
    terms: u8,
    entries: u8,
    bug: Option<Bug>,
}

impl Ordering {
    /// Returns whether the liar can show the signature of a chain's last leader on it.
    fn can_prove(&self, state: &State, head: Chain) -> bool {
        let is_signed = |term: Term| term.is_liars || term.proposed.extends(head);
        head.len() == 0
            || state.term(head.last_term()).is_some_and(is_signed)
            || self.bug == Some(Bug::HeadsAreUnproven)
    }

    fn elections(&self, state: &State, chains: &[Chain], actions: &mut Vec<Action>) {
        let pairs = [[0, 1], [0, 2], [1, 2], [1, 0], [2, 0], [2, 1]];
        for (term, voters) in (1..=self.terms).flat_map(|term| pairs.map(|pair| (term, pair))) {
            let [first, second] = voters.map(|number| state.voters[number]);
            if first.term.max(second.term) >= term {
                continue;
            }
            if first.log.recency() < second.log.recency() {
                continue;
            }
            actions.push(Action::Elect { term, voters });
            // A head that leaves no room for an entry leads to no further state of the logs.
            let heads = chains.iter().filter(|head| {
                head.len() < self.entries
                    && head.last_term() < term
                    && head.recency() >= first.log.recency()
                    && self.can_prove(state, **head)
            });
            actions.extend(heads.map(|&head| Action::ElectLiar { term, voters, head }));
        }
    }

    fn appends(state: &State, chains: &[Chain], actions: &mut Vec<Action>) {
        for &chain in chains {
            let term = chain.last_term();
            let is_sent =
                |of: Term| of.admits(chain) && (of.is_liars || of.proposed.extends(chain));
            if !state.term(term).is_some_and(is_sent) {
                continue;
            }
            let accepts = |voter: &Voter| {
                let stored = voter.stored[usize::from(term - 1)];
                voter.term <= term
                    && chain != stored
                    && chain.extends(stored)
                    && voter.can_adopt(chain)
            };
            let followers = (0..state.voters.len()).filter(|to| accepts(&state.voters[*to]));
            actions.extend(followers.map(|to| Action::Append { term, to, chain }));
        }
    }

    /// Keeps the liar's statements about a chain that a follower now stores: its signature on the chain,
    /// and the candidacies and proofs of the heads within it. Voters kept those when they voted, but
    /// hashes prove nothing until the entries are known.
    fn keep_statements(&self, state: &mut State, term: u8, mut head: Chain, chain: Chain) {
        state.keep(term, head);
        if self.bug != Some(Bug::AppendsAreUnsigned) {
            state.keep(term, chain);
        }
        while let Some(earlier) = state.term(head.last_term()).filter(|of| of.is_liars) {
            state.keep(head.last_term(), head);
            state.has_evidence |= !earlier.admits(head);
            if self.bug == Some(Bug::VotersForgetProofs) {
                break;
            }
            head = earlier.head;
        }
    }
}

impl Model for Ordering {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        // Evidence is never discarded, so no later state can violate the property.
        if state.has_evidence {
            return;
        }
        let chains = Chain::all(self.entries, self.terms);
        self.elections(state, &chains, actions);
        Self::appends(state, &chains, actions);
        for (number, voter) in state.voters.iter().enumerate() {
            if voter.leads && voter.log.len() < self.entries {
                actions.push(Action::Propose { leader: number });
            }
            let is_justified = |len: &u8| {
                state.acknowledgements(voter.log.prefix(*len)) >= 2
                    || self.bug == Some(Bug::CommitsAreUnjustified)
            };
            let lens = (voter.committed + 1..=voter.log.len()).filter(is_justified);
            actions.extend(lens.map(|len| Action::Commit { voter: number, len }));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Elect { term, voters } => {
                next.elect(term, voters, state.voters[voters[0]].log, false);
            }
            Action::ElectLiar { term, voters, head } => next.elect(term, voters, head, true),
            Action::Propose { leader } => {
                let voter = &mut next.voters[leader];
                voter.store(voter.log.with(voter.term, 0));
                next.terms[usize::from(voter.term - 1)].as_mut()?.proposed = voter.log;
            }
            Action::Append { term, to, chain } => {
                (next.voters[to].term, next.voters[to].leads) = (term, false);
                next.voters[to].store(chain);
                if let Some(of) = state.term(term).filter(|of| of.is_liars) {
                    self.keep_statements(&mut next, term, of.head, chain);
                }
            }
            Action::Commit { voter, len } => {
                next.voters[voter].committed = len;
                let chain = state.voters[voter].log.prefix(len);
                if state.acknowledgements(chain) == 2 {
                    next.keep(chain.last_term(), chain);
                }
            }
        }
        next.voters.sort();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(HALTS_ARE_PROVEN, |_, state| {
                state.has_evidence || !state.is_halted()
            }),
            Property::<Self>::sometimes("the liar halts the cluster", |_, state| state.is_halted()),
            Property::<Self>::sometimes("entries of two leaders are committed", |_, state| {
                let has_two = |of: &Voter| {
                    of.log.prefix(1).last_term() < of.log.prefix(of.committed).last_term()
                };
                state.voters.iter().all(has_two)
            }),
        ]
    }
}

#[test]
fn every_halt_leaves_evidence() {
    assert_holds(Ordering { terms: 3, entries: 2, bug: None });
}

#[test]
#[ignore = "it takes minutes"]
fn every_halt_leaves_evidence_with_longer_logs() {
    let bug = Some(Bug::VotersForgetProofs);
    assert_violates(Ordering { terms: 3, entries: 3, bug }, HALTS_ARE_PROVEN);
    assert_holds(Ordering { terms: 3, entries: 3, bug: None });
}

#[test]
fn every_rule_is_needed() {
    for bug in [Bug::AppendsAreUnsigned, Bug::HeadsAreUnproven, Bug::CommitsAreUnjustified] {
        assert_violates(Ordering { terms: 3, entries: 2, bug: Some(bug) }, HALTS_ARE_PROVEN);
    }
}
