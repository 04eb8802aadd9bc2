//! Performs this coordinator's inquiries: the recomputation of drilling work units whose results
//! disagree or that too few machines computed (protocol.md §1.1 step 5). Inquiries run one at a
//! time, off the replica's threads. The state defines what to check ([`InquiryCase`]) and the
//! consequences, and this module only computes.
//!
//! Machines reveal their per-row digests as artifacts. A list that no coordinator has after several
//! attempts, or that does not hash to the machine's result, counts as wrong, because the machine
//! cannot substantiate its result.

use crate::artifacts::{ArtifactError, ArtifactStore};
use matrixai_kernels::{Compute, KernelDispatcher, Program, Unthrottled, row};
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

/// The number of attempts to fetch a missing row list, and the delay between attempts.
const FETCH_ATTEMPTS_MAX: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The result of an inquiry, in which a coordinator recomputes part of a disputed benchmark work
/// unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InquiryOutcome {
    /// The positions of the parties whose results are wrong, in ascending order.
    pub wrong: Vec<u32>,
    /// The first recomputed result row whose digest differs from the one that one of the machines
    /// revealed.
    pub row: Option<u64>,
}

/// The per-row digests of one machine's benchmark result; `None` if they are missing or invalid.
type Rows = Option<Vec<u64>>;

/// The referee recomputes disputed benchmark work units, one at a time.
#[derive(Debug)]
pub(crate) struct Referee {
    artifacts: ArtifactStore,
    kernels: Arc<OnceLock<KernelDispatcher>>,
    permit: Semaphore,
}

impl Referee {
    pub(crate) fn new(artifacts: ArtifactStore) -> Self {
        Self { artifacts, kernels: Arc::default(), permit: Semaphore::new(1) }
    }

    /// Determines which parties were wrong. Returns `None` if that cannot be determined now.
    pub(crate) async fn investigate(&self, case: InquiryCase) -> Option<InquiryOutcome> {
        let _permit = self.permit.acquire().await.ok()?;
        let mut lists = Vec::new();
        for (_, rows) in &case.parties {
            lists.push(match rows {
                Some(hash) if case.method.by_rows() => {
                    self.rows(*hash, case.workload.rows()).await?
                }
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
                (Method::Whole, Some(program)) => recompute_whole(&case, program),
                // Selecting the kernels runs their known-answer tests first, because a coordinator
                // that miscomputes must not judge.
                (Method::Whole, None) => recompute_whole(
                    &case,
                    kernels.get_or_init(|| KernelDispatcher::new(1)).of(case.workload.kernel())?,
                ),
                (Method::Rows, _) => compare(&case, &lists, truth),
                (Method::Sample(sampled), _) => sample(&case, &lists, sampled, truth),
                (Method::Quorum, _) => None,
            }
        })
        .await
        .ok()
        .flatten()
    }

    /// Fetches a row list. Returns `Some(None)` if it is missing or has the wrong length, and
    /// `None` if that cannot be determined now.
    async fn rows(&self, hash: Hash, count: u64) -> Option<Rows> {
        let bytes = self.read(hash, |size| Some(size) == count.checked_mul(8)).await?;
        Some(bytes.map(|bytes| {
            bytes.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word)).collect()
        }))
    }

    /// Fetches an artifact. Returns `Some(None)` if no coordinator has it or its size is
    /// unacceptable, and `None` if that cannot be determined now.
    async fn read(&self, hash: Hash, fits: impl Fn(u64) -> bool) -> Option<Option<Vec<u8>>> {
        for attempt in 1..=FETCH_ATTEMPTS_MAX {
            match self.artifacts.get(hash, 0, true).await {
                Ok((size, _)) if !fits(size) => return Some(None),
                Ok((_, mut chunks)) => {
                    let mut bytes = Vec::new();
                    while let Some(chunk) = chunks.recv().await {
                        bytes.extend(chunk.ok()?);
                    }
                    return Some(Some(bytes));
                }
                Err(ArtifactError::Unknown(_)) if attempt == FETCH_ATTEMPTS_MAX => {
                    return Some(None);
                }
                // A machine that did store its rows must not be found wrong because coordinators
                // are slow.
                Err(
                    ArtifactError::Unknown(_)
                    | ArtifactError::Unanswered(_)
                    | ArtifactError::Busy(_),
                ) => {
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot read the artifacts of a disputed work unit");
                    return None;
                }
            }
        }
        None
    }
}

