//! A plain HTTP client, an HTTPS client that trusts one CA, and certificates from a CA that stands for a public one.

use super::person::Person;
use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// The paths of a certificate for 127.0.0.1, its private key and its CA's certificate.
pub struct Issued {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
}

/// Issues a certificate with the CA in `directory`, for a node key that nobody holds. The CA is
/// created if it does not exist.
pub fn issue(user: &Person, directory: &str) -> Issued {
    let ca = user.directory.join(directory).join("ca.pem");
    if !ca.exists() {
        user.stdout_of("certs ca --dir", directory);
    }
    let issued =
        user.json(&format!("certs node {} --host 127.0.0.1 --dir", "ab".repeat(32)), directory);
    let path = |field: &str| user.directory.join(issued[field].as_str().unwrap());
    Issued { certificate: path("certificate"), key: path("key"), ca }
}

/// Requests a page with these cookies, and returns its text or curl's error message.
pub fn get(ca: &Path, url: &str, cookies: &str) -> Result<String, String> {
    let output = Command::new("curl")
        .args(["--disable", "--http1.1", "--silent", "--show-error", "--fail", "--noproxy", "*"])
        .args(["--max-time", "300", "--header", &format!("Cookie: {cookies}"), url, "--cacert"])
        .arg(ca)
        .output()
        .unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Returns the page "Share a device" at the site `url`, as the logged-in `user` sees it.
pub fn share_page(ca: &Path, url: &str, user: &Person) -> String {
    let (key, port) =
        (user.json("account key", "")["key"].clone(), url.rsplit_once(':').unwrap().1);
    get(ca, &format!("{url}/share"), &format!("key{port}={}", key.as_str().unwrap())).unwrap()
}

/// Requests a page without TLS, optionally with a bearer token, and returns its status and its text.
pub fn get_plain(url: &str, token: Option<&str>) -> (u16, String) {
    let agent: ureq::Agent =
        ureq::Agent::config_builder().proxy(None).http_status_as_error(false).build().into();
    let mut request = agent.get(url);
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let mut response = request.call().unwrap();
    (response.status().as_u16(), response.body_mut().read_to_string().unwrap())
}
