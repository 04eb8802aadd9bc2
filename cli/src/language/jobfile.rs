//! The job file for training a language model, which holds the options of `train` under
//! `[language]` and `[order]`.

use super::{PreparedTraining, TrainOptions, cluster, prepare};
use crate::{args::MarketOptions, commands::CliContext};
use matrixai_client::{Error, Result};
use serde::Deserialize;
use std::path::Path;

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LanguageFile {
    name: Option<String>,
    /// Whether everybody may read the job's data and models.
    #[serde(default)]
    public: bool,
    /// The prompt that `matrixai up` passes to the trained model.
    #[serde(default)]
    pub(crate) prompt: String,
    pub(crate) language: TrainOptions,
    #[serde(default)]
    pub(crate) order: MarketOptions,
}

impl LanguageFile {
    /// Parses a language job file. Returns `None` if the text is another kind of job file or is not
    /// TOML, so that the general job file parser reports the error.
    pub(crate) fn read(path: &Path, text: &str) -> Result<Option<Self>> {
        if !text.parse::<toml::Table>().is_ok_and(|table| table.contains_key("language")) {
            return Ok(None);
        }
        let mut file: Self = toml::from_str(text)
            .map_err(|error| Error::usage(format!("{}: {error}", path.display())))?;
        file.order.public = file.public;
        Ok(Some(Self {
            language: file.language.relative_to(path.parent().unwrap_or(Path::new(""))),
            ..file
        }))
    }

    /// Downloads the model and reads the training data.
    pub(crate) fn prepare(&self) -> Result<PreparedTraining> {
        let prepared = tokio::task::block_in_place(|| prepare(&self.language))?;
        Ok(PreparedTraining { name: self.name.clone().unwrap_or(prepared.name), ..prepared })
    }

    /// Runs `job submit` or `job plan` for this file.
    pub(crate) async fn run(&self, context: &CliContext) -> Result<()> {
        let (client, signer) = (context.client().await?, context.signer()?);
        cluster::run(context, (&client, &signer), &self.prepare()?, &self.order, None).await
    }
}
