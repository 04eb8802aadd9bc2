//! Untrusted messages are decoded within a memory cap, as measured by an allocator that counts.

#![allow(clippy::unwrap_used)]

use matrixai_proto::{
    bounded::{self, BoundedError, Described},
    records::{self, RecordsError},
    v1,
};
use matrixai_protocol::{array, checkpoint};
use prost::{Message, encoding};
use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

/// The maximum memory that decoding a refused message may use, in bytes.
const REFUSED_BYTES_MAX: usize = 1 << 20;
/// The number of empty elements in a crafted list, whose 2 MiB would decode to between 24 and 500
/// MiB.
const ELEMENTS: usize = 1 << 20;

thread_local! {
    /// The bytes currently allocated by this thread, and their peak.
    static HELD: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn count(change: isize) {
    let (held, peak) = HELD.get();
    HELD.set((held + change, peak.max(held + change)));
}

#[allow(unsafe_code)]
// SAFETY: Every call is passed on to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        // SAFETY: The caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        // SAFETY: The caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size.cast_signed() - layout.size().cast_signed());
        // SAFETY: The caller upholds the contract of `realloc`.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

/// Runs `work` and returns its result with its peak memory use.
fn measured<T>(work: impl FnOnce() -> T) -> (T, usize) {
    HELD.set((0, 0));
    (work(), HELD.get().1.cast_unsigned())
}

/// Encodes a length-delimited protobuf field.
fn field(number: u32, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encoding::encode_key(number, encoding::WireType::LengthDelimited, &mut bytes);
    encoding::encode_varint(value.len() as u64, &mut bytes);
    [bytes.as_slice(), value].concat()
}

/// Encodes a list of empty elements, nested under a path of field numbers.
fn flood(path: &[u32]) -> Vec<u8> {
    let (list, outer) = path.split_last().unwrap();
    outer
        .iter()
        .rev()
        .fold(field(*list, &[]).repeat(ELEMENTS), |inner, number| field(*number, &inner))
}

fn check_refused<M: Described>(path: &[u32]) {
    let bytes = flood(path);
    let (result, peak) = measured(|| bounded::decode::<M>(&bytes).map(drop));
    assert!(matches!(result, Err(BoundedError::TooLarge { .. })), "{path:?}: {result:?}");
    assert!(peak < REFUSED_BYTES_MAX, "{path:?} took {peak} bytes");
}

fn check_accepted<M: Described + PartialEq>(message: &M) {
    let bytes = message.encode_to_vec();
    let (decoded, peak) = measured(|| bounded::decode::<M>(&bytes).unwrap());
    assert!(decoded == *message);
    // The allocator rounds very short strings up, and prost copies byte strings once more.
    let bound = bounded::overhead::<M>(&bytes, usize::MAX).unwrap() + 3 * bytes.len();
    assert!(peak <= bound, "decoding took {peak} bytes, and at most {bound} were predicted");
}

fn report(first: u64, tasks: u64) -> v1::ArrayReport {
    v1::ArrayReport { first, tasks, machine: vec![9; 20], ..Default::default() }
}

fn record(index: u64, files: u64) -> v1::TaskRecord {
    let file = |number: u64| v1::OutputFile {
        path: number.to_string(),
        sha256: vec![1; 32],
        ..Default::default()
    };
    let (end, outputs) = ("exited".to_owned(), (0..files).map(file).collect());
    v1::TaskRecord {
        index,
        end,
        attempt: 1,
        started_us: 1 << 50,
        ran_us: 9,
        outputs,
        ..Default::default()
    }
}

fn encoded(tasks: Vec<v1::TaskRecord>) -> Vec<u8> {
    v1::TaskRecords { tasks }.encode_to_vec()
}

#[test]
fn the_plain_decoder_is_what_needs_the_limit() {
    let bytes = flood(&[1]);
    let (_, peak) = measured(|| v1::Checkpoint::decode(bytes.as_slice()).unwrap());
    assert!(peak > 16 * bytes.len(), "{peak}");
}

#[test]
fn lists_of_empty_elements_are_refused_before_they_are_allocated() {
    check_refused::<v1::TaskRecord>(&[13]);
    check_refused::<v1::TaskRecord>(&[20, 13]);
    check_refused::<v1::Checkpoint>(&[1]);
    check_refused::<v1::Bundle>(&[3]);
    check_refused::<v1::Bundle>(&[6, 1]);
    check_refused::<v1::Secrets>(&[2]);
    check_refused::<v1::Batch>(&[1]);
}

#[test]
fn a_long_message_gets_no_more_than_the_absolute_limit() {
    // Strings and parts are so small that even empty ones stay within the limit for each encoded
    // byte.
    let bytes = field(2, &[]).repeat(3 * ELEMENTS);
    let files = field(6, &bytes);
    let (results, peak) = measured(|| {
        let bundle = |bytes: &[u8]| bounded::decode::<v1::Bundle>(bytes).map(drop);
        [bundle(&bytes), bundle(&files), bounded::decode::<v1::Checkpoint>(&bytes).map(drop)]
    });
    assert_eq!(results, [const { Err(BoundedError::TooLarge { limit: 96 << 20 }) }; 3]);
    assert!(peak < REFUSED_BYTES_MAX, "{peak}");
}

#[test]
fn deep_nesting_is_refused() {
    let bytes = (0..50).fold(Vec::new(), |inner, _| field(20, &inner));
    assert_eq!(bounded::decode::<v1::TaskRecord>(&bytes), Err(BoundedError::Malformed));
}

#[test]
fn the_largest_real_messages_are_accepted() {
    let packed = |number: usize| v1::PackedFile { path: number.to_string(), ..Default::default() };
    let files = Some(v1::Pack {
        files: (0..array::PACK_FILES_MAX).map(packed).collect(),
        ..Default::default()
    });
    check_accepted(&v1::Bundle { files, ..Default::default() });
    check_accepted(&v1::Bundle { argv: vec!["a".to_owned(); 4_096], ..Default::default() });
    let saved = |number: usize| v1::CheckpointFile {
        path: number.to_string().into_bytes(),
        ..Default::default()
    };
    check_accepted(&v1::Checkpoint {
        files: (0..checkpoint::FILES_MAX).map(saved).collect(),
        ..Default::default()
    });
    check_accepted(&record(0, array::FILES_MAX));
}

#[test]
fn crafted_records_stay_within_a_memory_cap() {
    let small_flood = |index| {
        let outputs = vec![v1::OutputFile::default(); 200];
        v1::TaskRecord { index, outputs, ..Default::default() }
    };
    let bare = |index| v1::TaskRecord { index, ..Default::default() };
    let artifacts = [
        flood(&[1]),
        flood(&[1, 13]),
        flood(&[1, 20, 13]),
        encoded((0..1_000).map(small_flood).collect()),
    ];
    for (case, bytes) in artifacts.iter().enumerate() {
        let (result, peak) =
            measured(|| records::of_report(bytes, b"job", &report(0, u64::MAX)).map(drop));
        assert!(result.is_err(), "case {case}");
        assert!(peak < 32 << 20, "case {case} took {peak} bytes");
    }
    // Records that are merely empty cost memory only for the tasks that the report covers.
    let bare = encoded((0..50_000).map(bare).collect());
    let (result, peak) =
        measured(|| records::of_report(&bare, b"job", &report(0, 100)).map(|tasks| tasks.len()));
    assert!(result == Ok(100) && peak < REFUSED_BYTES_MAX, "{result:?} took {peak} bytes");
    assert!(records::of_report(&bare, b"job", &report(0, u64::MAX)).is_err());
    assert_eq!(records::select(&flood(&[1]), 1, |_| false), Err(RecordsError::TooMany));
}

#[test]
fn only_the_records_of_the_report_are_kept_and_each_task_once() {
    let of_job = |job: &[u8], index| v1::TaskRecord { job: job.to_vec(), ..record(index, 2) };
    let all = vec![
        of_job(b"", 4),
        of_job(b"b", 5),
        of_job(b"a", 5),
        of_job(b"a", 5),
        of_job(b"", 6),
        of_job(b"a", 7),
    ];
    let found = records::of_report(&encoded(all), b"a", &report(5, 2)).unwrap();
    let marked = |task| v1::TaskRecord { machine: vec![9; 20], ..task };
    assert_eq!(found, [of_job(b"a", 5), of_job(b"", 6)].map(marked));

    let many = encoded((0..20_000).map(|index| record(index, 0)).collect());
    assert_eq!(records::of_report(&many, b"a", &report(0, 20_000)).unwrap().len(), 20_000);
    assert_eq!(
        records::select(&many, 2, |task| task.index > 4).unwrap(),
        [record(5, 0), record(6, 0)]
    );
}

#[test]
fn damaged_records_are_refused_or_read_as_the_plain_decoder_reads_them() {
    let honest =
        encoded(vec![v1::TaskRecord { last_failed: Some(Box::new(record(3, 1))), ..record(3, 1) }]);
    for (at, byte) in (0..honest.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
        let mut damaged = honest.clone();
        damaged[at] = byte;
        if let (Ok(ours), Ok(plain)) =
            (records::select(&damaged, 1, |_| true), v1::TaskRecords::decode(damaged.as_slice()))
        {
            assert_eq!(ours.first(), plain.tasks.first());
        }
    }
}
