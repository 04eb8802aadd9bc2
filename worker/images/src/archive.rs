//! Reads images from files: `docker save` archives, OCI archives and OCI layout directories.

use crate::{
    digest::{self, Digest},
    error::{ImageError, fail, quoted},
    files::{Files, Section},
    manifest::{self, CHOICES_MAX, Configuration, Descriptor, Manifest},
    name::ImageName,
    stream,
};
use serde::Deserialize;
use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read},
    path::Path,
};

const DOCKER_LIST: &str = "manifest.json";
pub(crate) const OCI_INDEX: &str = "index.json";

/// An entry of Docker's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedImage {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

struct Archive<'a> {
    path: &'a Path,
    files: Files,
    tag: Option<&'a str>,
    architecture: &'a str,
}

/// A container image's configuration, and the blob of each layer.
type Contents = (Configuration, Vec<Section>);

pub(crate) fn read(
    path: &Path,
    tag: Option<&str>,
    architecture: &str,
) -> Result<Contents, ImageError> {
    let files = Files::open(path).map_err(|error| {
        let reason = quoted(error.to_string());
        ImageError(format!(
            "{} cannot be read as an image ({reason}): create it with `docker save`",
            path.display()
        ))
    })?;
    let has = |name| files.section(name).is_ok();
    let (docker, oci) = (has(DOCKER_LIST), has(OCI_INDEX));
    let archive = Archive { path, files, tag, architecture };
    match (docker, oci) {
        (true, false) => archive.docker(),
        (false, true) => archive.oci(),
        // Docker's `manifest.json` lists the saved images, while its OCI index also lists platforms
        // that were not saved. However, if all platforms were saved, only the index lists them all.
        (true, true) => match archive.docker() {
            Ok(found) if found.0.architecture == architecture => Ok(found),
            other => archive.oci().or(other),
        },
        (false, false) => fail!(
            "{} has neither {DOCKER_LIST} nor {OCI_INDEX}: write it with `docker save`, not \
             `docker export`",
            path.display()
        ),
    }
}

/// Whether a file starts with the magic bytes of a tar archive, gzip or zstd.
pub(crate) fn is_archive(path: &Path) -> bool {
    let mut header = tar::Header::new_old();
    let read = File::open(path).and_then(|mut file| file.read(header.as_mut_bytes()));
    read.is_ok()
        && (stream::is_compressed(header.as_bytes())
            || header.as_ustar().is_some()
            || header.as_gnu().is_some())
}

impl Archive<'_> {
    fn docker(&self) -> Result<Contents, ImageError> {
        let list: Vec<SavedImage> = manifest::parse(&self.document(DOCKER_LIST)?, DOCKER_LIST)?;
        let list = self.choose(list, |saved| saved.repo_tags.clone().unwrap_or_default())?;
        let mut found = None;
        for saved in list.iter().take(CHOICES_MAX) {
            let mut bytes = self.document(&saved.config)?;
            // The configuration file is named after its digest: `HEX.json`, `blobs/sha256/HEX` or
            // `sha256:HEX`.
            let digits = saved
                .config
                .trim_end_matches(".json")
                .rsplit(['/', ':'])
                .next()
                .unwrap_or_default();
            if let Ok(digest) = digest::parse(&format!("sha256:{digits}")) {
                bytes = digest::verify(bytes, &digest)?;
            }
            let configuration = Configuration::parse(&bytes)?;
            if list.len() == 1 || configuration.architecture == self.architecture {
                found = Some((configuration, saved.layers.as_deref().unwrap_or_default()));
                break;
            }
        }
        let Some((configuration, layers)) = found else {
            fail!(
                "{} has no image for linux/{}: build one for that platform",
                self.path.display(),
                self.architecture
            );
        };
        configuration.expect_layers(layers.len())?;
        Ok((configuration, layers.iter().map(|name| self.section(name)).collect::<Result<_, _>>()?))
    }

    fn oci(&self) -> Result<Contents, ImageError> {
        let mut index: Manifest = manifest::parse(&self.document(OCI_INDEX)?, OCI_INDEX)?;
        let names = |entry: &Descriptor| entry.names().map(str::to_owned).collect();
        index.manifests = Some(self.choose(index.manifests.unwrap_or_default(), names)?);
        let blob = |digest: &Digest| format!("blobs/sha256/{}", hex::encode(digest));
        let image =
            manifest::resolve(index, self.architecture, |_, digest| self.document(&blob(digest)))?;
        let layers = image
            .blobs
            .iter()
            .map(|(digest, _)| self.section(&blob(digest)))
            .collect::<Result<_, _>>()?;
        Ok((image.configuration, layers))
    }

    /// Returns the entries that match the tag. Several remain only if they have the same names, and
    /// so differ by platform.
    fn choose<T>(
        &self,
        mut entries: Vec<T>,
        names: impl Fn(&T) -> Vec<String>,
    ) -> Result<Vec<T>, ImageError> {
        let all: BTreeSet<_> = entries.iter().flat_map(&names).map(quoted).collect();
        let all = all.into_iter().take(CHOICES_MAX).collect::<Vec<_>>().join(", ");
        let path = self.path.display();
        if let Some(tag) = self.tag {
            entries.retain(|entry| names(entry).iter().any(|name| matches_name(tag, name)));
            if entries.is_empty() {
                fail!("{path} has no image {}: its images are [{all}]", quoted(tag));
            }
        }
        if entries.iter().map(&names).collect::<BTreeSet<_>>().len() > 1 {
            fail!("{path} has several images: write {path}:NAME with one of [{all}]");
        }
        Ok(entries)
    }

    fn document(&self, name: &str) -> Result<Vec<u8>, ImageError> {
        self.files.document(name).map_err(|error| self.unreadable(name, &error))
    }

    fn section(&self, name: &str) -> Result<Section, ImageError> {
        self.files.section(name).map_err(|error| self.unreadable(name, &error))
    }

    fn unreadable(&self, name: &str, error: &io::Error) -> ImageError {
        ImageError(format!(
            "{} in {} cannot be read ({error}): save the image again",
            quoted(name),
            self.path.display()
        ))
    }
}

/// Whether `wanted` matches an image name: as the exact name, as its tag alone, or as an equivalent
/// spelling.
fn matches_name(wanted: &str, name: &str) -> bool {
    wanted == name
        || name.rsplit_once(':').is_some_and(|(_, tag)| tag == wanted)
        || ImageName::parse(wanted).is_ok_and(|wanted| ImageName::parse(name) == Ok(wanted))
}
