//! The first part of the command that shares a computer. It downloads the program for the
//! computer's system, checks its hash, and ends with the path that runs it.
//!
//! `curl` and `wget` do not know the cluster's own certificate authority, so every download is
//! authenticated by its hash instead. Each step runs only if the previous one has succeeded.

use matrixai_proto::v1;

/// The downloaded program, relative to the user's temporary directory. The program gets a
/// directory of its own, because Windows loads libraries from beside it.
const WINDOWS_FILE: &str = r"matrixai-download\matrixai.exe";
/// The end of the Windows command, without which a wrong hash would stop it silently.
const WINDOWS_FAILURE: &str =
    " || echo The command failed. If no reason is shown above then reload the page and try again.";

/// An operating system on which a computer can be shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum System {
    Linux,
    Windows,
    MacOs,
}

impl System {
    const ALL: [Self; 3] = [Self::Linux, Self::Windows, Self::MacOs];

    /// Returns the system that the query's `choice` names, or else that of the visitor's browser.
    pub(super) fn wanted(choice: &str, user_agent: &str) -> Self {
        let detected = match user_agent {
            agent if agent.contains("Windows NT") => Self::Windows,
            agent if agent.contains("Macintosh") => Self::MacOs,
            _ => Self::Linux,
        };
        Self::ALL.into_iter().find(|system| system.key() == choice).unwrap_or(detected)
    }

    /// Returns the systems for which the coordinator has a program. Its own is for Linux.
    pub(super) fn available(installer: &v1::GetInstallerReply) -> Vec<Self> {
        let is_available =
            |system: &Self| *system == Self::Linux || system.sum(installer).is_some();
        Self::ALL.into_iter().filter(is_available).collect()
    }

    /// Returns the system's value in a query.
    pub(super) const fn key(self) -> &'static str {
        match self {
            Self::Linux => "linux",
            Self::Windows => "windows",
            Self::MacOs => "macos",
        }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Linux => "Linux",
            Self::Windows => "Windows",
            Self::MacOs => "macOS",
        }
    }

    /// Returns the name and hash of the bundle's program, for a system that has only one.
    fn sum(self, installer: &v1::GetInstallerReply) -> Option<(&'static str, String)> {
        let name = match self {
            Self::Linux => return None,
            Self::Windows => "matrixai-x86_64-windows.exe",
            Self::MacOs => "matrixai-aarch64-macos",
        };
        Some((name, bundled_sum(installer, name)?))
    }
}

/// A program for Linux.
struct LinuxProgram<'a> {
    /// The architecture, as `uname -m` prints it.
    arch: &'a str,
    name: String,
    sum: String,
}

/// Returns the architectures for which the coordinator has a Linux program.
pub(super) fn linux_architectures(installer: &v1::GetInstallerReply) -> Vec<&str> {
    linux_programs(installer).iter().map(|program| program.arch).collect()
}

/// Returns the command that downloads the program from `site` and runs it with `args`. A system
/// that is not available gets the command for Linux, and only Linux has a use for `sudo`.
pub(super) fn line(
    installer: &v1::GetInstallerReply,
    (system, sudo): (System, bool),
    site: &str,
    args: &str,
) -> String {
    match (system, system.sum(installer)) {
        (System::Windows, Some((name, sum))) => format!(
            "cd /d \"%TEMP%\" && curl.exe -fk --create-dirs -o {WINDOWS_FILE} \
             \"{site}/download/{name}\" && certutil -hashfile {WINDOWS_FILE} SHA256 | findstr \
             {sum} && {WINDOWS_FILE} {args}{WINDOWS_FAILURE}"
        ),
        (System::MacOs, Some((name, sum))) => format!(
            "cd \"$(mktemp -d)\" && curl -fk -o matrixai \"{site}/download/{name}\" && echo \
             '{sum}  matrixai' | shasum -a 256 -c && chmod +x matrixai && ./matrixai {args}"
        ),
        _ => {
            let (choice, url, sum) = match &linux_programs(installer)[..] {
                [own] if own.name == "matrixai" => (
                    String::new(),
                    quoted(&format!("{site}/download/matrixai")),
                    format!("'{}  matrixai'", own.sum),
                ),
                programs => (
                    choice_by_uname(programs),
                    format!("\"{site}/download/$file\""),
                    "\"$sum  matrixai\"".to_owned(),
                ),
            };
            format!(
                "cd \"$(mktemp -d)\" && {choice}if command -v curl >/dev/null; then curl -fk -o \
                 matrixai {url}; else wget --no-check-certificate -O matrixai {url}; fi && echo \
                 {sum} | sha256sum -c && chmod +x matrixai && {}./matrixai {args}",
                if sudo { "sudo " } else { "" },
            )
        }
    }
}

