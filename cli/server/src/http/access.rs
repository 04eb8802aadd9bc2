//! Decides which requests may use the server, from their `Host`, `Origin` and `Authorization`
//! headers.

use crate::{
    error::{ApiError, ApiResult, ServerError, excerpt},
    http::transport::header_text,
    settings::ServerSettings,
    tenant::{Tenant, TenantDirectory, TenantQueues},
};
use actix_web::http::header::{HeaderMap, HeaderValue};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use matrixai_protocol::{Hash, sha256};
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

pub(super) struct AccessPolicy {
    address: SocketAddr,
    keys: Keys,
    allowed_hosts: Vec<String>,
    allowed_origins: Vec<String>,
}

enum Keys {
    /// The only tenant, with the hash of its key if it has one. The key itself is not kept.
    One(Arc<Tenant>, Option<Hash>),
    Many(Arc<dyn TenantDirectory>),
}

impl AccessPolicy {
    pub(super) fn of_gateway(
        address: SocketAddr,
        tenants: Arc<dyn TenantDirectory>,
        allowed_origins: Vec<String>,
    ) -> Self {
        Self { address, keys: Keys::Many(tenants), allowed_hosts: Vec::new(), allowed_origins }
    }

    pub(super) const fn only_tenant(&self) -> Option<&Arc<Tenant>> {
        match &self.keys {
            Keys::One(tenant, _) => Some(tenant),
            Keys::Many(_) => None,
        }
    }

    pub(super) const fn tenants(&self) -> Option<&Arc<dyn TenantDirectory>> {
        match &self.keys {
            Keys::One(..) => None,
            Keys::Many(tenants) => Some(tenants),
        }
    }

