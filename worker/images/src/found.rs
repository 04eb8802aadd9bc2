//! Resolves an image reference to the image's configuration and layers, in a file or in a registry.

use crate::{
    archive,
    digest::Digest,
    error::{ImageError, fail},
    files::Section,
    lookup::{Lookup, RemoteImage, Visibility},
    manifest::{Configuration, ImageDefaults, LayerDescriptor},
    name::{ImageName, Repository},
    registry::Registry,
};
use std::{
    fmt,
    io::Read,
    path::{Path, PathBuf},
    sync::Arc,
};

const FILE_PREFIXES: [&str; 3] = ["oci:", "oci-archive:", "docker-archive:"];
const FILE_ENDINGS: [&str; 4] = [".tar", ".tgz", ".tar.gz", ".tar.zst"];

/// An image whose manifest and configuration were read and verified.
#[derive(Debug)]
pub struct FoundImage {
    pub defaults: ImageDefaults,
    /// The CPU architecture under its OCI name, such as `amd64`.
    pub architecture: String,
    /// The image's layers, lowest first. There are at most 127.
    pub layers: Vec<LayerDescriptor>,
    /// The digest of the platform's manifest for a registry image, or of the configuration for an
    /// archive.
    pub digest: Digest,
    pub repository: Option<Repository>,
    /// The image can be read without credentials and its registry has a public address, so any
    /// machine can pull it.
    pub public: bool,
    /// Whether the image is in a registry that has not asked for credentials. If a rate limit hides
    /// whether it would, `public` is false.
    pub anonymous: bool,
    /// The path of the archive or directory, if the image is local.
    pub file: Option<PathBuf>,
    source: Source,
}

enum Source {
    Files(Vec<Section>),
    Registry(Arc<Registry>, Vec<(Digest, u64)>),
}

impl FoundImage {
    /// Finds an image. `name` is a registry reference, or the path relative to `base` of a
    /// `docker save` archive, an OCI archive or an OCI layout directory, with `:TAG` if it holds
    /// several images. The prefixes `oci:`, `oci-archive:`, `docker-archive:` and `docker://`
    /// select the kind explicitly.
    ///
    /// From a multi-platform image, Linux on `architecture` is selected; a single-platform image is
    /// returned whatever its architecture. A registry is queried anonymously first, then with the
    /// credentials stored by `docker login` or `podman login`.
    pub fn find(name: &str, base: &Path, architecture: &str) -> Result<Self, ImageError> {
        Self::find_with(name, base, architecture, &Lookup::default())
    }

    /// Like [`Self::find`], with the caller's manifest cache and retry delays.
    pub fn find_with(
        name: &str,
        base: &Path,
        architecture: &str,
        lookup: &Lookup,
    ) -> Result<Self, ImageError> {
        match locate(name, base)? {
            Some((path, tag)) => Self::in_file(path, tag, architecture),
            None => Self::in_registry(
                &ImageName::parse(name.trim_start_matches("docker://"))?,
                architecture,
                lookup,
            ),
        }
    }

    /// Opens a layer's blob in its stored form (tar, gzip or zstd). The digest is verified later,
    /// by [`crate::unpack`].
    pub fn open(&self, layer: usize) -> Result<Box<dyn Read + Send>, ImageError> {
        match &self.source {
            Source::Files(sections) if layer < sections.len() => {
                Ok(Box::new(sections[layer].clone()))
            }
            Source::Registry(registry, blobs) if layer < blobs.len() => {
                registry.blob(&blobs[layer].0, blobs[layer].1)
            }
            Source::Files(_) | Source::Registry(..) => fail!("the image has no layer {layer}"),
        }
    }

    fn in_file(path: PathBuf, tag: Option<&str>, architecture: &str) -> Result<Self, ImageError> {
        let (configuration, sections) = archive::read(&path, tag, architecture)?;
        Ok(Self { file: Some(path), ..Self::new(configuration, Source::Files(sections)) })
    }

    fn in_registry(
        name: &ImageName,
        architecture: &str,
        lookup: &Lookup,
    ) -> Result<Self, ImageError> {
        let RemoteImage { registry, digest, image, visibility } =
            lookup.describe(name, architecture)?;
        Ok(Self {
            digest,
            repository: Some(name.repository.clone()),
            public: visibility == Visibility::Public && registry.is_public(),
            anonymous: visibility != Visibility::Private,
            ..Self::new(image.configuration, Source::Registry(registry, image.blobs))
        })
    }

    fn new(configuration: Configuration, source: Source) -> Self {
        let Configuration { digest, defaults, architecture, diff_ids } = configuration;
        let layer = |(index, diff_id): (usize, Digest)| match &source {
            Source::Files(sections) => {
                LayerDescriptor { diff_id, digest: None, bytes: sections[index].bytes }
            }
            Source::Registry(_, blobs) => {
                LayerDescriptor { diff_id, digest: Some(blobs[index].0), bytes: blobs[index].1 }
            }
        };
        let layers = diff_ids.into_iter().enumerate().map(layer).collect();
        Self {
            defaults,
            architecture,
            layers,
            digest,
            repository: None,
            public: false,
            anonymous: false,
            file: None,
            source,
        }
    }
}

impl fmt::Debug for Source {
    /// Prints only the enum variant, so that registry credentials are not shown.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Files(_) => "Files",
            Self::Registry(..) => "Registry",
        })
    }
}

/// Returns the path and the tag if the name refers to a local file or directory.
fn locate<'a>(
    name: &'a str,
    base: &Path,
) -> Result<Option<(PathBuf, Option<&'a str>)>, ImageError> {
    if name.starts_with("docker://") {
        return Ok(None);
    }
    let prefixed = FILE_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix));
    let name = prefixed.unwrap_or(name);
    // Both a file path and an image tag may contain colons.
    let tagged =
        name.match_indices(':').map(|(colon, _)| (&name[..colon], Some(&name[colon + 1..])));
    let candidates: Vec<_> =
        [(name, None)].into_iter().chain(tagged).filter(|(path, _)| !path.is_empty()).collect();
    let looks_like_path = |path: &str| {
        prefixed.is_some()
            || path.starts_with(['/', '.', '~'])
            || Path::new(path).is_absolute()
            || FILE_ENDINGS.iter().any(|end| path.ends_with(end))
    };
    for &(written, tag) in &candidates {
        let path = base.join(written);
        // A local script called `python` must not shadow the registry image `python:3`.
        let archive = path.is_file() && (looks_like_path(written) || archive::is_archive(&path));
        if archive || path.join(archive::OCI_INDEX).is_file() && path.join("blobs").is_dir() {
            return Ok(Some((path, tag)));
        }
    }
    match candidates
        .iter()
        .rev()
        .find(|(path, _)| looks_like_path(path))
        .map(|(path, _)| base.join(path))
    {
        Some(path) if path.exists() => {
            fail!(
                "{} is neither an archive nor an OCI layout directory: create one with `docker \
                 save`",
                path.display()
            )
        }
        Some(path) => fail!(
            "{} does not exist: check the path, or write it with `docker save`",
            path.display()
        ),
        None => Ok(None),
    }
}
