//! Finds credentials, the region and the endpoint in the places where the AWS command line does.

use crate::{BucketError, error::Result};
use rusty_s3::Credentials;
use std::{
    collections::BTreeMap,
    env, fs,
    process::{Command, Stdio},
};

/// The settings of a profile that only the AWS command line can turn into credentials.
const DELEGATED_KEYS: [&str; 3] = ["sso_session", "sso_start_url", "role_arn"];

/// The settings with which buckets are reached.
#[derive(Debug, Clone)]
pub struct AwsSettings {
    /// The credentials, without which only public buckets can be read.
    pub(crate) credentials: Option<Credentials>,
    pub(crate) region: Option<String>,
    pub(crate) endpoint: Option<String>,
}

impl AwsSettings {
    /// Reads the `AWS_*` variables, and the profile that `AWS_PROFILE` names or the default one.
    ///
    /// # Errors
    /// Fails if a named profile does not exist, a key lacks its secret, or a credential process fails.
    pub fn from_environment() -> Result<Self> {
        Self::read(&|name| env::var(name).ok().filter(|value| !value.is_empty()))
    }

    pub(crate) fn read(variable: &dyn Fn(&str) -> Option<String>) -> Result<Self> {
        let named = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
        let name = named.as_deref().unwrap_or("default");
        let file = |setting, default| {
            let path =
                variable(setting).or_else(|| Some(format!("{}/.aws/{default}", variable("HOME")?)));
            path.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default()
        };
        let config = file("AWS_CONFIG_FILE", "config");
        let mut profile = section(&config, &format!("profile {name}"));
        profile.extend(section(&config, "default").into_iter().filter(|_| name == "default"));
        profile.extend(section(&file("AWS_SHARED_CREDENTIALS_FILE", "credentials"), name));
        if named.is_some() && profile.is_empty() {
            return Err(BucketError::Invalid(format!("the AWS profile {name:?} does not exist")));
        }
        let setting = |key: &str| profile.get(key).cloned();
        let from_variables = keys(&|key| variable(&key.to_uppercase()))?;
        let credentials =
            match from_variables.map_or_else(|| keys(&setting), |found| Ok(Some(found)))? {
                None if profile.contains_key("credential_process") => {
                    Some(run(Command::new("sh").arg("-c").args(setting("credential_process")))?)
                }
                None if DELEGATED_KEYS.iter().any(|key| profile.contains_key(*key)) => {
                    Some(run(Command::new("aws").args([
                        "configure",
                        "export-credentials",
                        "--profile",
                        name,
                    ]))?)
                }
                found => found,
            };
        let of_service = || {
            section(&config, &format!("services {}", setting("services")?))
                .remove("s3.endpoint_url")
        };
        let endpoint = variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL"));
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        Ok(Self {
            credentials,
            region: region.or_else(|| setting("region")),
            endpoint: endpoint
                .or_else(of_service)
                .or_else(|| setting("s3.endpoint_url"))
                .or_else(|| setting("endpoint_url")),
        })
    }

    /// Whether requests are signed.
    #[must_use]
    pub const fn has_credentials(&self) -> bool {
        self.credentials.is_some()
    }

    /// Whether the credentials belong to a session, with whose end all presigned URLs expire.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        self.credentials.as_ref().is_some_and(|of| of.token().is_some())
    }
}

fn keys(lookup: &dyn Fn(&str) -> Option<String>) -> Result<Option<Credentials>> {
    match (
        lookup("aws_access_key_id"),
        lookup("aws_secret_access_key"),
        lookup("aws_session_token"),
    ) {
        (Some(key), Some(secret), Some(token)) => {
            Ok(Some(Credentials::new_with_token(key, secret, token)))
        }
        (Some(key), Some(secret), None) => Ok(Some(Credentials::new(key, secret))),
        (None, None, _) => Ok(None),
        _ => Err(BucketError::Invalid(
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must be given together".to_owned(),
        )),
    }
}

/// Runs a program that prints credentials in the JSON of AWS's `credential_process`.
fn run(command: &mut Command) -> Result<Credentials> {
    let program = command.get_program().to_string_lossy().into_owned();
    let failed = |reason: &dyn std::fmt::Display| {
        BucketError::Invalid(format!(
            "the AWS profile's credential process ({program}) failed: {reason}"
        ))
    };
    let output = command
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| failed(&error))?;
    let fields: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let field = |key: &str| {
        let name = match key {
            "aws_access_key_id" => "AccessKeyId",
            "aws_secret_access_key" => "SecretAccessKey",
            _ => "SessionToken",
        };
        fields[name].as_str().map(str::to_owned)
    };
    keys(&field)?
        .filter(|_| output.status.success())
        .ok_or_else(|| failed(&"it printed no credentials"))
}

/// Returns the settings in one section of an AWS file. A nested setting is named `parent.key`.
pub(crate) fn section(text: &str, wanted: &str) -> BTreeMap<String, String> {
    let (mut settings, mut is_wanted, mut parent) = (BTreeMap::new(), false, None::<String>);
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        if let Some((name, _)) = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']'))
        {
            (is_wanted, parent) = (name.split_whitespace().eq(wanted.split_whitespace()), None);
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_wanted) {
            let (key, value) = (key.trim().to_lowercase(), value.trim());
            parent = parent.filter(|_| line.starts_with([' ', '\t']));
            match &parent {
                Some(parent) => drop(settings.insert(format!("{parent}.{key}"), value.to_owned())),
                None if value.is_empty() => parent = Some(key),
                None => drop(settings.insert(key, value.to_owned())),
            }
        }
    }
    settings
}
