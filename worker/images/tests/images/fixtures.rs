//! Builders of synthetic layers and images.

use matrixai_images::{Digest, FoundImage, ImageError};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fmt::Debug,
    io::{Read, Write},
};
use tar::EntryType;

pub(crate) const MODIFIED: u64 = 1_000_000;

/// A tar entry: its type, its path, and its contents or link target.
pub(crate) type Item<'a> = (EntryType, &'a str, &'a [u8]);

/// The blobs of test images, keyed by their digests in hex.
#[derive(Default, Clone)]
pub(crate) struct Blobs(pub(crate) BTreeMap<String, Vec<u8>>);

impl Blobs {
    pub(crate) fn add(&mut self, bytes: impl Into<Vec<u8>>) -> Value {
        let bytes = bytes.into();
        let descriptor = json!({"digest": digest_text(&bytes), "size": bytes.len()});
        self.0.insert(hex::encode(sha(&bytes)), bytes);
        descriptor
    }

    /// Adds a single-platform image and returns its manifest's descriptor.
    pub(crate) fn image(&mut self, architecture: &str) -> Value {
        let layer = layer(architecture);
        let manifest = json!({"config": self.add(config(architecture, &[&layer])), "layers": [self.add(gzip(&layer))]});
        let mut descriptor = self.add(manifest.to_string());
        descriptor["platform"] = json!({"os": "linux", "architecture": architecture});
        descriptor
    }

    /// Adds a nested index with an attestation and two architectures, and returns its descriptor.
    pub(crate) fn index(&mut self) -> Value {
        let attestation = json!({"digest": digest_text(b"absent"), "platform": {"os": "unknown", "architecture": "unknown"}});
        let inner = json!({"manifests": [attestation, self.image("arm64"), self.image("amd64")]});
        let outer = json!({"manifests": [self.add(inner.to_string())]});
        self.add(outer.to_string())
    }
}

pub(crate) fn layer(text: &str) -> Vec<u8> {
    archive(&[(EntryType::Regular, "text", text.as_bytes())])
}

pub(crate) fn config(architecture: &str, layers: &[&[u8]]) -> String {
    let diff_ids: Vec<_> = layers.iter().map(|layer| digest_text(layer)).collect();
    let run =
        json!({"Entrypoint": null, "Cmd": ["sh"], "Env": ["A=b"], "User": "7", "WorkingDir": "/w"});
    json!({"os": "linux", "architecture": architecture, "config": run, "rootfs": {"diff_ids": diff_ids}}).to_string()
}

pub(crate) fn archive(items: &[Item<'_>]) -> Vec<u8> {
    archive_with(items, |_| {})
}

/// Builds a tar archive. Paths are written verbatim, since the `tar` crate would refuse some of
/// them.
pub(crate) fn archive_with(items: &[Item<'_>], change: impl Fn(&mut tar::Header)) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for &(kind, path, mut contents) in items {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        if kind.is_symlink() || kind.is_hard_link() {
            header.set_link_name_literal(std::mem::take(&mut contents)).unwrap();
        }
        header.set_entry_type(kind);
        header.set_size(contents.len() as u64);
        header.set_mode(0o750);
        header.set_mtime(MODIFIED);
        change(&mut header);
        header.set_cksum();
        builder.append(&header, contents).unwrap();
    }
    builder.into_inner().unwrap()
}

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

pub(crate) fn sha(bytes: &[u8]) -> Digest {
    ring::digest::digest(&ring::digest::SHA256, bytes).as_ref().try_into().unwrap()
}

pub(crate) fn digest_text(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(sha(bytes)))
}

pub(crate) fn read_all(mut reader: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    bytes
}

/// Asserts that an image is the one that [`Blobs::image`] builds.
#[track_caller]
pub(crate) fn assert_image(found: &FoundImage, architecture: &str) {
    assert_eq!(
        (&*found.architecture, found.layers[0].diff_id),
        (architecture, sha(&layer(architecture)))
    );
    assert_eq!(read_all(found.open(0).unwrap()), gzip(&layer(architecture)));
}

#[track_caller]
pub(crate) fn assert_error_contains<T: Debug>(result: Result<T, ImageError>, expected: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(expected), "{message}");
}
