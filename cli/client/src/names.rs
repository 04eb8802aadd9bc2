//! Assigns local paths to downloaded files, and tells the user about those that had to be renamed.

use crate::{Notice, Observer};
use matrixai_platform::names::{LocalNames, NameRules};
use std::{collections::BTreeMap, path::Path};

/// The maximum number of renamed paths that are listed. Further ones are only counted.
const LISTED_MAX: usize = 20;

/// The local paths of one download.
#[derive(Debug)]
pub(crate) struct DownloadNames {
    names: LocalNames,
    /// The remote path of each local path that differs from it.
    remote_paths: BTreeMap<String, String>,
}

impl DownloadNames {
    pub(crate) fn new(rules: NameRules, root: &Path) -> Self {
        Self { names: LocalNames::new(rules, root), remote_paths: BTreeMap::new() }
    }

    /// Returns the local path for a path that the caller has found to stay inside its directory.
    pub(crate) fn local_path(&mut self, remote: &str) -> String {
        let local = self.names.local_path(remote);
        if local != remote {
            self.remote_paths.insert(local.clone(), remote.to_owned());
        }
        local
    }

    /// Whether a link from one local path to a remote path would lead there with its original target.
    pub(crate) fn keeps_link(&mut self, local: &str, remote_destination: &str) -> bool {
        !self.remote_paths.contains_key(local)
            && (remote_destination.is_empty()
                || self.names.local_path(remote_destination) == remote_destination)
    }

    /// Returns the remote path for a result of [`Self::local_path`].
    pub(crate) fn remote_path<'a>(&'a self, local: &'a str) -> &'a str {
        self.remote_paths.get(local).map_or(local, String::as_str)
    }

    pub(crate) fn report(&self, observer: &dyn Observer) {
        if !self.remote_paths.is_empty() {
            let listed = self.remote_paths.iter().take(LISTED_MAX);
            let paths = listed.map(|(local, remote)| (remote.clone(), local.clone())).collect();
            observer.notice(Notice::FilesRenamed { paths, count: self.remote_paths.len() });
        }
    }
}
