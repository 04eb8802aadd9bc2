//! The first part of a GGUF file: its magic number, version and typed key-value pairs.

use super::value::{GgufValue, HeaderCursor, Result, damaged, refusal};
use crate::error::{ModelLoadError, quoted};
use std::{collections::BTreeMap, fmt};

pub(super) const MAGIC: [u8; 4] = *b"GGUF";
/// The maximum number of metadata entries. Published models have fewer than 200.
const ENTRIES_MAX: usize = 1 << 14;
const KEY_BYTES_MAX: usize = 1 << 10;
/// The maximum number of tensors, which is more than the largest valid decoder has.
const TENSORS_MAX: usize = 1 << 14;

/// The metadata of a GGUF file. Each accessor returns `None` for an absent key.
#[derive(Clone)]
pub struct GgufMetadata<'a> {
    entries: BTreeMap<&'a str, GgufValue<'a>>,
    pub(super) tensor_count: usize,
    /// A cursor at the start of the tensor table.
    pub(super) table: HeaderCursor<'a>,
}

/// Whether the bytes start with GGUF's magic number. A safetensors file cannot, because its header
/// would exceed a gigabyte.
#[must_use]
pub fn is_gguf(bytes: &[u8]) -> bool {
    bytes.starts_with(&MAGIC)
}

impl<'a> GgufMetadata<'a> {
    /// Parses the metadata at the start of a file.
    ///
    /// # Errors
    /// Fails if the file is damaged, exceeds a limit, or has an unsupported version or byte order.
    pub fn parse(bytes: &'a [u8]) -> Result<Self> {
        if !is_gguf(bytes) {
            return Err(refusal(
                "it does not start with `GGUF`, so it has another format or its download failed",
            ));
        }
        let mut cursor = HeaderCursor::new(bytes);
        cursor.fixed::<4>()?;
        check_version(cursor.u32()?)?;
        let tensor_count = cursor.count("the number of tensors", TENSORS_MAX)?;
        let mut entries = BTreeMap::new();
        for _ in 0..cursor.count("the number of metadata entries", ENTRIES_MAX)? {
            let (key, value_type) = (cursor.name(KEY_BYTES_MAX)?, cursor.u32()?);
            if entries.insert(key, cursor.value(value_type, 0)?).is_some() {
                return Err(damaged(&format!("the key `{}` occurs twice", quoted(key))));
            }
        }
        Ok(Self { entries, tensor_count, table: cursor })
    }

    /// Returns a string.
    ///
    /// # Errors
    /// Fails if the value has another type or is not UTF-8.
    pub fn text(&self, key: &str) -> Result<Option<&'a str>> {
        self.typed(key, "a UTF-8 string", GgufValue::text)
    }

    /// Returns an integer of any stored width.
    ///
    /// # Errors
    /// Fails if the value has another type or does not fit.
    pub fn integer(&self, key: &str) -> Result<Option<u32>> {
        self.typed(key, "an integer from 0 to 4294967295", GgufValue::integer)
    }

    /// Returns a number. An f32 is read as its shortest decimal form.
    ///
    /// # Errors
    /// Fails if the value has another type or is not finite.
    pub fn number(&self, key: &str) -> Result<Option<f64>> {
        self.typed(key, "a finite number", GgufValue::number)
    }

    /// Returns a boolean.
    ///
    /// # Errors
    /// Fails if the value has another type.
    pub fn flag(&self, key: &str) -> Result<Option<bool>> {
        self.typed(key, "true or false", GgufValue::flag)
    }

    /// Returns an array of strings, which are borrowed from the file.
    ///
    /// # Errors
    /// Fails if the value has another type or a string is not UTF-8.
    pub fn texts(&self, key: &str) -> Result<Option<Vec<&'a str>>> {
        self.typed(key, "an array of UTF-8 strings", |value| value.list(GgufValue::text))
    }

    /// Returns an array of integers.
    ///
    /// # Errors
    /// Fails if the value has another type or an integer does not fit.
    pub fn integers(&self, key: &str) -> Result<Option<Vec<u32>>> {
        self.typed(key, "an array of unsigned integers", |value| value.list(GgufValue::integer))
    }

    /// Returns an array of f32 values.
    ///
    /// # Errors
    /// Fails if the value has another type.
    pub fn numbers(&self, key: &str) -> Result<Option<Vec<f32>>> {
        self.typed(key, "an array of 32-bit floating-point numbers", |value| {
            value.list(|element| if let GgufValue::Single(x) = element { Some(x) } else { None })
        })
    }

    pub(super) fn typed<T>(
        &self,
        key: &str,
        expected: &str,
        read: impl Fn(GgufValue<'a>) -> Option<T>,
    ) -> Result<Option<T>> {
        let wrong = || refusal(format!("`{key}` must be {expected}"));
        self.entries.get(key).map(|value| read(*value).ok_or_else(wrong)).transpose()
    }
}

impl fmt::Debug for GgufMetadata<'_> {
    /// Lists only the keys, because the values take megabytes.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.entries.keys()).finish()
    }
}

pub(super) fn missing(key: &str) -> ModelLoadError {
    refusal(format!("its metadata has no `{key}`"))
}

fn check_version(version: u32) -> Result<()> {
    match (version, version.swap_bytes()) {
        (2 | 3, _) => Ok(()),
        (_, 1..=3) => Err(refusal(
            "it is big-endian: use a little-endian file, or convert this one with \
             `gguf-convert-endian FILE little`",
        )),
        _ => Err(refusal(format!(
            "it has version {version}, but only versions 2 and 3 are supported: convert the model \
             again with llama.cpp's `convert_hf_to_gguf.py`"
        ))),
    }
}
