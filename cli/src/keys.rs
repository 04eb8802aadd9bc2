//! Reads and writes key files, and prompts for a password where one is needed.

mod password;

pub(crate) use matrixai_client::keys::{
    WRONG_PASSWORD, create, decrypt, is_locked, locked, parse, write,
};

use matrixai_client::{
    Error, Result, Signer,
    keys::{self, EncryptedKey, KeyFile},
};
use std::{
    collections::{BTreeMap, btree_map::Entry},
    path::Path,
    sync::{Mutex, PoisonError},
};

/// The seed of each key that was decrypted, or the error after a wrong password. A subcommand reads
/// its key several times, but the user should be prompted only once.
static DECRYPTED_SEEDS: Mutex<BTreeMap<EncryptedKey, Result<[u8; 32]>>> =
    Mutex::new(BTreeMap::new());

/// Reads a key file, and prompts for its password if it is encrypted.
pub(crate) fn read(path: &Path) -> Result<Signer> {
    let key = match keys::load(path)? {
        KeyFile::Plain(signer) => return Ok(signer),
        KeyFile::Encrypted(key) => key,
    };
    let mut cache = DECRYPTED_SEEDS.lock().unwrap_or_else(PoisonError::into_inner);
    let seed = match cache.entry(key) {
        Entry::Occupied(known) => known.get().clone(),
        Entry::Vacant(new) => {
            let signer = keys::unlock(new.key(), &password::of(path)?, path);
            new.insert(signer.map(|signer| *signer.seed())).clone()
        }
    };
    Signer::from_seed(seed?).map_err(|error| Error::local("restore the key", error))
}

/// Reads a key file, or creates it if it does not exist.
pub(crate) fn read_or_create(path: &Path) -> Result<Signer> {
    if path.exists() { read(path) } else { create(path) }
}

/// Prompts for a password and writes the encrypted key to a new file.
pub(crate) fn write_locked(path: &Path, signer: &Signer) -> Result<()> {
    // Fail early, before the user types a password twice.
    if path.exists() {
        return Err(Error::usage(format!(
            "{} already exists: choose a new file name",
            path.display()
        )));
    }
    keys::write_locked(path, signer, &password::for_new(path)?)
}
