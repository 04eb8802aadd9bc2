//! A hub with its cache, and files whose hash is known beforehand.

use crate::{
    cache::{self, Shelf},
    download::Download,
    environment,
    error::HubError,
    remote::Remote,
    revision::{HubRevision, check_names},
};
use matrixai_protocol::{
    language::{HubModel, ModelFile},
    sha256,
};
use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    time::SystemTime,
};

#[derive(Debug, Clone)]
pub struct Hub {
    pub(crate) remote: Remote,
    cache: PathBuf,
}

impl Hub {
    /// A hub that is never sent a token: strangers choose what a machine asks it for.
    #[must_use]
    pub fn new(endpoint: &str, cache: PathBuf) -> Self {
        Self { remote: Remote::new(endpoint.to_owned(), None, false), cache }
    }

    /// The hub, cache and token that Hugging Face's own tools would use in this environment.
    #[must_use]
    pub fn of_user() -> Self {
        let (token, offline) = (environment::user_token(), environment::is_offline());
        Self { remote: Remote::new(environment::user_endpoint(), token, offline), cache: environment::user_cache() }
    }

    /// The same hub, which passes a sentence for the user to `notify` before it waits to repeat a request.
    #[must_use]
    pub fn reporting_pauses(mut self, notify: fn(&str)) -> Self {
        self.remote.on_pause = notify;
        self
    }

    /// What a model's revision is now; while the hub is out of reach, what it was when it was cached.
    ///
    /// # Errors
    /// Neither the hub nor the cache has its `config.json`.
    pub fn revision(&self, model: &HubModel) -> Result<HubRevision, HubError> {
        HubRevision::open(self.remote.clone(), Shelf::new(&self.cache, &model.name), model)
    }

    /// The bytes of a file, cached or fetched, with their SHA-256 checked. No more than `file.bytes` are ever stored. `go_on` gets the
    /// bytes so far; if it says no, what has come stays for the next call.
    ///
    /// # Errors
    /// See [`HubError::is_absent`] for those that will not pass.
    pub fn pinned(
        &self,
        model: &HubModel,
        file: &ModelFile,
        go_on: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Vec<u8>, HubError> {
        check_names(model, &file.name)?;
        if let Some(bytes) = self.cached(model, file) {
            return Ok(bytes);
        }
        let blob = Shelf::new(&self.cache, &model.name).blob(&hex::encode(file.sha256));
        let url = self.remote.url(model, &file.name);
        let download = Download { remote: &self.remote, url, blob, bytes: file.bytes, hash: &file.sha256 };
        download.run(go_on)?;
        read(&download.blob, file).map_err(|error| HubError::disk(&download.blob, error))
    }

    /// The same without the network.
    #[must_use]
    pub fn cached(&self, model: &HubModel, file: &ModelFile) -> Option<Vec<u8>> {
        check_names(model, &file.name).ok()?;
        let shelf = Shelf::new(&self.cache, &model.name);
        // A small file that was fetched by name lies under git's hash.
        let places = [shelf.blob(&hex::encode(file.sha256)), shelf.file(&shelf.snapshot(&model.revision), &file.name)];
        places.iter().find_map(|path| read(path, file).ok())
    }

    /// Removes files, the least lately used first, until the cache has at most `bytes_max`. Downloads that are under way stay.
    ///
    /// # Errors
    /// The cache cannot be listed, or a file not removed.
    pub fn trim(&self, bytes_max: u64) -> io::Result<()> {
        cache::trim(&self.cache, bytes_max)
    }
}

fn read(path: &Path, wanted: &ModelFile) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    if file.metadata()?.len() != wanted.bytes {
        return Err(io::ErrorKind::InvalidData.into());
    }
    file.read_to_end(&mut bytes)?;
    if sha256(&[&bytes]) != wanted.sha256 {
        return Err(io::ErrorKind::InvalidData.into());
    }
    // Trimming goes by this time, since many disks keep no time of access. A cache that is read-only serves all the same.
    let _ = file.set_modified(SystemTime::now());
    Ok(bytes)
}
