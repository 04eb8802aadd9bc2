//! Key files, which hold an Ed25519 seed either as 64 hex digits readable only by the owner, or
//! encrypted with a password.

mod lock;

pub use lock::{EncryptedKey, locked};

use crate::{Error, Result};
use matrixai_platform::fs::{PRIVATE, open, permission_bits};
use matrixai_proto::envelope::Signer;
use std::{fs, io::Write as _, path::Path};

/// The maximum size of a key file, in bytes, which leaves space for some blank lines.
const KEY_FILE_BYTES_MAX: u64 = 1_024;
/// The error name for a password that does not decrypt its key file.
pub const WRONG_PASSWORD: &str = "wrong_password";

/// The contents of a key file.
#[derive(Debug)]
pub enum KeyFile {
    /// A key that needs no password.
    Plain(Signer),
    /// A key that [`unlock`] decrypts with its password.
    Encrypted(EncryptedKey),
}

/// Reads a key file that has no password.
///
/// # Errors
/// Fails like [`load`], and with the name `no_password` if the file is encrypted.
pub fn read(path: &Path) -> Result<Signer> {
    match load(path)? {
        KeyFile::Plain(signer) => Ok(signer),
        KeyFile::Encrypted(_) => {
            Err(Error::usage(format!("{} needs a password", path.display())).named("no_password"))
        }
    }
}

/// Reads a key file that may be encrypted.
///
/// # Errors
/// Fails if the file is missing or is not a key, or if it is unencrypted and readable by others.
pub fn load(path: &Path) -> Result<KeyFile> {
    let (text, mode) = contents(path)?;
    if text.starts_with(lock::FORMAT_PREFIX) {
        return EncryptedKey::parse(&text)
            .map(KeyFile::Encrypted)
            .map_err(|reason| Error::usage(format!("the key file {} {reason}", path.display())));
    }
    if mode.is_some_and(|mode| mode & 0o077 != 0) {
        let shown = path.display();
        return Err(Error::usage(format!(
            "the key file {shown} can be read by others: run chmod 600 on it"
        )));
    }
    parse(&text, path).map(KeyFile::Plain)
}

/// Whether a file holds a password-encrypted key.
pub fn is_locked(path: &Path) -> bool {
    contents(path).is_ok_and(|(text, _)| text.starts_with(lock::FORMAT_PREFIX))
}

/// Decrypts a key. `path` names its file in errors.
///
/// # Errors
/// Fails with the name [`WRONG_PASSWORD`] if the password does not decrypt the key.
pub fn unlock(key: &EncryptedKey, password: &str, path: &Path) -> Result<Signer> {
    let (seed, shown) = (key.decrypt(password), path.display());
    let invalid =
        || Error::usage(format!("the password of {shown} is wrong, or the file is damaged"));
    Signer::from_seed(seed.ok_or_else(|| invalid().named(WRONG_PASSWORD))?)
        .map_err(|_| not_a_key(path))
}

/// Parses the text of a key file, decrypting it with `password` if it is encrypted.
///
/// # Errors
/// Fails if the text is not a key or the password is wrong.
pub fn decrypt(text: &str, password: &str) -> Result<Signer> {
    let (text, name) = (text.trim_start_matches('\u{feff}'), Path::new("this"));
    if !text.starts_with(lock::FORMAT_PREFIX) {
        return parse(text, name);
    }
    let locked = lock::EncryptedKey::parse(text)
        .map_err(|reason| Error::usage(format!("this file {reason}")))?;
    let seed = locked
        .decrypt(password)
        .ok_or_else(|| Error::usage("this password does not open the file"))?;
    Signer::from_seed(seed).map_err(|_| not_a_key(name))
}

/// Returns the text of a key file and its permission bits, which Windows does not have.
fn contents(path: &Path) -> Result<(String, Option<u32>)> {
    let failed = |error| Error::local(&format!("read the key file {}", path.display()), error);
    // Check the file type before opening it, because reading a device or a pipe may never end.
    let metadata = fs::metadata(path).map_err(failed)?;
    if !metadata.is_file() || metadata.len() > KEY_FILE_BYTES_MAX {
        return Err(not_a_key(path));
    }
    // Windows editors may start a file with a byte order mark, and PowerShell's `>` writes UTF-16.
    let text = crate::text::utf8(fs::read(path).map_err(failed)?).map_err(|_| not_a_key(path))?;
    Ok((text.trim().to_owned(), permission_bits(&metadata)))
}

/// Parses a key from 64 hex digits. `path` names their source in errors.
///
/// # Errors
/// Fails if the text is not a valid seed.
pub fn parse(text: &str, path: &Path) -> Result<Signer> {
    let invalid = || not_a_key(path);
    let bytes = hex::decode(text.trim()).map_err(|_| invalid())?;
    Signer::from_seed(bytes.try_into().map_err(|_| invalid())?).map_err(|_| invalid())
}

fn not_a_key(path: &Path) -> Error {
    Error::usage(format!("{} is not a key file: it must hold 64 hex digits", path.display()))
}

/// Generates a key and writes it to a new file. An existing file is never overwritten.
///
/// # Errors
/// Fails if the file already exists or cannot be written.
pub fn create(path: &Path) -> Result<Signer> {
    let signer = Signer::generate().map_err(|error| Error::local("generate a key", error))?;
    write(path, &signer)?;
    Ok(signer)
}

/// Writes a key to a new file with mode 0600.
///
/// # Errors
/// Fails if the file already exists or cannot be written.
pub fn write(path: &Path, signer: &Signer) -> Result<()> {
    write_line(path, &hex::encode(signer.seed()))
}

/// Writes a key, encrypted with a password, to a new file with mode 0600.
///
/// # Errors
/// Fails if the password is empty, or if the file already exists or cannot be written.
pub fn write_locked(path: &Path, signer: &Signer, password: &str) -> Result<()> {
    write_line(path, &locked(signer, password)?)
}

fn write_line(path: &Path, line: &str) -> Result<()> {
    let action = format!("write the key file {}", path.display());
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder).map_err(|error| Error::local(&action, error))?;
    }
    let mut file = open(fs::File::options().write(true).create_new(true), path, PRIVATE)
        .map_err(|error| Error::local(&action, error))?;
    writeln!(file, "{line}").map_err(|error| Error::local(&action, error))?;
    file.sync_all().map_err(|error| Error::local(&action, error))
}
