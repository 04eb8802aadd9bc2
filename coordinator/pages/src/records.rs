//! Task records out of an artifact that a stranger's machine has written. Two bytes of it can stand for a record or a file that takes
//! hundreds in memory, so records are decoded one by one, and only once their fields are counted.

use matrixai_proto::v1;
use prost::{
    Message as _,
    encoding::{WireType, decode_key, decode_varint},
};

/// Records of an artifact that are looked at: more than a worker puts into one.
const RECORDS_MAX: usize = 1 << 19;
/// Fields of a record, those of its files included: a task keeps some thousands at most.
const FIELDS_MAX: usize = 100_000;
/// Fields of a `TaskRecord` that are messages: its files, its whole outputs, and its last failed attempt.
const FILES: [u32; 3] = [13, 16, 17];
const LAST_FAILED: u32 = 20;

/// At most `most` records that `wanted` accepts; none where the bytes are no `TaskRecords`, or beyond the limits.
pub(crate) fn picked(
    mut bytes: &[u8],
    most: usize,
    wanted: impl Fn(&v1::TaskRecord) -> bool,
) -> Option<Vec<v1::TaskRecord>> {
    let mut found = Vec::new();
    for _ in 0..RECORDS_MAX {
        if bytes.is_empty() || found.len() == most {
            return Some(found);
        }
        let (number, record) = field(&mut bytes)?;
        if number == 1 {
            count(record, (true, true), &mut { FIELDS_MAX })?;
            found.extend(Some(v1::TaskRecord::decode(record).ok()?).filter(&wanted));
        }
    }
    None
}

/// Takes the fields of a message from those that are left. Only a record has files, and only the outermost one a failed attempt.
fn count(mut bytes: &[u8], (record, outermost): (bool, bool), left: &mut usize) -> Option<()> {
    while !bytes.is_empty() {
        *left = left.checked_sub(1)?;
        match field(&mut bytes)? {
            (number, file) if record && FILES.contains(&number) => count(file, (false, false), left)?,
            (LAST_FAILED, attempt) if outermost => count(attempt, (true, false), left)?,
            (LAST_FAILED, _) if record => return None,
            _ => {}
        }
    }
    Some(())
}

/// The number of the next field, and its bytes unless it is a varint.
fn field<'a>(bytes: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, kind) = decode_key(bytes).ok()?;
    let length = match kind {
        WireType::Varint => decode_varint(bytes).map(|_| 0).ok()?,
        WireType::LengthDelimited => usize::try_from(decode_varint(bytes).ok()?).ok()?,
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((number, bytes.split_off(..length)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(tasks: Vec<v1::TaskRecord>) -> Vec<u8> {
        v1::TaskRecords { tasks }.encode_to_vec()
    }

    fn retried(index: u64, files: usize) -> v1::TaskRecord {
        let attempt = v1::TaskRecord { outputs: vec![v1::OutputFile::default(); files], ..Default::default() };
        v1::TaskRecord { index, stdout: vec![7; 9], last_failed: Some(Box::new(attempt)), ..Default::default() }
    }

    #[test]
    fn small_bytes_do_not_become_large_records() {
        let honest = bytes((0..9).map(|index| retried(index, 3)).collect());
        assert_eq!(picked(&honest, 2, |task| task.index > 4), Some(vec![retried(5, 3), retried(6, 3)]));
        assert_eq!(picked(&bytes(vec![retried(0, FIELDS_MAX)]), 1, |_| true), None);
        assert_eq!(picked(&[0x0a, 0].repeat(RECORDS_MAX + 1), 1, |_| false), None);
    }

    #[test]
    fn whatever_is_accepted_of_damaged_bytes_is_what_prost_reads() {
        let honest = bytes((0..3).map(|index| retried(index, 2)).collect());
        for (at, byte) in (0..honest.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut damaged = honest.clone();
            damaged[at] = byte;
            if let (Some(ours), Ok(whole)) =
                (picked(&damaged, 9, |_| true), v1::TaskRecords::decode(damaged.as_slice()))
            {
                assert_eq!(ours, whole.tasks);
            }
            picked(&damaged[..at], 9, |_| true);
        }
    }
}
