//! The job file for training a language model, which has the sections `[language]` and `[order]`.

use super::{
    options::{LanguageOptions, SyncMode},
    planning,
    preparation::LanguageJob,
};
use crate::{
    Error, Result,
    training::{InputReader, RentalOptions},
};
use serde::Deserialize;
use std::path::Path;

/// A parsed job file for training a language model.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LanguageFile {
    /// The job's name, which is visible to everyone. The default is the name of the data file.
    pub name: Option<String>,
    /// Whether everybody may read the job's data and models.
    #[serde(default)]
    pub public: bool,
    /// The prompt that `matrixai up` passes to the trained model.
    #[serde(default)]
    pub prompt: String,
    /// The `[language]` section: the data, the model and the hyperparameters.
    pub language: LanguageOptions,
    /// The optional `[order]` section: the machines to rent and the spending limits.
    #[serde(default)]
    pub order: RentalOptions,
}

impl LanguageFile {
    /// Parses the text of the job file at `path`, and resolves its paths against the file's
    /// directory. Returns `None` if the text is another kind of job file or is not TOML. A file
    /// without the key `sync` trains in rounds, unless its objective is DPO or GRPO.
    ///
    /// # Errors
    /// Fails on unknown keys and on values of the wrong type.
    pub fn parse(path: &Path, text: &str, reader: &InputReader) -> Result<Option<Self>> {
        let Some(section) =
            text.parse::<toml::Table>().ok().and_then(|mut table| table.remove("language"))
        else {
            return Ok(None);
        };
        let mut file: Self = toml::from_str(text)
            .map_err(|error| Error::usage(format!("{}: {error}", path.display())))?;
        let listed = section.get("data").and_then(toml::Value::as_array).into_iter().flatten();
        file.language.more_data =
            listed.skip(1).filter_map(|path| Some(path.as_str()?.into())).collect();
        file.language.is_sync_default = file.language.sync.is_none();
        file.language.sync.get_or_insert(SyncMode::Rounds);
        let directory = path.parent().unwrap_or(Path::new(""));
        Ok(Some(Self { language: file.language.relative_to(directory, reader), ..file }))
    }

    /// Prepares the job that this file describes. This call blocks.
    ///
    /// # Errors
    /// Fails like [`LanguageJob::prepare`], and if an option for rounds is combined with
    /// step-synchronous training.
    pub fn prepare(&self, reader: &InputReader) -> Result<LanguageJob> {
        // A conflict is reported before a download that may take minutes.
        planning::requested_mode(self.language.sync, &self.order)?;
        self.order.trust_options().check_training(self.public)?;
        let job = LanguageJob::prepare(&self.language, reader)?;
        Ok(LanguageJob {
            name: self.name.clone().unwrap_or(self.order.trust_options().default_name(job.name)),
            public: self.public,
            ..job
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Option<LanguageFile>> {
        LanguageFile::parse(Path::new("jobs/job.toml"), text, &InputReader::new(""))
    }

    #[test]
    fn every_spelling_of_a_key_is_accepted() {
        for (fraction, width) in [
            ("held_back", "inner"),
            ("held-back", "ffn-width"),
            ("validation_fraction", "ffn_width"),
            ("validation-fraction", "inner"),
        ] {
            let text = format!(
                "[language]\ndata = 'a.txt'\n{fraction} = 0.25\n{width} = 96\n[order]\nlink = \
                 10\nwhere = 'cores > 1'\nduration_s = '2h'"
            );
            let LanguageFile { language, order, .. } = parse(&text).unwrap().unwrap();
            assert_eq!((language.validation_fraction, language.ffn_width), (Some(0.25), Some(96)));
            assert_eq!(language.data.unwrap(), Path::new("jobs/a.txt"));
            assert_eq!(
                (order.link_mbit, order.query.as_deref(), order.duration_s),
                (Some(10), Some("cores > 1"), Some(7_200))
            );
        }
    }

    #[test]
    fn a_job_file_trains_in_rounds_unless_it_says_otherwise() {
        let file = |keys: &str| parse(&format!("[language]\n{keys}")).map(Option::unwrap);
        assert_eq!(file("").unwrap().language.sync, Some(SyncMode::Rounds));
        assert_eq!(file("sync = 'step'").unwrap().language.sync, Some(SyncMode::Step));
        assert!(file("sync = 'often'").unwrap_err().message().contains("`step` or `rounds`"));
        let conflicting = file("sync = 'step'\n[order]\nouter_rate = 0.5").unwrap();
        let error = conflicting.prepare(&InputReader::new("")).unwrap_err();
        assert!(error.message().starts_with("--outer-rate applies only to --sync rounds"));
    }

    #[test]
    fn data_may_be_a_list_of_paths_and_urls() {
        let text = "[language]\ndata = ['a/*.txt', 'hf://datasets/o/n', 'b']";
        let LanguageOptions { data, more_data, .. } = parse(text).unwrap().unwrap().language;
        assert_eq!(data.unwrap(), Path::new("jobs/a/*.txt"));
        assert_eq!(more_data, ["hf://datasets/o/n", "jobs/b"].map(Path::new));
    }

    #[test]
    fn columns_are_a_table() {
        let text = "[language]\nraw = true\ncolumns = { prompt = 'task' }";
        let LanguageOptions { columns, raw, .. } = parse(text).unwrap().unwrap().language;
        assert_eq!((columns, raw), (vec![("prompt".to_owned(), "task".to_owned())], true));
    }

    #[test]
    fn other_job_files_are_not_claimed_and_unknown_keys_are_named() {
        assert!(parse("[data]\nfile = 'a.csv'").unwrap().is_none());
        assert!(parse("[language]\n[order]\nyes = true").unwrap_err().message().contains("`yes`"));
    }
}
