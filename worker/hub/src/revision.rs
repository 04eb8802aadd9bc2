//! Access to a model's files by name, all from the same commit.

use crate::{
    cache::ModelCache,
    download::Download,
    error::HubError,
    remote::{Remote, is_commit},
};
use matrixai_protocol::{
    Hash,
    language::{HubModel, ModelFile, is_plain},
    sha256,
};
use std::{ops::Range, path::PathBuf};

#[derive(Debug, Clone)]
pub struct HubRevision {
    remote: Remote,
    model_cache: ModelCache,
    model: HubModel,
    /// The commit hash, or the requested revision if the Hub reports no commit.
    snapshot: String,
    /// Whether the Hub refused the model, so that only an earlier cached copy is available.
    withdrawn: bool,
}

impl HubRevision {
    /// Resolves the revision by asking for a file that the model must have.
    pub(crate) fn open(
        remote: Remote,
        model_cache: ModelCache,
        model: &HubModel,
        required_file: &str,
    ) -> Result<Self, HubError> {
        required_file.splitn(2, '/').try_for_each(|part| check_names(model, part))?;
        let at =
            |revision: &str| HubModel { name: model.name.clone(), revision: revision.to_owned() };
        // If the model is cached, skip retries so that it is used immediately while the Hub is
        // overloaded.
        let cached = model_cache.snapshot(&model.revision);
        let is_cached =
            model_cache.has_weights(&cached) && model_cache.file(&cached, required_file).is_file();
        let retries = if is_cached { 0 } else { remote.retries };
        match (Remote { retries, ..remote.clone() }).describe(model, required_file) {
            Ok(description) => {
                let snapshot = description.commit.unwrap_or_else(|| model.revision.clone());
                model_cache
                    .record_ref(&model.revision, &snapshot)
                    .map_err(|error| HubError::disk(model_cache.directory(), error))?;
                // Some mirrors report the commit but serve files only under the branch name.
                let served = snapshot == model.revision
                    || remote.describe(&at(&snapshot), required_file).is_ok();
                let model = if served { at(&snapshot) } else { model.clone() };
                Ok(Self { remote, model_cache, model, snapshot, withdrawn: false })
            }
            Err(error) => {
                let snapshot = model_cache.snapshot(&model.revision);
                if !model_cache.file(&snapshot, required_file).is_file() {
                    return Err(error);
                }
                let remote = Remote { offline: true, ..remote };
                Ok(Self {
                    remote,
                    model_cache,
                    model: at(&snapshot),
                    snapshot,
                    withdrawn: error.is_permanent(),
                })
            }
        }
    }

    /// Returns the model, with its revision pinned to a commit if the Hub serves files under that
    /// commit.
    #[must_use]
    pub const fn model(&self) -> &HubModel {
        &self.model
    }

    /// Whether the model's files come only from the local cache.
    #[must_use]
    pub const fn is_offline(&self) -> bool {
        self.remote.offline
    }

    /// Whether workers can download this file without an access token. If the Hub is unreachable,
    /// the file counts as public unless a token may have been used to fetch it.
    #[must_use]
    pub fn is_public(&self, name: &str) -> bool {
        let anonymous = Remote { token: None, ..self.remote.clone() };
        match check_names(&self.model, name).and_then(|()| anonymous.describe(&self.model, name)) {
            Ok(_) => true,
            Err(error) => !error.is_permanent() && !self.withdrawn && self.remote.token.is_none(),
        }
    }

    /// Returns the SHA-256 that a cached file should have, if the cache records one.
    #[must_use]
    pub fn recorded_sha256(&self, name: &str) -> Option<Hash> {
        check_names(&self.model, name)
            .ok()
            .and_then(|()| self.model_cache.recorded_sha256(&self.snapshot, name))
    }

