//! What this coordinator finds out about units whose results differ, or that too few machines computed (protocol.md §1.1 step
//! 5): away from the replica's threads, one unit at a time. The state says what is to be found out ([`InquiryCase`]) and what comes of
//! it; here it is only computed.
//!
//! Lists of rows are artifacts. One that no coordinator has after some tries, or that does not hash to its machine's digest, is
//! as wrong as a wrong row: its machine cannot say how it came to its result.

use crate::artifacts::{ArtifactError, Artifacts};
use matrixai_kernels::{KernelDispatcher, Compute, Program, Unthrottled, row};
use matrixai_protocol::{
    Hash,
    drilling::{PROGRAM_BYTES_MAX, digest},
};
use matrixai_state::drilling::{InquiryCase, Method};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{sync::Semaphore, task::spawn_blocking, time::sleep};

/// Looks for a list of rows that nobody has, and the pause between two.
const LOOKS_MAX: u32 = 5;
const PAUSE: Duration = Duration::from_secs(1);

/// What was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// Places of the parties whose results are wrong, ascending.
    pub wrong: Vec<u32>,
    /// The first row that was computed and is another in one of the lists.
    pub row: Option<u64>,
}

/// The row digests of one party; none that are any good.
type Rows = Option<Vec<u64>>;

/// Finds out about one unit at a time.
#[derive(Debug)]
pub(crate) struct Referee {
    artifacts: Artifacts,
    kernels: Arc<OnceLock<KernelDispatcher>>,
    turn: Semaphore,
}

impl Referee {
    pub(crate) fn new(artifacts: Artifacts) -> Self {
        Self { artifacts, kernels: Arc::default(), turn: Semaphore::new(1) }
    }

    /// Who was wrong; none when it cannot be said now.
    pub(crate) async fn find(&self, case: InquiryCase) -> Option<Found> {
        let _turn = self.turn.acquire().await.ok()?;
        let mut lists = Vec::new();
        for (_, rows) in &case.parties {
            lists.push(match rows {
                Some(hash) if case.method.by_rows() => self.rows(*hash, case.workload.rows()).await?,
                Some(_) | None => None,
            });
        }
        let program = match case.program {
            Some(program) => Some(self.read(program, |size| size <= PROGRAM_BYTES_MAX).await??),
            None => None,
        };
        let kernels = Arc::clone(&self.kernels);
        spawn_blocking(move || {
            let program = program.map(|bytes| Program::new(&bytes, 1)).transpose().ok()?;
            let truth = |number| {
                let (workload, seed) = (&case.workload, &case.seed);
                let truth = match &program {
                    Some(program) => program.row(workload, seed, number, &mut Unthrottled),
                    None => row(workload, seed, number, &mut Unthrottled),
                };
                truth.ok().flatten()
            };
            match (case.method, &program) {
                (Method::Whole, Some(program)) => whole(&case, program),
                // All known answers are computed first: a coordinator that is wrong must not judge.
                (Method::Whole, None) => {
                    whole(&case, kernels.get_or_init(|| KernelDispatcher::new(1)).of(case.workload.kernel())?)
                }
                (Method::Rows, _) => compare(&case, &lists, truth),
                (Method::Sample(drawn), _) => sample(&case, &lists, drawn, truth),
                (Method::Quorum, _) => None,
            }
        })
        .await
        .ok()
        .flatten()
    }

    /// The rows behind a hash; none inside if they are no list of this length, none at all if that cannot be said.
    async fn rows(&self, hash: Hash, count: u64) -> Option<Rows> {
        let bytes = self.read(hash, |size| Some(size) == count.checked_mul(8)).await?;
        Some(bytes.map(|bytes| bytes.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word)).collect()))
    }

    /// The bytes behind a hash; none inside if nobody has them or they are not of a size that fits, none at all if that cannot be said.
    async fn read(&self, hash: Hash, fits: impl Fn(u64) -> bool) -> Option<Option<Vec<u8>>> {
        for look in 1..=LOOKS_MAX {
            match self.artifacts.get(hash, 0, true).await {
                Ok((size, _)) if !fits(size) => return Some(None),
                Ok((_, mut chunks)) => {
                    let mut bytes = Vec::new();
                    while let Some(chunk) = chunks.recv().await {
                        bytes.extend(chunk.ok()?);
                    }
                    return Some(Some(bytes));
                }
                Err(ArtifactError::Unknown(_)) if look == LOOKS_MAX => return Some(None),
                // Whoever has stored what it shows must not be found wrong because coordinators are slow.
                Err(ArtifactError::Unknown(_) | ArtifactError::Unanswered(_) | ArtifactError::Busy(_)) => {
                    sleep(PAUSE).await;
                }
                Err(error) => {
                    tracing::warn!(%error, "what a disputed unit is about cannot be read");
                    return None;
                }
            }
        }
        None
    }
}

