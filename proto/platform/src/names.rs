//! File names that come from other machines, and the local names under which they are stored.
//!
//! Linux accepts almost any name. Windows reads `CON` as a device, `a:b` as a stream of the file `a`,
//! `..\x` as a path and `PROGRA~1` as an alias, and it drops trailing dots. Windows and macOS also take
//! names that differ in case for the same name. [`NameRules`] states these rules as pure functions, so
//! the rules of every system are tested on every system.
//!
//! A client stores such a file under a substitute name ([`LocalNames`]), because names with a colon,
//! such as timestamps, are common in outputs. Code that reads existing files by such names, as from an
//! image's directory, refuses them instead ([`NameRules::check_paths`]). Paths from other machines
//! always have `/` as their separator.

#[cfg(test)]
mod tests;

use std::{
    borrow::Cow,
    collections::{HashMap, HashSet},
    fmt, fs,
    path::{MAIN_SEPARATOR, Path, PathBuf},
};
use unicode_normalization::UnicodeNormalization as _;

const NAME_BYTES_MAX: usize = 255;
/// The sizes of the parts of a name that its substitute keeps. With the hash, they fit into a name.
const STEM_BYTES_MAX: usize = 200;
const EXTENSION_BYTES_MAX: usize = 32;
const WINDOWS_FORBIDDEN: &str = r#"<>:"\|?*"#;
const WINDOWS_DEVICES: [&str; 6] = ["CON", "PRN", "AUX", "NUL", "CONIN$", "CONOUT$"];
/// The extensions of the files that `cmd.exe`, the loader or Explorer use merely because they are in
/// the current directory.
const WINDOWS_IMPLICIT: [&str; 15] = [
    "bat", "cmd", "com", "dll", "exe", "js", "jse", "lnk", "msc", "scf", "url", "vbe", "vbs",
    "wsf", "wsh",
];

/// The rules for the file names of one operating system, with its usual file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameRules {
    Linux,
    MacOs,
    Windows,
}

/// A path that a system cannot hold. `Display` describes it in a sentence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidPath {
    pub path: String,
    pub reason: &'static str,
}

/// Assigns a local path below one directory to each path from another machine.
///
/// A name stays as it is if the system can hold it, and if it is not another spelling of an earlier
/// name or of an existing entry. Otherwise `10:30.log` becomes, for example, `10_30-f20cf109.log`. The
/// hash depends only on the name, so a repeated download updates the same files.
#[derive(Debug)]
pub struct LocalNames {
    rules: NameRules,
    /// The directory whose existing entries count.
    root: Option<PathBuf>,
    /// The directories that have been used, by their local paths.
    directories: HashMap<String, Directory>,
}

#[derive(Debug, Default)]
struct Directory {
    /// The spellings of the entries that existed at first, by their folded names.
    existing: HashMap<String, Vec<String>>,
    /// The local name of each remote name.
    assigned: HashMap<String, String>,
    /// The folded forms of the assigned local names.
    taken: HashSet<String>,
}

impl NameRules {
    /// The rules of the system that this program runs on.
    pub const LOCAL: Self = if cfg!(windows) {
        Self::Windows
    } else if cfg!(target_os = "macos") {
        Self::MacOs
    } else {
        Self::Linux
    };

    /// Checks that a name stands for exactly one ordinary entry of a directory.
    ///
    /// # Errors
    /// Returns the reason why it does not.
    pub fn check_name(self, name: &str) -> Result<(), &'static str> {
        if matches!(name, "" | "." | "..") || name.contains(['/', '\0']) {
            Err("it is not the name of a file")
        } else if name.len() > NAME_BYTES_MAX {
            Err("a name may have at most 255 bytes")
        } else if self != Self::Windows {
            Ok(())
        } else if name.contains(is_forbidden_on_windows) {
            Err(r#"Windows forbids control characters and < > : " \ | ? * in a name"#)
        } else if name.ends_with(['.', ' ']) {
            Err("Windows drops a dot or a space at the end of a name")
        } else if is_windows_device(name) {
            Err("Windows reserves this name for a device")
        } else if is_short_name(name) {
            Err("Windows may use this name as the short name of another file")
        } else {
            Ok(())
        }
    }

    /// Checks that relative paths can be created as they are, and that no two spellings among them
    /// and their parents stand for the same entry. A path may be repeated.
    ///
    /// # Errors
    /// Returns the first path that breaks a rule.
    pub fn check_paths<'a>(
        self,
        paths: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), InvalidPath> {
        let mut spellings: HashMap<(&str, Cow<'_, str>), &str> = HashMap::new();
        for path in paths {
            let (invalid, mut start) = (|reason| InvalidPath { path: path.to_owned(), reason }, 0);
            for name in path.split('/') {
                self.check_name(name).map_err(invalid)?;
                if *spellings.entry((&path[..start], self.fold(name))).or_insert(name) != name {
                    return Err(invalid("another name differs from it only in case or encoding"));
                }
                start += name.len() + 1;
            }
        }
        Ok(())
    }

    /// Returns a text that is equal for all names that the system may take for the same name.
    ///
    /// NTFS compares the upper case of each character, APFS the case-folded canonical decomposition,
    /// and HFS+ also ignores some invisible characters. One form covers all three, because telling two
    /// names apart needlessly costs only a substitute name.
    #[must_use]
    pub fn fold(self, name: &str) -> Cow<'_, str> {
        let is_visible = |character: &char| {
            !matches!(character, '\u{200c}'..='\u{200f}' | '\u{202a}'..='\u{202e}')
                && !matches!(character, '\u{206a}'..='\u{206f}' | '\u{feff}')
        };
        match self {
            Self::Linux => name.into(),
            Self::MacOs | Self::Windows => {
                let lower = name.chars().filter(is_visible).nfd().flat_map(char::to_lowercase);
                lower.flat_map(char::to_uppercase).nfd().collect::<String>().into()
            }
        }
    }

    /// Returns the name that [`LocalNames`] gives to the first entry of an empty directory.
    #[must_use]
    pub fn local_name(self, name: &str) -> String {
        let is_kept = self == Self::Linux || self.check_name(name).is_ok();
        if is_kept { name.to_owned() } else { substitute(name, 0) }
    }

    /// Whether an ordinary user can create symbolic links.
    #[must_use]
    pub const fn has_links(self) -> bool {
        !matches!(self, Self::Windows)
    }

    /// Whether the system may run a file of this name merely because it is in the current directory,
    /// as `cmd.exe` runs `git.bat` instead of the installed Git.
    #[must_use]
    pub fn runs_implicitly(self, name: &str) -> bool {
        let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
        self == Self::Windows
            && (WINDOWS_IMPLICIT.iter().any(|known| known.eq_ignore_ascii_case(extension))
                || name.eq_ignore_ascii_case("desktop.ini"))
    }
}

