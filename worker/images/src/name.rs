//! Parses image references as Docker does (the grammar of `distribution/reference`).

use crate::{
    digest::{self, Digest},
    error::{ImageError, fail, quoted},
};
use matrixai_http::is_loopback;
use std::net::{IpAddr, Ipv6Addr};

pub(crate) const DOCKER_HUB: &str = "docker.io";
const DOCKER_HUB_HOST: &str = "registry-1.docker.io";
const NAME_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;

/// A repository in a registry, which holds the versions of an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repository {
    /// The registry's host and optional port, such as `docker.io`, `ghcr.io` or `127.0.0.1:5000`.
    pub registry: String,
    /// The repository path, such as `library/python`.
    pub name: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ImageName {
    pub(crate) repository: Repository,
    pub(crate) tag: String,
    /// The pinned digest, which takes precedence over the tag.
    pub(crate) digest: Option<Digest>,
}

impl ImageName {
    pub(crate) fn parse(text: &str) -> Result<Self, ImageError> {
        let (rest, digest) = match text.split_once('@') {
            // The text before an @ may be a password, so the error does not quote it.
            Some((_, host)) if !host.starts_with("sha") || host.contains('/') => {
                fail!(
                    "in an image name, @ must be followed by sha256: and 64 hexadecimal digits; \
                     for credentials, use `docker login`"
                )
            }
            Some((rest, digest)) => (rest, Some(digest::parse(digest)?)),
            None => (text, None),
        };
        let (rest, tag) =
            rest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((rest, "latest"));
        let (registry, name) = match rest.split_once('/') {
            Some((host, name)) if host.contains(['.', ':']) || host == "localhost" => {
                (registry_name(host), name)
            }
            _ => (DOCKER_HUB.to_owned(), rest),
        };
        let library = if registry == DOCKER_HUB && !name.contains('/') { "library/" } else { "" };
        let repository = Repository { registry, name: format!("{library}{name}") };
        repository.check()?;
        let letters =
            tag.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
        if !letters || !(1..=TAG_BYTES_MAX).contains(&tag.len()) || tag.starts_with(['.', '-']) {
            fail!(
                "{} is not a valid tag: use up to {TAG_BYTES_MAX} letters, digits, dots, dashes \
                 and underscores",
                quoted(tag)
            );
        }
        Ok(Self { repository, tag: tag.to_owned(), digest })
    }
}

impl Repository {
    /// Validates the registry and the name, after which both can be placed in a URL without
    /// escaping.
    pub(crate) fn check(&self) -> Result<(), ImageError> {
        if self.registry.len() > NAME_BYTES_MAX || host_and_port(&self.registry).is_none() {
            fail!(
                "{} is not a valid registry: write a host name, with a port if needed",
                quoted(&self.registry)
            );
        }
        let letter = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
        let separator = |separator: &str| {
            matches!(separator, "." | "_" | "__") || separator.bytes().all(|byte| byte == b'-')
        };
        let part = |part: &str| {
            part.starts_with(letter) && part.ends_with(letter) && part.split(letter).all(separator)
        };
        if self.name.len() > NAME_BYTES_MAX || !self.name.split('/').all(part) {
            fail!(
                "{} is not a valid image name: use lowercase letters and digits, joined by dots, \
                 dashes, underscores or slashes",
                quoted(&self.name)
            );
        }
        Ok(())
    }

    /// Returns the registry's URL origin: scheme, host and port.
    pub(crate) fn origin(&self) -> String {
        match host_and_port(&self.registry) {
            Some((DOCKER_HUB, None)) => format!("https://{DOCKER_HUB_HOST}"),
            Some((host, _)) if is_loopback(host) => format!("http://{}", self.registry),
            _ => format!("https://{}", self.registry),
        }
    }
}

/// Returns the canonical name of a registry that has several spellings, such as
/// `https://index.docker.io/v1/`.
pub(crate) fn registry_name(text: &str) -> String {
    let bare = text.split_once("://").map_or(text, |(_, bare)| bare);
    let host = ["/v1/", "/v2/", "/v1", "/v2", "/"]
        .iter()
        .find_map(|end| bare.strip_suffix(end))
        .unwrap_or(bare);
    match host.to_ascii_lowercase().as_str() {
        "index.docker.io" | DOCKER_HUB_HOST => DOCKER_HUB.to_owned(),
        host => host.to_owned(),
    }
}

pub(crate) fn host_and_port(registry: &str) -> Option<(&str, Option<u16>)> {
    let (host, port) = match registry.rsplit_once(':').filter(|_| !registry.ends_with(']')) {
        Some((host, port)) if !port.starts_with('+') => (host, Some(port.parse().ok()?)),
        _ => (registry, None),
    };
    let named = !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
    (named || address(host).is_some()).then_some((host, port))
}

/// Parses a host that is an IP address literal.
pub(crate) fn address(host: &str) -> Option<IpAddr> {
    match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok().map(IpAddr::V6),
        None => host.parse().ok().map(IpAddr::V4),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_docker_does() {
        let pinned = format!("ghcr.io/a/b__c:1@sha256:{}", "0".repeat(64));
        for (text, origin, name, tag) in [
            ("python", "https://registry-1.docker.io", "library/python", "latest"),
            (
                "index.docker.io/python:3.12-slim",
                "https://registry-1.docker.io",
                "library/python",
                "3.12-slim",
            ),
            ("team/tool:V1", "https://registry-1.docker.io", "team/tool", "V1"),
            ("localhost/a", "http://localhost", "a", "latest"),
            ("[::1]:5000/a:1", "http://[::1]:5000", "a", "1"),
            ("192.0.2.1:5000/a", "https://192.0.2.1:5000", "a", "latest"),
            (&pinned, "https://ghcr.io", "a/b__c", "1"),
        ] {
            let read = ImageName::parse(text).unwrap();
            assert_eq!(
                (&*read.repository.origin(), &*read.repository.name, &*read.tag),
                (origin, name, tag)
            );
        }
        for text in [
            "",
            "Python",
            "a/../b",
            "a:",
            "a b",
            "a@sha256:1",
            "a.io:x/b",
            "a?b",
            "me:secret@a.io/b",
        ] {
            assert!(!ImageName::parse(text).unwrap_err().0.contains("secret"));
        }
    }

    proptest::proptest! {
        #![proptest_config(crate::seeded())]
        #[test]
        fn no_name_panics(text in "([a-c1]{1,3}|[-_./:@\\[\\]é]|sha256:|::1){0,10}") {
            let _ = ImageName::parse(&text).map(|name| name.repository.origin());
        }
    }
}
