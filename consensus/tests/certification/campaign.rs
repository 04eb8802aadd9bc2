//! Seeded campaigns of the real nodes with one liar, lost messages, partitions, crashes, snapshots and changes of
//! the members. `MATRIXAI_SEEDS=FIRST..END` selects other seeds.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use super::{
    host::{DECISIONS, FORGED, FOUNDERS, Host, JOINER},
    lies,
    network::{EVERYWHERE, ISOLATED, Network},
};
use matrixai_consensus::{MemberChange, MemoryStore, gate::Rule};
use raft::Storage as _;
use std::panic::catch_unwind;

/// The number of ticks with faults, and the number after which a cluster without progress counts as halted.
const FAULTY_TICKS: u64 = 300;
const HALT_TICKS: u64 = 1_000;

/// The counts of events in the runs, so that a test can tell that its faults had an effect.
#[derive(Debug, Default)]
struct Totals {
    entries: u64,
    runs_with_evidence: u64,
    recoveries: u64,
    snapshots_installed: usize,
    joins: u64,
}

impl Network {
    /// Lets every leader propose its barrier or else this command.
    fn propose(&mut self, data: impl Fn(usize, &Host) -> Option<Vec<u8>>) {
        for at in 0..self.hosts.len() {
            self.act(at, |host| {
                if host.leads()
                    && !host.propose_barrier()
                    && let Some(data) = data(at, host)
                {
                    host.node.propose(data).ok();
                }
            });
        }
    }

    /// Runs until a condition holds, with a command in every few ticks. Returns whether it came to hold.
    fn run_until(&mut self, command: &[u8], condition: impl Fn(&Self) -> bool) -> bool {
        (0..HALT_TICKS).any(|tick| {
            self.propose(|_, _| (tick % 8 == 0).then(|| command.to_vec()));
            self.round();
            condition(self)
        })
    }

    fn disturb(&mut self, tick: u64, changes_members: bool) {
        let (at, hosts, liar) = (self.random.below(self.hosts.len()), self.hosts.len(), self.liar);
        let victim = FOUNDERS[self.random.below(4)];
        match self.random.below(100) {
            0 => self.act(at, Host::crash),
            1..=2 => {
                self.sides =
                    (0..hosts).map(|_| [0, 0, 1, EVERYWHERE][self.random.below(4)]).collect()
            }
            3..=4 => self.sides = vec![EVERYWHERE; hosts],
            5 => self.sides[at] = ISOLATED,
            6..=9 => self.act(at, |host| {
                host.take_snapshot();
                host.node.compact(host.state.at.index);
            }),
            10..=14 => self.act(at, |host| drop(host.node.transfer_leader(liar))),
            15 => self.act(at, |host| drop(host.node.transfer_leader(victim))),
            16..=22 if self.hosts[at].conduct.is_liar => self.act(at, |host| {
                let change = match tick % 2 {
                    0 => MemberChange { removed: vec![victim], ..Default::default() },
                    _ => MemberChange { learners: vec![JOINER], ..Default::default() },
                };
                host.node.complain(Some(victim));
                host.node.propose_members(&change, Vec::new()).ok();
                host.node.campaign().ok();
            }),
            _ => {}
        }
        let chance = self.random.below(100);
        self.propose(|at, host| match chance {
            0..=1 if host.conduct.is_liar => Some(FORGED.to_vec()),
            2..=4 if changes_members => DECISIONS.get(host.state.decided).map(|data| data.to_vec()),
            5..=40 => Some(format!("{tick} of {at}").into_bytes()),
            _ => None,
        });
    }
}

