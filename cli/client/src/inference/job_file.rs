//! The job file of an inference batch, which has the sections `[inference]` and `[order]`.

use crate::{Error, Result, money::parse_mai, training::InputReader};
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// The maximum numbers of a batch's machines and of a model's stages.
const MACHINES_MAX: u32 = 64;
const STAGES_MAX: u32 = 16;

/// A parsed job file of an inference batch.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InferenceFile {
    /// The `[inference]` section: the model, the requests and the output directory.
    pub inference: InferenceOptions,
    /// The optional `[order]` section: the machines and the spending limit.
    #[serde(default)]
    pub order: InferenceOrder,
}

/// The work of an inference batch. Absent values take the defaults of `matrixai infer`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InferenceOptions {
    /// The directory of a model or a LoRA adapter, a GGUF file, or a Hugging Face model name.
    pub model: String,
    /// The branch, tag or commit of the Hugging Face model.
    pub revision: Option<String>,
    /// The requests in OpenAI's batch format, or a table or a text file of prompts.
    pub input: PathBuf,
    /// The directory for the answers and their proof.
    pub out: PathBuf,
    /// The seed from which the requests without a seed get theirs.
    #[serde(default)]
    pub seed: u64,
    /// The maximum number of tokens in a prompt and its answer together.
    pub context: Option<u32>,
    /// The column of a table that holds the prompts.
    pub column: Option<String>,
    /// The system message for every plain prompt.
    pub system: Option<String>,
    /// The maximum number of tokens in each answer to a plain prompt.
    #[serde(rename = "max_tokens", alias = "max-tokens")]
    pub tokens_max: Option<u32>,
    /// The sampling temperature for plain prompts, from 0 to 2.
    pub temperature: Option<f64>,
}

/// The machines of an inference batch. Every field is optional.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct InferenceOrder {
    /// The maximum total cost including fees, as a decimal amount of MAI such as `"1.5"`.
    #[serde(alias = "total_limit")]
    pub budget: Option<String>,
    /// The number of machines to rent.
    pub machines: Option<u32>,
    /// The number of machines over which the model's layers are split.
    pub stages: Option<u32>,
    /// A query that each machine must match, such as `cores >= 8`.
    #[serde(rename = "where")]
    pub query: Option<String>,
    /// A query that each verifier must match. The default is `query`, and `true` admits any machine.
    pub verifiers: Option<String>,
    /// Whether to use the machines that the account owns, borrows or rents already, and rent none.
    pub own_machines: bool,
    /// The owners for whose machines the batch is encrypted: `self`, full account ids or public keys.
    #[serde(default)]
    pub trust: Vec<String>,
    /// Whether a dispute may show the inputs of the disputed step to the coordinators.
    #[serde(default)]
    pub disclose: bool,
}

impl InferenceFile {
    /// Parses the text of the job file at `path`, and resolves its paths against the file's
    /// directory. Returns `None` if the text is another kind of job file or is not TOML.
    ///
    /// # Errors
    /// Fails on missing and unknown keys, and on values of the wrong type or out of range.
    pub fn parse(path: &Path, text: &str, reader: &InputReader) -> Result<Option<Self>> {
        if !text.parse::<toml::Table>().is_ok_and(|table| table.contains_key("inference")) {
            return Ok(None);
        }
        let file = toml::from_str::<Self>(text).map_err(|error| Error::usage(error.to_string()));
        let mut file = file.and_then(Self::validated).map_err(|of| of.context(path.display()))?;
        let directory = path.parent().unwrap_or(Path::new(""));
        let InferenceOptions { model, input, out, .. } = &mut file.inference;
        *out = directory.join(&out);
        if !crate::training::is_remote_url(input) {
            *input = directory.join(&input);
        }
        let local = directory.join(&model);
        if reader.resolve(&local).exists() || model.starts_with('.') {
            *model = local.display().to_string();
        }
        Ok(Some(file))
    }

