//! The rewards of reinforcement learning (protocol.md §2.13). Apart from native commands and Python
//! functions, which run only on the buyer's computer, each is a pure function of an example and its
//! completions, so every machine gives the same rewards and fails in the same way.
#![forbid(unsafe_code)]

mod group;
mod last_number;
mod number;
mod pattern;
mod program;
mod schema;
#[cfg(test)]
mod tests;

pub use group::{CompletionText, MAGNITUDE_E6_MAX, ONE_E6, ScoredGroup};
pub use matrixai_vm::Interrupted;

use matrixai_protocol::language::REWARD_MAX;
use matrixai_vm::Module;
use regex::Regex;
use schema::Schema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{fmt, sync::Arc};

/// The maximum number of rewards in a training.
pub const REWARDS_MAX: usize = 16;
/// The texts with which a reasoning model begins and ends its reasoning.
const REASONING_START: &str = "<think>";
const REASONING_END: &str = "</think>";

/// A function that runs a native command with a standard input, or calls the Python function of that
/// name. It returns the output, or the reason for a failure.
pub type CommandRunner = Arc<dyn Fn(&str, &[u8]) -> Result<Vec<u8>, String> + Send + Sync>;

/// A way to score completions. The order of the variants is part of the format of data sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewardRule {
    /// 1 if the reply equals one of the example's answers, apart from surrounding white space.
    Exact,
    /// 1 if the last digits in the reply equal the last digits in one of the answers. Data format 6
    /// called this rule `number`, and its jobs and proofs still depend on it.
    LastNumber,
    /// 1 if the pattern matches somewhere in the completion.
    Regex(String),
    /// 1 if the reply is a JSON object or array.
    Json,
    /// 1 if the reply is JSON that satisfies this schema.
    Schema(String),
    /// From 1 for a finished completion with this many tokens down to 0 for an unfinished one.
    Length(u32),
    /// A WASI program.
    Module(Vec<u8>),
    /// A native command.
    Command(String),
    /// 1 if the number that the reply gives as its answer equals that of one of the answers. Only
    /// workers with the feature `marked_answers` can decode this variant.
    Number,
    /// A Python function, named by a text that changes with its code.
    Function(String),
    /// The placeholder in the dataset of a job whose buyer applies the rewards. It always fails.
    Buyer,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WeightedReward {
    pub weight_e6: i64,
    pub rule: RewardRule,
}

/// The reason why rewards cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RewardError {
    #[error("a training needs 1 to {REWARDS_MAX} rewards")]
    Count,
    #[error("the list of rewards is malformed")]
    Malformed,
    /// `index` counts from 0.
    #[error("reward {} cannot be used: {reason}", index + 1)]
    Invalid { index: usize, reason: String },
}

/// The rewards of a training, ready to be applied.
#[derive(Clone)]
pub struct Rewards {
    list: Vec<WeightedReward>,
    compiled: Vec<Compiled>,
}

#[derive(Clone)]
enum Compiled {
    Exact,
    LastNumber,
    Number,
    Regex(Regex),
    Json,
    Schema(Schema),
    Length(u32),
    Module(Module),
    Command(String, CommandRunner),
    Function(String, CommandRunner),
    Buyer,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scores {
    /// The weighted mean of the rewards for each completion in millionths, or why a reward has failed.
    pub rewards_e6: Result<Vec<i64>, String>,
    /// The fuel that programs have used.
    pub fuel: u64,
}

impl Rewards {
    /// Compiles rewards. Native commands are accepted only with a runner.
    ///
    /// # Errors
    /// Names the first reward whose weight, pattern, schema or module is invalid.
    pub fn new(
        list: Vec<WeightedReward>,
        runner: Option<&CommandRunner>,
    ) -> Result<Self, RewardError> {
        if !(1..=REWARDS_MAX).contains(&list.len()) {
            return Err(RewardError::Count);
        }
        let compile = |(index, reward): (usize, &WeightedReward)| {
            reward.compile(runner).map_err(|reason| RewardError::Invalid { index, reason })
        };
        Ok(Self { compiled: list.iter().enumerate().map(compile).collect::<Result<_, _>>()?, list })
    }