fn run(seed: u64, skipped: Option<Rule>, totals: &mut Totals) {
    let mut network = Network::new(seed, u32::from(!seed.is_multiple_of(4)), skipped);
    // A cluster is protected only once it has raised its tolerance, so one twin is honest until then.
    network.sides[5] = ISOLATED;
    let is_protected =
        |network: &Network| network.founders().all(|host| host.node.committee().is_some());
    assert!(network.run_until(DECISIONS[0], is_protected), "the tolerance is never raised");

    network.sides = vec![EVERYWHERE; 6];
    (network.loss, network.distortion) =
        ([0, 4, 16][network.random.below(3)], [0, 1, 5, 25][network.random.below(4)]);
    let changes_members = network.random.one_in(2);
    for tick in 0..FAULTY_TICKS {
        network.disturb(tick, changes_members);
        network.round();
    }

    // The liar falls silent, so the honest voters must all agree to make any progress.
    (network.sides, network.loss) = (vec![0, 0, 0, 0, ISOLATED, ISOLATED], 0);
    let longest = network.hosts.iter().map(|host| host.node.last_index()).max().unwrap();
    let continues = network
        .run_until(b"last", |network| network.founders().all(|host| host.state.at.index > longest));
    let has_evidence = network.honest().any(|host| !host.node.evidence().is_empty());
    if !continues && !has_evidence {
        network.hosts.iter().for_each(|host| {
            println!(
                "{:?} {:?} {}",
                host.node,
                host.node.committee().map(|of| of.voters.len()),
                host.state.decided
            )
        });
    }
    if has_evidence || !continues {
        network.check_recovery();
    }
    totals.entries += network.history.len() as u64;
    totals.runs_with_evidence += u64::from(has_evidence);
    totals.recoveries += u64::from(!continues);
    totals.snapshots_installed += network.snapshots_installed;
    totals.joins +=
        u64::from(network.history.values().any(|state| state.at.members.is_voter(JOINER)));
}

/// Returns the property that a seed violates, if there is one.
fn violation(seed: u64, skipped: Option<Rule>, totals: &mut Totals) -> Option<String> {
    let panic = catch_unwind(std::panic::AssertUnwindSafe(|| run(seed, skipped, totals))).err()?;
    panic
        .downcast_ref::<String>()
        .cloned()
        .or_else(|| Some((*panic.downcast_ref::<&str>()?).to_owned()))
}

