//! The settings with which a client reaches buckets, and the renewal of their credentials.

use crate::{
    configuration::{Configuration, Variables},
    credentials,
    error::{BucketError, Result},
    session::Session,
};
use jiff::Timestamp;
use std::{
    env, fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The longest time before their expiry at which credentials are reloaded, in seconds.
const RELOAD_MARGIN_S_MAX: i64 = 300;

/// The settings with which buckets are reached. Clones share their credentials.
#[derive(Debug, Clone)]
pub struct AwsSettings {
    pub(crate) credentials: Arc<CredentialCache>,
    pub(crate) region: String,
    pub(crate) endpoint: Option<String>,
    /// Whether the bucket's name is part of the host name, where the name allows that.
    pub(crate) uses_virtual_hosts: bool,
    /// The file with the certificate authorities that replace those of the system.
    pub(crate) ca_bundle: Option<String>,
    /// Whether the user accepts the charges of Requester Pays buckets.
    pub(crate) pays_for_requests: bool,
}

/// The current credentials. Temporary ones are reloaded from their source before they expire.
pub(crate) struct CredentialCache {
    variables: Variables,
    /// The lock is held during a reload, so that parallel transfers run a credential process once.
    cached: Mutex<Cached>,
}

struct Cached {
    /// The credentials, without which only public buckets can be read.
    session: Option<Session>,
    /// The time of the last attempt to load the credentials, in seconds since the Unix epoch.
    loaded_s: i64,
}

impl AwsSettings {
    /// Reads the `AWS_*` variables, and the profile that `AWS_PROFILE` names or the default one. This
    /// may run a credential process or call a service that issues credentials.
    ///
    /// # Errors
    /// Fails if a named profile does not exist, a setting is invalid, or the source of the credentials
    /// fails.
    pub fn from_environment() -> Result<Self> {
        Self::read(env::vars_os().collect())
    }

    /// Returns these settings with the other addressing style.
    #[must_use]
    pub fn with_other_addressing_style(&self) -> Self {
        Self { uses_virtual_hosts: !self.uses_virtual_hosts, ..self.clone() }
    }

    pub(crate) fn read(variables: Variables) -> Result<Self> {
        let configuration = Configuration::read(&variables)?;
        let endpoint = configuration.endpoint("s3");
        let uses_virtual_hosts = match configuration.selected.get("s3.addressing_style") {
            None | Some("auto") => endpoint.is_none(),
            Some("virtual") => true,
            Some("path") => false,
            Some(_) => return Err(invalid("addressing_style must be auto, virtual or path")),
        };
        let pays_for_requests = match configuration.setting("request_payer") {
            None => false,
            Some("requester") => true,
            Some(_) => return Err(invalid("AWS_REQUEST_PAYER must be `requester` or unset")),
        };
        let region = configuration.region().to_owned();
        let ca_bundle = configuration.setting("ca_bundle").map(str::to_owned);
        let cached = Mutex::new(Cached {
            session: credentials::find(&configuration)?,
            loaded_s: Timestamp::now().as_second(),
        });
        let credentials = Arc::new(CredentialCache { variables, cached });
        Ok(Self { credentials, region, endpoint, uses_virtual_hosts, ca_bundle, pays_for_requests })
    }

    /// Whether requests are signed.
    #[must_use]
    pub fn has_credentials(&self) -> bool {
        self.credentials.lock().session.is_some()
    }

    /// Whether the credentials belong to a session, with whose end all presigned URLs expire.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        self.credentials.lock().session.as_ref().is_some_and(Session::is_temporary)
    }
}

impl CredentialCache {
    /// Returns credentials that are valid at a time, or `None` for anonymous access. Fails if they
    /// have expired and their source supplies no new ones.
    pub(crate) fn valid_at(&self, now_s: i64) -> Result<Option<Session>> {
        let mut cached = self.lock();
        let expires_s = cached.session.as_ref().and_then(|session| session.expires_s);
        // A source may repeat the same credentials until shortly before they expire. Waiting for half
        // of the remaining time limits the number of reloads.
        let margin_s =
            |expires_s: i64| ((expires_s - cached.loaded_s) / 2).clamp(0, RELOAD_MARGIN_S_MAX);
        let is_due = expires_s.is_some_and(|expires_s| now_s >= expires_s - margin_s(expires_s));
        let reloaded = if is_due { self.reload(&mut cached, now_s) } else { Ok(()) };
        // A failed reload matters only once the previous credentials have expired.
        if cached.session.as_ref().is_some_and(|session| session.has_expired(now_s)) {
            reloaded?;
            return Err(invalid(
                "the AWS credentials have expired, and their source supplies no new ones: sign in \
                 again, or export new credentials",
            ));
        }
        Ok(cached.session.clone())
    }

    /// Returns other credentials than the temporary ones that a bucket has refused, if their source
    /// has some.
    pub(crate) fn replacement_for(&self, refused: &Session, now_s: i64) -> Result<Option<Session>> {
        let is_other = |session: &Session| session.credentials != refused.credentials;
        let mut cached = self.lock();
        // Another thread may have replaced the credentials already.
        if !cached.session.as_ref().is_some_and(is_other) {
            self.reload(&mut cached, now_s)?;
        }
        Ok(cached.session.clone().filter(is_other))
    }

    /// Reads the files again too, because some tools renew the keys in the credentials file.
    fn reload(&self, cached: &mut Cached, now_s: i64) -> Result<()> {
        cached.loaded_s = now_s;
        if let Some(session) = credentials::find(&Configuration::read(&self.variables)?)? {
            cached.session = Some(session);
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Cached> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// The fields are omitted because the variables contain secrets.
impl fmt::Debug for CredentialCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialCache").finish_non_exhaustive()
    }
}

fn invalid(reason: &str) -> BucketError {
    BucketError::Invalid(reason.to_owned())
}
