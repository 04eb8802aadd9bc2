//! Reads the registry credentials stored by `docker login` and `podman login`
//! (containers-auth.json(5), docker-credential-helpers).

use crate::{
    error::{ImageError, fail, quoted},
    name::{DOCKER_HUB, Repository, registry_name},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::Value;
use std::{
    env,
    fs::File,
    io::{Read, Write},
    path::PathBuf,
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

const FILE_BYTES_MAX: u64 = 1 << 20;
/// The timeout for a credential helper, which may prompt the user to unlock a keyring.
const HELPER_WAIT: Duration = Duration::from_secs(60);
/// The key under which Docker stores the credentials for Docker Hub.
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";

/// Registry credentials. The type deliberately lacks `Debug`, so that they cannot be logged.
pub(crate) enum Credentials {
    /// `user:password` in Base64.
    Basic(String),
    /// An OAuth 2 refresh token, which Docker calls an identity token.
    Refresh(String),
}

/// Returns the credential files to search, in order of precedence.
pub(crate) fn files() -> Vec<PathBuf> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let files = [
        variable("DOCKER_CONFIG").map(|dir| dir.join("config.json")),
        matrixai_platform::dirs::home().map(|dir| dir.join(".docker/config.json")),
        variable("REGISTRY_AUTH_FILE"),
        variable("XDG_RUNTIME_DIR").map(|dir| dir.join("containers/auth.json")),
    ];
    files.into_iter().flatten().collect()
}

/// Returns the first credentials found for a repository. A broken file or helper is an error only
/// if no other source has credentials.
pub(crate) fn find(
    files: &[PathBuf],
    repository: &Repository,
) -> Result<Option<Credentials>, ImageError> {
    let mut failure = None;
    for path in files {
        let Ok(file) = File::open(path) else { continue };
        // Discard the parser's own message, because it could quote a secret.
        let found = serde_json::from_reader(std::io::BufReader::new(file.take(FILE_BYTES_MAX)))
            .map_err(|_| ImageError(format!("{} is not JSON: repair or remove it", path.display())))
            .and_then(|settings| in_settings(&settings, repository));
        match found {
            Ok(None) => {}
            Ok(found) => return Ok(found),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    failure.map_or(Ok(None), Err)
}

fn in_settings(
    settings: &Value,
    repository: &Repository,
) -> Result<Option<Credentials>, ImageError> {
    let whole = format!("{}/{}/", repository.registry, repository.name);
    // Podman's keys may name a namespace within a registry. The longest matching prefix wins.
    let entry = |table: &str| {
        let entries = settings[table]
            .as_object()?
            .iter()
            .map(|(key, value)| (registry_name(key) + "/", key, value));
        // If two keys name the same registry, their spelling decides, not their order in the file.
        entries
            .filter(|(prefix, ..)| whole.starts_with(prefix))
            .max_by_key(|(prefix, key, _)| (prefix.len(), *key))
            .map(|(.., value)| value)
    };
    let stored = entry("auths").and_then(|auth| {
        let refresh = non_empty_str(&auth["identitytoken"])
            .map(|token| Credentials::Refresh(token.to_owned()));
        refresh
            .or_else(|| {
                non_empty_str(&auth["auth"]).map(|encoded| Credentials::Basic(encoded.to_owned()))
            })
            .or_else(|| {
                Some(basic(non_empty_str(&auth["username"])?, non_empty_str(&auth["password"])?))
            })
    });
    let helper = entry("credHelpers")
        .and_then(non_empty_str)
        .or_else(|| non_empty_str(&settings["credsStore"]));
    match helper.map(|helper| ask_helper(helper, &repository.registry)) {
        Some(Ok(Some(found))) => Ok(Some(found)),
        Some(Err(error)) if stored.is_none() => Err(error),
        _ => Ok(stored),
    }
}

fn ask_helper(helper: &str, registry: &str) -> Result<Option<Credentials>, ImageError> {
    let program = format!("docker-credential-{helper}");
    let started = Command::new(&program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    let mut child = match started {
        Ok(child) => child,
        Err(error) => {
            fail!("the credential helper {} does not start ({error}): install it", quoted(&program))
        }
    };
    if let Some(mut input) = child.stdin.take() {
        // Ignore write errors: a helper that does not read its input shows that in its response.
        let _ = input
            .write_all(if registry == DOCKER_HUB { DOCKER_HUB_KEY } else { registry }.as_bytes());
    }
    let output = child.stdout.take().expect("standard output is piped");
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        sender.send(serde_json::from_reader::<_, Value>(output.take(FILE_BYTES_MAX)).ok())
    });
    let answer = receiver.recv_timeout(HELPER_WAIT);
    let _ = child.kill();
    let _ = child.wait();
    let Ok(answer) = answer else {
        fail!("the credential helper {} does not answer: unlock its key ring", quoted(&program));
    };
    // A helper without credentials for the registry responds with plain text instead of JSON.
    Ok(answer.and_then(|answer| {
        match (non_empty_str(&answer["Username"])?, non_empty_str(&answer["Secret"])?) {
            ("<token>", token) => Some(Credentials::Refresh(token.to_owned())),
            (user, password) => Some(basic(user, password)),
        }
    }))
}

fn basic(user: &str, password: &str) -> Credentials {
    Credentials::Basic(STANDARD.encode(format!("{user}:{password}")))
}

fn non_empty_str(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}
