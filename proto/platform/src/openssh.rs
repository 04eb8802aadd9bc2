//! The differences between the builds of OpenSSH's client, for a program that is its `ProxyCommand`.

#[cfg_attr(target_os = "linux", path = "openssh/linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "openssh/other.rs")]
mod system;

use std::{borrow::Cow, ffi::OsString, path::PathBuf};

/// Whether `KnownHostsCommand /bin/echo` can supply a host key. Windows has no such program, and
/// the OpenSSH 8.1 of Windows 10 lacks that setting.
pub const HAS_ECHO: bool = cfg!(unix);

/// Whether OpenSSH finds an agent without `SSH_AUTH_SOCK`, as it does at a named pipe on Windows.
pub const HAS_DEFAULT_AGENT: bool = cfg!(windows);

/// Returns the program and the arguments of this process's parent, if that is OpenSSH's client.
pub fn parent_client() -> Option<(PathBuf, Vec<OsString>)> {
    system::parent_client()
}

/// Quotes one word of a `ProxyCommand`, and escapes OpenSSH's `%` tokens. Returns `None` if the
/// word cannot be expressed.
///
/// Windows' own OpenSSH passes the line to `CreateProcess`, whereas that of Git for Windows passes
/// it to a POSIX shell. Both understand forward slashes and double quotation marks.
pub fn quote(word: &str) -> Option<String> {
    if word.contains(char::is_control) || cfg!(windows) && word.contains('"') {
        return None;
    }
    let word: Cow<'_, str> =
        if cfg!(windows) { word.replace('\\', "/").into() } else { word.into() };
    let is_plain =
        word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:,".contains(&byte));
    let quoted = match is_plain {
        true => word.into_owned(),
        false if cfg!(windows) => format!("\"{word}\""),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    };
    Some(quoted.replace('%', "%%"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_stay_single_words() {
        assert_eq!(quote("/home/a/key").as_deref(), Some("/home/a/key"));
        #[cfg(unix)]
        assert_eq!(quote("/it's 5%/$(id)").as_deref(), Some(r"'/it'\''s 5%%/$(id)'"));
        #[cfg(windows)]
        assert_eq!(quote(r"C:\it's 5%\key").as_deref(), Some(r#""C:/it's 5%%/key""#));
        assert_eq!(quote("a\nb"), None);
    }
}
