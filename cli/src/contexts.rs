//! The contexts that `login` stores in the user's configuration directory. A context names a
//! cluster, its CA certificate and the user's key.
//!
//! ```text
//! current-context               the name of the current context
//! contexts/NAME/context.toml    a `ContextRecord`
//! contexts/NAME/account.key
//! contexts/NAME/team-ID.key     the key that single sign-on renews for the team with this account id
//! contexts/NAME/sign-on-member  the label of the person who has signed on last
//! contexts/NAME/former-HASH.key a key that `account.key` held before, unless it came from a sign-on
//! authorities/HASH.pem          a CA certificate, named after its contents
//! ```
//!
//! Files are replaced atomically, and only keys from single sign-on are ever deleted.

use matrixai_client::{Error, Result, text};
use matrixai_files::{PRIVATE, Survives};
use matrixai_platform::{dirs, fs::create_private_dir_all};
use matrixai_protocol::sha256;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

const NAME_BYTES_MAX: usize = 253;
/// The maximum size of any file of a context.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;

/// The directory that holds a user's contexts.
#[derive(Debug)]
pub(crate) struct ContextStore(PathBuf);

/// The contents of a context's `context.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContextRecord {
    /// The coordinators' addresses, as `host:port`.
    pub(crate) cluster: Vec<String>,
    /// The cluster's id in hex, which keeps a login to another cluster from replacing this one.
    pub(crate) cluster_id: String,
    /// The name of the file in `authorities`, unless the cluster has no TLS.
    pub(crate) authority: Option<String>,
    /// The default of `--trust`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) trust: Vec<String>,
}

impl ContextStore {
    /// Returns the user's store, which need not exist yet.
    pub(crate) fn of_user() -> Result<Self> {
        let directory = dirs::config().ok_or_else(|| {
            Error::usage("contexts need a directory: set HOME or XDG_CONFIG_HOME")
        })?;
        Ok(Self(directory.join("matrixai")))
    }

    /// Returns a context's record, or `None` if no context has this name.
    pub(crate) fn find(&self, name: &str) -> Result<Option<ContextRecord>> {
        let path = self.record_path(name);
        if !is_name(name) || !path.is_file() {
            return Ok(None);
        }
        toml::from_str(&text::read(&path, FILE_BYTES_MAX)?).map(Some).map_err(|error| {
            Error::usage(format!("{} is damaged: {}", path.display(), error.message()))
                .with_hint(format!("; run `matrixai context remove {name}` and log in again"))
        })
    }

    /// Returns the context that a value of `--cluster` or `--join` names, or `None` if the value
    /// is not a name.
    ///
    /// # Errors
    /// Fails if the context is damaged or does not exist.
    pub(crate) fn find_unless_address(&self, value: &str) -> Result<Option<ContextRecord>> {
        match self.find(value)? {
            None if is_name(value) => Err(Error::usage(format!(
                "{value:?} is neither a context nor an address of the form host:port"
            ))
            .with_hint(self.hint())),
            found => Ok(found),
        }
    }

