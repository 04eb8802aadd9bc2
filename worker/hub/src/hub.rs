//! A Hub client with its cache, and downloads of files whose hash is known in advance.

use crate::{
    cache::{self, ModelCache},
    download::Download,
    environment,
    error::HubError,
    remote::Remote,
    revision::{HubRevision, check_names},
};
use matrixai_platform::{attributes::touch, fs::FileExt as _};
use matrixai_protocol::{
    Hash,
    language::{HubModel, ModelFile},
    sha256,
};
use std::{
    fs::{self, File},
    io::{self, Read as _},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The name of the configuration file that every `transformers` model has.
const CONFIG: &str = "config.json";
const MODEL_INFO_BYTES_MAX: u64 = 4 << 20;

#[derive(Debug, Clone)]
pub struct Hub {
    pub(crate) remote: Remote,
    pub(crate) cache: PathBuf,
}

impl Hub {
    /// Creates a client that never sends an access token, because untrusted buyers choose which
    /// files a worker requests.
    #[must_use]
    pub fn new(endpoint: &str, cache: PathBuf) -> Self {
        Self { remote: Remote::new(endpoint.to_owned(), None, false), cache }
    }

    /// Creates a client with the endpoint, cache and token that Hugging Face's own tools would use
    /// in this environment.
    #[must_use]
    pub fn from_environment() -> Self {
        let (token, offline) = (environment::user_token(), environment::is_offline());
        Self {
            remote: Remote::new(environment::user_endpoint(), token, offline),
            cache: environment::user_cache(),
        }
    }

    /// Sets a callback that receives a message for the user before each retry delay.
    #[must_use]
    pub fn with_retry_notifier(mut self, notify: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.remote.on_pause = Arc::new(notify);
        self
    }

    /// Resolves a model's revision. If the Hub is unreachable, the last cached resolution is used.
    ///
    /// # Errors
    /// Fails if neither the Hub nor the cache has the model's `config.json`.
    pub fn revision(&self, model: &HubModel) -> Result<HubRevision, HubError> {
        self.revision_with_file(model, CONFIG)
    }

    /// Resolves the revision of a repository that has this file, and need not have a `config.json`.
    ///
    /// # Errors
    /// Fails if neither the Hub nor the cache has the file.
    pub fn revision_with_file(
        &self,
        model: &HubModel,
        file: &str,
    ) -> Result<HubRevision, HubError> {
        let model_cache = ModelCache::new(&self.cache, &model.name);
        HubRevision::open(self.remote.clone(), model_cache, model, file)
    }

    /// Returns the path of a model's cached `config.json`, without using the network.
    #[must_use]
    pub fn cached_config(&self, model: &HubModel) -> Option<PathBuf> {
        check_names(model, CONFIG).ok()?;
        let model_cache = ModelCache::new(&self.cache, &model.name);
        Some(model_cache.file(&model_cache.snapshot(&model.revision), CONFIG))
            .filter(|path| path.is_file())
    }

    /// Returns the Hub's JSON description of a model, whose `siblings` are its files. The request
    /// is not retried, and many mirrors do not answer it.
    #[must_use]
    pub fn model_info(&self, model: &HubModel) -> Option<String> {
        model.validate().ok()?;
        let endpoint = self.remote.endpoint.trim_end_matches('/');
        let url = format!("{endpoint}/api/models/{}/revision/{}", model.name, model.revision);
        let remote = Remote { retries: 0, ..self.remote.clone() };
        let body = remote.tail(&url, 0, &mut || true).ok()?.body;
        io::read_to_string(body.take(MODEL_INFO_BYTES_MAX)).ok()
    }

    /// Returns the contents of a file from the cache or the Hub, after verifying its SHA-256. At
    /// most `file.bytes` bytes are ever stored. `should_continue` receives the number of bytes
    /// downloaded; if it returns false, the partial download is kept for the next call.
    ///
    /// # Errors
    /// Fails if the file cannot be obtained. [`HubError::is_permanent`] tells whether a retry is
    /// pointless.
    pub fn pinned(
        &self,
        model: &HubModel,
        file: &ModelFile,
        should_continue: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Vec<u8>, HubError> {
        self.pinned_with(model, file, |path| fs::read(path), should_continue)
    }

    /// Works like [`Hub::pinned`], but gets the contents from `open`, which may map the file into
    /// memory: the cache replaces and deletes its files, but never writes to them.
    ///
    /// # Errors
    /// Fails in the same cases as [`Hub::pinned`].
    pub fn pinned_with<T: AsRef<[u8]>>(
        &self,
        model: &HubModel,
        file: &ModelFile,
        open: fn(&Path) -> io::Result<T>,
        should_continue: &mut dyn FnMut(u64) -> bool,
    ) -> Result<T, HubError> {
        check_names(model, &file.name)?;
        if let Some(bytes) = self.cached_with(model, file, open) {
            return Ok(bytes);
        }
        let blob = ModelCache::new(&self.cache, &model.name).blob(&hex::encode(file.sha256));
        let url = self.remote.url(model, &file.name);
        let download =
            Download { remote: &self.remote, url, blob, bytes: file.bytes, hash: &file.sha256 };
        download.run(should_continue)?;
        read(&download.blob, file, open).map_err(|error| HubError::disk(&download.blob, error))
    }

    /// Returns the verified contents of a file if it is in the cache, without using the network.
    #[must_use]
    pub fn cached(&self, model: &HubModel, file: &ModelFile) -> Option<Vec<u8>> {
        self.cached_with(model, file, |path| fs::read(path))
    }

    /// Works like [`Hub::cached`], but gets the contents from `open`.
    #[must_use]
    pub fn cached_with<T: AsRef<[u8]>>(
        &self,
        model: &HubModel,
        file: &ModelFile,
        open: fn(&Path) -> io::Result<T>,
    ) -> Option<T> {
        check_names(model, &file.name).ok()?;
        let model_cache = ModelCache::new(&self.cache, &model.name);
        // A small file that was fetched by name is stored under its Git hash, so also try the
        // snapshot's link.
        let candidates = [
            model_cache.blob(&hex::encode(file.sha256)),
            model_cache.file(&model_cache.snapshot(&model.revision), &file.name),
        ];
        candidates.iter().find_map(|path| read(path, file, open).ok())
    }

    /// Returns a range of a file, from the cache if the whole file is there and otherwise from the
    /// Hub. Nothing is stored, and the range must have the SHA-256 hash `expected`.
    ///
    /// # Errors
    /// Fails in the same cases as [`Hub::pinned`].
    pub fn pinned_range(
        &self,
        (model, file): (&HubModel, &ModelFile),
        range: Range<u64>,
        expected: &Hash,
        should_continue: &mut dyn FnMut() -> bool,
    ) -> Result<Vec<u8>, HubError> {
        check_names(model, &file.name)?;
        let mut bytes = vec![0; range.end.saturating_sub(range.start) as usize];
        let blob = ModelCache::new(&self.cache, &model.name).blob(&hex::encode(file.sha256));
        let cached = File::open(blob).and_then(|blob| blob.read_exact_at(&mut bytes, range.start));
        if cached.is_ok() && sha256(&[&bytes]) == *expected {
            return Ok(bytes);
        }
        let url = self.remote.url(model, &file.name);
        let mut tail = self.remote.at_least(&url, (range.clone(), file.bytes), should_continue)?;
        if tail.end.is_some_and(|end| end != file.bytes) {
            return Err(HubError::HashMismatch);
        }
        // A server that ignores ranges sends the file from its start.
        let mut before = (&mut tail.body).take(range.start - tail.start);
        let read =
            io::copy(&mut before, &mut io::sink()).and_then(|_| tail.body.read_exact(&mut bytes));
        read.map_err(|error| HubError::Unreachable(error.to_string()))?;
        if sha256(&[&bytes]) == *expected { Ok(bytes) } else { Err(HubError::HashMismatch) }
    }

    /// Evicts the least recently used files until the cache has at most `bytes_max` bytes.
    /// Downloads in progress are kept.
    ///
    /// # Errors
    /// Fails if the cache cannot be listed or a file cannot be removed.
    pub fn trim(&self, bytes_max: u64) -> io::Result<()> {
        cache::trim(&self.cache, bytes_max)
    }
}

fn read<T: AsRef<[u8]>>(
    path: &Path,
    wanted: &ModelFile,
    open: fn(&Path) -> io::Result<T>,
) -> io::Result<T> {
    if fs::metadata(path)?.len() != wanted.bytes {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let bytes = open(path)?;
    if sha256(&[bytes.as_ref()]) != wanted.sha256 {
        return Err(io::ErrorKind::InvalidData.into());
    }
    // Eviction uses the modification time, since many file systems keep no access time. The error
    // is ignored, so that a read-only cache still works.
    let _ = touch(path);
    Ok(bytes)
}