fn whole(case: &InquiryCase, compute: &dyn Compute) -> Option<Found> {
    let truth = compute.run(&case.workload, &case.seed, &mut Unthrottled).ok()?;
    let places = (0u32..).zip(&case.parties);
    Some(Found { wrong: places.filter(|(_, (digest, _))| *digest != truth).map(|(at, _)| at).collect(), row: None })
}

/// Computes the row that was drawn: whoever has another one, or cannot say how it came to its result, is wrong.
fn sample(case: &InquiryCase, lists: &[Rows], drawn: u64, truth: impl Fn(u64) -> Option<u64>) -> Option<Found> {
    let (truth, header) = (truth(drawn)?, case.workload.header(&case.seed));
    let right = |rows: &Vec<u64>, claimed: &Hash| {
        digest(&header, rows) == *claimed && usize::try_from(drawn).ok().and_then(|at| rows.get(at)) == Some(&truth)
    };
    let places = (0u32..).zip(case.parties.iter().zip(lists));
    let shown = places.filter(|(_, ((_, shown), _))| shown.is_some());
    let wrong = shown.filter(|(_, ((claimed, _), rows))| !rows.as_ref().is_some_and(|rows| right(rows, claimed)));
    let wrong: Vec<u32> = wrong.map(|(at, _)| at).collect();
    let row = (!wrong.is_empty()).then_some(drawn);
    Some(Found { wrong, row })
}

