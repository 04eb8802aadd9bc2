//! Runs cargo from a program or test that cargo itself started.
//!
//! `cargo run` and `cargo test` describe the current package in their child's environment. Build
//! scripts of dependencies such as *ring* watch the same variables, so a nested cargo that
//! inherited them would rebuild everything, and so would the next cargo that did not.

use std::{env, process::Command};

/// The variables that describe the running package. All other variables that start with `CARGO_`
/// are user settings and must be inherited.
const PACKAGE_VARIABLES: [&str; 4] =
    ["CARGO_CRATE_NAME", "CARGO_PRIMARY_PACKAGE", "CARGO_TARGET_TMPDIR", "OUT_DIR"];
const PACKAGE_VARIABLE_PREFIXES: [&str; 3] = ["CARGO_BIN_", "CARGO_MANIFEST_", "CARGO_PKG_"];

/// Returns a command for the cargo that started this program, without the package-specific
/// environment variables.
pub(crate) fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.env_remove("CARGO");
    for (name, _) in
        env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_package_variable))
    {
        command.env_remove(name);
    }
    command
}

fn is_package_variable(name: &str) -> bool {
    PACKAGE_VARIABLES.contains(&name)
        || PACKAGE_VARIABLE_PREFIXES.iter().any(|begin| name.starts_with(begin))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn another_cargo_inherits_settings_and_no_package() {
        let command = cargo();
        let removed: Vec<&str> =
            command.get_envs().map(|(name, _)| name.to_str().unwrap()).collect();
        assert!(command.get_envs().all(|(_, value)| value.is_none()));
        // Both cargo and nextest set these environment variables for a test.
        for name in ["CARGO", "CARGO_MANIFEST_DIR", "CARGO_PKG_NAME", "CARGO_PKG_VERSION_PRE"] {
            assert!(removed.contains(&name), "{name} is inherited");
        }
        assert!(is_package_variable("CARGO_MANIFEST_PATH"));
        for name in [
            "CARGO_HOME",
            "CARGO_TARGET_DIR",
            "CARGO_ENCODED_RUSTFLAGS",
            "CARGO_PROFILE_DEV_DEBUG",
            "PATH",
        ] {
            assert!(!is_package_variable(name) && !removed.contains(&name), "{name} is lost");
        }
    }
}
