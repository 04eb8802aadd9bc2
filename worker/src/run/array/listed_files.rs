//! Adds a listed application and its data sets to the bundle of a job in the virtual machine.

use super::pack_part;
use crate::{
    agent::Array,
    run::{failure::Failure, job::Job, listings::OpenListing},
};
use matrixai_proto::{catalog::root_of, v1};
use matrixai_protocol::array::is_contained_path;

/// The listings of a job, which may be none.
#[derive(Debug, Default)]
pub(super) struct ListedFiles {
    listings: Vec<OpenListing>,
    /// The name of each listing's file or directory in the working directory.
    pub(super) roots: Vec<String>,
}

impl ListedFiles {
    /// Puts the listed files before the bundle's own, and makes the application its module.
    pub(super) async fn add_to(
        bundle: &mut v1::Bundle,
        job: &Job,
        array: &Array,
    ) -> Result<Self, Failure> {
        if array.listings.is_empty() {
            return Ok(Self::default());
        }
        let mut listings = Vec::new();
        for granted in &array.listings {
            listings.push(OpenListing::fetch(job, *granted, array.agreement).await?);
        }
        let roots =
            merge(bundle, listings.iter().map(|of| &of.manifest)).map_err(Failure::bad_data)?;
        Ok(Self { listings, roots })
    }

    /// Downloads and concatenates the parts of all listings.
    pub(super) async fn fetch(&self) -> Result<Vec<u8>, Failure> {
        let mut packed = Vec::new();
        for OpenListing { manifest, reader, .. } in &self.listings {
            for part in manifest.files.iter().flat_map(|pack| &pack.parts) {
                let bytes = reader.fetch(&pack_part::hash_of(part)?, part.bytes.into()).await?;
                // A part of another size would shift one listing's bytes into another's files.
                if bytes.len() != part.bytes as usize {
                    return Err(Failure::bad_data("a part of a listing has the wrong size"));
                }
                packed.extend_from_slice(&bytes);
            }
        }
        Ok(packed)
    }
}

/// Merges the manifests into a bundle, and returns the names of their files or directories.
pub(crate) fn merge<'a>(
    bundle: &mut v1::Bundle,
    manifests: impl Iterator<Item = &'a v1::ListingManifest>,
) -> Result<Vec<String>, &'static str> {
    let (mut all, mut roots) = (v1::Pack::default(), Vec::new());
    for manifest in manifests {
        let (root, pack) = manifest.valid_files().ok_or("the manifest of a listing is invalid")?;
        if roots.iter().any(|other| other == root) {
            return Err("two of the job's listings have the same name");
        }
        roots.push(root.to_owned());
        all.files.extend_from_slice(&pack.files);
        all.parts.extend_from_slice(&pack.parts);
    }
    let own = bundle.files.take().unwrap_or_default();
    let is_separate =
        |path: &String| is_contained_path(path) && roots.iter().all(|root| root != root_of(path));
    // A link could make the application read a data set in place of a file that it prints.
    if !own.links.is_empty()
        || !own.files.iter().map(|of| &of.path).chain(&own.folders).all(is_separate)
    {
        return Err(
            "a job with listings can have no symbolic links, and no files under their names",
        );
    }
    let (program, module) =
        bundle.argv.first_mut().zip(roots.first()).ok_or("the job has no command line")?;
    program.clone_from(module);
    all.files.extend(own.files);
    all.parts.extend(own.parts);
    bundle.files = Some(v1::Pack { folders: own.folders, ..all });
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pack(path: &str) -> v1::Pack {
        let files = vec![v1::PackedFile { path: path.to_owned(), ..Default::default() }];
        v1::Pack { files, ..Default::default() }
    }

    /// Returns the module that runs if the buyer's bundle has these files and names its own module.
    fn module(own: v1::Pack, data: &str) -> Option<String> {
        let manifests = ["count.wasm", data]
            .map(|of| v1::ListingManifest { files: Some(pack(of)), model: None });
        let mut bundle = v1::Bundle {
            argv: vec!["own.wasm".to_owned()],
            files: Some(own),
            ..Default::default()
        };
        merge(&mut bundle, manifests.iter()).ok().and_then(|_| bundle.argv.pop())
    }

    #[test]
    fn a_bundle_can_neither_replace_the_application_nor_reach_into_a_data_set() {
        assert_eq!(module(pack("own.wasm"), "data/a").as_deref(), Some("count.wasm"));
        for path in ["count.wasm", "data", "data/b", "./data/b"] {
            assert_eq!(module(pack(path), "data/a"), None, "{path}");
        }
        assert_eq!(module(pack("own.wasm"), "count.wasm"), None);
        let links = vec![v1::PackedLink { path: "in".to_owned(), target: "data/a".to_owned() }];
        assert_eq!(module(v1::Pack { links, ..Default::default() }, "data/a"), None);
    }
}
