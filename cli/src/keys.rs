//! Key files, which hold an Ed25519 seed either as 64 hex digits readable only by the owner, or
//! encrypted with a password.

mod lock;
mod password;

pub(crate) use lock::locked;

use crate::error::{CliError, Result};
use matrixai_proto::envelope::Signer;
use std::{
    collections::BTreeMap,
    fs,
    io::Write as _,
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::Path,
    sync::{Mutex, PoisonError},
};

/// The maximum size of a key file, in bytes, which leaves space for some blank lines.
const KEY_FILE_BYTES_MAX: u64 = 1_024;
/// The error name for a password that does not decrypt its key file.
pub(crate) const WRONG_PASSWORD: &str = "wrong_password";

/// A cache of decrypted seeds by encrypted line, with `None` after a wrong password. A subcommand
/// reads its key several times, but the user should be prompted only once.
static DECRYPTED_SEEDS: Mutex<BTreeMap<String, Option<[u8; 32]>>> = Mutex::new(BTreeMap::new());

/// Reads a key file.
///
/// # Errors
/// Fails if the file is missing or is not a key, if it is unencrypted and readable by others, or if
/// it is encrypted and the correct password is not given.
pub(crate) fn read(path: &Path) -> Result<Signer> {
    let (text, mode) = contents(path)?;
    if text.starts_with(lock::FORMAT_PREFIX) {
        return unlock(text, path);
    }
    if mode & 0o077 != 0 {
        let shown = path.display();
        return Err(CliError::usage(format!(
            "the key file {shown} can be read by others: run chmod 600 on it"
        )));
    }
    parse(&text, path)
}

/// Whether a file holds a password-encrypted key.
pub(crate) fn is_locked(path: &Path) -> bool {
    contents(path).is_ok_and(|(text, _)| text.starts_with(lock::FORMAT_PREFIX))
}

fn unlock(line: String, path: &Path) -> Result<Signer> {
    let shown = path.display();
    let locked = lock::EncryptedKey::parse(&line)
        .map_err(|reason| CliError::usage(format!("the key file {shown} {reason}")))?;
    let mut cache = DECRYPTED_SEEDS.lock().unwrap_or_else(PoisonError::into_inner);
    let seed = match cache.get(&line) {
        Some(seed) => *seed,
        None => *cache.entry(line).or_insert(locked.decrypt(&password::of(path)?)),
    };
    let invalid =
        || CliError::usage(format!("the password of {shown} is wrong, or the file is damaged"));
    Signer::from_seed(seed.ok_or_else(|| invalid().named(WRONG_PASSWORD))?)
        .map_err(|_| not_a_key(path))
}

/// Parses the text of a key file, decrypting it with `password` if it is encrypted.
///
/// # Errors
/// Fails if the text is not a key or the password is wrong.
pub(crate) fn decrypt(text: &str, password: &str) -> Result<Signer> {
    let (text, name) = (text.trim_start_matches('\u{feff}'), Path::new("this"));
    if !text.starts_with(lock::FORMAT_PREFIX) {
        return parse(text, name);
    }
    let locked = lock::EncryptedKey::parse(text)
        .map_err(|reason| CliError::usage(format!("this file {reason}")))?;
    let seed = locked
        .decrypt(password)
        .ok_or_else(|| CliError::usage("this password does not open the file"))?;
    Signer::from_seed(seed).map_err(|_| not_a_key(name))
}

/// Returns the text of a key file and its permission bits.
fn contents(path: &Path) -> Result<(String, u32)> {
    let failed = |error| CliError::local(&format!("read the key file {}", path.display()), error);
    // Check the file type before opening it, because reading a device or a pipe may never end.
    let metadata = fs::metadata(path).map_err(failed)?;
    if !metadata.is_file() || metadata.len() > KEY_FILE_BYTES_MAX {
        return Err(not_a_key(path));
    }
    let text = fs::read_to_string(path).map_err(failed)?;
    // Windows editors may start a file with a byte order mark.
    Ok((text.trim_start_matches('\u{feff}').trim().to_owned(), metadata.permissions().mode()))
}

/// Parses a key from 64 hex digits. `path` names their source in errors.
///
/// # Errors
/// Fails if the text is not a valid seed.
pub(crate) fn parse(text: &str, path: &Path) -> Result<Signer> {
    let invalid = || not_a_key(path);
    let bytes = hex::decode(text.trim()).map_err(|_| invalid())?;
    Signer::from_seed(bytes.try_into().map_err(|_| invalid())?).map_err(|_| invalid())
}

fn not_a_key(path: &Path) -> CliError {
    CliError::usage(format!("{} is not a key file: it must hold 64 hex digits", path.display()))
}

/// Generates a key and writes it to a new file. An existing file is never overwritten.
///
/// # Errors
/// Fails if the file already exists or cannot be written.
pub(crate) fn create(path: &Path) -> Result<Signer> {
    let signer = Signer::generate().map_err(|error| CliError::local("generate a key", error))?;
    write(path, &signer)?;
    Ok(signer)
}

/// Reads a key file, or creates it if it does not exist.
pub(crate) fn read_or_create(path: &Path) -> Result<Signer> {
    if path.exists() { read(path) } else { create(path) }
}

/// Writes a key to a new file with mode 0600.
pub(crate) fn write(path: &Path, signer: &Signer) -> Result<()> {
    write_line(path, &hex::encode(signer.seed()))
}

/// Prompts for a password and writes the encrypted key to a new file.
pub(crate) fn write_locked(path: &Path, signer: &Signer) -> Result<()> {
    // Fail early, before the user types a password twice.
    if path.exists() {
        return Err(CliError::usage(format!(
            "{} already exists: choose a new file name",
            path.display()
        )));
    }
    write_line(path, &locked(signer, &password::for_new(path)?)?)
}

fn write_line(path: &Path, line: &str) -> Result<()> {
    let action = format!("write the key file {}", path.display());
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder).map_err(|error| CliError::local(&action, error))?;
    }
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(|error| CliError::local(&action, error))?;
    writeln!(file, "{line}").map_err(|error| CliError::local(&action, error))?;
    file.sync_all().map_err(|error| CliError::local(&action, error))
}
