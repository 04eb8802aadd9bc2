//! Decoding of untrusted messages within a memory limit.
//!
//! A limit on a message's length does not limit the memory that decoding it takes: two bytes of
//! protobuf can stand for a list element of several hundred bytes. This module walks the encoded
//! fields first, without allocating, and adds up what the decoder would allocate.
//! The schema for that walk is generated from the protocol files, so fields that are added later
//! are covered too.

use prost::{
    Message,
    encoding::{WireType, decode_key, decode_varint},
};

/// Memory that a message may take for each byte of its encoding, on top of [`OVERHEAD_BYTES_FREE`].
/// The densest real messages, such as lists of one-letter arguments, take about half of that.
const OVERHEAD_PER_BYTE_MAX: usize = 32;
const OVERHEAD_BYTES_FREE: usize = 64 << 10;
/// Memory that a message may take in addition to its strings and bytes, however long it is. A
/// bundle with the largest allowed number of files needs about half of that.
const OVERHEAD_BYTES_MAX: usize = 96 << 20;
/// The maximum nesting depth of messages.
const DEPTH_MAX: u32 = 32;
/// A vector reserves room for four elements at first, and doubles from then on.
const FIRST_CAPACITY: usize = 4;
const GROWTH: usize = 2;

/// A generated message whose schema is known.
pub trait Described: Message + Default {
    /// The message's index in the generated schema table.
    const SCHEMA: usize;
}

/// A field whose decoding allocates more than its own bytes.
#[derive(Debug, Clone, Copy)]
enum Field {
    /// The field holds one nested message with this schema.
    Message(usize),
    /// The field holds a list of messages with this schema.
    Messages(usize),
    /// The field holds a list of strings or byte strings.
    Strings,
    /// The field holds a list of numbers.
    Numbers,
}

#[derive(Debug)]
struct Schema {
    /// The size of the decoded struct, in bytes.
    bytes: usize,
    fields: &'static [(u32, Field)],
}

include!(concat!(env!("OUT_DIR"), "/schemas.rs"));

/// The reason why untrusted bytes were not decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BoundedError {
    /// The bytes are not a message of the expected type.
    #[error("the message is malformed")]
    Malformed,
    /// The decoded message would be too large.
    #[error(
        "decoding the message would take more than the {limit} bytes of memory that are allowed \
         for it"
    )]
    TooLarge {
        /// The memory limit that decoding would have exceeded, in bytes.
        limit: usize,
    },
}

/// Decodes a message from an untrusted source. Apart from copies of its strings and bytes, the
/// result takes at most 32 bytes for each encoded byte plus 64 KiB, and never more than 96 MiB.
///
/// # Errors
/// The message is malformed or exceeds that limit.
pub fn decode<M: Described>(bytes: &[u8]) -> Result<M, BoundedError> {
    overhead::<M>(bytes, limit_for(bytes))?;
    M::decode(bytes).map_err(|_| BoundedError::Malformed)
}

/// Returns the memory limit that [`decode`] applies to an encoded message.
pub(crate) fn limit_for(bytes: &[u8]) -> usize {
    proportional_limit(bytes).min(OVERHEAD_BYTES_MAX)
}

/// Returns the part of the memory limit that is proportional to the encoded length.
pub(crate) fn proportional_limit(bytes: &[u8]) -> usize {
    bytes.len().saturating_mul(OVERHEAD_PER_BYTE_MAX).saturating_add(OVERHEAD_BYTES_FREE)
}

/// An upper bound of the memory that decoding would allocate in addition to copies of the message's
/// strings and bytes.
///
/// # Errors
/// The fields are malformed, or the bound exceeds `limit`.
pub fn overhead<M: Described>(bytes: &[u8], limit: usize) -> Result<usize, BoundedError> {
    let mut total = 0;
    add_overhead(bytes, &SCHEMAS[M::SCHEMA], DEPTH_MAX, limit, &mut total).map(|()| total)
}

fn add_overhead(
    mut bytes: &[u8],
    schema: &Schema,
    depth_left: u32,
    limit: usize,
    total: &mut usize,
) -> Result<(), BoundedError> {
    let depth_left = depth_left.checked_sub(1).ok_or(BoundedError::Malformed)?;
    let mut previous = 0;
    while !bytes.is_empty() {
        let (number, value) = next_field(&mut bytes)?;
        let slots = if std::mem::replace(&mut previous, number) == number {
            GROWTH
        } else {
            FIRST_CAPACITY
        };
        let Some((_, field)) = schema.fields.iter().find(|(known, _)| *known == number) else {
            continue;
        };
        let (allocated, nested) = match *field {
            // Most single messages are stored inline. Counting all of them as boxed keeps the
            // result an upper bound.
            Field::Message(nested) => (SCHEMAS[nested].bytes, Some(nested)),
            Field::Messages(nested) => (SCHEMAS[nested].bytes * slots, Some(nested)),
            Field::Strings => (size_of::<String>() * slots, None),
            // In a packed protobuf list, every byte can encode a separate number.
            Field::Numbers => (value.len().max(1).saturating_mul(size_of::<u64>() * GROWTH), None),
        };
        *total = total.saturating_add(allocated);
        if *total > limit {
            return Err(BoundedError::TooLarge { limit });
        }
        if let Some(nested) = nested {
            add_overhead(value, &SCHEMAS[nested], depth_left, limit, total)?;
        }
    }
    Ok(())
}

/// Takes the next field off the front. Returns its number and its bytes, which are empty for a
/// varint.
pub(crate) fn next_field<'a>(bytes: &mut &'a [u8]) -> Result<(u32, &'a [u8]), BoundedError> {
    let mut read = || {
        let (number, kind) = decode_key(bytes).ok()?;
        let length = match kind {
            WireType::Varint => decode_varint(bytes).map(|_| 0).ok()?,
            WireType::LengthDelimited => usize::try_from(decode_varint(bytes).ok()?).ok()?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        Some((number, bytes.split_off(..length)?))
    };
    read().ok_or(BoundedError::Malformed)
}
