//! Reading an image's description from a registry with as few counted pulls as possible, and finding out whether it is public.

use crate::{
    cache,
    credentials::{self, Credentials},
    digest::{self, Digest},
    error::ImageError,
    http::Http,
    manifest::{self, Part, Resolved},
    name::ImageName,
    registry::{Patience, Registry},
    retry::{Cause, Failure, Pause},
};
use std::{cell::Cell, path::PathBuf, sync::Arc};

/// How a user's client asks registries.
#[derive(Debug, Clone)]
pub struct Lookup {
    /// The folder in which manifests and configurations are cached. The default is in the user's cache folder.
    pub cache: Option<PathBuf>,
    pub pause: Pause,
}

impl Default for Lookup {
    fn default() -> Self {
        Self { cache: cache::user_folder(), pause: Pause::default() }
    }
}

/// Whether a registry gives an image to clients without credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Visibility {
    Public,
    Private,
    /// The registry's rate limit has refused every anonymous request.
    Unknown,
}

pub(crate) struct Described {
    /// The client that has read it.
    pub(crate) registry: Arc<Registry>,
    /// Of the platform's manifest.
    pub(crate) digest: Digest,
    pub(crate) image: Resolved,
    pub(crate) visibility: Visibility,
}

impl Lookup {
    /// Asks anonymously first, and then with the stored credentials, which also have a higher rate limit.
    pub(crate) fn describe(&self, name: &ImageName, architecture: &str) -> Result<Described, ImageError> {
        let connect = |credentials: Option<Credentials>, patience| {
            Registry::new(&name.repository, Http::free(), credentials, self.pause.clone(), patience)
        };
        let read = |registry: Arc<Registry>, visibility| {
            let (digest, image) = self.read(&registry, name, architecture)?;
            Ok::<_, Failure>(Described { registry, digest, image, visibility })
        };
        let anonymous = connect(None, Patience::ExceptRateLimit)?;
        let refusal = match read(anonymous.clone(), Visibility::Public) {
            Err(refusal) if matches!(refusal.cause, Cause::Denied | Cause::RateLimit) => refusal,
            described => return described.map_err(|failure| failure.error),
        };
        let stored = credentials::find(&credentials::files(), &name.repository);
        let described = match (stored, refusal.cause) {
            (Ok(Some(stored)), Cause::Denied) => read(connect(Some(stored), Patience::Full)?, Visibility::Private),
            (Ok(Some(stored)), _) => read(connect(Some(stored), Patience::Full)?, Visibility::Unknown).map(|found| {
                // Workers need only blobs, and rate limits usually count only manifests.
                let visibility = match anonymous.has_blob(&found.image.configuration.digest) {
                    Ok(()) => Visibility::Public,
                    Err(failure) if failure.cause == Cause::Denied => Visibility::Private,
                    Err(_) => Visibility::Unknown,
                };
                Described { visibility, ..found }
            }),
            (Ok(None), Cause::Denied) => Err(refusal),
            (Err(error), Cause::Denied) => Err(ImageError(format!("{refusal}; and {error}")).into()),
            (Ok(None) | Err(_), _) if anonymous.wait_after(&refusal) => {
                read(connect(None, Patience::Full)?, Visibility::Public)
            }
            (Ok(None) | Err(_), _) => Err(refusal),
        };
        described.map_err(|failure| failure.error)
    }

    /// The image, and its manifest's digest.
    fn read(&self, registry: &Registry, name: &ImageName, architecture: &str) -> Result<(Digest, Resolved), Failure> {
        let version = name.digest.as_ref().map_or_else(|| name.tag.clone(), |digest| digest::text(digest));
        // Also where the name has a digest: the answer shows that this client may read the image.
        let current = registry.manifest_digest(&version)?.map(|current| name.digest.unwrap_or(current));
        let mut top = self.cached(current.as_ref(), || registry.manifest(&version))?;
        if let Some(digest) = &name.digest {
            top = digest::verify(top, digest)?;
        }
        let failed = Cell::new(None);
        let image = manifest::resolve(manifest::parse(&top, "manifest")?, architecture, |part, digest| {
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
        let Some(folder) = &self.cache else { return fetch() };
        if let Some(bytes) = digest.and_then(|digest| cache::read(folder, digest)) {
            return Ok(bytes);
        }
        fetch().inspect(|bytes| drop(cache::write(folder, bytes)))
    }
}
