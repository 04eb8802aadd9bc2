//! Reads the variables and the files with which the AWS command line is configured.

use crate::{
    error::{BucketError, Result},
    transport::Transport,
};
use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs,
    path::Path,
    process::{Command, Stdio},
};
use ureq::http::Uri;

const DEFAULT_REGION: &str = "us-east-1";

/// The environment variables of a process.
pub(crate) type Variables = BTreeMap<OsString, OsString>;

/// The variables, and the contents that the two AWS files had when this value was created.
pub(crate) struct Configuration<'a> {
    variables: &'a Variables,
    config_file: String,
    credentials_file: String,
    /// The profile that `AWS_PROFILE` names, or the default one.
    pub(crate) selected: Profile,
}

/// The settings of one profile in both files.
#[derive(Default)]
pub(crate) struct Profile {
    pub(crate) name: String,
    settings: BTreeMap<String, String>,
    /// Whether the credentials file has the profile's keys, which then outrank a credential process.
    pub(crate) has_keys_in_credentials_file: bool,
}

impl Profile {
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.settings.get(key).map(String::as_str)
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.settings.contains_key(key)
    }
}

impl<'a> Configuration<'a> {
    /// Reads the files. Fails if a variable names a profile that does not exist.
    pub(crate) fn read(variables: &'a Variables) -> Result<Self> {
        let variable = |name: &str| lookup(variables, name);
        let file = |setting: &str, default: &str| {
            // Some shells on Windows set HOME to a path such as /c/Users/a, which only they understand.
            let homes = [variable("HOME"), variable("USERPROFILE")];
            let home =
                homes.into_iter().flatten().find(|home| Path::new(home).is_absolute()).or(homes[0]);
            let path = variable(setting).map_or_else(|| format!("~/.aws/{default}"), str::to_owned);
            let path = match path.strip_prefix("~/") {
                Some(rest) => home.map(|home| format!("{home}/{rest}")),
                None => Some(path.clone()),
            };
            path.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default()
        };
        let mut configuration = Self {
            variables,
            config_file: file("AWS_CONFIG_FILE", "config"),
            credentials_file: file("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
            selected: Profile::default(),
        };
        configuration.selected =
            match variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE")) {
                Some(name) => configuration.profile(name)?,
                None => configuration.profile("default").unwrap_or_default(),
            };
        Ok(configuration)
    }

    /// Returns the profile with this name. Fails if it does not exist.
    pub(crate) fn profile(&self, name: &str) -> Result<Profile> {
        let mut settings = section(&self.config_file, &format!("profile {name}"));
        if name == "default" {
            settings.extend(section(&self.config_file, name));
        }
        let shared = section(&self.credentials_file, name);
        let has_keys_in_credentials_file = shared.contains_key("aws_access_key_id");
        settings.extend(shared);
        if settings.is_empty() {
            return Err(BucketError::Invalid(format!("the AWS profile {name:?} does not exist")));
        }
        Ok(Profile { name: name.to_owned(), settings, has_keys_in_credentials_file })
    }

    /// Returns the value of a variable, unless it is empty.
    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        lookup(self.variables, name)
    }

    /// Returns the value of the variable `AWS_<KEY>`, or else that of `key` in the selected profile.
    pub(crate) fn setting(&self, key: &str) -> Option<&str> {
        self.variable(&format!("AWS_{}", key.to_uppercase())).or_else(|| self.selected.get(key))
    }

    pub(crate) fn region(&self) -> &str {
        self.variable("AWS_REGION")
            .or_else(|| self.variable("AWS_DEFAULT_REGION"))
            .or_else(|| self.selected.get("region"))
            .unwrap_or(DEFAULT_REGION)
    }

    /// Returns the endpoint that replaces Amazon's for a service such as `s3` or `sts`.
    pub(crate) fn endpoint(&self, service: &str) -> Option<String> {
        let key = format!("{service}.endpoint_url");
        let in_services_section = || {
            let name = self.selected.get("services")?;
            section(&self.config_file, &format!("services {name}")).remove(&key)
        };
        let in_profile = || self.selected.get(&key).or_else(|| self.selected.get("endpoint_url"));
        self.variable(&format!("AWS_ENDPOINT_URL_{}", service.to_uppercase()))
            .or_else(|| self.variable("AWS_ENDPOINT_URL"))
            .map(str::to_owned)
            .or_else(in_services_section)
            .or_else(|| in_profile().map(str::to_owned))
    }

    /// Returns a client for the user's requests to an AWS service at this URL.
    pub(crate) fn transport(&self, url: &Uri) -> Result<Transport> {
        Transport::for_user(url, self.setting("ca_bundle"))
    }

    /// Gives a command these variables and no standard input.
    pub(crate) fn command(&self, mut command: Command) -> Command {
        command.env_clear().envs(self.variables).stdin(Stdio::null());
        command
    }
}

/// Returns Amazon's endpoint for a service in a region.
pub(crate) fn amazon_endpoint(service: &str, region: &str) -> String {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    format!("https://{service}.{region}.{domain}")
}

fn lookup<'a>(variables: &'a Variables, name: &str) -> Option<&'a str> {
    variables.get(OsStr::new(name))?.to_str().filter(|value| !value.is_empty())
}

/// Returns the settings in one section of an AWS file. A nested setting is named `parent.key`.
pub(crate) fn section(text: &str, wanted: &str) -> BTreeMap<String, String> {
    let (mut settings, mut is_wanted, mut parent) = (BTreeMap::new(), false, None::<String>);
    let text = text.trim_start_matches('\u{feff}');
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