    /// Returns the names of all contexts in alphabetical order.
    pub(crate) fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.0.join("contexts")).into_iter().flatten().flatten();
        let mut names: Vec<String> = entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter(|name| self.contains(name))
            .collect();
        names.sort();
        names
    }

    pub(crate) fn current(&self) -> Option<String> {
        let name = text::read(&self.0.join("current-context"), FILE_BYTES_MAX).ok()?;
        Some(name.trim().to_owned()).filter(|name| self.contains(name))
    }

    pub(crate) fn set_current(&self, name: &str) -> Result<()> {
        self.require(name)?;
        replace(&self.0.join("current-context"), name)
    }

    pub(crate) fn save(&self, name: &str, record: &ContextRecord) -> Result<()> {
        let text =
            toml::to_string(record).map_err(|error| Error::local("save a context", error))?;
        replace(&self.record_path(name), &text)
    }

    /// Forgets a context but keeps its key, which a later login with the same name uses again.
    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        self.require(name)?;
        let path = self.record_path(name);
        fs::remove_file(&path)
            .map_err(|error| Error::local(&format!("remove {}", path.display()), error))
    }

    /// Stores CA certificates (PEM), and returns the name of their file.
    pub(crate) fn save_authority(&self, pem: &str) -> Result<String> {
        let file = format!("{}.pem", hex::encode(sha256(&[pem.as_bytes()])));
        replace(&self.authority_path(&file), pem).map(|()| file)
    }

    /// Makes `text` the contents of a context's key file. A different key that is already there is
    /// kept under another name, which is returned. A sign-on key is not kept, because it has its own file.
    pub(crate) fn save_key(&self, name: &str, text: &str) -> Result<Option<PathBuf>> {
        let path = self.key_path(name);
        let former = path.exists().then(|| text::read(&path, FILE_BYTES_MAX)).transpose()?;
        let is_sign_on_key =
            self.sign_on_keys(name).iter().any(|file| self.is_selected(name, file));
        let mut kept = None;
        if let Some(former) =
            former.filter(|former| !is_sign_on_key && former.trim() != text.trim())
        {
            replace(kept.insert(former_path(&path, &former)), &former)?;
        }
        replace(&path, text).map(|()| kept)
    }

    /// Makes a team's key the context's key. Returns the file in which the former key is kept, unless that
    /// key still has its own file.
    pub(crate) fn select_key(&self, name: &str, file: &Path) -> Result<Option<PathBuf>> {
        let (path, text) = (self.key_path(name), text::read(file, FILE_BYTES_MAX)?);
        let others = fs::read_dir(path.with_file_name(""))
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        if others.filter(|other| *other != path).any(|other| self.is_selected(name, &other)) {
            return replace(&path, &text).map(|()| None);
        }
        self.save_key(name, &text)
    }

    /// Whether a file holds the context's key.
    pub(crate) fn is_selected(&self, name: &str, file: &Path) -> bool {
        let read = |path: &Path| text::read(path, FILE_BYTES_MAX).ok();
        read(file).is_some_and(|text| Some(text) == read(&self.key_path(name)))
    }

    /// Returns the files of a context's keys from single sign-on, of which each team has one.
    pub(crate) fn sign_on_keys(&self, name: &str) -> Vec<PathBuf> {
        let entries =
            fs::read_dir(self.0.join("contexts").join(name)).into_iter().flatten().flatten();
        let is_team_key = |file: &str| {
            let id = file.strip_prefix("team-").and_then(|rest| rest.strip_suffix(".key"));
            id.is_some_and(|id| hex::decode(id).is_ok_and(|id| id.len() == 20))
        };
        entries
            .filter(|entry| is_team_key(&entry.file_name().to_string_lossy()))
            .map(|entry| entry.path())
            .collect()
    }

    /// Deletes a team's key, and the context's key if that is a copy of it.
    pub(crate) fn delete_sign_on_key(&self, name: &str, file: &Path) -> Result<()> {
        let remove = |path: &Path| {
            fs::remove_file(path)
                .map_err(|error| Error::local(&format!("remove {}", path.display()), error))
        };
        // The copy is deleted first, because only the team's file identifies it as a sign-on key.
        if self.is_selected(name, file) {
            remove(&self.key_path(name))?;
        }
        remove(file)
    }

    /// Returns the label of the person who has signed on to a context last.
    pub(crate) fn last_signed_on(&self, name: &str) -> Option<String> {
        text::read(&self.sign_on_member_path(name), FILE_BYTES_MAX).ok()
    }

    pub(crate) fn record_sign_on(&self, name: &str, member: &str) -> Result<()> {
        replace(&self.sign_on_member_path(name), member)
    }

    fn sign_on_member_path(&self, name: &str) -> PathBuf {
        self.record_path(name).with_file_name("sign-on-member")
    }

    pub(crate) fn create_directory(&self, name: &str) -> Result<()> {
        let path = self.0.join("contexts").join(name);
        let created = create_private_dir_all(&path);
        created.map_err(|error| Error::local(&format!("create {}", path.display()), error))
    }

    pub(crate) fn team_key_path(&self, name: &str, account: &[u8]) -> PathBuf {
        self.record_path(name).with_file_name(format!("team-{}.key", hex::encode(account)))
    }

    pub(crate) fn key_path(&self, name: &str) -> PathBuf {
        self.record_path(name).with_file_name("account.key")
    }

    pub(crate) fn authority_path(&self, file: &str) -> PathBuf {
        self.0.join("authorities").join(file)
    }

    fn record_path(&self, name: &str) -> PathBuf {
        self.0.join("contexts").join(name).join("context.toml")
    }

    fn contains(&self, name: &str) -> bool {
        is_name(name) && self.record_path(name).is_file()
    }

    pub(crate) fn require(&self, name: &str) -> Result<()> {
        if self.contains(name) {
            return Ok(());
        }
        Err(Error::usage(format!("there is no context named {name:?}")).with_hint(self.hint()))
    }

    /// Returns the hint for a name that no context has.
    fn hint(&self) -> String {
        match &self.names()[..] {
            [] => ": there are no contexts, and `matrixai login` adds one".to_owned(),
            [only] => format!(": the only context is {only}, and `matrixai login` adds another"),
            names => format!(": the contexts are {}", names.join(", ")),
        }
    }
}

