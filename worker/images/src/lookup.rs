//! Reads an image's manifest and configuration from a registry with as few rate-limited pulls as
//! possible, and determines whether the image is public.

use crate::{
    cache,
    credentials::{self, Credentials},
    digest::{self, Digest},
    error::ImageError,
    http::REDIRECTS,
    manifest::{self, Part, ResolvedImage},
    name::ImageName,
    registry::{Registry, RetryPolicy},
    retry::{Cause, Failure, RetrySleep},
};
use matrixai_http::HttpClient;
use std::{cell::Cell, path::PathBuf, sync::Arc};

/// The options with which a user's client queries registries.
#[derive(Debug, Clone)]
pub struct Lookup {
    /// The directory in which manifests and configurations are cached. The default is in the user's
    /// cache directory.
    pub cache: Option<PathBuf>,
    pub pause: RetrySleep,
}

impl Default for Lookup {
    fn default() -> Self {
        Self { cache: cache::default_dir(), pause: RetrySleep::default() }
    }
}

/// Whether a registry serves an image to clients without credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Visibility {
    Public,
    Private,
    /// The image's visibility is unknown, because the registry's rate limit has refused every
    /// anonymous request.
    Unknown,
}

pub(crate) struct RemoteImage {
    /// The registry client that read the image.
    pub(crate) registry: Arc<Registry>,
    /// The digest of the image manifest for the selected platform.
    pub(crate) digest: Digest,
    pub(crate) image: ResolvedImage,
    pub(crate) visibility: Visibility,
}

impl Lookup {
    /// Reads an image's metadata, anonymously first and then with the stored credentials, which
    /// also have a higher rate limit.
    pub(crate) fn describe(
        &self,
        name: &ImageName,
        architecture: &str,
    ) -> Result<RemoteImage, ImageError> {
        let connect = |credentials: Option<Credentials>, retry_policy| {
            Registry::new(
                &name.repository,
                HttpClient::unrestricted(REDIRECTS, None),
                credentials,
                self.pause.clone(),
                retry_policy,
            )
        };
        let read = |registry: Arc<Registry>, visibility| {
            let (digest, image) = self.read(&registry, name, architecture)?;
            Ok::<_, Failure>(RemoteImage { registry, digest, image, visibility })
        };
        let anonymous = connect(None, RetryPolicy::ExceptRateLimit)?;
        let refusal = match read(anonymous.clone(), Visibility::Public) {
            Err(refusal) if matches!(refusal.cause, Cause::Denied | Cause::RateLimit) => refusal,
            described => return described.map_err(|failure| failure.error),
        };
        let stored = credentials::find(&credentials::files(), &name.repository);
        let described = match (stored, refusal.cause) {
            (Ok(Some(stored)), Cause::Denied) => {
                read(connect(Some(stored), RetryPolicy::Full)?, Visibility::Private)
            }
            (Ok(Some(stored)), _) => {
                read(connect(Some(stored), RetryPolicy::Full)?, Visibility::Unknown).map(|found| {
                    // Test anonymous access on a blob, because workers need only blobs and a
                    // registry's rate limit usually counts only manifests.
                    let visibility = match anonymous.has_blob(&found.image.configuration.digest) {
                        Ok(()) => Visibility::Public,
                        Err(failure) if failure.cause == Cause::Denied => Visibility::Private,
                        Err(_) => Visibility::Unknown,
                    };
                    RemoteImage { visibility, ..found }
                })
            }
            (Ok(None), Cause::Denied) => Err(refusal),
            (Err(error), Cause::Denied) => {
                Err(ImageError(format!("{refusal}; and {error}")).into())
            }
            (Ok(None) | Err(_), _) if anonymous.wait_after(&refusal) => {
                read(connect(None, RetryPolicy::Full)?, Visibility::Public)
            }
            (Ok(None) | Err(_), _) => Err(refusal),
        };
        described.map_err(|failure| failure.error)
    }

    /// Returns the digest of the image's manifest, and the image.
    fn read(
        &self,
        registry: &Registry,
        name: &ImageName,
        architecture: &str,
    ) -> Result<(Digest, ResolvedImage), Failure> {
        let version =
            name.digest.as_ref().map_or_else(|| name.tag.clone(), |digest| digest::text(digest));
        // Query the registry even if the name pins a digest, because the response proves that this
        // client may read the image.
        let current =
            registry.manifest_digest(&version)?.map(|current| name.digest.unwrap_or(current));
        let mut top = self.cached(current.as_ref(), || registry.manifest(&version))?;
        if let Some(digest) = &name.digest {
            top = digest::verify(top, digest)?;
        }
        let failed = Cell::new(None);
        let image =
            manifest::resolve(manifest::parse(&top, "manifest")?, architecture, |part, digest| {
                let fetched = self.cached(Some(digest), || match part {
                    Part::Manifest => registry.manifest(&digest::text(digest)),
                    Part::Configuration => registry.config(digest),
                });
                fetched.map_err(|failure| {
                    failed.set(Some(failure.clone()));
                    failure.error
                })
            });
        let image = image.map_err(|error| failed.take().unwrap_or_else(|| error.into()))?;
        Ok((image.manifest.unwrap_or_else(|| digest::of(&top)), image))
    }

    fn cached(
        &self,
        digest: Option<&Digest>,
        fetch: impl FnOnce() -> Result<Vec<u8>, Failure>,
    ) -> Result<Vec<u8>, Failure> {
        let Some(dir) = &self.cache else { return fetch() };
        if let Some(bytes) = digest.and_then(|digest| cache::read(dir, digest)) {
            return Ok(bytes);
        }
        fetch().inspect(|bytes| drop(cache::write(dir, bytes)))
    }
}