    /// Returns the placeholder for rewards that the buyer applies, which reveals nothing about them.
    #[must_use]
    pub fn of_buyer() -> Self {
        let list = vec![WeightedReward { weight_e6: ONE_E6, rule: RewardRule::Buyer }];
        Self { list, compiled: vec![Compiled::Buyer] }
    }

    /// Reads the result of [`Rewards::to_bytes`], which may be untrusted.
    ///
    /// # Errors
    /// Fails if the bytes are malformed, and like [`Rewards::new`] without a runner.
    pub fn parse(bytes: &[u8]) -> Result<Self, RewardError> {
        // The count is checked first, because a reward takes far more memory than its encoding.
        if bytes.first().is_some_and(|count| usize::from(*count) > REWARDS_MAX) {
            return Err(RewardError::Count);
        }
        Self::new(postcard::from_bytes(bytes).map_err(|_| RewardError::Malformed)?, None)
    }

    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        postcard::to_vec(&self.list).expect("a list of plain values has an encoding")
    }

    #[must_use]
    pub fn list(&self) -> &[WeightedReward] {
        &self.list
    }

    /// Returns whether only workers with the feature `marked_answers` can apply these rewards.
    #[must_use]
    pub fn needs_marked_answers(&self) -> bool {
        self.list.iter().any(|reward| reward.rule == RewardRule::Number)
    }

    /// Returns whether a reward is a native command or a Python function.
    #[must_use]
    pub fn is_native(&self) -> bool {
        self.compiled.iter().any(|of| matches!(of, Compiled::Command(..) | Compiled::Function(..)))
    }

    /// Applies the rewards in order, until one fails. `proceed` is called every few milliseconds of a
    /// program, and returns false to cancel it.
    ///
    /// # Errors
    /// Fails if a program is cancelled or the host runs out of memory, which says nothing about it.
    pub fn score(
        &self,
        group: &ScoredGroup<'_>,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<Scores, Interrupted> {
        let (mut sums, mut fuel) = (vec![0i128; group.completions.len()], 0);
        for (index, (reward, compiled)) in self.list.iter().zip(&self.compiled).enumerate() {
            match compiled.score(group, &mut fuel, proceed)? {
                Ok(rewards_e6) => {
                    let terms = rewards_e6.into_iter().map(i128::from).zip(&mut sums);
                    terms.for_each(|(term, sum)| *sum += term * i128::from(reward.weight_e6));
                }
                Err(reason) => {
                    let reason = format!("reward {} failed: {reason}", index + 1);
                    return Ok(Scores { rewards_e6: Err(reason), fuel });
                }
            }
        }
        let weight: i128 = self.list.iter().map(|reward| i128::from(reward.weight_e6).abs()).sum();
        Ok(Scores { rewards_e6: Ok(sums.iter().map(|sum| (sum / weight) as i64).collect()), fuel })
    }
}

impl PartialEq for Rewards {
    fn eq(&self, other: &Self) -> bool {
        self.list == other.list
    }
}

impl Eq for Rewards {}

impl fmt::Debug for Rewards {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} rewards", self.list.len())
    }
}

impl RewardRule {
    /// Returns whether an example with these answers can ever get this reward.
    #[must_use]
    pub fn suits(&self, answers: &[&str]) -> bool {
        match self {
            Self::Exact => !answers.is_empty(),
            Self::LastNumber => answers.iter().any(|answer| last_number::last(answer).is_some()),
            Self::Number => answers.iter().any(|answer| number::of_answer(answer).is_some()),
            _ => true,
        }
    }
}

