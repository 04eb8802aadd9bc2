//! The style sheet and the scripts, which are part of the program.

use matrixai_protocol::sha256;
use std::sync::LazyLock;

macro_rules! files {
    ($($name:literal),*) => { [$(($name, include_str!(concat!("../static/", $name)))),*] };
}

const FILES: [(&str, &str); 11] = files![
    "style.css",
    "site.js",
    "forms.js",
    "wire.js",
    "ed25519.js",
    "vault.js",
    "commands.js",
    "wallet.js",
    "keys.js",
    "check.js",
    "receipt.js"
];

/// Names the folder of these very files, so that browsers keep them for good and never mix two versions.
static EDITION: LazyLock<String> = LazyLock::new(|| hex::encode(&sha256(&FILES.map(|(_, text)| text.as_bytes()))[..6]));

/// Where a file is served.
pub(crate) fn address(name: &str) -> String {
    format!("/static/{}/{name}", *EDITION)
}

/// The media type and the text of what is served at a path, and whether that will never change.
pub(crate) fn at(path: &str) -> Option<(&'static str, &'static str, bool)> {
    let (name, text) = FILES.iter().find(|(name, _)| path.rsplit('/').next() == Some(name))?;
    let kind = if name.ends_with(".css") { "text/css; charset=utf-8" } else { "text/javascript; charset=utf-8" };
    Some((kind, text, path == address(name)))
}