/// Returns the path under which a key file with this text is kept when it is replaced.
fn former_path(file: &Path, text: &str) -> PathBuf {
    file.with_file_name(format!("former-{}.key", hex::encode(&sha256(&[text.as_bytes()])[..8])))
}

/// Checks that a text can name a new context.
pub(crate) fn check_name(name: &str) -> Result<()> {
    if is_name(name) {
        return Ok(());
    }
    Err(Error::usage(format!(
        "a context's name must have 1 to {NAME_BYTES_MAX} letters, digits, dots, hyphens or \
         underscores, and begin with a letter or digit"
    )))
}

/// Whether a text is safe as a directory's name. A name has no colon, so `--cluster` can tell it
/// from an address.
fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

/// Durably replaces a file with one that only the user can read.
pub(crate) fn replace(path: &Path, text: &str) -> Result<()> {
    let write = || -> io::Result<()> {
        create_private_dir_all(path.parent().unwrap_or(path))?;
        matrixai_files::replace(path, text.as_bytes(), PRIVATE, Survives::PowerLoss)
    };
    write().map_err(|error| Error::local(&format!("write {}", path.display()), error))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_key_survives_its_replacement_and_the_removal_of_its_context() {
        let directory = tempfile::tempdir().unwrap();
        let store = ContextStore(directory.path().to_owned());
        let record = ContextRecord {
            cluster: vec![],
            cluster_id: "ab".into(),
            authority: None,
            trust: vec![],
        };
        store.save("lab", &record).unwrap();
        store.set_current("lab").unwrap();
        assert_eq!(store.find("lab").unwrap(), Some(record));
        assert_eq!(store.save_key("lab", "first\n").unwrap(), None);
        assert_eq!(store.save_key("lab", "first").unwrap(), None);
        let former = store.save_key("lab", "second").unwrap().unwrap();
        store.remove("lab").unwrap();
        assert_eq!((store.current(), store.names()), (None, vec![]));
        let keys = [former, store.key_path("lab")].map(|path| fs::read_to_string(path).unwrap());
        assert_eq!(keys, ["first", "second"]);
    }

    #[test]
    fn a_name_is_neither_a_path_nor_an_address() {
        for name in ["", ".", "..", "../lab", "a/b", "-lab", "lab:7600", "a b", &"a".repeat(254)] {
            assert!(check_name(name).is_err(), "{name}");
        }
        assert!(check_name("c1.example.org").is_ok() && check_name("10.0.0.1").is_ok());
    }
}
