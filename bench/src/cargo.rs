//! Cargo, started by a program or test that cargo itself has started.
//!
//! `cargo run` and `cargo test` tell their child which package it is of, in its environment. Build scripts of dependencies watch
//! the same names (*ring*'s does), so a cargo that inherits them takes what is built for out of date, and so does the next one
//! that does not.

use std::{env, process::Command};

/// What is set for the one package that runs. Everything else that begins with `CARGO_` is somebody's settings, which hold here too.
const OF_A_PACKAGE: [&str; 4] = ["CARGO_CRATE_NAME", "CARGO_PRIMARY_PACKAGE", "CARGO_TARGET_TMPDIR", "OUT_DIR"];
const OF_A_PACKAGE_BEGIN: [&str; 3] = ["CARGO_BIN_", "CARGO_MANIFEST_", "CARGO_PKG_"];

/// The cargo that started this program, as if a person called it.
pub(crate) fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.env_remove("CARGO");
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_of_a_package)) {
        command.env_remove(name);
    }
    command
}

fn is_of_a_package(name: &str) -> bool {
    OF_A_PACKAGE.contains(&name) || OF_A_PACKAGE_BEGIN.iter().any(|begin| name.starts_with(begin))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn another_cargo_inherits_settings_and_no_package() {
        let command = cargo();
        let removed: Vec<&str> = command.get_envs().map(|(name, _)| name.to_str().unwrap()).collect();
        assert!(command.get_envs().all(|(_, value)| value.is_none()));
        // Both cargo and nextest set these for a test.
        for name in ["CARGO", "CARGO_MANIFEST_DIR", "CARGO_PKG_NAME", "CARGO_PKG_VERSION_PRE"] {
            assert!(removed.contains(&name), "{name} is inherited");
        }
        assert!(is_of_a_package("CARGO_MANIFEST_PATH"));
        for name in ["CARGO_HOME", "CARGO_TARGET_DIR", "CARGO_ENCODED_RUSTFLAGS", "CARGO_PROFILE_DEV_DEBUG", "PATH"] {
            assert!(!is_of_a_package(name) && !removed.contains(&name), "{name} is lost");
        }
    }
}