    /// Describes a file without downloading it. Returns `None` if the file is missing or cached, or
    /// if the Hub does not state its SHA-256, as it does for the files of Git LFS.
    ///
    /// # Errors
    /// Fails if the Hub cannot be reached or refuses the request.
    pub fn uncached_file(&self, name: &str) -> Result<Option<ModelFile>, HubError> {
        check_names(&self.model, name)?;
        if self.is_offline() || self.model_cache.file(&self.snapshot, name).is_file() {
            return Ok(None);
        }
        let description = match self.remote.describe(&self.model, name) {
            Err(HubError::Missing) => return Ok(None),
            description => description?,
        };
        let hash = hex::decode(&description.tag).ok().and_then(|hash| hash.try_into().ok());
        Ok(hash.map(|sha256| ModelFile { name: name.to_owned(), sha256, bytes: description.bytes }))
    }

    /// Returns a range of a file that is not empty, or `None` if the Hub does not serve ranges. The
    /// bytes are not verified, so nothing is stored.
    ///
    /// # Errors
    /// Fails like [`HubRevision::uncached_file`], and if the file ends within the range.
    pub fn range(&self, name: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, HubError> {
        check_names(&self.model, name)?;
        self.remote.part(&self.remote.url(&self.model, name), range)
    }

    /// Returns a file's path in the cache, downloading it if necessary. Returns `None` if the model
    /// has no such file or, when offline, if the file is not cached. `progress` receives the
    /// downloaded and total bytes. The file may be in a direct subdirectory.
    ///
    /// # Errors
    /// Fails if the file exceeds `bytes_max`, cannot be downloaded, or does not match the Hub's
    /// metadata.
    pub fn file(
        &self,
        name: &str,
        bytes_max: u64,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Option<PathBuf>, HubError> {
        name.splitn(2, '/').try_for_each(|part| check_names(&self.model, part))?;
        self.fetch(name, bytes_max, progress)
    }

    /// Refers to a commit that the caller has resolved.
    pub(crate) fn at_commit(remote: Remote, model_cache: ModelCache, model: HubModel) -> Self {
        Self { remote, model_cache, snapshot: model.revision.clone(), model, withdrawn: false }
    }

    /// Works like [`Self::file`] for a path that the caller has validated.
    pub(crate) fn fetch(
        &self,
        name: &str,
        bytes_max: u64,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Option<PathBuf>, HubError> {
        let path = self.model_cache.file(&self.snapshot, name);
        if self.is_offline() || (is_commit(&self.snapshot) && path.is_file()) {
            return Ok(path.is_file().then_some(path));
        }
        let description = match self.remote.describe(&self.model, name) {
            Err(HubError::Missing) => return Ok(None),
            description => description?,
        };
        let (bytes, url) = (description.bytes, self.remote.url(&self.model, name));
        if bytes > bytes_max {
            return Err(HubError::Name(format!(
                "{name} has {bytes} bytes, and may have {bytes_max} at most"
            )));
        }
        let hash = hex::decode(&description.tag).ok().filter(|hash| [20, 32].contains(&hash.len()));
        let version = || sha256(&[url.as_bytes(), description.tag.as_bytes()])[..16].to_vec();
        let blob = hex::encode(hash.clone().unwrap_or_else(version));
        let hash = &hash.unwrap_or_default();
        Download { remote: &self.remote, url, blob: self.model_cache.blob(&blob), bytes, hash }
            .run(&mut |downloaded| {
                progress(downloaded, bytes);
                true
            })?;
        self.model_cache
            .link(&self.snapshot, name, &blob)
            .map_err(|error| HubError::disk(&path, error))?;
        Ok(Some(path))
    }
}

/// Rejects names that could escape their directory in a URL or in the cache.
pub(crate) fn check_names(model: &HubModel, file: &str) -> Result<(), HubError> {
    model.validate().map_err(|error| HubError::Name(error.to_string()))?;
    if is_plain(file) {
        Ok(())
    } else {
        Err(HubError::Name(format!("{file:?} is not a plain file name")))
    }
}