impl LocalNames {
    /// Begins to assign paths below `root`, which need not exist.
    #[must_use]
    pub fn new(rules: NameRules, root: &Path) -> Self {
        Self { rules, root: Some(Path::new(".").join(root)), directories: HashMap::new() }
    }

    /// Begins to assign the paths that an empty directory would get, without reading the disk.
    #[must_use]
    pub fn in_empty_directory(rules: NameRules) -> Self {
        Self { rules, root: None, directories: HashMap::new() }
    }

    /// Returns the local path for a relative path, with the same number of components and with `/`
    /// as the separator. Different paths get different entries. Under the rules of Linux every path
    /// stays as it is, so the caller must have refused `..` and absolute paths.
    pub fn local_path(&mut self, remote: &str) -> String {
        if self.rules == NameRules::Linux {
            return remote.to_owned();
        }
        let mut local = String::new();
        for name in remote.split('/') {
            let directory = self.directories.entry(local.clone()).or_insert_with(|| {
                let read = |root: &PathBuf| Directory::read(self.rules, &root.join(&local));
                self.root.as_ref().map(read).unwrap_or_default()
            });
            if !local.is_empty() {
                local.push('/');
            }
            local += directory.assign(self.rules, name);
        }
        local
    }
}

impl Directory {
    fn read(rules: NameRules, path: &Path) -> Self {
        let mut directory = Self::default();
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            directory.existing.entry(rules.fold(&name).into_owned()).or_default().push(name);
        }
        directory
    }

    fn assign(&mut self, rules: NameRules, name: &str) -> &str {
        self.assigned.entry(name.to_owned()).or_insert_with(|| {
            let original = rules.check_name(name).is_ok().then(|| name.to_owned());
            let mut candidates = original.into_iter().chain((0..).map(|at| substitute(name, at)));
            let free = candidates.find(|candidate| {
                let folded = rules.fold(candidate).into_owned();
                self.existing.get(&folded).is_none_or(|spellings| spellings.contains(candidate))
                    && self.taken.insert(folded)
            });
            free.expect("a directory has fewer entries than a name has substitutes")
        })
    }
}

impl fmt::Display for InvalidPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this machine cannot store the path {:?}: {}", self.path, self.reason)
    }
}

impl std::error::Error for InvalidPath {}

/// Returns a local path with `/` as its separator, as other machines expect it.
#[must_use]
pub fn with_slashes(path: &str) -> String {
    path.replace(MAIN_SEPARATOR, "/")
}

fn is_forbidden_on_windows(character: char) -> bool {
    character.is_ascii_control() || WINDOWS_FORBIDDEN.contains(character)
}

/// Windows ignores an extension, and spaces before it, when it looks for the name of a device.
fn is_windows_device(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or(name).trim_end_matches(' ').to_ascii_uppercase();
    let port = stem.strip_prefix("COM").or_else(|| stem.strip_prefix("LPT"));
    WINDOWS_DEVICES.contains(&stem.as_str())
        || port.is_some_and(|port| port.chars().count() == 1 && "0123456789¹²³".contains(port))
}

/// Whether a name has the form of the 8.3 aliases that Windows generates for long names.
fn is_short_name(name: &str) -> bool {
    let (stem, extension) = name.split_once('.').unwrap_or((name, ""));
    let is_number =
        |text: &str| !text.is_empty() && text.chars().all(|of| of.is_ascii_alphanumeric());
    stem.chars().count() <= 8
        && extension.chars().count() <= 3
        && stem.rsplit_once('~').is_some_and(|(_, number)| is_number(number))
}

/// Returns a name that every system can hold. It keeps the extension, by which programs recognise a
/// format, and the leading dot of a hidden file.
fn substitute(name: &str, attempt: u32) -> String {
    // The hash is FNV-1a, because it must not change between releases.
    let bytes = attempt.to_le_bytes().into_iter().chain(name.bytes());
    let hash = bytes
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let plain = name.replace(is_forbidden_on_windows, "_");
    let plain = plain.trim_end_matches(['.', ' ']);
    let (hidden, visible) =
        (if name.starts_with('.') { "." } else { "" }, plain.trim_start_matches('.'));
    let mut dots = visible.match_indices('.').map(|(at, _)| at);
    let dot = dots.find(|at| visible.len() - at <= EXTENSION_BYTES_MAX).unwrap_or(visible.len());
    let (stem, extension) = visible.split_at(dot);
    // The hash must come before the first dot, or the name of a device would remain one.
    let stem = stem[..stem.floor_char_boundary(STEM_BYTES_MAX)].replace('.', "_");
    format!("{hidden}{stem}-{hash:08x}{extension}")
}
