//! Reads and compiles the rewards that the options name.

use super::{
    reward_command,
    reward_syntax::{self, RewardSource},
};
use crate::{Error, Result, text, training::InputReader};
use matrixai_rewards::{ONE_E6, RewardError, RewardRule, Rewards, WeightedReward};

/// The maximum size of a reward's schema or module.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Compiles the values of `--reward`.
pub(super) fn load(options: &[String], reader: &InputReader) -> Result<Rewards> {
    let weighted = |option: &String| {
        let (weight, source) = reward_syntax::parse(option);
        let rule = rule(source, reader)
            .map_err(|error| error.context(format_args!("--reward {option}")))?;
        Ok(WeightedReward { weight_e6: (weight * ONE_E6 as f64).round() as i64, rule })
    };
    let runner = reward_command::runner(reader.resolve("."));
    Rewards::new(options.iter().map(weighted).collect::<Result<_>>()?, Some(&runner)).map_err(
        |error| {
            Error::usage(match error {
                RewardError::Invalid { index, reason } => {
                    format!("--reward {}: {reason}", options[index])
                }
                other => other.to_string(),
            })
        },
    )
}

fn rule(source: Option<RewardSource<'_>>, reader: &InputReader) -> Result<RewardRule> {
    let Some(source) = source else {
        return Err(Error::usage(
            "a reward is exact, number, last-number, json, length, length:TOKENS, regex:PATTERN, \
             schema:FILE or FILE.wasm, or with --here also FILE.py or command:COMMAND",
        ));
    };
    Ok(match source {
        RewardSource::Exact => RewardRule::Exact,
        RewardSource::Number => RewardRule::Number,
        RewardSource::LastNumber => RewardRule::LastNumber,
        RewardSource::Json => RewardRule::Json,
        RewardSource::Regex(pattern) => RewardRule::Regex(pattern.to_owned()),
        RewardSource::Schema(path) => {
            RewardRule::Schema(text::read(&reader.resolve(path), FILE_BYTES_MAX)?)
        }
        RewardSource::Length(tokens) => RewardRule::Length(
            tokens
                .parse()
                .map_err(|_| Error::usage("the length must be a whole number of tokens"))?,
        ),
        RewardSource::Module(path) => {
            RewardRule::Module(text::bytes_of(&reader.resolve(path), FILE_BYTES_MAX)?)
        }
        RewardSource::Script(_) | RewardSource::Command(_) if !reader.allows_native_rewards => {
            return Err(Error::usage(
                "other machines cannot verify a native command: train with --here, or compile the \
                 reward to WebAssembly",
            ));
        }
        RewardSource::Script(path) => {
            text::bytes_of(&reader.resolve(path), FILE_BYTES_MAX)?;
            let path = shlex::try_quote(path).map_err(|error| Error::usage(error.to_string()))?;
            native(&format!("python3 {path}"), reader)
        }
        RewardSource::Command(command) => native(command, reader),
    })
}

/// Returns a command with the hashes of the files that it names as a comment. They become part of the
/// training's identity, so a training does not resume with an edited reward.
fn native(command: &str, reader: &InputReader) -> RewardRule {
    let paths = shlex::split(command).into_iter().flatten().map(|word| reader.resolve(&word));
    let files =
        paths.filter(|path| path.is_file() && path.extension().is_none_or(|of| of != "log"));
    let contents = files.filter_map(|path| text::bytes_of(&path, FILE_BYTES_MAX).ok());
    let hashes: String =
        contents.map(|bytes| hex::encode(matrixai_protocol::sha256(&[&bytes]))).collect();
    RewardRule::Command(format!("{command}\n# {hashes}"))
}
