//! The portal's configuration file, which `docs/operate/portal.md` describes.

use matrixai_client::{Error, Result, duration, money::parse_mai, text, v1};
use matrixai_http::Network;
use matrixai_platform::fs::permission_bits;
use matrixai_protocol::access::{SELLERS_MAX, WEIGHT_MAX, is_label, is_portal_url};
use serde::{Deserialize, Deserializer, de::Error as _};
use std::path::{Path, PathBuf};

const FILE_BYTES_MAX: u64 = 1 << 20;
const SECRET_BYTES_MAX: u64 = 4_096;
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The longest duration that any setting may have.
const DURATION_MS_MAX: u64 = 90 * DAY_MS;

/// The validated contents of a configuration file, whose relative paths have been resolved.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    #[serde(default = "default_listen")]
    pub(crate) listen: String,
    pub(crate) public_url: Option<String>,
    pub(crate) data: PathBuf,
    pub(crate) tls_cert: Option<PathBuf>,
    pub(crate) tls_key: Option<PathBuf>,
    pub(crate) reader_key_file: Option<PathBuf>,
    pub(crate) sso: Option<SsoSettings>,
    #[serde(default)]
    pub(crate) teams: Vec<TeamRule>,
    pub(crate) notifications: Option<NotificationSettings>,
    pub(crate) mail: Option<MailSettings>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct SsoSettings {
    pub(crate) issuer: String,
    pub(crate) client_id: String,
    pub(crate) client_secret_file: Option<PathBuf>,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) scopes: Vec<String>,
    pub(crate) groups_claim: String,
    #[serde(rename = "key_lifetime", deserialize_with = "milliseconds")]
    pub(crate) key_lifetime_ms: u64,
    #[serde(rename = "notify_after_expiry", deserialize_with = "milliseconds")]
    pub(crate) notify_after_expiry_ms: u64,
    pub(crate) page_origins: Vec<String>,
}

