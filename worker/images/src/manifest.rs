//! Parses image indexes, manifests and configurations (OCI image specification and Docker's schema
//! 2), from any source.

use crate::{
    digest::{self, Digest},
    error::{ImageError, fail, quoted},
};
use serde::{Deserialize, de::DeserializeOwned};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum size of a manifest or configuration, which is twice what registries accept for a
/// manifest.
pub(crate) const DOCUMENT_BYTES_MAX: u64 = 8 << 20;
/// The maximum number of layers in an image, as in Docker.
const LAYERS_MAX: usize = 127;
/// The maximum number of manifests read while resolving one image.
const MANIFESTS_MAX: usize = 32;
/// The maximum number of alternatives listed in an error message.
pub(crate) const CHOICES_MAX: usize = 16;

/// An image's default entrypoint, command, environment, user and working directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageDefaults {
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    /// Environment variables as `NAME=VALUE`.
    pub env: Vec<String>,
    pub user: String,
    pub working_dir: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayerDescriptor {
    /// The digest of the uncompressed tar stream.
    pub diff_id: Digest,
    /// The digest of the blob in the registry, or `None` for an image in an archive.
    pub digest: Option<Digest>,
    /// The size in bytes of the layer's stored, possibly compressed, blob.
    pub bytes: u64,
}

/// An image index or a manifest. They are distinguished by their fields, since `mediaType` is
/// optional.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Descriptor {
    digest: String,
    #[serde(default)]
    size: u64,
    #[serde(default, rename = "mediaType")]
    media_type: String,
    platform: Option<Platform>,
    annotations: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

/// The relevant fields of an image's configuration.
#[derive(Debug)]
pub(crate) struct Configuration {
    pub(crate) digest: Digest,
    pub(crate) defaults: ImageDefaults,
    pub(crate) architecture: String,
    pub(crate) diff_ids: Vec<Digest>,
}

/// An image resolved to a single platform.
#[derive(Debug)]
pub(crate) struct ResolvedImage {
    /// The manifest's digest, or `None` if resolution started at this manifest and not at an index.
    pub(crate) manifest: Option<Digest>,
    pub(crate) configuration: Configuration,
    /// The digest and size of each layer's blob.
    pub(crate) blobs: Vec<(Digest, u64)>,
}

#[derive(Clone, Copy)]
pub(crate) enum Part {
    Manifest,
    Configuration,
}

/// Finds the image for Linux on `architecture`, or the only image. Every document that `fetch`
/// returns is verified against its digest.
pub(crate) fn resolve(
    top: Manifest,
    architecture: &str,
    fetch: impl Fn(Part, &Digest) -> Result<Vec<u8>, ImageError>,
) -> Result<ResolvedImage, ImageError> {
    let fetch = |part, digest: &Digest| digest::verify(fetch(part, digest)?, digest);
    let (mut current, mut manifest) = (top, None);
    let (mut waiting, mut others, mut has_alternatives) = (Vec::new(), BTreeSet::new(), false);
    for _ in 0..MANIFESTS_MAX {
        if let Some(mut entries) = current.manifests {
            entries.retain(|entry| !entry.is_attestation());
            has_alternatives |= entries.len() > 1;
            // Entries are popped from the end. Prefer one that names its platform, then the
            // baseline CPU variant, then the first listed.
            entries.reverse();
            entries.sort_by_key(|entry| entry.platform.as_ref().map(Platform::is_baseline));
            for entry in entries {
                match &entry.platform {
                    Some(Platform { os, architecture: entry_architecture, .. })
                        if has_alternatives
                            && (os != "linux" || entry_architecture != architecture) =>
                    {
                        others.insert(quoted(format!("{os}/{entry_architecture}")));
                    }
                    _ => waiting.push(digest::parse(&entry.digest)?),
                }
            }
        } else {
            let Some(config) = current.config else {
                fail!(
                    "the image's manifest has an old or unknown format: build and push it again \
                     with a current tool"
                );
            };
            let configuration = Configuration::parse(&fetch(
                Part::Configuration,
                &digest::parse(&config.digest)?,
            )?)?;
            if !has_alternatives || configuration.architecture == architecture {
                let blobs = current
                    .layers
                    .iter()
                    .flatten()
                    .map(Descriptor::layer)
                    .collect::<Result<Vec<_>, _>>()?;
                configuration.expect_layers(blobs.len())?;
                return Ok(ResolvedImage { manifest, configuration, blobs });
            }
            others.insert(quoted(format!("linux/{}", configuration.architecture)));
        }
        let Some(next) = waiting.pop() else {
            let others: Vec<_> = others.into_iter().take(CHOICES_MAX).collect();
            fail!(
                "the image is not built for linux/{architecture}, only for [{}]: build it for \
                 that platform",
                others.join(", ")
            );
        };
        (current, manifest) = (parse(&fetch(Part::Manifest, &next)?, "manifest")?, Some(next));
    }
    fail!(
        "the image's index leads through more than {MANIFESTS_MAX} manifests: name one image by \
         its digest"
    )
}

pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8], what: &str) -> Result<T, ImageError> {
    serde_json::from_slice(bytes).map_err(|error| {
        ImageError(format!(
            "the image's {what} is malformed ({}): build the image again",
            quoted(error.to_string())
        ))
    })
}

impl Configuration {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, ImageError> {
        // Every field is optional, because Go serialises empty values as `null`.
        #[derive(Deserialize)]
        struct File {
            architecture: Option<String>,
            os: Option<String>,
            config: Option<Run>,
            rootfs: Option<Root>,
        }
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Run {
            entrypoint: Option<Vec<String>>,
            cmd: Option<Vec<String>>,
            env: Option<Vec<String>>,
            user: Option<String>,
            working_dir: Option<String>,
        }
        #[derive(Deserialize)]
        struct Root {
            diff_ids: Option<Vec<String>>,
        }

        let file: File = parse(bytes, "configuration")?;
        let Some(root) = file.rootfs else {
            fail!("this is an OCI artifact but not a container image: specify an image")
        };
        if let Some(os) = file.os.filter(|os| !os.is_empty() && os != "linux") {
            fail!("the image is for {}: build it for Linux", quoted(os));
        }
        let diff_ids = root
            .diff_ids
            .iter()
            .flatten()
            .map(|id| digest::parse(id))
            .collect::<Result<Vec<_>, _>>()?;
        if diff_ids.len() > LAYERS_MAX {
            fail!(
                "the image has {} layers, but the maximum is {LAYERS_MAX}: build it in fewer steps",
                diff_ids.len()
            );
        }
        let run = file.config.unwrap_or_default();
        let defaults = ImageDefaults {
            entrypoint: run.entrypoint.unwrap_or_default(),
            cmd: run.cmd.unwrap_or_default(),
            env: run.env.into_iter().flatten().filter(|variable| variable.contains('=')).collect(),
            user: run.user.unwrap_or_default(),
            working_dir: run.working_dir.unwrap_or_default(),
        };
        Ok(Self {
            digest: digest::of(bytes),
            defaults,
            architecture: file.architecture.unwrap_or_default(),
            diff_ids,
        })
    }

    pub(crate) fn expect_layers(&self, layers: usize) -> Result<(), ImageError> {
        if layers != self.diff_ids.len() {
            fail!(
                "the image has {layers} layers, and its configuration names {}: build it again",
                self.diff_ids.len()
            );
        }
        Ok(())
    }
}

impl Descriptor {
    /// Returns the names of this entry in an OCI layout.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        ["org.opencontainers.image.ref.name", "io.containerd.image.name"]
            .into_iter()
            .filter_map(|key| self.annotation(key))
    }

    fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations.as_ref()?.get(key).map(String::as_str)
    }

    fn is_attestation(&self) -> bool {
        self.annotation("vnd.docker.reference.type").is_some()
            || self.platform.as_ref().is_some_and(|platform| platform.os == "unknown")
    }

    fn layer(&self) -> Result<(Digest, u64), ImageError> {
        if self.media_type.ends_with("+encrypted") {
            fail!(
                "the image's layers are encrypted: decrypt the image into an archive, and use \
                 that archive"
            );
        }
        Ok((digest::parse(&self.digest)?, self.size))
    }
}

impl Platform {
    fn is_baseline(&self) -> bool {
        matches!(self.variant.as_deref(), None | Some("" | "v1" | "v8"))
    }
}
