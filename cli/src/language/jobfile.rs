//! A language model's training as a job file: the options of `train` under `[language]` and `[order]`.

use super::{Prepared, TrainWishes, cluster, prepare};
use crate::{
    args::MarketWishes,
    error::{CliError, Result},
    verbs::Desk,
};
use serde::Deserialize;
use std::path::Path;

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LanguageFile {
    name: Option<String>,
    /// Everybody reads its data and its models.
    #[serde(default)]
    public: bool,
    /// What `up` has the trained model go on from.
    #[serde(default)]
    pub(crate) prompt: String,
    pub(crate) language: TrainWishes,
    #[serde(default)]
    pub(crate) order: MarketWishes,
}

impl LanguageFile {
    /// None where the text is another kind of job file, or no TOML: whoever reads those says what is wrong.
    pub(crate) fn read(path: &Path, text: &str) -> Result<Option<Self>> {
        if !text.parse::<toml::Table>().is_ok_and(|table| table.contains_key("language")) {
            return Ok(None);
        }
        let mut file: Self =
            toml::from_str(text).map_err(|error| CliError::usage(format!("{}: {error}", path.display())))?;
        file.order.public = file.public;
        Ok(Some(Self { language: file.language.relative_to(path.parent().unwrap_or(Path::new(""))), ..file }))
    }

    /// Fetches the model and reads the data.
    pub(crate) fn prepare(&self) -> Result<Prepared> {
        let prepared = tokio::task::block_in_place(|| prepare(&self.language))?;
        Ok(Prepared { name: self.name.clone().unwrap_or(prepared.name), ..prepared })
    }

    /// `job submit` and `job plan`.
    pub(crate) async fn run(&self, desk: &Desk) -> Result<()> {
        let (client, signer) = (desk.client().await?, desk.signer()?);
        cluster::run(desk, (&client, &signer), &self.prepare()?, &self.order, None).await
    }
}
