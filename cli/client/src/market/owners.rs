//! Chooses machines of different owners, so that they can verify each other. A pool counts as one
//! owner.

use matrixai_proto::v1;
use std::collections::BTreeSet;

/// The number of owners that planners aim for. A refereed dispute needs only the prover's and the
/// verifier's. A third one repeats a check whose verifier was wrong, and completes a vote.
pub const OWNERS_WANTED: usize = 3;

/// A machine, as far as its independence from others is concerned.
pub trait Owned {
    /// Returns the machine's id.
    fn id(&self) -> &[u8];
    /// Returns the machine's owner, or the operator of the owner's pool.
    fn owner(&self) -> &[u8];

    /// Returns whether one of these machines has another owner, and may thus verify this one.
    fn has_verifier_in(&self, verifiers: &[impl Owned]) -> bool {
        verifiers.iter().any(|verifier| verifier.owner() != self.owner())
    }
}

impl Owned for v1::Machine {
    fn id(&self) -> &[u8] {
        &self.id
    }

    fn owner(&self) -> &[u8] {
        self.party()
    }
}

/// Returns the number of different owners of these machines.
pub fn count_owners<'a, T: Owned + 'a>(machines: impl IntoIterator<Item = &'a T>) -> usize {
    machines.into_iter().map(Owned::owner).collect::<BTreeSet<_>>().len()
}

/// Takes the first `count` machines, except that the best of each of three owners comes first.
pub fn owners_first<T: Owned + Clone>(ranked: &[T], count: usize) -> Vec<T> {
    let mut seen = BTreeSet::new();
    let (first, rest): (Vec<&T>, Vec<&T>) = ranked
        .iter()
        .partition(|&machine| seen.len() < OWNERS_WANTED && seen.insert(machine.owner()));
    first.into_iter().chain(rest).take(count).cloned().collect()
}

/// Returns the owner of all `eligible` verifiers if there is only one, and `offered` has machines of
/// another. Nobody could verify that owner's machines, so the job's work must go to the others.
pub fn sole_verifying_owner<T: Owned>(offered: &[T], eligible: &[T]) -> Option<Vec<u8>> {
    let first = eligible.first().filter(|_| count_owners(eligible) == 1)?;
    first.has_verifier_in(offered).then(|| first.owner().to_vec())
}

/// Returns the machines that a job must rent only to verify its provers. `eligible` are the machines
/// that may verify the job, best first. If the eligible provers can verify all provers, none is
/// needed. Otherwise two owners are taken for each prover, as far as there are any.
pub fn further_verifiers<T: Owned + Clone>(provers: &[T], eligible: &[T]) -> Vec<T> {
    let is_prover = |machine: &&T| provers.iter().any(|prover| prover.id() == machine.id());
    let (mut verifiers, others): (Vec<&T>, Vec<&T>) = eligible.iter().partition(is_prover);
    let independent_owners = |prover: &T, verifiers: &[&T]| {
        count_owners(verifiers.iter().copied().filter(|other| other.owner() != prover.owner()))
    };
    if provers.iter().all(|prover| independent_owners(prover, &verifiers) > 0) {
        return Vec::new();
    }
    let among_provers = verifiers.len();
    for machine in others {
        let is_new = verifiers.iter().all(|other| other.owner() != machine.owner());
        let is_needed_by = |prover: &T| {
            prover.owner() != machine.owner()
                && independent_owners(prover, &verifiers) < OWNERS_WANTED - 1
        };
        if is_new && provers.iter().any(is_needed_by) {
            verifiers.push(machine);
        }
    }
    verifiers.into_iter().skip(among_provers).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds machines from names such as `a1`, whose letter is the owner.
    fn machines(names: &str) -> Vec<v1::Machine> {
        let machine = |name: &str| v1::Machine {
            id: name.into(),
            owner: name[..1].into(),
            ..Default::default()
        };
        names.split_whitespace().map(machine).collect()
    }

    #[test]
    fn three_owners_come_before_better_offers() {
        for (ranked, count, chosen) in [
            ("a1 a2 a3 b1 c1 d1", 4, "a1 b1 c1 a2"),
            ("a1 a2 b1", 2, "a1 b1"),
            ("a1 a2", 3, "a1 a2"),
        ] {
            assert_eq!(owners_first(&machines(ranked), count), machines(chosen), "{ranked}");
        }
    }

    #[test]
    fn the_only_owner_that_may_verify_does_no_other_work_unless_it_is_alone() {
        let sole =
            |offered, eligible| sole_verifying_owner(&machines(offered), &machines(eligible));
        assert_eq!(sole("a1 b1", "b1 b2"), Some(b"b".to_vec()));
        assert_eq!([sole("b1", "b1"), sole("a1 b1", "a1 b1"), sole("a1", "")], [None, None, None]);
    }

    #[test]
    fn verifiers_are_added_only_for_provers_that_have_none() {
        for (provers, eligible, further) in [
            ("a1 b1", "c1 a1 b1", ""),
            ("a1 a2", "a1 a3 b1 b2 c1 d1", "b1 c1"),
            ("a1 b1", "b1 c1", "c1"),
            ("a1", "a1 a2", ""),
        ] {
            let found = further_verifiers(&machines(provers), &machines(eligible));
            assert_eq!(found, machines(further), "{provers} with {eligible}");
        }
    }
}
