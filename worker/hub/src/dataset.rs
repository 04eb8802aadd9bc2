//! The files of a data set on the Hub, all from the same commit.

use crate::{
    cache::{ModelCache, replace},
    error::HubError,
    hub::Hub,
    remote::{Remote, is_commit, url_segment},
    revision::HubRevision,
};
use matrixai_protocol::language::{HubModel, is_plain};
use serde::Deserialize;
use std::{fs, io::Read as _, path::PathBuf};

/// The size of a listing of about 200,000 files.
const LISTING_BYTES_MAX: u64 = 64 << 20;
/// The directory of the cached listings, which `huggingface_hub` ignores. Without them, a pattern would
/// match only the shards that happen to be cached while the Hub is unreachable.
const LISTINGS: &str = ".listings";

#[derive(Debug)]
pub struct HubDataset {
    revision: HubRevision,
    files: Vec<DatasetFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct DatasetFile {
    /// The path in the repository, which has no empty, `.` or `..` component.
    #[serde(rename = "rfilename")]
    pub path: String,
    /// The size, or 0 if the Hub does not state it.
    #[serde(rename = "size", default)]
    pub bytes: u64,
}

#[derive(Deserialize)]
struct Listing {
    sha: String,
    siblings: Vec<DatasetFile>,
}

impl Hub {
    /// Lists a data set at a branch, a tag or a commit. If the Hub is unreachable, the last listing is used.
    ///
    /// # Errors
    /// Fails if a name is invalid, if the Hub refuses, or if it is unreachable and nothing is cached.
    pub fn dataset(&self, name: &str, revision: &str) -> Result<HubDataset, HubError> {
        if !name.splitn(2, '/').chain(revision.split('/')).all(is_plain) {
            let reason = "names and revisions may contain only letters, digits, '.', '-' and '_'";
            return Err(HubError::Name(reason.to_owned()));
        }
        let cache = ModelCache::of_dataset(&self.cache, name);
        let stored = |commit: &str| cache.directory().join(LISTINGS).join(commit);
        let cached =
            fs::read(stored(&cache.snapshot(revision))).ok().and_then(|json| parse(&json).ok());
        let retries = if cached.is_some() { 0 } else { self.remote.retries };
        let (listing, offline) =
            match (request(&Remote { retries, ..self.remote.clone() }, name, revision), cached) {
                (Ok(json), _) => {
                    let listing = parse(&json)?;
                    replace(&stored(&listing.sha), &|path| fs::write(path, &json))
                        .and_then(|()| cache.record_ref(revision, &listing.sha))
                        .map_err(|error| HubError::disk(cache.directory(), error))?;
                    (listing, false)
                }
                (Err(error), Some(listing)) if !error.is_permanent() => (listing, true),
                (Err(error), _) => return Err(error),
            };
        let Listing { sha, siblings: mut files } = listing;
        files.retain(|file| file.path.split('/').all(|part| !["", ".", ".."].contains(&part)));
        let repository = HubModel { name: format!("datasets/{name}"), revision: sha };
        let remote = Remote { offline, ..self.remote.clone() };
        Ok(HubDataset { revision: HubRevision::at_commit(remote, cache, repository), files })
    }
}

impl HubDataset {
    #[must_use]
    pub fn files(&self) -> &[DatasetFile] {
        &self.files
    }

    #[must_use]
    pub fn commit(&self) -> &str {
        &self.revision.model().revision
    }

    /// Whether the files come only from the local cache.
    #[must_use]
    pub const fn is_offline(&self) -> bool {
        self.revision.is_offline()
    }

    /// Returns a listed file's path in the cache, downloading it if necessary. `progress` receives the
    /// downloaded and total bytes.
    ///
    /// # Errors
    /// Fails like [`HubRevision::file`], and if the file is missing.
    pub fn download(
        &self,
        path: &str,
        bytes_max: u64,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<PathBuf, HubError> {
        self.files.iter().find(|file| file.path == path).ok_or(HubError::Missing)?;
        self.revision.fetch(path, bytes_max, progress)?.ok_or_else(|| match self.is_offline() {
            true => HubError::Unreachable("the file is not in the cache".to_owned()),
            false => HubError::Missing,
        })
    }
}

fn request(remote: &Remote, name: &str, revision: &str) -> Result<Vec<u8>, HubError> {
    let (endpoint, revision) = (remote.endpoint.trim_end_matches('/'), url_segment(revision));
    let url = format!("{endpoint}/api/datasets/{name}/revision/{revision}?blobs=true");
    let (body, mut json) = (remote.tail(&url, 0, &mut || true)?.body, Vec::new());
    match body.take(LISTING_BYTES_MAX + 1).read_to_end(&mut json) {
        Ok(bytes) if bytes as u64 > LISTING_BYTES_MAX => Err(HubError::Name(format!(
            "its list of files has more than {} MiB",
            LISTING_BYTES_MAX >> 20
        ))),
        Ok(_) => Ok(json),
        Err(error) => Err(HubError::Unreachable(error.to_string())),
    }
}

fn parse(json: &[u8]) -> Result<Listing, HubError> {
    let listing = serde_json::from_slice(json).ok().filter(|of: &Listing| is_commit(&of.sha));
    listing.ok_or_else(|| HubError::Unreachable("its answer is not a list of files".to_owned()))
}
