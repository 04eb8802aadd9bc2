//! The encoding of GGUF's values, and a bounds-checked cursor that reads them without allocating.

use crate::error::ModelLoadError;

/// The maximum size of the metadata and the tensor table together. The largest vocabularies take
/// about 15 MiB. This limit also bounds the length of a string and the time that parsing takes.
const HEADER_BYTES_MAX: usize = 128 << 20;
/// The maximum length of an array, which is eight times that of the longest lists of BPE merges.
const ARRAY_LENGTH_MAX: usize = 1 << 22;
/// The maximum nesting depth of arrays. No supported model nests them at all.
const ARRAY_DEPTH_MAX: usize = 4;

// The type codes that both the reader and the writer use.
pub(super) const U32: u32 = 4;
pub(super) const I32: u32 = 5;
pub(super) const F32: u32 = 6;
pub(super) const BOOL: u32 = 7;
pub(super) const STRING: u32 = 8;
pub(super) const ARRAY: u32 = 9;

pub(super) type Result<T> = std::result::Result<T, ModelLoadError>;

#[derive(Debug, Clone, Copy)]
pub(super) enum GgufValue<'a> {
    Integer(i128),
    Single(f32),
    Double(f64),
    Flag(bool),
    /// A string, which has not been checked to be UTF-8.
    Text(&'a [u8]),
    Array(GgufArray<'a>),
}

/// An array whose elements have been checked, and are decoded on demand.
#[derive(Debug, Clone, Copy)]
pub(super) struct GgufArray<'a> {
    element_type: u32,
    length: usize,
    bytes: &'a [u8],
}

#[derive(Debug, Clone)]
pub(super) struct HeaderCursor<'a> {
    bytes: &'a [u8],
    position: usize,
}

pub(super) fn refusal(reason: impl Into<String>) -> ModelLoadError {
    ModelLoadError::Gguf(reason.into())
}

/// Builds the error for a file that breaks the rules of the format.
pub(super) fn damaged(fault: &str) -> ModelLoadError {
    refusal(format!("{fault}, so the file is damaged or incomplete: download or convert it again"))
}

/// Builds the error for bytes that end within the header.
pub(super) fn truncated() -> ModelLoadError {
    damaged("its header extends beyond the end of the file")
}

impl<'a> GgufValue<'a> {
    pub(super) fn integer(self) -> Option<u32> {
        if let Self::Integer(integer) = self { integer.try_into().ok() } else { None }
    }

    pub(super) const fn flag(self) -> Option<bool> {
        if let Self::Flag(flag) = self { Some(flag) } else { None }
    }

    pub(super) fn text(self) -> Option<&'a str> {
        if let Self::Text(bytes) = self { str::from_utf8(bytes).ok() } else { None }
    }

    /// Returns a finite number. An f32 is read as its shortest decimal form, which recovers the
    /// number in the `config.json` that the file was converted from, such as 1e-5.
    pub(super) fn number(self) -> Option<f64> {
        let number = match self {
            Self::Integer(integer) => integer as f64,
            Self::Single(single) => single.to_string().parse().ok()?,
            Self::Double(double) => double,
            Self::Flag(_) | Self::Text(_) | Self::Array(_) => return None,
        };
        number.is_finite().then_some(number)
    }

    /// Decodes an array, if `element` accepts each of its elements.
    pub(super) fn list<T>(self, element: fn(Self) -> Option<T>) -> Option<Vec<T>> {
        let Self::Array(array) = self else { return None };
        let mut cursor = HeaderCursor::new(array.bytes);
        (0..array.length).map(|_| element(cursor.value(array.element_type, 0).ok()?)).collect()
    }
}

impl<'a> HeaderCursor<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, position: 0 }
    }

    pub(super) const fn position(&self) -> usize {
        self.position
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        let taken = self.bytes[self.position..].get(..length).ok_or_else(truncated)?;
        self.position += length;
        if self.position > HEADER_BYTES_MAX {
            let mib = HEADER_BYTES_MAX >> 20;
            return Err(refusal(format!("its header is larger than the limit of {mib} MiB")));
        }
        Ok(taken)
    }

    pub(super) fn fixed<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.take(N)?);
        Ok(bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32> {
        self.fixed().map(u32::from_le_bytes)
    }

    /// Reads a 64-bit count, length or offset, which `what` names, and checks it against `max`.
    pub(super) fn count(&mut self, what: &str, max: usize) -> Result<usize> {
        let count = u64::from_le_bytes(self.fixed()?);
        usize::try_from(count).ok().filter(|count| *count <= max).ok_or_else(|| {
            refusal(format!("{what} is {count}, but the limit is {max}; the file may be damaged"))
        })
    }

    /// Reads a metadata key or a tensor's name.
    pub(super) fn name(&mut self, bytes_max: usize) -> Result<&'a str> {
        let length = self.count("the length of a name", bytes_max)?;
        str::from_utf8(self.take(length)?).map_err(|_| damaged("a name is not valid UTF-8"))
    }

    /// Reads a value of this type, which is enclosed in `depth` arrays.
    pub(super) fn value(&mut self, value_type: u32, depth: usize) -> Result<GgufValue<'a>> {
        use GgufValue::{Array, Double, Flag, Integer, Single, Text};
        Ok(match value_type {
            0 => Integer(u8::from_le_bytes(self.fixed()?).into()),
            1 => Integer(i8::from_le_bytes(self.fixed()?).into()),
            2 => Integer(u16::from_le_bytes(self.fixed()?).into()),
            3 => Integer(i16::from_le_bytes(self.fixed()?).into()),
            U32 => Integer(self.u32()?.into()),
            I32 => Integer(i32::from_le_bytes(self.fixed()?).into()),
            F32 => Single(f32::from_le_bytes(self.fixed()?)),
            BOOL => Flag(self.fixed()? != [0]),
            STRING => Text(self.string()?),
            ARRAY => Array(self.array(depth + 1)?),
            10 => Integer(u64::from_le_bytes(self.fixed()?).into()),
            11 => Integer(i64::from_le_bytes(self.fixed()?).into()),
            12 => Double(f64::from_le_bytes(self.fixed()?)),
            other => return Err(damaged(&format!("a value has the unknown type {other}"))),
        })
    }

    fn string(&mut self) -> Result<&'a [u8]> {
        let length = self.count("the length of a string", HEADER_BYTES_MAX)?;
        self.take(length)
    }

    fn array(&mut self, depth: usize) -> Result<GgufArray<'a>> {
        if depth > ARRAY_DEPTH_MAX {
            return Err(refusal(format!("its arrays are nested more than {ARRAY_DEPTH_MAX} deep")));
        }
        let element_type = self.u32()?;
        let length = self.count("the length of an array", ARRAY_LENGTH_MAX)?;
        let start = self.position;
        // Every element takes at least one byte, so the header's size bounds all loops together.
        for _ in 0..length {
            // Vocabularies have up to a million strings, which are skipped faster without a value.
            if element_type == STRING {
                self.string()?;
            } else {
                self.value(element_type, depth)?;
            }
        }
        Ok(GgufArray { element_type, length, bytes: &self.bytes[start..self.position] })
    }
}
