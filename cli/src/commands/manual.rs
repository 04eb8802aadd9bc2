//! Generates man pages from the `--help` texts: one for the program and one per subcommand.

use crate::args::Cli;
use clap::CommandFactory as _;
use matrixai_client::{Error, Result};
use std::{fs, path::Path};

/// Writes the man pages (`matrixai.1`, `matrixai-job-run.1`, …) to a directory, creating it if
/// needed. Hidden subcommands get no page.
pub(crate) fn write(folder: &Path) -> Result<()> {
    let written =
        fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(Cli::command(), folder));
    written.map_err(|error| {
        Error::local(&format!("write manual pages to {}", folder.display()), error)
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn each_subcommand_has_a_page() {
        let folder = tempfile::tempdir().unwrap();
        let pages = folder.path().join("man/man1");
        write(&pages).unwrap();
        let page = |name: &str| fs::read_to_string(pages.join(name)).unwrap_or_default();
        assert!(page("matrixai.1").contains("matrixai\\-job(1)"), "{}", page("matrixai.1"));
        assert!(page("matrixai-job-run.1").contains("\\-\\-tasks"));
        assert!(!pages.join("matrixai-manual.1").exists(), "it is for packages");
        write(Path::new("/proc/none")).unwrap_err();
    }
}
