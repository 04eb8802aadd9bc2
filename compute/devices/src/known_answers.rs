//! The known-answer tests of the CPU's arithmetic for paid work, which a worker runs before it
//! accepts any. The drilling kernels have their own (`matrixai_kernels::selftest`).
//!
//! Each test hashes the results of fixed inputs. `known_answers/expected.txt` has one hash for each
//! test, which holds for every system and instruction set. Results are part of the protocol, so a
//! hash may change only together with its test's inputs. `matrixai drill selftest --json` prints the
//! hashes that a program computes.

mod floats;
mod models;
mod operators;
mod scalars;
mod wasi;

use matrixai_kernels::exact::InstructionSet;
use matrixai_protocol::Hash;

/// Each line has the first 64 bits of a hash in hex, a space and the name of its test.
const EXPECTED: &str = include_str!("known_answers/expected.txt");
/// The path of the tests whose code is the same for every instruction set.
const SCALAR: &str = "scalar";

/// The outcome of one test on one code path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownAnswer {
    /// The name of an instruction set, or "scalar".
    pub path: &'static str,
    pub test: String,
    /// The first 64 bits of the hash that this machine has computed, in hex.
    pub hash: String,
    pub is_right: bool,
}

/// The tests that this machine has failed, of which there is at least one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "this machine computes wrong results in {count} known-answer tests, the first of which is `{}` \
     on the path `{}`, so it cannot do verified work; check for overclocking, faulty memory and \
     preloaded libraries, and report the output of `matrixai drill selftest` if it still fails",
    first.test,
    first.path
)]
pub struct WrongAnswers {
    pub first: KnownAnswer,
    pub count: usize,
}

impl WrongAnswers {
    /// Checks the outcomes of [`check_known_answers`].
    ///
    /// # Errors
    /// Fails if any is wrong. A slower path is no remedy, because the paths share much of their code.
    pub fn check(answers: &[KnownAnswer]) -> Result<(), Self> {
        let mut wrong = answers.iter().filter(|answer| !answer.is_right);
        let Some(first) = wrong.next() else { return Ok(()) };
        Err(Self { first: first.clone(), count: 1 + wrong.count() })
    }
}

/// Runs every test on every code path of this CPU, on the calling thread.
#[must_use]
pub fn check_known_answers() -> Vec<KnownAnswer> {
    let mut answers = Vec::new();
    let mut add = |path, hashes: Vec<(String, Hash)>| {
        answers.extend(hashes.into_iter().map(|(test, hash)| compare(path, test, &hash)));
    };
    add(SCALAR, scalars::hashes());
    add(SCALAR, wasi::hashes());
    for instructions in InstructionSet::available() {
        add(instructions.name(), operators::hashes(instructions));
        add(instructions.name(), models::hashes(instructions));
    }
    answers
}

fn compare(path: &'static str, test: String, hash: &Hash) -> KnownAnswer {
    let hash: String = hash[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    let is_right = EXPECTED.lines().any(|line| line.split_once(' ') == Some((&hash, &test)));
    KnownAnswer { path, test, hash, is_right }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_gives_every_known_answer() {
        let answers = check_known_answers();
        let wrong: Vec<_> = answers.iter().filter(|answer| !answer.is_right).collect();
        assert!(wrong.is_empty(), "{wrong:#?}");
        for instructions in InstructionSet::available() {
            let paths = [SCALAR, instructions.name()];
            let run = answers.iter().filter(|answer| paths.contains(&answer.path));
            assert_eq!(run.count(), EXPECTED.lines().count(), "{instructions:?}");
        }
    }

    #[test]
    fn one_wrong_bit_or_the_hash_of_another_test_is_refused() {
        let hashes = scalars::hashes();
        let check =
            |hash: &Hash| WrongAnswers::check(&[compare(SCALAR, hashes[0].0.clone(), hash)]);
        let mut planted = hashes[0].1;
        assert_eq!(check(&planted), Ok(()));
        planted[7] ^= 1;
        for hash in [planted, hashes[1].1] {
            assert!(check(&hash).is_err_and(|error| error.to_string().contains(&hashes[0].0)));
        }
    }
}
