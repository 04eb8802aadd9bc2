//! One set of credentials with its expiry, and the formats in which the sources state it.

use crate::error::{BucketError, Result};
use jiff::Timestamp;
use rusty_s3::Credentials;

/// The names of the key's id, its secret, the session token and the expiry in one format.
pub(crate) type FieldNames = [&'static str; 4];

pub(crate) const VARIABLE_FIELDS: FieldNames = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_CREDENTIAL_EXPIRATION",
];
pub(crate) const PROFILE_FIELDS: FieldNames = [
    "aws_access_key_id",
    "aws_secret_access_key",
    "aws_session_token",
    "aws_credential_expiration",
];
/// The fields in the output of a credential process and in the answers of STS.
pub(crate) const PROCESS_FIELDS: FieldNames =
    ["AccessKeyId", "SecretAccessKey", "SessionToken", "Expiration"];
/// The fields in the answers of a container's or an instance's metadata service.
pub(crate) const METADATA_FIELDS: FieldNames =
    ["AccessKeyId", "SecretAccessKey", "Token", "Expiration"];

/// Credentials, and the time at which they expire.
#[derive(Debug, Clone)]
pub(crate) struct Session {
    pub(crate) credentials: Credentials,
    /// The expiry in seconds since the Unix epoch, if the source has stated it.
    pub(crate) expires_s: Option<i64>,
}

impl Session {
    /// Reads the fields through `lookup`. Returns `None` if there is neither a key nor a secret, and
    /// fails if there is only one of them.
    pub(crate) fn read<'a>(
        names: FieldNames,
        lookup: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Option<Self>> {
        let [key, secret, token, expiry] =
            names.map(|name| lookup(name).filter(|value| !value.is_empty()));
        let credentials = match (key, secret, token) {
            (Some(key), Some(secret), Some(token)) => {
                Credentials::new_with_token(key, secret, token)
            }
            (Some(key), Some(secret), None) => Credentials::new(key, secret),
            (None, None, _) => return Ok(None),
            _ => {
                let reason = format!("{} and {} must be given together", names[0], names[1]);
                return Err(BucketError::Invalid(reason));
            }
        };
        // Credentials with a malformed expiry still work, and are reloaded when a bucket refuses them.
        let expiry = expiry.and_then(|text| text.parse::<Timestamp>().ok());
        Ok(Some(Self { credentials, expires_s: expiry.map(Timestamp::as_second) }))
    }

    /// Reads a JSON object, and returns `None` if it has no complete credentials.
    pub(crate) fn from_json(names: FieldNames, json: &[u8]) -> Option<Self> {
        let fields: serde_json::Value = serde_json::from_slice(json).ok()?;
        Self::read(names, |name| fields.get(name)?.as_str()).ok().flatten()
    }

    pub(crate) fn is_temporary(&self) -> bool {
        self.credentials.token().is_some() || self.expires_s.is_some()
    }

    pub(crate) fn has_expired(&self, now_s: i64) -> bool {
        self.expires_s.is_some_and(|expires_s| expires_s <= now_s)
    }
}