    fn validated(self) -> Result<Self> {
        let Self { inference, order } = &self;
        let require = |holds, text: &str| if holds { Ok(()) } else { Err(Error::usage(text)) };
        let is_within = |count: Option<u32>, max| count.is_none_or(|of| (1..=max).contains(&of));
        require(!inference.model.is_empty(), "`model` must not be empty")?;
        require(!inference.input.as_os_str().is_empty(), "`input` must not be empty")?;
        require(!inference.out.as_os_str().is_empty(), "`out` must not be empty")?;
        require(inference.context.is_none_or(|of| of >= 2), "`context` must be at least 2")?;
        require(
            inference.temperature.is_none_or(|of| (0.0..=2.0).contains(&of)),
            "`temperature` must be from 0 to 2",
        )?;
        require(
            is_within(order.machines, MACHINES_MAX),
            &format!("`machines` must be from 1 to {MACHINES_MAX}"),
        )?;
        require(
            is_within(order.stages, STAGES_MAX),
            &format!("`stages` must be from 1 to {STAGES_MAX}"),
        )?;
        require(
            !order.own_machines || order.budget.is_none(),
            "`own_machines` rents nothing, so it takes no `budget`: remove one of them",
        )?;
        order.budget.as_deref().map(parse_mai).transpose().map_err(|of| of.context("`budget`"))?;
        Ok(self)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const REQUIRED: &str = "[inference]\nmodel = 'a/b'\ninput = 'in.csv'\nout = 'answers'\n";

    fn parse(text: &str) -> Result<Option<InferenceFile>> {
        InferenceFile::parse(Path::new("jobs/job.toml"), text, &InputReader::new(""))
    }

    #[test]
    fn paths_are_relative_to_the_file_and_hub_names_stay() {
        let keys = "max-tokens = 9\ntemperature = 1\n[order]\ntotal_limit = '2'\nwhere = 'a'";
        let InferenceFile { inference, order } =
            parse(&format!("{REQUIRED}{keys}")).unwrap().unwrap();
        assert_eq!(
            [inference.input, inference.out],
            ["jobs/in.csv", "jobs/answers"].map(Path::new)
        );
        assert_eq!(
            (inference.model.as_str(), inference.tokens_max, inference.temperature),
            ("a/b", Some(9), Some(1.0))
        );
        assert_eq!((order.budget.as_deref(), order.query.as_deref()), (Some("2"), Some("a")));

        let directory = tempfile::tempdir().unwrap();
        let (path, model) = (directory.path().join("job.toml"), directory.path().join("a/b"));
        std::fs::create_dir_all(&model).unwrap();
        let file = InferenceFile::parse(&path, REQUIRED, &InputReader::new("")).unwrap().unwrap();
        assert_eq!(Path::new(&file.inference.model), model);
    }

    #[test]
    fn an_error_names_the_file_and_the_key() {
        for (keys, expected) in [
            ("prompt = 'a'", "unknown field `prompt`"),
            ("context = 1", "`context` must be at least 2"),
            ("temperature = nan", "`temperature` must be from 0 to 2"),
            ("[order]\nmachines = 65", "`machines` must be from 1 to 64"),
            ("[order]\nstages = 0", "`stages` must be from 1 to 16"),
            ("[order]\nbudget = 'much'", "`budget`: `much` is not an amount"),
            ("[order]\nbudget = '1'\nown_machines = true", "takes no `budget`"),
            ("[language]", "unknown field `language`"),
        ] {
            let error = parse(&format!("{REQUIRED}{keys}")).unwrap_err();
            let message = error.message();
            assert!(
                message.starts_with("jobs/job.toml: ") && message.contains(expected),
                "{error}"
            );
        }
        let missing = parse("[inference]\nmodel = 'a'\ninput = 'b'").unwrap_err();
        assert!(missing.message().contains("missing field `out`"), "{missing}");
        assert!(parse(&REQUIRED.replace("answers", "")).is_err());
    }

    #[test]
    fn other_job_files_are_not_claimed() {
        for text in ["[language]", "command = ['true']", "[data]\ninference = 1", "[inference"] {
            assert_eq!(parse(text).unwrap(), None, "{text}");
        }
    }
}
