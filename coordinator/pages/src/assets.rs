//! The style sheet and the scripts, which are embedded in the binary.

use matrixai_protocol::sha256;
use std::sync::LazyLock;

macro_rules! files {
    ($($name:literal),*) => { [$(($name, include_str!(concat!("../static/", $name)))),*] };
}

const FILES: [(&str, &str); 14] = files![
    "style.css",
    "site.js",
    "forms.js",
    "answer.js",
    "wire.js",
    "ed25519.js",
    "vault.js",
    "commands.js",
    "wallet.js",
    "keys.js",
    "membership.js",
    "sign-on.js",
    "check.js",
    "receipt.js"
];

/// A content hash used as the directory name in asset URLs, so that browsers can cache the files
/// indefinitely and never mix two versions.
static CONTENT_HASH: LazyLock<String> =
    LazyLock::new(|| hex::encode(&sha256(&FILES.map(|(_, text)| text.as_bytes()))[..6]));

/// Returns the URL of a static asset, such as the style sheet or a script.
pub(crate) fn url(name: &str) -> String {
    format!("/static/{}/{name}", *CONTENT_HASH)
}

/// Returns the media type and content of the asset at a path, and whether it may be cached as
/// immutable.
pub(crate) fn lookup(path: &str) -> Option<(&'static str, &'static str, bool)> {
    let (name, text) = FILES.iter().find(|(name, _)| path.rsplit('/').next() == Some(name))?;
    let kind = if name.ends_with(".css") {
        "text/css; charset=utf-8"
    } else {
        "text/javascript; charset=utf-8"
    };
    Some((kind, text, path == url(name)))
}
