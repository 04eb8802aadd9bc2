//! Reads the local inputs of training jobs and predictions, with the caller's hooks.

use crate::{Error, Observer, Result, Silent, catalog::model::ListedModel, text};
use chrono::NaiveDateTime;
use matrixai_tables::{JsonRows, Setting, SettingStyle, TEXT_BYTES_MAX, TableError, TableText};
use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

/// A callback for a table that can be read in several ways. It returns one of the error's
/// `remedies`, or `None` to let the error stand.
pub type AmbiguityResolver = fn(&TableError, SettingStyle) -> Result<Option<Setting>>;

/// A decoder of Parquet files and workbooks.
///
/// The libraries for these formats can panic or exhaust memory on a damaged file. By default they
/// run in the calling process, so a program that reads untrusted files should supply a decoder that
/// isolates them, as `matrixai` does with a child process.
pub trait TableDecoder: fmt::Debug + Send + Sync {
    /// Decodes a file into the text of its cells.
    ///
    /// # Errors
    /// The outer error means that the decoder could not run. The inner error describes a problem
    /// with the file's contents.
    fn table(&self, bytes: &[u8]) -> Result<Result<TableText, String>>;

    /// Decodes a file into one JSON object per row, for a language model's examples.
    ///
    /// # Errors
    /// Fails like [`table`](Self::table).
    fn json_rows(&self, bytes: &[u8]) -> Result<Result<JsonRows, String>>;
}

/// The default decoder, which runs in the calling process.
#[derive(Debug)]
struct InProcess;

impl TableDecoder for InProcess {
    fn table(&self, bytes: &[u8]) -> Result<Result<TableText, String>> {
        Ok(TableText::of(bytes).map_err(|fault| fault.to_string()))
    }

    fn json_rows(&self, bytes: &[u8]) -> Result<Result<JsonRows, String>> {
        Ok(JsonRows::of(bytes).map_err(|fault| fault.to_string()))
    }
}

/// The settings with which data files and models are read: the directory of relative paths, and
/// optional hooks.
#[derive(Debug, Clone)]
pub struct InputReader {
    base_dir: PathBuf,
    pub(super) observer: Arc<dyn Observer>,
    pub(super) decoder: Arc<dyn TableDecoder>,
    pub(super) resolver: AmbiguityResolver,
    pub(crate) listed: Option<Arc<ListedModel>>,
    pub(super) leaves_public_weights: bool,
    pub(super) downloads_for_trial: bool,
    pub(super) allows_native_rewards: bool,
    pub(super) template_time: Option<NaiveDateTime>,
}

impl InputReader {
    /// Creates a reader that resolves relative paths against `base_dir`. An empty path leaves them
    /// as they are.
    pub fn new(base_dir: impl Into<PathBuf>) -> Self {
        Self {
            base_dir: base_dir.into(),
            observer: Arc::new(Silent),
            decoder: Arc::new(InProcess),
            resolver: |_, _| Ok(None),
            listed: None,
            leaves_public_weights: false,
            downloads_for_trial: false,
            allows_native_rewards: false,
            template_time: None,
        }
    }

    /// Sets the model for which a `catalog:` reference stands, as a model's name or an adapter's base.
    #[must_use]
    pub fn with_listed_model(self, model: ListedModel) -> Self {
        Self { listed: Some(Arc::new(model)), ..self }
    }

    /// Makes a training take the sizes and hashes of a public model's weights from the Hub, instead of
    /// downloading them. Such a job can be planned and submitted, but not trained on this machine.
    #[must_use]
    pub fn without_public_weights(self) -> Self {
        Self { leaves_public_weights: true, ..self }
    }

    /// Makes GRPO download a small public model after all, so that its rewards can be tried on samples.
    #[must_use]
    pub fn with_weights_for_trial(self) -> Self {
        Self { downloads_for_trial: true, ..self }
    }

    /// Lets a reward be a command or a Python function, which then runs on this machine with the caller's
    /// rights. Such a job can be submitted only after
    /// [`keep_rewards_here`](super::language::LanguageJob::keep_rewards_here).
    #[must_use]
    pub fn with_native_rewards(self) -> Self {
        Self { allows_native_rewards: true, ..self }
    }

    /// Sets the local time that chat templates see in a training's examples, instead of the present.
    #[must_use]
    pub fn with_template_time(self, time: NaiveDateTime) -> Self {
        Self { template_time: Some(time), ..self }
    }

    /// Sets the observer of downloads from the Hugging Face Hub.
    #[must_use]
    pub fn with_observer(self, observer: impl Observer + 'static) -> Self {
        Self { observer: Arc::new(observer), ..self }
    }

    /// Sets the decoder of Parquet files and workbooks.
    #[must_use]
    pub fn with_decoder(self, decoder: impl TableDecoder + 'static) -> Self {
        Self { decoder: Arc::new(decoder), ..self }
    }

    /// Sets the callback for ambiguous tables. Without it, an ambiguity is an error that lists the
    /// settings that would resolve it.
    #[must_use]
    pub fn with_resolver(self, resolver: AmbiguityResolver) -> Self {
        Self { resolver, ..self }
    }

    /// Returns the path at which a file is opened. Messages use the path as the caller gave it.
    pub(crate) fn resolve(&self, path: impl AsRef<Path>) -> PathBuf {
        self.base_dir.join(path)
    }

    /// Decodes a Parquet file or a workbook into one JSON object per row.
    ///
    /// # Errors
    /// Fails like [`TableDecoder::json_rows`].
    pub fn json_rows(&self, bytes: &[u8]) -> Result<Result<JsonRows, String>> {
        self.decoder.json_rows(bytes)
    }

    /// Reads a table of any format.
    pub(super) fn table(&self, path: &Path) -> Result<TableText> {
        let bytes = text::bytes(&self.single_file(path, TEXT_BYTES_MAX)?.path)?;
        let decoder = if TableText::is_binary(&bytes) { self.decoder.as_ref() } else { &InProcess };
        decoder.table(&bytes)?.map_err(|reason| Error::usage(reason).context(path.display()))
    }
}
