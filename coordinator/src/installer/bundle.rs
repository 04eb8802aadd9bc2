//! The release bundle, a directory with the program for each platform. Only files that match the
//! bundle's `SHA256SUMS` are served.
//!
//! An operator may replace the bundle at any time, so every use first checks whether its files have
//! changed. A bad bundle never stops the coordinator, whose other work matters more.

use matrixai_platform::fs::FileStatus;
use ring::digest::{Context, SHA256};
use std::{
    fs::File,
    io::{self, ErrorKind, Read as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

/// The programs that a bundle may contain.
pub(crate) const PROGRAMS: [&str; 4] = [
    "matrixai-x86_64-linux",
    "matrixai-aarch64-linux",
    "matrixai-x86_64-windows.exe",
    "matrixai-aarch64-macos",
];
const SUMS: &str = "SHA256SUMS";
const VERSION: &str = "VERSION";
const OWN_VERSION: &str = env!("CARGO_PKG_VERSION");
/// The number of bytes that are read of `SHA256SUMS`, and below of `VERSION`.
const SUMS_BYTES_MAX: u64 = 64 << 10;
const VERSION_BYTES_MAX: u64 = 64;

/// The bundle in a directory. Clones share the result of the latest verification.
#[derive(Debug, Clone)]
pub(crate) struct Bundle {
    /// The directory, which is empty if the coordinator has no bundle.
    directory: PathBuf,
    verified: Arc<Mutex<(Vec<Option<FileStatus>>, Contents)>>,
}

/// The part of a bundle that can be served.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    /// The name and the SHA-256 of each intact program.
    pub(crate) programs: Vec<(&'static str, [u8; 32])>,
    /// Sentences on what cannot be served, or an empty string. Visitors see them, so they name no
    /// path.
    pub(crate) problem: String,
}

impl Bundle {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, verified: Arc::default() }
    }

    /// Returns the bundle's present contents. A verification that has begun is finished even if the
    /// caller gives up, so the next caller does not start again.
    pub(crate) async fn contents(&self) -> Contents {
        if self.directory.as_os_str().is_empty() {
            return Contents::default();
        }
        let bundle = self.clone();
        // The task is cancelled only when the coordinator shuts down.
        tokio::task::spawn_blocking(move || bundle.refresh()).await.unwrap_or_default()
    }

    pub(crate) fn path(&self, program: &'static str) -> PathBuf {
        self.directory.join(program)
    }

    fn refresh(&self) -> Contents {
        let mut verified = self.verified.lock().unwrap_or_else(PoisonError::into_inner);
        // The statuses are read first, so a file that changes meanwhile is verified again.
        let files = PROGRAMS.into_iter().chain([SUMS, VERSION]);
        let statuses: Vec<_> =
            files.map(|name| FileStatus::of_path(&self.path(name)).ok()).collect();
        if statuses != verified.0 {
            let contents = verify(&self.directory)
                .unwrap_or_else(|problem| Contents { programs: Vec::new(), problem });
            let programs: Vec<_> = contents.programs.iter().map(|(name, _)| name).collect();
            let (directory, problem) = (self.directory.display(), &contents.problem);
            if problem.is_empty() {
                tracing::info!(%directory, ?programs, "serving the release bundle");
            } else {
                tracing::warn!(%directory, ?programs, %problem, "replace the release bundle");
            }
            *verified = (statuses, contents);
        }
        verified.1.clone()
    }
}

/// Verifies every program of a bundle. The error is a problem that affects all of them.
fn verify(directory: &Path) -> Result<Contents, String> {
    let unreadable =
        |name: &str, error: io::Error| format!("The file {name} cannot be read: {}.", error.kind());
    let text = |name: &str, bytes_max| {
        let mut text = String::new();
        File::open(directory.join(name))
            .and_then(|file| file.take(bytes_max).read_to_string(&mut text))
            .map_err(|error| unreadable(name, error))?;
        Ok::<_, String>(text)
    };
    // A worker of another version may not be able to join, or to follow the network's rules.
    let version = text(VERSION, VERSION_BYTES_MAX)?;
    if version.trim() != OWN_VERSION {
        return Err(format!(
            "The bundle has version {:?}, but the coordinator has version {OWN_VERSION}.",
            version.trim()
        ));
    }
    let sums = text(SUMS, SUMS_BYTES_MAX)?;
    let sums = parse_sums(&sums)?;
    let (mut programs, mut problems) = (Vec::new(), Vec::new());
    for name in PROGRAMS {
        let listed = sums.iter().find(|(listed, _)| *listed == name).map(|(_, sum)| *sum);
        match (listed, hash_file(&directory.join(name))) {
            (Some(listed), Ok(found)) if listed == found => programs.push((name, found)),
            (Some(_), Ok(_)) => problems.push(format!("The file {name} does not match {SUMS}.")),
            (None, Ok(_)) => problems.push(format!("The file {name} is not listed in {SUMS}.")),
            (None, Err(error)) if error.kind() == ErrorKind::NotFound => {}
            (_, Err(error)) => problems.push(unreadable(name, error)),
        }
    }
    if programs.is_empty() && problems.is_empty() {
        return Err("The bundle contains no program.".to_owned());
    }
    Ok(Contents { programs, problem: problems.join(" ") })
}

