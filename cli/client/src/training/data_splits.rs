//! Recognises the splits and configurations of a data set by the paths of its files. They are
//! alternatives that often repeat each other's examples, so a training should read only one.

use super::data_source::some_of;
use crate::{Error, Result};
use std::collections::BTreeSet;

/// Refuses the files of a directory if they belong to several splits. Outside the Hub, only the names
/// that the `datasets` library gives to shards are proof of that.
pub(super) fn check(paths: &[&str], is_on_hub: bool) -> Result<()> {
    let splits = patterns(paths, if is_on_hub { split_pattern } else { shard_pattern });
    let [first, _, ..] = splits.as_slice() else { return Ok(()) };
    Err(Error::usage(format!(
        "the files belong to {} splits or configurations, which may repeat each other's examples: \
         {}. Select one by its pattern, such as {}, or several with a pattern for each",
        splits.len(),
        some_of(&splits),
        some_of(&[first])
    )))
}

/// Returns a warning if the selected files seem to belong to several splits.
pub(super) fn note(paths: &[&str]) -> Option<String> {
    let splits = patterns(paths, split_pattern);
    (splits.len() > 1).then(|| {
        format!(
            "The files are named like {} splits or configurations, and all of them are read: {}.",
            splits.len(),
            some_of(&splits)
        )
    })
}

/// Returns the distinct patterns of the files in ascending order.
fn patterns(paths: &[&str], pattern: fn(&str) -> Option<String>) -> Vec<String> {
    let distinct: BTreeSet<String> = paths.iter().copied().filter_map(pattern).collect();
    distinct.into_iter().collect()
}

/// Returns the pattern of the split of a file whose name is like `train-00000-of-00002.parquet`.
fn shard_pattern(path: &str) -> Option<String> {
    let (start, number) = path.rsplit_once("-of-")?.0.rsplit_once('-')?;
    (number.len() == 5 && number.bytes().all(|byte| byte.is_ascii_digit()))
        .then(|| format!("{start}-*"))
}

/// Returns the pattern of the split of a shard, or of a file whose path has the word `train`.
fn split_pattern(path: &str) -> Option<String> {
    let names_training = |text: &str| {
        text.split(|c: char| !c.is_alphabetic()).any(|word| word.eq_ignore_ascii_case("train"))
    };
    shard_pattern(path).or_else(|| {
        let mut start = 0;
        for part in path.split_inclusive('/') {
            if names_training(part) {
                if part.ends_with('/') {
                    return Some(format!("{}**", &path[..start + part.len()]));
                }
                // Files that differ only in their numbers are parts of one split.
                let end = part.find(|c: char| c == '.' || c.is_ascii_digit());
                return Some(format!("{}*", &path[..start + end.unwrap_or(part.len())]));
            }
            start += part.len();
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_splits_are_listed_and_the_parts_of_one_are_not() {
        for (paths, splits, is_certain) in [
            ("d/train-00000-of-00002-1f.parquet d/train-00001-of-00002-2e.parquet", "", false),
            ("train-0.jsonl train-1.csv notes.txt", "", false),
            ("train/2023/a.txt train/2024/a.txt", "", false),
            (
                "d/train_prefs-00000-of-00001.parquet d/train_sft-00000-of-00001.parquet",
                "d/train_prefs-*, d/train_sft-*",
                true,
            ),
            (
                "main/train-00000-of-00001.parquet socratic/train-00000-of-00001.parquet",
                "main/train-*, socratic/train-*",
                true,
            ),
            ("de/train/0000.parquet en/train/0000.parquet", "de/train/**, en/train/**", false),
            ("train_gen.jsonl train_sft.jsonl", "train_gen*, train_sft*", false),
        ] {
            let paths: Vec<&str> = paths.split(' ').collect();
            assert_eq!(patterns(&paths, split_pattern).len() > 1, !splits.is_empty(), "{paths:?}");
            assert_eq!(check(&paths, false).is_err(), is_certain, "{paths:?}");
            match check(&paths, true) {
                Ok(()) => assert!(splits.is_empty() && note(&paths).is_none(), "{paths:?}"),
                Err(error) => assert!(error.message().contains(splits), "{error}"),
            }
        }
    }
}
