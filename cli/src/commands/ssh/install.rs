//! Installs a task's `Host` block in a file of its own, which the first line of `~/.ssh/config`
//! includes. The block thereby takes precedence over all of the user's sections.

use matrixai_client::{Error, Result};
use matrixai_files::{PRIVATE, Replacement, Survives};
use matrixai_platform::{
    dirs,
    fs::{canonicalize, create_private_dir_all},
    names::NameRules,
};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

const INCLUDE: &str = "Include ~/.ssh/matrixai/*.conf";

/// Returns the path of the user's configuration file, which may not exist.
pub(super) fn user_config() -> Option<PathBuf> {
    Some(dirs::home()?.join(".ssh").join("config"))
}

/// Writes the block of `host` beside `config`, replacing an earlier one, and returns its path.
///
/// # Errors
/// Fails if a file cannot be read or written. `config` is then unchanged.
pub(super) fn install(config: &Path, host: &str, block: &str) -> Result<PathBuf> {
    let directory = config.with_file_name("matrixai");
    // Windows would take `aux.conf` for a device.
    let file = directory.join(NameRules::LOCAL.local_name(&format!("{host}.conf")));
    let created = create_private_dir_all(&directory);
    created
        .and_then(|()| replace(&file, format!("{block}\n").as_bytes()))
        .map_err(|error| Error::local(&format!("write {}", file.display()), error))?;
    include_first(config).map_err(|error| {
        Error::local(&format!("update {}", config.display()), error)
            .with_hint(format!("; add `{INCLUDE}` as its first line yourself"))
    })?;
    Ok(file)
}

/// Whether a configuration has a `Host` line that names `host` literally.
pub(super) fn names_host(config: &str, host: &str) -> bool {
    config.lines().any(|line| {
        let mut words = line.split([' ', '\t', '=', '"']).filter(|word| !word.is_empty());
        words.next().is_some_and(|word| word.eq_ignore_ascii_case("host"))
            && words.any(|word| word == host)
    })
}

/// Makes [`INCLUDE`] the first setting of `config`, and keeps all other lines.
fn include_first(config: &Path) -> io::Result<()> {
    // The file may be a link into a repository of dotfiles, which must stay a link.
    let (config, old) = match fs::symlink_metadata(config) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => (config.to_owned(), Vec::new()),
        _ => (canonicalize(config)?, fs::read(config)?),
    };
    let lines = || old.split_inclusive(|byte| *byte == b'\n');
    let mut settings =
        lines().map(<[u8]>::trim_ascii).filter(|line| !line.is_empty() && !line.starts_with(b"#"));
    if settings.next() == Some(INCLUDE.as_bytes()) {
        return Ok(());
    }
    let mut new = format!("{INCLUDE}\n").into_bytes();
    new.extend(lines().filter(|line| line.trim_ascii() != INCLUDE.as_bytes()).flatten());
    replace(&config, &new)
}

/// Replaces a file atomically and keeps its permissions. Only its owner can read a new one.
fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    let replacement = Replacement::new(path, PRIVATE)?;
    if let Ok(old) = fs::metadata(path) {
        replacement.file().set_permissions(old.permissions())?;
    }
    replacement.commit_bytes(contents, Survives::PowerLoss).map(drop)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    #[test]
    fn a_first_installation_creates_private_files() {
        let home = tempfile::tempdir().unwrap();
        let config = home.path().join(".ssh/config");
        let file = install(&config, "box", "Host box").unwrap();
        assert_eq!(fs::read_to_string(&config).unwrap(), format!("{INCLUDE}\n"));
        for path in [config.parent().unwrap(), &config, &file] {
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0);
        }
    }

    #[test]
    fn the_include_moves_to_the_top_of_a_linked_file_and_a_block_is_replaced() {
        let home = tempfile::tempdir().unwrap();
        let (config, target) = (home.path().join("config"), home.path().join("dotfile"));
        let own = b"# caf\xe9\nHost *\n  ForwardAgent yes\n";
        fs::write(&target, [own, INCLUDE.as_bytes()].concat()).unwrap();
        symlink(&target, &config).unwrap();
        for block in ["Host box\n  Port 1", "Host box\n  Port 2"] {
            let file = install(&config, "box", block).unwrap();
            assert_eq!(fs::read_to_string(file).unwrap(), format!("{block}\n"));
            assert_eq!(fs::read(&target).unwrap(), [INCLUDE.as_bytes(), b"\n", own].concat());
        }
        assert!(config.is_symlink());
    }

    #[test]
    fn only_a_host_line_with_the_same_name_counts() {
        assert!(names_host("  host=a box\n", "box"));
        assert!(!names_host("Host * box2\n  HostName box\n# Host box", "box"));
    }
}
