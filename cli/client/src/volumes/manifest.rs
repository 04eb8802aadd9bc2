//! Selects entries of a save's manifest, together with the bytes of its parts that they occupy.

use matrixai_proto::v1::{Checkpoint, CheckpointPart};
use std::{collections::BTreeSet, ops::Range};

/// A part, and the ranges of its data that belong to the selected files.
pub(crate) type PartSlices = (CheckpointPart, Vec<Range<usize>>);

/// Returns the paths of all entries.
pub(crate) fn paths(manifest: &Checkpoint) -> impl Iterator<Item = &[u8]> {
    let files = manifest.files.iter().map(|file| &file.path[..]);
    files
        .chain(manifest.links.iter().map(|link| &link.path[..]))
        .chain(manifest.directories.iter().map(|dir| &dir.path[..]))
}

/// Whether a path is `parent` or lies below it. Every path lies below the empty one.
pub(crate) fn is_within(path: &[u8], parent: &[u8]) -> bool {
    parent.is_empty()
        || path.strip_prefix(parent).is_some_and(|rest| matches!(rest.first(), None | Some(b'/')))
}

/// Returns the entries whose paths are `wanted`, without parts, and the slices of the parts whose
/// concatenation is the contents of those files. The sizes in the manifest must be consistent.
pub(crate) fn select(
    manifest: &Checkpoint,
    wanted: impl Fn(&[u8]) -> bool,
) -> (Checkpoint, Vec<PartSlices>) {
    let (mut files, mut slices) = (manifest.files.iter(), Vec::new());
    let (mut left, mut is_wanted) = (0, false);
    for part in &manifest.parts {
        let (mut ranges, mut at): (Vec<Range<usize>>, usize) = (Vec::new(), 0);
        while at < part.bytes as usize {
            if left == 0 {
                let Some(file) = files.next() else { break };
                (left, is_wanted) = (file.bytes, wanted(&file.path));
                continue;
            }
            let end = (part.bytes as usize)
                .min(at.saturating_add(usize::try_from(left).unwrap_or(usize::MAX)));
            match ranges.last_mut() {
                _ if !is_wanted => {}
                Some(last) if last.end == at => last.end = end,
                Some(_) | None => ranges.push(at..end),
            }
            (left, at) = (left - (end - at) as u64, end);
        }
        slices.extend((!ranges.is_empty()).then(|| (part.clone(), ranges)));
    }
    let mut selected = Checkpoint { parts: Vec::new(), ..manifest.clone() };
    selected.files.retain(|file| wanted(&file.path));
    selected.directories.retain(|dir| wanted(&dir.path));
    selected.links.retain(|link| wanted(&link.path));
    (selected, slices)
}

/// Returns a path that both manifests have, but that is a directory in only one of them.
pub(crate) fn changed_kind<'a>(old: &'a Checkpoint, new: &'a Checkpoint) -> Option<&'a [u8]> {
    let [before, after] =
        [old, new].map(|of| BTreeSet::from_iter(of.directories.iter().map(|dir| &dir.path[..])));
    let existing: BTreeSet<&[u8]> = paths(old).collect();
    paths(new).find(|path| existing.contains(path) && before.contains(path) != after.contains(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_proto::v1::CheckpointFile;

    #[test]
    fn the_slices_of_any_selection_are_the_contents_of_its_files() {
        let (contents, data) = (["ab", "", "cdefg", "h", "ij"], b"abcdefghij");
        let file = |(number, text): (u8, &&str)| CheckpointFile {
            path: vec![number],
            bytes: text.len() as u64,
            ..Default::default()
        };
        for (mask, size) in (0..32).flat_map(|mask| (1..=10).map(move |size| (mask, size))) {
            // The hash of each part is its data here.
            let parts = data
                .chunks(size)
                .map(|of| CheckpointPart { sha256: of.to_vec(), bytes: of.len() as u32 })
                .collect();
            let manifest = Checkpoint {
                files: (0..).zip(&contents).map(file).collect(),
                parts,
                ..Default::default()
            };
            let (selected, slices) = select(&manifest, |path| mask >> path[0] & 1 == 1);
            let found: Vec<u8> = slices
                .iter()
                .flat_map(|(part, ranges)| ranges.iter().flat_map(|of| &part.sha256[of.clone()]))
                .copied()
                .collect();
            let expected: String =
                selected.files.iter().map(|file| contents[usize::from(file.path[0])]).collect();
            assert_eq!(
                (found, selected.files.len() as u32),
                (expected.into_bytes(), u32::count_ones(mask))
            );
        }
    }
}
