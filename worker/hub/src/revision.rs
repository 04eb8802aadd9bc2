//! A model's files by their names, all of one commit.

use crate::{
    cache::Shelf,
    download::Download,
    error::HubError,
    remote::{Remote, is_commit},
};
use matrixai_protocol::{
    Hash,
    language::{HubModel, is_plain},
    sha256,
};
use std::path::PathBuf;

/// The file that every model has.
const CONFIG: &str = "config.json";

#[derive(Debug, Clone)]
pub struct HubRevision {
    remote: Remote,
    shelf: Shelf,
    model: HubModel,
    /// The commit, or the revision as it was asked for where the hub names none.
    snapshot: String,
    /// The hub refused the model, and the cache has it from earlier.
    withdrawn: bool,
}

impl HubRevision {
    pub(crate) fn open(remote: Remote, shelf: Shelf, model: &HubModel) -> Result<Self, HubError> {
        check_names(model, CONFIG)?;
        let at = |revision: &str| HubModel { name: model.name.clone(), revision: revision.to_owned() };
        // A cached model serves at once while the hub is overloaded.
        let retries = if shelf.has_weights(&shelf.snapshot(&model.revision)) { 0 } else { remote.retries };
        match (Remote { retries, ..remote.clone() }).describe(model, CONFIG) {
            Ok(description) => {
                let snapshot = description.commit.unwrap_or_else(|| model.revision.clone());
                shelf.note(&model.revision, &snapshot).map_err(|error| HubError::disk(shelf.folder(), error))?;
                // Some mirrors name the commit, and serve only the branch.
                let served = snapshot == model.revision || remote.describe(&at(&snapshot), CONFIG).is_ok();
                let model = if served { at(&snapshot) } else { model.clone() };
                Ok(Self { remote, shelf, model, snapshot, withdrawn: false })
            }
            Err(error) => {
                let snapshot = shelf.snapshot(&model.revision);
                if !shelf.file(&snapshot, CONFIG).is_file() {
                    return Err(error);
                }
                let remote = Remote { offline: true, ..remote };
                Ok(Self { remote, shelf, model: at(&snapshot), snapshot, withdrawn: error.is_absent() })
            }
        }
    }

    /// The model, with a commit for its revision where the hub serves that.
    #[must_use]
    pub const fn model(&self) -> &HubModel {
        &self.model
    }

    /// Whether only the cache answers.
    #[must_use]
    pub const fn is_offline(&self) -> bool {
        self.remote.offline
    }

    /// Whether machines without a token get this file. While the hub is out of reach: whether there is no token that may have fetched it.
    #[must_use]
    pub fn is_public(&self, name: &str) -> bool {
        let stranger = Remote { token: None, ..self.remote.clone() };
        match check_names(&self.model, name).and_then(|()| stranger.describe(&self.model, name)) {
            Ok(_) => true,
            Err(error) => !error.is_absent() && !self.withdrawn && self.remote.token.is_none(),
        }
    }

    /// The SHA-256 that a cached file should have, if the cache records one.
    #[must_use]
    pub fn recorded_sha256(&self, name: &str) -> Option<Hash> {
        check_names(&self.model, name).ok().and_then(|()| self.shelf.recorded_sha256(&self.snapshot, name))
    }

    /// Where a file lies in the cache, fetched if need be; none if the model has no such file, or offline, if the cache has none.
    /// `progress` gets the bytes so far and all bytes.
    ///
    /// # Errors
    /// The file has more than `bytes_max`, did not come, or is not what the hub said.
    pub fn file(
        &self,
        name: &str,
        bytes_max: u64,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Option<PathBuf>, HubError> {
        check_names(&self.model, name)?;
        let path = self.shelf.file(&self.snapshot, name);
        if self.is_offline() || (is_commit(&self.snapshot) && path.is_file()) {
            return Ok(path.is_file().then_some(path));
        }
        let description = match self.remote.describe(&self.model, name) {
            Err(HubError::Missing) => return Ok(None),
            description => description?,
        };
        let (bytes, url) = (description.bytes, self.remote.url(&self.model, name));
        if bytes > bytes_max {
            return Err(HubError::Name(format!("{name} has {bytes} bytes, and may have {bytes_max} at most")));
        }
        let hash = hex::decode(&description.tag).ok().filter(|hash| [20, 32].contains(&hash.len()));
        let version = || sha256(&[url.as_bytes(), description.tag.as_bytes()])[..16].to_vec();
        let blob = hex::encode(hash.clone().unwrap_or_else(version));
        let hash = &hash.unwrap_or_default();
        Download { remote: &self.remote, url, blob: self.shelf.blob(&blob), bytes, hash }.run(&mut |so_far| {
            progress(so_far, bytes);
            true
        })?;
        self.shelf.link(&self.snapshot, name, &blob).map_err(|error| HubError::disk(&path, error))?;
        Ok(Some(path))
    }
}

/// Refuses names that could lead elsewhere in a URL or in the cache.
pub(crate) fn check_names(model: &HubModel, file: &str) -> Result<(), HubError> {
    model.validate().map_err(|error| HubError::Name(error.to_string()))?;
    if is_plain(file) { Ok(()) } else { Err(HubError::Name(format!("{file:?} is no plain name of a file"))) }
}
