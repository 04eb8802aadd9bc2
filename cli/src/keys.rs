//! Key files: 64 hex digits of an ed25519 seed, readable by their owner alone; or the seed under a password.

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

/// Largest key file, bytes: the digits and some blank lines.
const KEY_FILE_BYTES_MAX: u64 = 1_024;
/// The name of the error of a password that does not open its file.
pub(crate) const WRONG_PASSWORD: &str = "wrong_password";

/// The seeds of the locked keys that were read, by their lines; none after a wrong password. A verb reads its key several times, and
/// its user is asked once.
static OPENED: Mutex<BTreeMap<String, Option<[u8; 32]>>> = Mutex::new(BTreeMap::new());

/// Reads a key file.
///
/// # Errors
/// When it is absent or no key; when it has no password and is readable by others, or has one that is not given.
pub(crate) fn read(path: &Path) -> Result<Signer> {
    let (text, mode) = contents(path)?;
    if text.starts_with(lock::FAMILY) {
        return unlock(text, path);
    }
    if mode & 0o077 != 0 {
        let shown = path.display();
        return Err(CliError::usage(format!("the key file {shown} can be read by others: run chmod 600 on it")));
    }
    parse(&text, path)
}

/// Whether a file holds a key under a password.
pub(crate) fn is_locked(path: &Path) -> bool {
    contents(path).is_ok_and(|(text, _)| text.starts_with(lock::FAMILY))
}

fn unlock(line: String, path: &Path) -> Result<Signer> {
    let shown = path.display();
    let locked = lock::Locked::parse(&line).map_err(|why| CliError::usage(format!("the key file {shown} {why}")))?;
    let mut opened = OPENED.lock().unwrap_or_else(PoisonError::into_inner);
    let seed = match opened.get(&line) {
        Some(seed) => *seed,
        None => *opened.entry(line).or_insert(locked.open(&password::of(path)?)),
    };
    let wrong = || CliError::usage(format!("the password of {shown} is wrong, or the file is damaged"));
    Signer::from_seed(seed.ok_or_else(|| wrong().named(WRONG_PASSWORD))?).map_err(|_| not_a_key(path))
}

/// The key of a file's text, whether a password locks it or not.
///
/// # Errors
/// When it is no key, or not this password's.
pub(crate) fn opened(text: &str, password: &str) -> Result<Signer> {
    let (text, name) = (text.trim_start_matches('\u{feff}'), Path::new("this"));
    if !text.starts_with(lock::FAMILY) {
        return parse(text, name);
    }
    let locked = lock::Locked::parse(text).map_err(|why| CliError::usage(format!("this file {why}")))?;
    let seed = locked.open(password).ok_or_else(|| CliError::usage("this password does not open the file"))?;
    Signer::from_seed(seed).map_err(|_| not_a_key(name))
}

/// The text of a key file, and its mode.
fn contents(path: &Path) -> Result<(String, u32)> {
    let failed = |error| CliError::local(&format!("read the key file {}", path.display()), error);
    // Before it is opened: a device or a pipe may have no end.
    let metadata = fs::metadata(path).map_err(failed)?;
    if !metadata.is_file() || metadata.len() > KEY_FILE_BYTES_MAX {
        return Err(not_a_key(path));
    }
    let text = fs::read_to_string(path).map_err(failed)?;
    // Editors of Windows begin a file with a byte order mark.
    Ok((text.trim_start_matches('\u{feff}').trim().to_owned(), metadata.permissions().mode()))
}

/// The key that 64 hex digits are; `path` says where they come from.
///
/// # Errors
/// When they are none.
pub(crate) fn parse(text: &str, path: &Path) -> Result<Signer> {
    let wrong = || not_a_key(path);
    let bytes = hex::decode(text.trim()).map_err(|_| wrong())?;
    Signer::from_seed(bytes.try_into().map_err(|_| wrong())?).map_err(|_| wrong())
}

fn not_a_key(path: &Path) -> CliError {
    CliError::usage(format!("{} is no key file: it must hold 64 hex digits", path.display()))
}

/// Makes a new key file; never overwrites one.
///
/// # Errors
/// When the file exists already or cannot be written.
pub(crate) fn create(path: &Path) -> Result<Signer> {
    let signer = Signer::generate().map_err(|error| CliError::local("make a key", error))?;
    write(path, &signer)?;
    Ok(signer)
}

/// Reads a key file, or makes it when it is absent.
pub(crate) fn read_or_create(path: &Path) -> Result<Signer> {
    if path.exists() { read(path) } else { create(path) }
}

/// Writes a key to a new file with mode 0600.
pub(crate) fn write(path: &Path, signer: &Signer) -> Result<()> {
    write_line(path, &hex::encode(signer.seed()))
}

/// The same under a password, which is asked for.
pub(crate) fn write_locked(path: &Path, signer: &Signer) -> Result<()> {
    // Before somebody types a password twice.
    if path.exists() {
        return Err(CliError::usage(format!("{} is there already: name a new file", path.display())));
    }
    write_line(path, &locked(signer, &password::for_new(path)?)?)
}

fn write_line(path: &Path, line: &str) -> Result<()> {
    let doing = format!("write the key file {}", path.display());
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder).map_err(|error| CliError::local(&doing, error))?;
    }
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(|error| CliError::local(&doing, error))?;
    writeln!(file, "{line}").map_err(|error| CliError::local(&doing, error))?;
    file.sync_all().map_err(|error| CliError::local(&doing, error))
}