impl WeightedReward {
    fn compile(&self, runner: Option<&CommandRunner>) -> Result<Compiled, String> {
        if !(1..=MAGNITUDE_E6_MAX.cast_unsigned()).contains(&self.weight_e6.unsigned_abs()) {
            return Err(format!("the magnitude of its weight must be 0.000001 to {REWARD_MAX}"));
        }
        Ok(match &self.rule {
            RewardRule::Exact => Compiled::Exact,
            RewardRule::LastNumber => Compiled::LastNumber,
            RewardRule::Number => Compiled::Number,
            RewardRule::Regex(text) => Compiled::Regex(pattern::compile(text)?),
            RewardRule::Json => Compiled::Json,
            RewardRule::Schema(text) => Compiled::Schema(Schema::new(text)?),
            RewardRule::Length(tokens) => Compiled::Length(*tokens),
            RewardRule::Module(wasm) => {
                Compiled::Module(Module::new(wasm).map_err(|error| error.to_string())?)
            }
            RewardRule::Command(command) => {
                let runner = runner.ok_or("other machines cannot verify a native command")?;
                Compiled::Command(command.clone(), Arc::clone(runner))
            }
            RewardRule::Function(name) => {
                let runner = runner.ok_or("other machines cannot call a Python function")?;
                Compiled::Function(name.clone(), Arc::clone(runner))
            }
            RewardRule::Buyer => Compiled::Buyer,
        })
    }
}

impl Compiled {
    /// Returns each completion's reward in millionths, and adds a program's fuel to `fuel`.
    fn score(
        &self,
        group: &ScoredGroup<'_>,
        fuel: &mut u64,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<Result<Vec<i64>, String>, Interrupted> {
        let each = |passes: &dyn Fn(&str) -> Result<bool, String>| {
            let reward = |of: &CompletionText| passes(&of.text).map(|is| ONE_E6 * i64::from(is));
            group.completions.iter().map(reward).collect()
        };
        let answers = || group.answers.iter();
        let json = |text: &str| serde_json::from_str::<Value>(reply(text)).ok();
        Ok(match self {
            Self::Exact => each(&|text| Ok(answers().any(|answer| answer.trim() == reply(text)))),
            Self::LastNumber => each(&|text| {
                let given = last_number::last(reply(text));
                Ok(given.is_some() && answers().any(|answer| last_number::last(answer) == given))
            }),
            Self::Number => {
                let right: Vec<_> = answers().copied().filter_map(number::of_answer).collect();
                each(&|text| {
                    let given = number::of_reply(reply(text));
                    Ok(given.is_some_and(|given| right.iter().any(|of| of.matches(given))))
                })
            }
            Self::Regex(pattern) => each(&|text| Ok(pattern.is_match(text))),
            Self::Json => {
                each(&|text| Ok(json(text).is_some_and(|of| of.is_object() || of.is_array())))
            }
            Self::Schema(schema) => {
                each(&|text| json(text).map_or(Ok(false), |of| schema.accepts(of)))
            }
            Self::Length(wanted) => Ok(group
                .completions
                .iter()
                .map(|of| length_e6(of, *wanted, group.max_tokens))
                .collect()),
            Self::Module(module) => program::run(module, group, fuel, proceed)?
                .and_then(|output| program::rewards_e6(&output, group.completions.len())),
            Self::Command(command, runner) => runner(command, &program::input(group))
                .and_then(|output| program::rewards_e6(&output, group.completions.len())),
            Self::Function(name, runner) => runner(name, &program::function_input(group))
                .and_then(|output| program::rewards_e6(&output, group.completions.len())),
            Self::Buyer => Err("only the job's buyer can apply it".to_owned()),
        })
    }
}

/// Returns a completion without any reasoning and without surrounding white space.
fn reply(text: &str) -> &str {
    let reply = text.rsplit_once(REASONING_END).map_or(text, |(_, reply)| reply).trim();
    if reply.starts_with(REASONING_START) { "" } else { reply }
}

fn length_e6(completion: &CompletionText, wanted: u32, max_tokens: u32) -> i64 {
    let span = i64::from(wanted.max(max_tokens.saturating_sub(wanted)).max(1));
    let distance = i64::from(completion.tokens.abs_diff(wanted)).min(span);
    i64::from(completion.finished) * (span - distance) * ONE_E6 / span
}