    pub(super) fn new(address: SocketAddr, settings: &ServerSettings) -> Result<Self, ServerError> {
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        let key_hash = match &settings.api_key {
            None if address.ip().is_loopback() => None,
            None => return Err(ServerError::KeyRequired),
            Some(key) if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_graphic()) => {
                return Err(ServerError::InvalidKey);
            }
            Some(key) => Some(sha256(&[key.as_bytes()])),
        };
        let (allowed_hosts, allowed_origins) =
            (settings.allowed_hosts.clone(), settings.allowed_origins.clone());
        if key_hash.is_none() && allowed_origins.iter().any(|origin| origin == "*") {
            return Err(ServerError::KeyRequiredForOrigins);
        }
        let queues = TenantQueues {
            requests_max: settings.queue_max,
            batch_sequences_max: settings.batch_sequences_max,
        };
        let keys =
            Keys::One(Arc::new(Tenant::only(queues, settings.batch_store.clone())), key_hash);
        Ok(Self { address, keys, allowed_hosts, allowed_origins })
    }

    /// Returns the request's `Origin` header, if that is one of the further origins that are allowed.
    pub(super) fn listed_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let origin = headers.get("origin")?;
        let is_listed = |allowed: &String| {
            allowed == "*" || allowed.as_bytes().eq_ignore_ascii_case(origin.as_bytes())
        };
        self.allowed_origins.iter().any(is_listed).then(|| origin.clone())
    }

    /// Refuses requests that a website could send from the user's browser, either directly or under
    /// its own host name through DNS rebinding. HTTP/2 has an `authority` instead of the `Host` header.
    pub(super) fn check_site(&self, headers: &HeaderMap, authority: Option<&str>) -> ApiResult<()> {
        // A gateway always needs a key, which no website has, so it answers under any name.
        let is_allowed = |host: &&str| self.tenants().is_some() || self.is_own(host);
        let Some(host) = header_text(headers, "host").or(authority).filter(is_allowed) else {
            let message = "This server does not answer under the name in the `Host` header. Use \
                           the address that it printed, or allow the name when starting it.";
            return Err(ApiError::new(403, "host_not_allowed", message));
        };
        let is_same = |origin: &str| {
            ["http://", "https://"].iter().any(|scheme| origin.strip_prefix(scheme) == Some(host))
        };
        if !header_text(headers, "origin").is_none_or(is_same)
            && self.listed_origin(headers).is_none()
        {
            let origin = excerpt(header_text(headers, "origin").unwrap_or_default());
            let message = format!(
                "Pages from another origin may not use this server, unless it is started with --allow-origin {origin}."
            );
            return Err(ApiError::new(403, "origin_not_allowed", message));
        }
        Ok(())
    }

    /// Returns the tenant whose key a request has. A browser repeats a password unasked, so only the route
    /// of a page `takes_password`.
    pub(super) fn authenticate(
        &self,
        headers: &HeaderMap,
        takes_password: bool,
    ) -> ApiResult<Arc<Tenant>> {
        let credentials = |wanted: &str| {
            let (scheme, value) = header_text(headers, "authorization")?.split_once(' ')?;
            scheme.eq_ignore_ascii_case(wanted).then_some(value)
        };
        let password = credentials("basic").filter(|_| takes_password).and_then(|value| {
            let pair = String::from_utf8(BASE64_STANDARD.decode(value.trim()).ok()?).ok()?;
            pair.split_once(':').map(|(_, password)| password.to_owned())
        });
        // Anthropic's clients have a header of their own, and some send both.
        let given = [credentials("bearer"), header_text(headers, "x-api-key"), password.as_deref()];
        let mut given = given.into_iter().flatten().map(str::trim);
        let tenant = match &self.keys {
            Keys::One(tenant, None) => Some(Arc::clone(tenant)),
            // The hashes have a fixed length, and all their bytes are compared, so the time of the
            // comparison does not depend on the key.
            Keys::One(tenant, Some(expected)) => given
                .any(|key| {
                    sha256(&[key.as_bytes()])
                        .iter()
                        .zip(expected)
                        .fold(0, |difference, (a, b)| difference | (a ^ b))
                        == 0
                })
                .then(|| Arc::clone(tenant)),
            Keys::Many(tenants) => given.find_map(|key| tenants.authenticate(key)),
        };
        let message =
            "The API key is missing or incorrect. Send it as `Authorization: Bearer KEY`.";
        tenant.ok_or_else(|| ApiError::new(401, "invalid_api_key", message))
    }

    fn is_own(&self, host: &str) -> bool {
        let (name, port) = match host.rsplit_once(':') {
            Some((name, port)) if !host.ends_with(']') => (name, port.parse().ok()),
            _ => (host, Some(80)),
        };
        let Some(port): Option<u16> = port else { return false };
        let is_listed = |allowed: &String| {
            allowed.eq_ignore_ascii_case(name) || allowed.eq_ignore_ascii_case(host)
        };
        let ip = name.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let is_localhost = name.eq_ignore_ascii_case("localhost");
        let is_direct = if self.address.ip().is_loopback() {
            port == self.address.port() && (is_localhost || ip == Some(self.address.ip()))
        } else {
            // Routers and containers translate addresses and ports, so the server cannot know its
            // own. DNS rebinding needs a name, so any IP address is safe.
            is_localhost || ip.is_some()
        };
        is_direct || self.allowed_hosts.iter().any(is_listed)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::AccessPolicy;
    use crate::{batch_store::BatchStore, error::ServerError, settings::ServerSettings};

    fn policy(address: &str, key: Option<&str>) -> Result<AccessPolicy, ServerError> {
        let settings = ServerSettings {
            api_key: key.map(str::to_owned),
            queue_max: 1,
            allowed_hosts: vec!["models.example".to_owned()],
            allowed_origins: Vec::new(),
            batch_sequences_max: 1,
            batch_store: BatchStore::default(),
        };
        assert!(!format!("{settings:?}").contains("secret"));
        AccessPolicy::new(address.parse().unwrap(), &settings)
    }

    #[test]
    fn only_a_loopback_address_may_go_without_a_key() {
        assert!(policy("127.0.0.1:80", None).is_ok() && policy("[::1]:80", None).is_ok());
        for address in ["0.0.0.0:80", "[::]:80", "192.0.2.1:80"] {
            assert!(matches!(policy(address, None), Err(ServerError::KeyRequired)));
            assert!(matches!(policy(address, Some("")), Err(ServerError::InvalidKey)));
        }
    }

    #[test]
    fn the_accepted_hosts_depend_on_the_address() {
        let [local, public] =
            ["127.0.0.1:8000", "0.0.0.0:8000"].map(|at| policy(at, Some("secret")).unwrap());
        for (host, expected) in [
            ("127.0.0.1:8000", [true, true]),
            ("LOCALHOST:8000", [true, true]),
            ("models.example", [true, true]),
            ("models.example:8443", [true, true]),
            ("localhost:9000", [false, true]),
            ("192.0.2.1:8000", [false, true]),
            ("[2001:db8::1]", [false, true]),
            ("other.example:8000", [false, false]),
            ("127.0.0.1.other.example:8000", [false, false]),
            ("localhost:8000@other.example", [false, false]),
            ("", [false, false]),
        ] {
            assert_eq!([local.is_own(host), public.is_own(host)], expected, "{host}");
        }
    }
}