fn recompute_whole(case: &InquiryCase, compute: &dyn Compute) -> Option<InquiryOutcome> {
    let truth = compute.run(&case.workload, &case.seed, &mut Unthrottled).ok()?;
    let indexed = (0u32..).zip(&case.parties);
    Some(InquiryOutcome {
        wrong: indexed.filter(|(_, (digest, _))| *digest != truth).map(|(at, _)| at).collect(),
        row: None,
    })
}

/// Recomputes the sampled row. A party is wrong if its row differs or its list does not
/// substantiate its result.
fn sample(
    case: &InquiryCase,
    lists: &[Rows],
    sampled: u64,
    truth: impl Fn(u64) -> Option<u64>,
) -> Option<InquiryOutcome> {
    let (truth, header) = (truth(sampled)?, case.workload.header(&case.seed));
    let right = |rows: &Vec<u64>, claimed: &Hash| {
        digest(&header, rows) == *claimed
            && usize::try_from(sampled).ok().and_then(|at| rows.get(at)) == Some(&truth)
    };
    let indexed = (0u32..).zip(case.parties.iter().zip(lists));
    let shown = indexed.filter(|(_, ((_, shown), _))| shown.is_some());
    let wrong = shown.filter(|(_, ((claimed, _), rows))| {
        !rows.as_ref().is_some_and(|rows| right(rows, claimed))
    });
    let wrong: Vec<u32> = wrong.map(|(at, _)| at).collect();
    let row = (!wrong.is_empty()).then_some(sampled);
    Some(InquiryOutcome { wrong, row })
}

/// Repeatedly recomputes the first row in which two lists differ and discards the wrong lists,
/// until the remaining lists are equal.
fn compare(
    case: &InquiryCase,
    lists: &[Rows],
    mut truth: impl FnMut(u64) -> Option<u64>,
) -> Option<InquiryOutcome> {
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
    let indexed = (0u32..).zip(&case.parties);
    wrong.extend(indexed.filter(|(_, (digest, _))| refuted.contains(digest)).map(|(at, _)| at));
    Some(InquiryOutcome { wrong: wrong.into_iter().collect(), row: first })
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

    /// Returns a party to a benchmark dispute that reveals these per-row digests and claims the
    /// result that they hash to.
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

    fn judged(parties: Vec<(Hash, Option<Hash>)>, lists: Vec<Rows>) -> (InquiryOutcome, Vec<u64>) {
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
        assert_eq!((found, computed), (InquiryOutcome { wrong: vec![1], row: Some(5) }, vec![5]));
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
    fn a_party_that_cannot_substantiate_its_result_is_wrong() {
        let truth = Reference.rows(&workload(), &SEED, &mut Unthrottled).unwrap();
        let silent = (party(&truth).0, None);
        // The first party's rows are unavailable, the second's do not match its result, and the
        // last has not revealed any yet.
        let (parties, lists) = (
            vec![party(&[1; 8]), party(&[2; 8]), party(&truth), silent],
            vec![None, Some(truth.clone())],
        );
        let lists = lists.into_iter().chain([Some(truth), None]).collect();
        assert_eq!(judged(parties, lists).0, InquiryOutcome { wrong: vec![0, 1], row: None });
    }

    #[test]
    fn one_row_shows_that_nobody_computed_what_all_agree_on() {
        let truth = Reference.rows(&workload(), &SEED, &mut Unthrottled).unwrap();
        let agreed = vec![5; truth.len()];
        let found = |rows: &[u64], lists: Vec<Rows>| {
            let case =
                case(Method::Sample(3), vec![party(rows), party(rows), (party(rows).0, None)]);
            sample(&case, &lists, 3, |number| {
                row(&workload(), &SEED, number, &mut Unthrottled).unwrap()
            })
            .unwrap()
        };
        let all = |rows: &Vec<u64>| vec![Some(rows.clone()), Some(rows.clone()), None];
        assert_eq!(found(&truth, all(&truth)), InquiryOutcome { wrong: Vec::new(), row: None });
        assert_eq!(
            found(&agreed, all(&agreed)),
            InquiryOutcome { wrong: vec![0, 1], row: Some(3) }
        );
        // The correct rows of the benchmark do not hash to the result on which the machines agreed.
        assert_eq!(found(&agreed, all(&truth)).wrong, [0, 1]);
    }

    #[test]
    fn a_unit_computed_whole_names_everyone_with_another_result() {
        let truth = Reference.run(&workload(), &SEED, &mut Unthrottled).unwrap();
        let parties = vec![(truth, None), ([9; 32], None)];
        let case = case(Method::Whole, parties);
        assert_eq!(
            recompute_whole(&case, &KernelDispatcher::new(1)),
            Some(InquiryOutcome { wrong: vec![1], row: None })
        );
    }
}
