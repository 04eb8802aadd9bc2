//! From what a user calls an image to its settings and layers, in a file or in a registry.

use crate::{
    archive,
    digest::Digest,
    error::{ImageError, fail},
    files::Section,
    lookup::{Described, Lookup, Visibility},
    manifest::{Configuration, Defaults, LayerName},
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
    pub defaults: Defaults,
    /// As OCI calls it: `amd64`.
    pub architecture: String,
    /// The lowest first, at most 127.
    pub layers: Vec<LayerName>,
    /// Of the platform's manifest in a registry, of the configuration in an archive.
    pub digest: Digest,
    pub repository: Option<Repository>,
    /// The image can be read without credentials and its registry has a public address, so any machine can pull it.
    pub public: bool,
    /// The image is in a registry that has not asked for credentials. Where a rate limit hides whether it would, `public` is false.
    pub anonymous: bool,
    /// The archive or folder, if it is one.
    pub file: Option<PathBuf>,
    source: Source,
}

enum Source {
    Files(Vec<Section>),
    Registry(Arc<Registry>, Vec<(Digest, u64)>),
}

impl FoundImage {
    /// `name` is the path, relative to `base`, of a `docker save` archive, an OCI archive or an OCI folder, with `:TAG` if it holds
    /// several images; or else a name in a registry. The prefixes `oci:`, `oci-archive:`, `docker-archive:` and `docker://` say which.
    ///
    /// Of several platforms, Linux on `architecture` is taken; a single image is answered whatever its architecture. A registry is
    /// asked anonymously first, then with what `docker login` or `podman login` has stored.
    pub fn find(name: &str, base: &Path, architecture: &str) -> Result<Self, ImageError> {
        Self::find_with(name, base, architecture, &Lookup::default())
    }

    /// The same, with the caller's cache and pauses.
    pub fn find_with(name: &str, base: &Path, architecture: &str, lookup: &Lookup) -> Result<Self, ImageError> {
        match locate(name, base)? {
            Some((path, tag)) => Self::in_file(path, tag, architecture),
            None => Self::in_registry(&ImageName::parse(name.trim_start_matches("docker://"))?, architecture, lookup),
        }
    }

    /// The blob of a layer as it is stored: tar, gzip or zstd. It is not hashed: [`crate::unpack`] does that.
    pub fn open(&self, layer: usize) -> Result<Box<dyn Read + Send>, ImageError> {
        match &self.source {
            Source::Files(sections) if layer < sections.len() => Ok(Box::new(sections[layer].clone())),
            Source::Registry(registry, blobs) if layer < blobs.len() => registry.blob(&blobs[layer].0, blobs[layer].1),
            Source::Files(_) | Source::Registry(..) => fail!("the image has no layer {layer}"),
        }
    }

    fn in_file(path: PathBuf, tag: Option<&str>, architecture: &str) -> Result<Self, ImageError> {
        let (configuration, sections) = archive::read(&path, tag, architecture)?;
        Ok(Self { file: Some(path), ..Self::new(configuration, Source::Files(sections)) })
    }

    fn in_registry(name: &ImageName, architecture: &str, lookup: &Lookup) -> Result<Self, ImageError> {
        let Described { registry, digest, image, visibility } = lookup.describe(name, architecture)?;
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
            Source::Files(sections) => LayerName { diff_id, digest: None, bytes: sections[index].bytes },
            Source::Registry(_, blobs) => LayerName { diff_id, digest: Some(blobs[index].0), bytes: blobs[index].1 },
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
    /// Without the credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Files(_) => "Files",
            Self::Registry(..) => "Registry",
        })
    }
}

/// The path and the tag, if the name is a file's.
fn locate<'a>(name: &'a str, base: &Path) -> Result<Option<(PathBuf, Option<&'a str>)>, ImageError> {
    if name.starts_with("docker://") {
        return Ok(None);
    }
    let prefixed = FILE_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix));
    let name = prefixed.unwrap_or(name);
    // Both a path and a tag may hold colons.
    let tagged = name.match_indices(':').map(|(colon, _)| (&name[..colon], Some(&name[colon + 1..])));
    let readings: Vec<_> = [(name, None)].into_iter().chain(tagged).filter(|(path, _)| !path.is_empty()).collect();
    let meant = |path: &str| {
        prefixed.is_some() || path.starts_with(['/', '.', '~']) || FILE_ENDINGS.iter().any(|end| path.ends_with(end))
    };
    for &(written, tag) in &readings {
        let path = base.join(written);
        // A script called `python` does not hide `python:3`.
        let archive = path.is_file() && (meant(written) || archive::is_archive(&path));
        if archive || path.join(archive::OCI_INDEX).is_file() && path.join("blobs").is_dir() {
            return Ok(Some((path, tag)));
        }
    }
    match readings.iter().rev().find(|(path, _)| meant(path)).map(|(path, _)| base.join(path)) {
        Some(path) if path.exists() => {
            fail!("{} is neither an archive nor an OCI folder: write one with `docker save`", path.display())
        }
        Some(path) => fail!("{} does not exist: check the path, or write it with `docker save`", path.display()),
        None => Ok(None),
    }
}