/// Parses the output of `sha256sum`, in its text or its binary mode, into names and hashes.
fn parse_sums(text: &str) -> Result<Vec<(&str, [u8; 32])>, String> {
    fn entry(line: &str) -> Option<(&str, [u8; 32])> {
        let (sum, name) = line.split_once(' ')?;
        let name = name.strip_prefix([' ', '*'])?;
        Some((name.strip_prefix("./").unwrap_or(name), hex::decode(sum).ok()?.try_into().ok()?))
    }
    let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.is_empty());
    lines
        .map(|(number, line)| {
            entry(line).ok_or_else(|| format!("Line {number} of {SUMS} is not a hash and a name."))
        })
        .collect()
}

fn hash_file(path: &Path) -> io::Result<[u8; 32]> {
    let (mut file, mut hash) = (File::open(path)?, Context::new(&SHA256));
    let mut chunk = vec![0; super::CHUNK_BYTES];
    while let count @ 1.. = file.read(&mut chunk)? {
        hash.update(&chunk[..count]);
    }
    Ok(hash.finish().as_ref().try_into().expect("a SHA-256 hash has 32 bytes"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    const LINUX: &str = PROGRAMS[0];
    const WINDOWS: &str = PROGRAMS[2];
    /// The hash of "abc", which is the first test vector of FIPS 180.
    const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    /// Verifies an intact bundle, changes one file or removes it, and checks what is served then.
    fn check((file, text): (&str, Option<&str>), served: &[&str], problem: &str) {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
        write(VERSION, &format!("{OWN_VERSION}\r\n"));
        write(SUMS, &format!("{ABC}  ./{LINUX}\r\n{ABC} *{WINDOWS}\n\n{ABC}  wheels/a.whl\n"));
        [LINUX, WINDOWS].into_iter().for_each(|name| write(name, "abc"));
        let bundle = Bundle::new(directory.path().to_owned());
        let abc = hex::decode(ABC).unwrap().try_into().unwrap();
        let programs = vec![(LINUX, abc), (WINDOWS, abc)];
        assert_eq!(bundle.refresh(), Contents { programs, problem: String::new() });

        match text {
            Some(text) => write(file, text),
            None => fs::remove_file(directory.path().join(file)).unwrap(),
        }
        let found = bundle.refresh();
        let names: Vec<_> = found.programs.iter().map(|(name, _)| *name).collect();
        assert!(names == served && found.problem.contains(problem), "{file}: {found:?}");
    }

    #[test]
    fn a_damaged_program_does_not_affect_the_others() {
        check((WINDOWS, Some("ab")), &[LINUX], "windows.exe does not match");
        check((LINUX, None), &[WINDOWS], "x86_64-linux cannot be read");
        check((PROGRAMS[1], Some("abc")), &[LINUX, WINDOWS], "aarch64-linux is not listed");
    }

    #[test]
    fn nothing_is_served_without_the_right_version_and_valid_sums() {
        check((VERSION, Some("9999.0.0-other\n")), &[], "has version \"9999.0.0-other\", but");
        check((VERSION, None), &[], "VERSION cannot be read");
        check((SUMS, None), &[], "SHA256SUMS cannot be read");
        check((SUMS, Some(&format!("{ABC}  {LINUX}\nba78  {WINDOWS}\n"))), &[], "Line 2 of");
    }

    #[tokio::test]
    async fn only_a_configured_bundle_can_have_a_problem() {
        assert_eq!(Bundle::new(PathBuf::new()).contents().await, Contents::default());
        let directory = tempfile::tempdir().unwrap();
        let absent = Bundle::new(directory.path().join("secret")).contents().await;
        assert!(absent.problem.contains("VERSION") && !absent.problem.contains("secret"));
    }
}
