//! Reads the parent process from `/proc`.

use std::{
    ffi::{OsStr, OsString},
    fs,
    os::unix::{ffi::OsStrExt as _, process::parent_id},
    path::{Path, PathBuf},
};

pub(super) fn parent_client() -> Option<(PathBuf, Vec<OsString>)> {
    let process = Path::new("/proc").join(parent_id().to_string());
    let program = process.join("exe");
    fs::read_link(&program).ok().filter(|path| path.ends_with("ssh"))?;
    let line = fs::read(process.join("cmdline")).ok()?;
    let words = line.strip_suffix(b"\0")?.split(|byte| *byte == 0).skip(1);
    Some((program, words.map(|word| OsStr::from_bytes(word).to_owned()).collect()))
}