/// Compares lists until those that are left are equal, each time computing the first row in which two of them differ.
fn compare(case: &InquiryCase, lists: &[Rows], mut truth: impl FnMut(u64) -> Option<u64>) -> Option<Found> {
    let header = case.workload.header(&case.seed);
    let mut left: BTreeMap<Hash, &Vec<u64>> = BTreeMap::new();
    let mut wrong = BTreeSet::new();
    for (at, ((claimed, shown), rows)) in (0u32..).zip(case.parties.iter().zip(lists)) {
        match rows.as_ref().filter(|rows| digest(&header, rows) == *claimed) {
            Some(rows) => {
                left.insert(*claimed, rows);
            }
            None if shown.is_some() => {
                wrong.insert(at);
            }
            None => {}
        }
    }
    let (mut refuted, mut first) = (BTreeSet::new(), None);
    loop {
        let mut lists = left.values();
        let (Some(one), Some(other)) = (lists.next(), lists.next()) else { break };
        let differs = one.iter().zip(other.iter()).position(|(one, other)| one != other)?;
        let number = differs as u64;
        let truth = truth(number)?;
        first = first.or(Some(number));
        left.retain(|digest, rows| {
            let right = rows.get(differs) == Some(&truth);
            if !right {
                refuted.insert(*digest);
            }
            right
        });
    }
    let places = (0u32..).zip(&case.parties);
    wrong.extend(places.filter(|(_, (digest, _))| refuted.contains(digest)).map(|(at, _)| at));
    Some(Found { wrong: wrong.into_iter().collect(), row: first })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use matrixai_kernels::Reference;
    use matrixai_protocol::drilling::{Kernel, Workload};
    use matrixai_state::ids::UnitId;

    const SEED: Hash = [3; 32];

    fn workload() -> Workload {
        Workload::new(Kernel::Igemm, [4, 5, 6, 2, 0, 0, 0, 0]).unwrap()
    }

    /// A party that shows these rows, and claims the digest of them.
    fn party(rows: &[u64]) -> (Hash, Option<Hash>) {
        (digest(&workload().header(&SEED), rows), Some([1; 32]))
    }

    fn case(method: Method, parties: Vec<(Hash, Option<Hash>)>) -> InquiryCase {
        InquiryCase {
            unit: UnitId([7; 20]),
            workload: workload(),
            seed: SEED,
            program: None,
            method,
            shown: 0,
            parties,
            own: false,
        }
    }

    fn judged(parties: Vec<(Hash, Option<Hash>)>, lists: Vec<Rows>) -> (Found, Vec<u64>) {
        let case = case(Method::Rows, parties);
        let mut computed = Vec::new();
        let found = compare(&case, &lists, |number| {
            computed.push(number);
            row(&case.workload, &SEED, number, &mut Unthrottled).unwrap()
        });
        (found.unwrap(), computed)
    }

    #[test]
    fn one_row_computed_again_names_the_liar() {
        let truth = Reference.rows(&workload(), &SEED, &mut Unthrottled).unwrap();
        let mut lie = truth.clone();
        lie[5] ^= 1;
        let lists = vec![Some(truth.clone()), Some(lie.clone()), Some(truth.clone())];
        let (found, computed) = judged(vec![party(&truth), party(&lie), party(&truth)], lists);
        assert_eq!((found, computed), (Found { wrong: vec![1], row: Some(5) }, vec![5]));
    }

    #[test]
    fn liars_who_differ_from_each_other_are_all_named() {
        let truth = Reference.rows(&workload(), &SEED, &mut Unthrottled).unwrap();
        let lie = |row: usize| {
            let mut rows = truth.clone();
            rows[row] = 9;
            rows
        };
        let lists: Vec<Vec<u64>> = vec![lie(2), lie(6), truth.clone(), lie(6)];
        let parties = lists.iter().map(|rows| party(rows)).collect();
        let (found, computed) = judged(parties, lists.into_iter().map(Some).collect());
        assert_eq!(found.wrong, [0, 1, 3]);
        assert!(computed.len() <= 2, "{computed:?}");
    }

    #[test]
    fn whoever_cannot_say_how_it_came_to_its_result_is_wrong() {
        let truth = Reference.rows(&workload(), &SEED, &mut Unthrottled).unwrap();
        let silent = (party(&truth).0, None);
        // Of the first no rows are to be had; those of the second are not what it revealed; the last has shown none yet.
        let (parties, lists) =
            (vec![party(&[1; 8]), party(&[2; 8]), party(&truth), silent], vec![None, Some(truth.clone())]);
        let lists = lists.into_iter().chain([Some(truth), None]).collect();
        assert_eq!(judged(parties, lists).0, Found { wrong: vec![0, 1], row: None });
    }

    #[test]
    fn one_row_shows_that_nobody_computed_what_all_agree_on() {
        let truth = Reference.rows(&workload(), &SEED, &mut Unthrottled).unwrap();
        let agreed = vec![5; truth.len()];
        let found = |rows: &[u64], lists: Vec<Rows>| {
            let case = case(Method::Sample(3), vec![party(rows), party(rows), (party(rows).0, None)]);
            sample(&case, &lists, 3, |number| row(&workload(), &SEED, number, &mut Unthrottled).unwrap()).unwrap()
        };
        let all = |rows: &Vec<u64>| vec![Some(rows.clone()), Some(rows.clone()), None];
        assert_eq!(found(&truth, all(&truth)), Found { wrong: Vec::new(), row: None });
        assert_eq!(found(&agreed, all(&agreed)), Found { wrong: vec![0, 1], row: Some(3) });
        // The right rows are not those behind what was agreed on.
        assert_eq!(found(&agreed, all(&truth)).wrong, [0, 1]);
    }

    #[test]
    fn a_unit_computed_whole_names_everyone_with_another_result() {
        let truth = Reference.run(&workload(), &SEED, &mut Unthrottled).unwrap();
        let parties = vec![(truth, None), ([9; 32], None)];
        let case = case(Method::Whole, parties);
        assert_eq!(whole(&case, &KernelDispatcher::new(1)), Some(Found { wrong: vec![1], row: None }));
    }
}
