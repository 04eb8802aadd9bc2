//! Parses lists of task indices, such as `3,7,100-199`, or `0-99:4` for every fourth index of a
//! range.

use crate::{Error, Result};
use matrixai_protocol::array::TASKS_MAX;
use std::collections::BTreeSet;

/// Parses a list of indices and returns them in ascending order without duplicates.
pub(super) fn read(list: &str) -> Result<Vec<u64>> {
    let mut all = BTreeSet::new();
    for part in list.split(',').map(str::trim) {
        let (first, last, step) = parse_range(part).map_err(Error::usage)?;
        let count = ((last - first) / step as u64).saturating_add(1);
        if count.saturating_add(all.len() as u64) > TASKS_MAX {
            return Err(Error::usage(format!(
                "the list has more than {TASKS_MAX} indices, counting up to {part:?}"
            )));
        }
        all.extend((first..=last).step_by(step));
    }
    Ok(all.into_iter().collect())
}

/// Parses one index or range into its first index, last index and step.
fn parse_range(part: &str) -> std::result::Result<(u64, u64, usize), String> {
    let invalid = || {
        format!(
            "{part:?} is not an index or a range: use a list like 3,7,100-199, or 0-99:4 for \
             every fourth"
        )
    };
    let (bounds, step) = part.split_once(':').unwrap_or((part, "1"));
    let (first, last) = bounds.split_once('-').unwrap_or((bounds, bounds));
    let number = |text: &str| text.trim().parse::<u64>().map_err(|_| invalid());
    let (first, last) = (number(first)?, number(last)?);
    let step = step.trim().parse::<usize>().map_err(|_| invalid())?;
    if first > last {
        return Err(format!("{part:?} is not a valid range: {first} is more than {last}"));
    }
    if step == 0 {
        return Err(format!("{part:?} is not a valid range: the step must be at least 1"));
    }
    Ok((first, last, step))
}

/// Encodes task indices as a file for upload, with one index per line.
pub(super) fn encode_indices(indices: &[u64]) -> Vec<u8> {
    indices.iter().map(|index| format!("{index}\n")).collect::<String>().into_bytes()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn ranges_have_steps() {
        for (list, indices) in [
            ("3", vec![3]),
            ("7, 1-3,2", vec![1, 2, 3, 7]),
            ("1-10:4", vec![1, 5, 9]),
            ("0-1:99,5-5", vec![0, 5]),
            ("18446744073709551615", vec![u64::MAX]),
        ] {
            assert_eq!(read(list).unwrap(), indices, "{list}");
        }
        for (list, reason) in [
            ("5-3", "5 is more than 3"),
            ("1-3:0", "at least 1"),
            ("", "3,7,100-199"),
            ("1-x", "\"1-x\" is not an index"),
            ("1-3:", "0-99:4"),
            ("0-18446744073709551615", "more than"),
            ("5,0-100000000", "more than"),
        ] {
            let error = read(list).unwrap_err().message_with_hint();
            assert!(error.contains(reason), "{list}: {error}");
        }
    }
}
