//! Writes GGUF files of version 3 in memory, for tests and benchmarks.

use super::{
    metadata::MAGIC,
    table::{DEFAULT_ALIGNMENT, type_code},
    value::{ARRAY, BOOL, F32, I32, STRING, U32},
};
use matrixai_kernels::exact::WeightFormat;
use std::collections::BTreeMap;

/// A builder of a GGUF file. Setting a key again replaces its value. Nothing is validated, so that
/// tests can also write invalid files.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct GgufWriter {
    /// The type code and the encoded value of each key.
    entries: BTreeMap<String, (u32, Vec<u8>)>,
    /// Each tensor's entry in the table without its offset, and its values.
    tensors: Vec<(Vec<u8>, Vec<u8>)>,
}

impl GgufWriter {
    pub fn text(self, key: &str, value: &str) -> Self {
        self.entry(key, STRING, string(value))
    }

    pub fn integer(self, key: &str, value: u32) -> Self {
        self.entry(key, U32, value.to_le_bytes().into())
    }

    pub fn number(self, key: &str, value: f32) -> Self {
        self.entry(key, F32, value.to_le_bytes().into())
    }

    pub fn flag(self, key: &str, value: bool) -> Self {
        self.entry(key, BOOL, vec![value.into()])
    }

    pub fn texts(self, key: &str, values: &[impl AsRef<str>]) -> Self {
        self.array(key, STRING, values.iter().map(|value| string(value.as_ref())))
    }

    pub fn integers(self, key: &str, values: &[i32]) -> Self {
        self.array(key, I32, values.iter().map(|value| value.to_le_bytes().into()))
    }

    pub fn flags(self, key: &str, values: &[bool]) -> Self {
        self.array(key, BOOL, values.iter().map(|value| vec![u8::from(*value)]))
    }

    pub fn numbers(self, key: &str, values: &[f32]) -> Self {
        self.array(key, F32, values.iter().map(|value| value.to_le_bytes().into()))
    }

    /// Sets a key to a value that is already encoded in the type with this GGUF code.
    pub fn entry(mut self, key: &str, value_type: u32, value: Vec<u8>) -> Self {
        self.entries.insert(key.to_owned(), (value_type, value));
        self
    }

    /// Appends a tensor under its GGUF name. `shape` is in row-major order.
    pub fn tensor(
        mut self,
        name: &str,
        shape: &[usize],
        format: WeightFormat,
        bytes: &[u8],
    ) -> Self {
        let mut entry = string(name);
        entry.extend((shape.len() as u32).to_le_bytes());
        entry.extend(shape.iter().rev().flat_map(|dimension| count(*dimension)));
        entry.extend(type_code(format).to_le_bytes());
        self.tensors.push((entry, bytes.to_vec()));
        self
    }

    /// Returns the files of a split model with this many tensors in each part. The first file has the
    /// metadata and no tensors.
    #[must_use]
    pub fn finish_in_parts(self, tensors_per_part: usize) -> Vec<Vec<u8>> {
        let later = self
            .tensors
            .chunks(tensors_per_part)
            .map(|of| Self { tensors: of.into(), ..Self::default() });
        let parts: Vec<Self> = [Self { entries: self.entries, tensors: Vec::new() }]
            .into_iter()
            .chain(later)
            .collect();
        let total = parts.len() as u32;
        (0..)
            .zip(parts)
            .map(|(index, part)| {
                part.integer("split.no", index).integer("split.count", total).finish()
            })
            .collect()
    }

    /// Returns the bytes of the file.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        let mut file = [MAGIC, 3u32.to_le_bytes()].concat();
        file.extend([self.tensors.len(), self.entries.len()].into_iter().flat_map(count));
        for (key, (value_type, value)) in self.entries {
            file.extend(string(&key));
            file.extend(value_type.to_le_bytes());
            file.extend(value);
        }
        let mut offset = 0;
        for (entry, values) in &self.tensors {
            file.extend(entry.iter().chain(&count(offset)));
            offset += values.len().next_multiple_of(DEFAULT_ALIGNMENT);
        }
        pad(&mut file);
        for (_, values) in self.tensors {
            file.extend(values);
            pad(&mut file);
        }
        file
    }

    fn array(
        self,
        key: &str,
        element_type: u32,
        elements: impl ExactSizeIterator<Item = Vec<u8>>,
    ) -> Self {
        let start = element_type.to_le_bytes().into_iter().chain(count(elements.len()));
        self.entry(key, ARRAY, start.chain(elements.flatten()).collect())
    }
}

const fn count(count: usize) -> [u8; 8] {
    (count as u64).to_le_bytes()
}

fn string(text: &str) -> Vec<u8> {
    [&count(text.len()), text.as_bytes()].concat()
}

fn pad(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(DEFAULT_ALIGNMENT), 0);
}