/// Gives the people in one of the provider's groups a role in a team.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TeamRule {
    pub(crate) name: String,
    pub(crate) group: String,
    pub(crate) key_file: PathBuf,
    pub(crate) role: String,
    daily_budget: Option<String>,
    #[serde(default)]
    sellers: Vec<String>,
    #[serde(default)]
    cores_max: u32,
    #[serde(default)]
    gpus_max: u32,
    weight: Option<u32>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct NotificationSettings {
    #[serde(deserialize_with = "networks")]
    pub(crate) allowed_networks: Vec<Network>,
    #[serde(rename = "poll_interval", deserialize_with = "milliseconds")]
    pub(crate) poll_interval_ms: u64,
    #[serde(rename = "rental_warning", deserialize_with = "milliseconds")]
    pub(crate) rental_warning_ms: u64,
    #[serde(rename = "retry_first", deserialize_with = "milliseconds")]
    pub(crate) retry_first_ms: u64,
    #[serde(rename = "retry_max", deserialize_with = "milliseconds")]
    pub(crate) retry_max_ms: u64,
    #[serde(rename = "give_up_after", deserialize_with = "milliseconds")]
    pub(crate) give_up_after_ms: u64,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MailSettings {
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
    #[serde(default)]
    pub(crate) tls: MailTls,
    pub(crate) from: String,
    pub(crate) username: Option<String>,
    pub(crate) password_file: Option<PathBuf>,
    #[serde(default)]
    pub(crate) domains: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MailTls {
    #[default]
    Starttls,
    Implicit,
    None,
}

impl Default for SsoSettings {
    fn default() -> Self {
        Self {
            issuer: String::new(),
            client_id: String::new(),
            client_secret_file: None,
            ca_file: None,
            scopes: vec!["profile".into(), "email".into()],
            groups_claim: "groups".into(),
            key_lifetime_ms: 12 * HOUR_MS,
            notify_after_expiry_ms: 7 * DAY_MS,
            page_origins: Vec::new(),
        }
    }
}

impl Default for NotificationSettings {
    fn default() -> Self {
        Self {
            allowed_networks: Vec::new(),
            poll_interval_ms: 5_000,
            rental_warning_ms: 15 * MINUTE_MS,
            retry_first_ms: 5_000,
            retry_max_ms: HOUR_MS,
            give_up_after_ms: 7 * DAY_MS,
        }
    }
}

impl Settings {
    /// Reads a configuration file.
    ///
    /// # Errors
    /// Fails with a message that names the file, the setting and its allowed values.
    pub fn read(file: &Path) -> Result<Self> {
        let directory = file.parent().unwrap_or(Path::new(""));
        Self::parse(&text::read(file, FILE_BYTES_MAX)?, directory)
            .map_err(|error| error.context(file.display()))
    }

    fn parse(text: &str, directory: &Path) -> Result<Self> {
        let mut settings: Self =
            toml::from_str(text).map_err(|error| Error::usage(error.to_string().trim_end()))?;
        let mut paths = vec![&mut settings.data];
        paths.extend(settings.tls_cert.iter_mut().chain(&mut settings.tls_key));
        paths.extend(&mut settings.reader_key_file);
        paths.extend(settings.teams.iter_mut().map(|rule| &mut rule.key_file));
        paths.extend(settings.mail.iter_mut().flat_map(|mail| &mut mail.password_file));
        if let Some(sso) = &mut settings.sso {
            paths.extend(sso.client_secret_file.iter_mut().chain(&mut sso.ca_file));
        }
        paths.into_iter().for_each(|path| *path = directory.join(&*path));
        settings.validate().map(|()| settings)
    }

    fn validate(&self) -> Result<()> {
        const ORIGIN: &str =
            "must have the form https://HOST[:PORT], or http:// for a loopback address";
        require(
            self.sso.is_some() || self.notifications.is_some(),
            "the portal needs the section [sso], the section [notifications] or both",
        )?;
        require(
            self.public_url.as_deref().is_none_or(is_portal_url),
            format!("public_url {ORIGIN}"),
        )?;
        require(
            self.tls_cert.is_some() == self.tls_key.is_some(),
            "tls_cert and tls_key must be given together",
        )?;
        require(
            self.sso.is_some() != self.teams.is_empty(),
            "[sso] and [[teams]] must be given together",
        )?;
        if let Some(sso) = &self.sso {
            require(
                sso.issuer.parse().is_ok_and(|url| is_secure(&url)),
                "sso.issuer must be an https URL, or an http URL of a loopback address",
            )?;
            require(
                !sso.client_id.is_empty(),
                "sso.client_id must be the id under which the provider knows the portal",
            )?;
            require(sso.key_lifetime_ms > 0, "sso.key_lifetime must be greater than zero")?;
            require(
                sso.page_origins.iter().all(|origin| is_portal_url(origin)),
                format!("each of sso.page_origins {ORIGIN}"),
            )?;
        }
        for rule in &self.teams {
            let is_consistent =
                |other: &TeamRule| other.name != rule.name || other.key_file == rule.key_file;
            require(
                self.teams.iter().all(is_consistent),
                "all entries of a team must have the same key_file",
            )
            .and_then(|()| rule.terms())
            .map_err(|error| error.context(format!("team {:?}", rule.name)))?;
        }
        if let Some(of) = &self.notifications {
            require(
                of.poll_interval_ms >= 10,
                "notifications.poll_interval must be at least 0.01s",
            )?;
            require(
                (1..=of.retry_max_ms).contains(&of.retry_first_ms),
                "notifications.retry_first must be greater than zero, and at most retry_max",
            )?;
            require(
                of.give_up_after_ms > 0,
                "notifications.give_up_after must be greater than zero",
            )?;
        }
        let Some(mail) = &self.mail else { return Ok(()) };
        require(
            self.notifications.is_some(),
            "[mail] needs the section [notifications], which may be empty",
        )?;
        require(
            mail.username.is_some() == mail.password_file.is_some(),
            "mail.username and mail.password_file must be given together",
        )?;
        let is_private = mail.tls != MailTls::None || matrixai_http::is_loopback(&mail.host);
        require(
            is_private || mail.username.is_none(),
            "a password needs mail.tls = \"starttls\" or \"implicit\"",
        )
    }
}

impl TeamRule {
    /// Returns the terms of the members that this rule admits.
    pub(crate) fn terms(&self) -> Result<v1::MemberTerms> {
        let weight = self.weight.unwrap_or(1);
        require(is_label(&self.name), "name must have 1 to 64 bytes and no control characters")?;
        require(
            ["read", "submit", "admin"].contains(&self.role.as_str()),
            "role must be \"read\", \"submit\" or \"admin\"",
        )?;
        require(
            (1..=WEIGHT_MAX).contains(&weight),
            format!("weight must be from 1 to {WEIGHT_MAX}"),
        )?;
        let sellers =
            self.sellers.iter().map(|id| hex::decode(id).ok().filter(|id| id.len() == 20));
        let sellers = sellers.collect::<Option<Vec<_>>>().filter(|ids| ids.len() <= SELLERS_MAX);
        let mut sellers = sellers.ok_or_else(|| {
            Error::usage(format!("sellers must list at most {SELLERS_MAX} full account ids"))
        })?;
        sellers.sort();
        Ok(v1::MemberTerms {
            role: self.role.clone(),
            daily_budget: self.daily_budget.as_deref().map_or(Ok(0), parse_mai)?.to_string(),
            sellers,
            cores_max: self.cores_max,
            gpus_max: self.gpus_max,
            weight,
        })
    }
}

/// Whether a URL's traffic is encrypted or stays on this machine.
pub(crate) fn is_secure(url: &ureq::http::Uri) -> bool {
    match url.scheme_str() {
        Some("https") => true,
        Some("http") => url.host().is_some_and(matrixai_http::is_loopback),
        _ => false,
    }
}

/// Reads a file that holds one secret.
pub(crate) fn read_secret(file: &Path) -> Result<String> {
    let secret = text::read(file, SECRET_BYTES_MAX)?;
    let is_private =
        file.metadata().is_ok_and(|of| permission_bits(&of).is_none_or(|bits| bits & 0o007 == 0));
    require(is_private, format!("{} is open to all users: run chmod 600 on it", file.display()))?;
    Ok(secret.trim_end_matches(['\r', '\n']).to_owned())
}

fn require(condition: bool, message: impl Into<String>) -> Result<()> {
    if condition { Ok(()) } else { Err(Error::usage(message)) }
}

fn default_listen() -> String {
    "127.0.0.1:7660".into()
}

fn milliseconds<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let text = String::deserialize(from)?;
    let has_unit = text == "0" || text.ends_with(|last: char| last.is_ascii_alphabetic());
    let ms = duration::milliseconds(&text).ok().filter(|ms| has_unit && *ms <= DURATION_MS_MAX);
    ms.ok_or_else(|| {
        D::Error::custom(
            "expected a duration with a unit, such as \"30s\" or \"12h\", of at most 90 days",
        )
    })
}

fn networks<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Network>, D::Error> {
    Vec::<String>::deserialize(from)?
        .iter()
        .map(|text| text.parse().map_err(D::Error::custom))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the complete example at the start of the manual's page.
    fn example() -> &'static str {
        let page = include_str!("../../../docs/operate/portal.md");
        page.split_once("```toml\n").unwrap().1.split_once("```").unwrap().0
    }

    #[test]
    fn the_manuals_example_is_valid_and_its_paths_are_relative_to_the_file() {
        let settings = Settings::parse(example(), Path::new("/etc/portal")).unwrap();
        assert_eq!(settings.teams[0].key_file, Path::new("/etc/portal/vision-portal.key"));
        assert_eq!(settings.teams[1].terms().unwrap().daily_budget, "20000000000");
        assert_eq!(settings.sso.unwrap().key_lifetime_ms, 43_200_000);
    }

    #[test]
    fn the_packages_settings_are_valid() {
        let text = include_str!("../../../deploy/package/portal.toml");
        assert!(Settings::parse(text, Path::new("/etc/matrixai")).unwrap().notifications.is_some());
    }

    #[test]
    fn an_invalid_setting_is_named() {
        for (from, to, expected) in [
            ("https://portal.", "http://portal.", "public_url must have the form"),
            ("https://id.", "http://id.", "sso.issuer must be an https URL"),
            ("role = \"submit\"", "role = \"owner\"", "team \"vision\": role must be"),
            ("\"12h\"", "\"12\"", "a duration with a unit"),
            ("\"12h\"", "\"91d\"", "at most 90 days"),
            ("10.20.0.0/16", "intranet", "not a valid network"),
            ("[mail]", "[mail]\ntls = \"none\"", "a password needs mail.tls"),
            ("client_id", "clientid", "unknown field `clientid`"),
            ("vision-portal.key", "other.key", "the same key_file"),
        ] {
            let error =
                Settings::parse(&example().replacen(from, to, 1), Path::new("")).unwrap_err();
            assert!(error.message().contains(expected), "{error}");
        }
    }
}