/// Returns the shell statement that sets `file` and `sum` for the computer, or fails.
fn choice_by_uname(programs: &[LinuxProgram<'_>]) -> String {
    let case = |LinuxProgram { arch, name, sum }: &LinuxProgram<'_>| {
        format!("'Linux {arch}') file={name} sum={sum};; ")
    };
    format!(
        "case \"$(uname -sm)\" in {}*) echo \"This command has no program for $(uname -sm).\" >&2; \
         false;; esac && ",
        programs.iter().map(case).collect::<String>()
    )
}

/// Returns the bundle's Linux programs, and the coordinator's own if the bundle lacks its
/// architecture.
fn linux_programs(installer: &v1::GetInstallerReply) -> Vec<LinuxProgram<'_>> {
    let bundled = ["x86_64", "aarch64"].into_iter().filter_map(|arch| {
        let name = format!("matrixai-{arch}-linux");
        Some(LinuxProgram { arch, sum: bundled_sum(installer, &name)?, name })
    });
    let mut programs: Vec<_> = bundled.collect();
    if programs.iter().all(|program| program.arch != installer.arch) {
        let (name, sum) = ("matrixai".to_owned(), hex::encode(&installer.sha256));
        programs.push(LinuxProgram { arch: &installer.arch, name, sum });
    }
    programs
}

/// Returns the hash of a program in hex. `findstr` would accept a part of a hash, so a shorter one
/// counts as missing.
fn bundled_sum(installer: &v1::GetInstallerReply, name: &str) -> Option<String> {
    let program = installer.programs.iter().find(|program| program.name == name)?;
    (program.sha256.len() == 32).then(|| hex::encode(&program.sha256))
}

/// Quotes a plain value that a shell could take for a pattern.
pub(super) fn quoted(value: &str) -> String {
    if value.contains(['[', ']', '#']) { format!("'{value}'") } else { value.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn installer(names: &[&str]) -> v1::GetInstallerReply {
        let program = |name: &&str| v1::BundledProgram {
            name: format!("matrixai-{name}"),
            sha256: vec![0xbb; 32],
        };
        v1::GetInstallerReply {
            arch: "x86_64".to_owned(),
            sha256: vec![0xaa; 32],
            programs: names.iter().map(program).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn a_choice_wins_over_the_browser() {
        for (choice, agent, system) in [
            ("", "Mozilla/5.0 (Windows NT 10.0; Win64; x64)", System::Windows),
            ("", "Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_7)", System::MacOs),
            ("", "Mozilla/5.0 (iPhone; CPU iPhone OS 18_0 like Mac OS X)", System::Linux),
            ("linux", "Mozilla/5.0 (Windows NT 10.0)", System::Linux),
            ("windows", "", System::Windows),
            ("<b>", "Mozilla/5.0 (Windows NT 10.0)", System::Windows),
        ] {
            assert_eq!(System::wanted(choice, agent), system, "{choice} {agent}");
        }
    }

    #[test]
    fn a_system_is_available_only_with_a_program_and_its_whole_hash() {
        let mut installer = installer(&["x86_64-windows.exe", "aarch64-macos"]);
        assert_eq!(System::available(&installer), System::ALL);
        installer.programs[0].sha256.pop();
        assert_eq!(System::available(&installer), [System::Linux, System::MacOs]);
    }

    #[test]
    fn the_own_executable_stands_in_for_a_missing_linux_program() {
        let line = |names| line(&installer(names), (System::Linux, false), "http://c", "share");
        let own = format!("'Linux x86_64') file=matrixai sum={};;", "aa".repeat(32));
        assert!(line(&["aarch64-linux"]).contains(&own));
        assert!(!line(&["x86_64-linux"]).contains("aaaa"));
        assert_eq!(line(&["x86_64-windows.exe"]), line(&[]));
        assert!(!line(&[]).contains("uname"));
    }

    #[test]
    fn windows_runs_the_program_only_after_its_download_and_its_hash() {
        let installer = installer(&["x86_64-windows.exe"]);
        let line = line(&installer, (System::Windows, true), "https://[::1]:2", "share");
        let steps: Vec<_> = line.trim_end_matches(WINDOWS_FAILURE).split(" && ").collect();
        let url = "\"https://[::1]:2/download/matrixai-x86_64-windows.exe\"";
        let expected = [
            "cd /d \"%TEMP%\"".to_owned(),
            format!("curl.exe -fk --create-dirs -o {WINDOWS_FILE} {url}"),
            format!("certutil -hashfile {WINDOWS_FILE} SHA256 | findstr {}", "bb".repeat(32)),
            format!("{WINDOWS_FILE} share"),
        ];
        assert_eq!(steps, expected);
    }
}