#[test]
fn one_liar_breaks_no_property() {
    let seeds = std::env::var("MATRIXAI_SEEDS").unwrap_or_else(|_| "0..100".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    let (seeds, mut totals) =
        (first.parse().unwrap()..end.parse::<u64>().unwrap(), Totals::default());
    let violations: Vec<_> = seeds
        .clone()
        .filter_map(|seed| Some((seed, violation(seed, None, &mut totals)?)))
        .collect();
    println!("seeds {seeds:?}: {totals:?}");
    assert!(violations.is_empty(), "{} violations: {violations:#?}", violations.len());
    let Totals { recoveries, snapshots_installed, joins, .. } = totals;
    assert!(
        seeds.count() < 100 || recoveries > 0 && snapshots_installed > 0 && joins > 0,
        "{totals:?}"
    );
}

/// The seeds in which a joining or lagging voter is needed for the quorum, and cannot verify the leader's
/// election or the vouchers of its snapshot at first.
#[test]
fn a_voter_that_cannot_verify_its_leader_yet_catches_up() {
    for seed in [3680, 5604, 5928, 6396] {
        assert_eq!(violation(seed, None, &mut Totals::default()), None, "seed {seed}");
    }
}

#[test]
#[cfg(debug_assertions)]
fn a_campaign_notices_every_missing_rule() {
    for rule in [
        Rule::Entries,
        Rule::Terms,
        Rule::Commits,
        Rule::SyncBeforeSigning,
        Rule::Barriers,
        Rule::Snapshots,
    ] {
        let found = (0..300)
            .find_map(|seed| Some((seed, violation(seed, Some(rule), &mut Totals::default())?)));
        println!("without {rule:?}: {found:?}");
        assert!(found.is_some(), "no seed notices that {rule:?} is missing");
    }
}

/// Returns the leader after these nodes have complained about the first one for three seconds, and that first one.
fn leaders_after_complaints(network: &mut Network, complainers: usize) -> (u64, u64) {
    network.sides[5] = ISOLATED;
    assert!(
        network
            .run_until(b"first", |network| network.founders().all(|host| host.state.at.index > 1))
    );
    let leader = |network: &Network| {
        network.hosts.iter().find(|host| host.leads()).map_or(0, |host| host.conduct.id)
    };
    let first = leader(network);
    let others =
        network.hosts.iter_mut().filter(|host| ![first, JOINER].contains(&host.conduct.id));
    others.take(complainers).for_each(|host| host.node.complain(Some(first)));
    (0..100).for_each(|_| network.round());
    (leader(network), first)
}

#[test]
fn two_complaints_depose_a_leader_and_one_does_not() {
    let (leader, first) = leaders_after_complaints(&mut Network::new(1, 1, None), 1);
    assert_eq!(leader, first);
    let (leader, first) = leaders_after_complaints(&mut Network::new(1, 1, None), 2);
    assert!(leader != first && leader != 0, "{leader}");
    let (leader, first) =
        leaders_after_complaints(&mut Network::new(1, 1, Some(Rule::Complaints)), 2);
    assert!(leader == first || !cfg!(debug_assertions));
}

#[test]
fn a_deposed_leader_leads_again_if_it_has_the_only_log_that_can_win() {
    let mut network = Network::new(1, 1, None);
    let (leader, deposed) = leaders_after_complaints(&mut network, 2);
    network.hosts.iter_mut().for_each(|host| host.node.complain(None));
    let position = |id| network.hosts.iter().position(|host| host.conduct.id == id).unwrap();
    let (leader, deposed) = (position(leader), position(deposed));

    // Only the deposed leader receives the last entry of its successor, which then fails.
    (network.sides[leader], network.sides[deposed]) = (1, 1);
    network.hosts[leader].node.propose(b"last".to_vec()).unwrap();
    (0..2).for_each(|_| network.round());
    let longest = network.hosts[deposed].node.last_index();
    assert_eq!(network.hosts.iter().filter(|host| host.node.last_index() == longest).count(), 2);
    (network.sides[leader], network.sides[deposed]) = (ISOLATED, 0);
    assert!(network.run_until(b"next", |network| network.hosts[deposed].state.at.index > longest));
}

/// Returns whether a liar can replace a committed entry with the one that an earlier leader has sealed.
fn replaces_a_committed_entry(skipped: Option<Rule>) -> bool {
    let mut network = Network::new(1, 1, skipped);
    network.sides[5] = ISOLATED;
    network.hosts[1..].iter_mut().for_each(|host| host.node.set_electable(false));
    (0..40).for_each(|_| network.round());
    let first = &mut network.hosts[0];
    first.node.propose(b"lost".to_vec()).unwrap();
    first.work(true);
    let (index, lost) = (first.node.last_index(), std::mem::take(&mut first.outbox));

    // The liar commits another entry at that index, and only it knows that.
    network.sides = vec![ISOLATED, 0, 1, ISOLATED, EVERYWHERE, ISOLATED];
    network.hosts[4].node.set_electable(true);
    (0..60).for_each(|_| network.round());
    let (liar, follower) = (network.hosts[4].node.status(), &mut network.hosts[1]);
    assert!(liar.commit == index && follower.node.committed_index() < index);
    let append = lost
        .iter()
        .find(|of| of.to == follower.conduct.id && lies::has_entries(&of.bytes))
        .unwrap();
    follower.step(&lies::resend(&append.bytes, liar.id, liar.term).unwrap());
    follower.work(true);
    MemoryStore::open(&follower.disk).unwrap().term(index).unwrap() != liar.term
}

#[test]
fn a_liar_cannot_replace_a_committed_entry_with_an_older_one() {
    assert!(!replaces_a_committed_entry(None));
    assert_eq!(replaces_a_committed_entry(Some(Rule::Truncation)), cfg!(debug_assertions));
}
