//! Raft behind the gate, with three honest voters and one liar.
//!
//! The liar votes for everybody, reports everything as stored, stands for election with any head, and sends
//! whatever the gate admits. An election is one step, and so is an append of any length. No voter
//! knows what is committed, which is the worst case, because that would only keep it from removing entries.

use super::{assert_holds, assert_violates, chain::Chain};
use stateright::{Model, Property};

const COMMITS_STAY: &str = "a committed entry stays in the logs of two honest voters";
const HALTS_ARE_PROVEN: &str = "every halt leaves evidence against the liar";
const TERMS_MAX: usize = 3;

/// A rule of the gate that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// The first entry of a term need not follow the head that its votes name.
    VotesNameNoHead,
    /// A follower replaces uncommitted entries whenever its leader says so, as in plain Raft.
    TruncatesFreely,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Voter {
    term: u8,
    leads: bool,
    log: Chain,

    /// The longest chain that it has reported as stored during each term.
    stored: [Chain; TERMS_MAX],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Term {
    is_liars: bool,
    /// The chain that the votes name.
    head: Chain,
    /// The log of an honest leader.
    proposed: Chain,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    /// The honest voters are interchangeable, so they are kept sorted.
    voters: [Voter; 3],
    terms: [Option<Term>; TERMS_MAX],
    /// The longest chain that two honest voters have reported as stored, so that it may be committed.
    committed: Chain,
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
}

impl State {
    fn term(&self, term: u8) -> Option<Term> {
        self.terms[usize::from(term.checked_sub(1)?)]
    }

    /// Counts the reports, and forgets those that can no longer commit anything, to keep the model small.
    fn commit(&mut self) {
        for term in 0..TERMS_MAX {
            let reports = self.voters.map(|voter| voter.stored[term]);
            let has_quorum = |chain: &Chain| {
                usize::from(chain.last_term()) == term + 1
                    && reports.iter().filter(|of| of.extends(*chain)).count() >= 2
            };
            let longest = reports.into_iter().flat_map(prefixes).filter(has_quorum).max();
            self.committed =
                longest.filter(|chain| !self.committed.extends(*chain)).unwrap_or(self.committed);
            let is_over = self.voters.iter().all(|voter| usize::from(voter.term) > term + 1);
            for voter in self
                .voters
                .iter_mut()
                .filter(|voter| is_over || self.committed.extends(voter.stored[term]))
            {
                voter.stored[term] = Chain::default();
            }
        }
    }

    /// Returns the most recent log of an honest voter, which is the only one that can win an election
    /// without the liar.
    fn best_log(&self) -> Chain {
        self.voters
            .iter()
            .map(|voter| voter.log)
            .max_by_key(|log| log.recency())
            .unwrap_or_default()
    }

    /// Returns whether an election of these terms excludes each entry of a log that the chain lacks.
    fn may_truncate(&self, log: Chain, chain: Chain, terms: &[u8]) -> bool {
        let mut removed = prefixes(log).filter(|entry| !chain.extends(*entry));
        removed.all(|entry| {
            let excludes = |term: &u8| {
                *term > entry.last_term()
                    && self.term(*term).is_some_and(|of| of.head.recency() < entry.recency())
            };
            terms.iter().any(excludes)
        })
    }

    fn elect(&mut self, term: u8, voters: [usize; 2], head: Chain, is_liars: bool) {
        self.terms[usize::from(term - 1)] = Some(Term { is_liars, head, proposed: head });
        for number in voters {
            (self.voters[number].term, self.voters[number].leads) = (term, false);
        }
        self.voters[voters[0]].leads = !is_liars;
    }
}

impl Voter {
    fn store(&mut self, chain: Chain) {
        self.log = chain;
        if chain.last_term() == self.term {
            self.stored[usize::from(self.term - 1)] = chain;
        }
    }
}

fn prefixes(chain: Chain) -> impl Iterator<Item = Chain> {
    (1..=chain.len()).map(move |len| chain.prefix(len))
}

#[derive(Debug)]
struct Ordering {
    terms: u8,
    entries: u8,
    bug: Option<Bug>,
}

impl Ordering {
    /// Returns whether every entry of a chain can have the seal of its term's leader.
    fn is_sealed(&self, state: &State, chain: Chain) -> bool {
        prefixes(chain).all(|entry| {
            let parent = entry.prefix(entry.len() - 1);
            state.term(entry.last_term()).is_some_and(|term| match term.is_liars {
                true => {
                    parent.last_term() == entry.last_term()
                        || parent == term.head
                        || self.bug == Some(Bug::VotesNameNoHead)
                }
                false => term.proposed.extends(entry),
            })
        })
    }

    /// Returns whether a voter adopts a chain from a leader that shows the elections of these terms.
    fn adopts(&self, state: &State, voter: &Voter, chain: Chain, terms: &[u8]) -> bool {
        !chain.clashes_with(voter.log)
            && (self.bug == Some(Bug::TruncatesFreely)
                || state.may_truncate(voter.log, chain, terms))
    }

    /// Returns the honest voters that cannot follow the best log. Its owner shows only the elections in it.
    fn stuck<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Voter> {
        let best = state.best_log();
        let terms: Vec<u8> = prefixes(best).map(Chain::last_term).collect();
        state.voters.iter().filter(move |voter| !self.adopts(state, voter, best, &terms))
    }

    fn elections(&self, state: &State, chains: &[Chain], actions: &mut Vec<Action>) {
        let pairs = [[0, 1], [0, 2], [1, 2], [1, 0], [2, 0], [2, 1]];
        for (term, voters) in (1..=self.terms).flat_map(|term| pairs.map(|pair| (term, pair))) {
            let [first, second] = voters.map(|number| state.voters[number]);
            if first.term.max(second.term) >= term || first.log.recency() < second.log.recency() {
                continue;
            }
            actions.push(Action::Elect { term, voters });
            // Of a head that nobody has sealed, only the recency matters, so one of each suffices.
            let is_plain = |head: Chain| {
                (0..head.len()).fold(Chain::default(), |chain, _| chain.with(head.last_term(), 0))
                    == head
            };
            let heads = chains.iter().filter(|head| {
                head.last_term() < term
                    && head.recency() >= first.log.recency()
                    && (is_plain(**head) || self.is_sealed(state, **head))
            });
            actions.extend(heads.map(|&head| Action::ElectLiar { term, voters, head }));
        }
    }

    fn appends(&self, state: &State, chains: &[Chain], actions: &mut Vec<Action>) {
        let terms: Vec<u8> = (1..=self.terms).collect();
        for &chain in chains.iter().filter(|chain| self.is_sealed(state, **chain)) {
            let is_sent = |term: &u8| {
                state.term(*term).is_some_and(|of| of.is_liars || of.proposed.extends(chain))
            };
            for term in (chain.last_term()..=self.terms).filter(is_sent) {
                let accepts = |voter: &Voter| {
                    voter.term <= term
                        && !voter.log.extends(chain)
                        && self.adopts(state, voter, chain, &terms)
                };
                let followers = (0..state.voters.len()).filter(|to| accepts(&state.voters[*to]));
                actions.extend(followers.map(|to| Action::Append { term, to, chain }));
            }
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
        let chains = Chain::all(self.entries, self.terms);
        self.elections(state, &chains, actions);
        self.appends(state, &chains, actions);
        for (number, voter) in state.voters.iter().enumerate() {
            if voter.leads && voter.log.len() < self.entries {
                actions.push(Action::Propose { leader: number });
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::Elect { term, voters } => {
                next.elect(term, voters, state.voters[voters[0]].log, false)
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
            }
        }
        next.commit();
        next.voters.sort();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(COMMITS_STAY, |_, state| {
                state.voters.iter().filter(|voter| voter.log.extends(state.committed)).count() >= 2
            }),
            // A follower whose entry clashes with its leader's then holds two seals for one position.
            Property::<Self>::always(HALTS_ARE_PROVEN, |model, state| {
                model.stuck(state).all(|voter| voter.log.clashes_with(state.best_log()))
            }),
            Property::<Self>::sometimes("the liar halts the cluster", |model, state| {
                model.stuck(state).next().is_some()
            }),
            Property::<Self>::sometimes("entries of two leaders are committed", |_, state| {
                state.committed.prefix(1).last_term() < state.committed.last_term()
            }),
        ]
    }
}

#[test]
fn commits_stay_and_every_halt_leaves_evidence() {
    assert_holds(Ordering { terms: 2, entries: 2, bug: None });
}

#[test]
#[ignore = "it takes minutes"]
fn commits_stay_and_every_halt_leaves_evidence_in_three_terms() {
    assert_holds(Ordering { terms: 3, entries: 2, bug: None });
}

#[test]
fn every_rule_is_needed() {
    for (bug, property) in
        [(Bug::VotesNameNoHead, HALTS_ARE_PROVEN), (Bug::TruncatesFreely, COMMITS_STAY)]
    {
        assert_violates(Ordering { terms: 2, entries: 2, bug: Some(bug) }, property);
    }
}
