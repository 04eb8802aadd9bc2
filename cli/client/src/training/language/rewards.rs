//! Reads and compiles the rewards that the options name.

use super::{
    reward_command::{self, HASHES_SEPARATOR},
    reward_function::{FunctionSource, RewardFunction},
    reward_syntax::{self, RewardSource},
};
use crate::{Error, Result, text, training::InputReader};
use matrixai_platform::children;
use matrixai_rewards::{CommandRunner, ONE_E6, RewardError, RewardRule, Rewards, WeightedReward};
use std::{collections::BTreeMap, sync::Arc};

/// The maximum size of a reward's schema or module.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The Python functions among the rewards, by the texts of their rules.
type Functions = BTreeMap<String, RewardFunction>;

/// Compiles the values of `--reward`.
pub(super) fn load(options: &[String], reader: &InputReader) -> Result<Rewards> {
    let mut functions = Functions::new();
    let weighted = |option: &String| {
        let (weight, source) = reward_syntax::parse(option);
        let rule = rule(source, reader, &mut functions)
            .map_err(|error| error.context(format_args!("--reward {option}")))?;
        Ok(WeightedReward { weight_e6: (weight * ONE_E6 as f64).round() as i64, rule })
    };
    let list = options.iter().map(weighted).collect::<Result<_>>()?;
    let shell = reward_command::runner(reader.resolve("."));
    let runner: CommandRunner = Arc::new(move |name, input| match functions.get(name) {
        Some(function) => function.call(input),
        None => shell(name, input),
    });
    Rewards::new(list, Some(&runner)).map_err(|error| {
        Error::usage(match error {
            RewardError::Invalid { index, reason } => {
                format!("--reward {}: {reason}", options[index])
            }
            other => other.to_string(),
        })
    })
}

fn rule(
    source: Option<RewardSource<'_>>,
    reader: &InputReader,
    functions: &mut Functions,
) -> Result<RewardRule> {
    let Some(source) = source else {
        return Err(Error::usage(
            "a reward is exact, number, last-number, json, length, length:TOKENS, regex:PATTERN, \
             schema:FILE, FILE.wasm, FILE.py, FILE.py:FUNCTION or command:COMMAND",
        ));
    };
    let mut function = |source: FunctionSource| {
        let Some((function, identity)) = RewardFunction::open(source).map_err(Error::usage)? else {
            return Ok::<_, Error>(None);
        };
        // The number distinguishes closures that have the same code.
        let name = format!("function {}: {identity}", functions.len());
        functions.insert(name.clone(), function);
        Ok(Some(RewardRule::Function(name)))
    };
    let in_file = |path: &str, name: &str| {
        text::bytes_of(&reader.resolve(path), FILE_BYTES_MAX)?;
        let (directory, path, name) = (reader.resolve("."), path.to_owned(), name.to_owned());
        Ok::<_, Error>(FunctionSource::File { directory, path, name })
    };
    let missing = || Error::usage("it is not a Python function");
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
        RewardSource::Script(_)
        | RewardSource::Function(_)
        | RewardSource::Socket(_)
        | RewardSource::Command(_)
            if !reader.allows_native_rewards =>
        {
            return Err(Error::usage(
                "this reward would run on your computer, which a job file or a training in stages \
                 cannot do: use `matrixai train` without --stages, or compile the reward to WebAssembly",
            ));
        }
        RewardSource::Script(path) => match function(in_file(path, "")?)? {
            Some(rule) => rule,
            None => {
                let (python, options) = children::python();
                let command = children::join_words(&[&[python], options, &[path]].concat());
                let unusable =
                    || Error::usage("the shell cannot express this path: rename the file");
                native(&command.ok_or_else(unusable)?, reader)
            }
        },
        RewardSource::Function(text) => {
            let (path, name) = text.rsplit_once(':').ok_or_else(missing)?;
            function(in_file(path, name)?)?.ok_or_else(missing)?
        }
        RewardSource::Socket(path) => {
            function(FunctionSource::Socket(reader.resolve(path)))?.ok_or_else(missing)?
        }
        RewardSource::Command(command) => native(command, reader),
    })
}

/// Returns a command with the hashes of the files that it names as a comment. They become part of the
/// training's identity, so a training does not resume with an edited reward.
fn native(command: &str, reader: &InputReader) -> RewardRule {
    let paths = children::split_words(command).into_iter().map(|word| reader.resolve(&word));
    let files =
        paths.filter(|path| path.is_file() && path.extension().is_none_or(|of| of != "log"));
    let contents = files.filter_map(|path| text::bytes_of(&path, FILE_BYTES_MAX).ok());
    let hashes: String =
        contents.map(|bytes| hex::encode(matrixai_protocol::sha256(&[&bytes]))).collect();
    RewardRule::Command(format!("{command}{HASHES_SEPARATOR}{hashes}"))
}
