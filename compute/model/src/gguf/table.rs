//! The tensor table of a GGUF file, whose byte ranges are checked against the file and each other.

use super::{
    architecture::{FileArchitecture, ROPE_TENSORS},
    metadata::{GgufMetadata, missing},
    value::{HeaderCursor, Result, damaged, refusal, truncated},
};
use crate::error::{ModelLoadError, quoted};
use matrixai_kernels::exact::WeightFormat;
use matrixai_protocol::language::HEAD_WIDTH_MAX;
use std::{collections::BTreeSet, ops::Range};

/// The number of last blocks that serve multi-token prediction.
pub(super) const PREDICTION_BLOCKS: &str = "nextn_predict_layers";
pub(super) const DEFAULT_ALIGNMENT: usize = 32;
const ALIGNMENT_MAX: usize = 1 << 21;
const NAME_BYTES_MAX: usize = 128;
const DIMENSIONS_MAX: u32 = 4;
const DIMENSION_MAX: usize = 1 << 24;
/// The names of GGML's tensor types, indexed by their codes. A dash marks a withdrawn code.
const TYPE_NAMES: &str = "F32 F16 Q4_0 Q4_1 - - Q5_0 Q5_1 Q8_0 Q8_1 Q2_K Q3_K Q4_K Q5_K Q6_K Q8_K \
    IQ2_XXS IQ2_XS IQ3_XXS IQ1_S IQ4_NL IQ3_S IQ2_S IQ4_XS I8 I16 I32 I64 F64 IQ1_M BF16 - - - \
    TQ1_0 TQ2_0 - - - MXFP4 NVFP4 Q1_0";

#[derive(Debug, Clone)]
pub(crate) struct GgufTensor<'a> {
    pub(super) name: &'a str,
    /// The dimensions in row-major order, which is the reverse of the file's order.
    pub(crate) shape: Vec<usize>,
    pub(crate) format: WeightFormat,
    /// The tensor's position in the file. It is not empty, and consists of whole rows.
    pub(crate) range: Range<usize>,
    /// The position of the tensor's file among the parts of a split model.
    pub(crate) part: usize,
}

/// The checked headers of the files that hold a model of a supported architecture.
#[derive(Debug)]
pub(crate) struct GgufContents<'a> {
    pub(super) parts: Vec<&'a [u8]>,
    /// The metadata of the first part, since the others have only their numbers.
    pub(super) metadata: GgufMetadata<'a>,
    pub(super) architecture: FileArchitecture,
    /// The tensors in the order of their parts and bytes.
    pub(super) tensors: Vec<GgufTensor<'a>>,
    /// The decoder's weights in the same order, with their names in `transformers`.
    pub(super) weights: Vec<(String, GgufTensor<'a>)>,
}

pub(super) const fn type_code(format: WeightFormat) -> u32 {
    match format {
        WeightFormat::F32 => 0,
        WeightFormat::F16 => 1,
        WeightFormat::Q4_0 => 2,
        WeightFormat::Q4_1 => 3,
        WeightFormat::Q5_0 => 6,
        WeightFormat::Q5_1 => 7,
        WeightFormat::Q8_0 => 8,
        WeightFormat::Q4K => 12,
        WeightFormat::Q5K => 13,
        WeightFormat::Q6K => 14,
        WeightFormat::Iq4Nl => 20,
        WeightFormat::Iq4Xs => 23,
        WeightFormat::Bf16 => 30,
        WeightFormat::Mxfp4 => 39,
        WeightFormat::Int8 => panic!("no file has this format"),
    }
}

impl<'a> GgufContents<'a> {
    /// Works like [`GgufContents::parse`], but lists no weights yet.
    pub(super) fn parse_tables(parts: &[(&'a [u8], usize)]) -> Result<Self> {
        let metadata = GgufMetadata::parse(parts.first().map_or(&[], |(bytes, _)| bytes))?;
        check_position(&metadata, 0, parts.len())?;
        let architecture = FileArchitecture::of(&metadata)?;
        let mut tensors = read_table(&metadata, parts[0].1)?;
        for (part, (bytes, length)) in parts.iter().enumerate().skip(1) {
            let own = GgufMetadata::parse(bytes).and_then(|own| {
                check_position(&own, part, parts.len())?;
                read_table(&own, *length)
            });
            let own = own.map_err(|error| match error {
                ModelLoadError::Gguf(reason) => {
                    refusal(format!("in its part {}, {reason}", part + 1))
                }
                error => error,
            })?;
            tensors.extend(own.into_iter().map(|tensor| GgufTensor { part, ..tensor }));
        }
        Ok(Self {
            parts: parts.iter().map(|(bytes, _)| *bytes).collect(),
            metadata,
            architecture,
            tensors,
            weights: Vec::new(),
        })
    }

    /// Iterates over the tensors that hold weights, with their names in `transformers`. A tensor
    /// that no supported model has keeps its own name.
    pub(crate) fn weights(&self) -> impl Iterator<Item = (String, &GgufTensor<'a>)> {
        self.weights.iter().map(|(name, tensor)| (name.clone(), tensor))
    }

    /// Returns the width of the heads whose rows the tensor interleaves, or 0 if its rows are in
    /// their natural order.
    pub(crate) fn interleaved_head(&self, tensor: &GgufTensor<'_>) -> Result<usize> {
        let is_rotated = matches!(tensor.name.rsplit('.').nth(1), Some("attn_q" | "attn_k"));
        if !is_rotated || !self.architecture.gguf.interleaves_heads {
            return Ok(0);
        }
        let width = self.head_width()? as usize;
        let rows = match tensor.shape[..] {
            [rows, _] => rows,
            [rows] if !tensor.format.is_quantised() => rows,
            _ => 0,
        };
        if rows > 0 && width.is_multiple_of(2) && rows.is_multiple_of(width) {
            return Ok(width);
        }
        let name = quoted(tensor.name);
        Err(damaged(&format!("tensor `{name}` does not consist of heads of width {width}")))
    }

    pub(super) fn tensor(&self, name: &str) -> Option<&GgufTensor<'a>> {
        self.tensors.iter().find(|tensor| tensor.name == name)
    }

    pub(super) fn integer(&self, hyperparameter: &str) -> Result<Option<u32>> {
        self.metadata.integer(&self.architecture.key(hyperparameter))
    }

    pub(super) fn required_integer(&self, hyperparameter: &str) -> Result<u32> {
        self.integer(hyperparameter)?.ok_or_else(|| missing(&self.architecture.key(hyperparameter)))
    }

    pub(super) fn number(&self, hyperparameter: &str) -> Result<Option<f64>> {
        self.metadata.number(&self.architecture.key(hyperparameter))
    }

    /// Fails unless a hyperparameter is absent or has the value at which it has no effect.
    pub(super) fn require_neutral(&self, hyperparameter: &str, neutral: f64) -> Result<()> {
        match self.number(hyperparameter)? {
            Some(value) if value != neutral => Err(refusal(format!(
                "`{}` is {value}, which changes the computation and is not supported",
                self.architecture.key(hyperparameter)
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the number of the decoder's layers. The blocks after them predict further tokens
    /// for speculative decoding, and are not used.
    pub(super) fn layers(&self) -> Result<u32> {
        let unused = self.integer(PREDICTION_BLOCKS)?.unwrap_or(0);
        Ok(self.required_integer("block_count")?.saturating_sub(unused))
    }

    /// Returns the width of the heads in layers without a sliding window.
    pub(super) fn head_width(&self) -> Result<u32> {
        if let Some(width) = self.integer("attention.key_length")? {
            return Ok(width);
        }
        let heads = self.required_integer("attention.head_count")?;
        Ok(self.required_integer("embedding_length")? / heads.max(1))
    }
}

/// Returns the ranges of the small tensors that [`super::decoder`] reads besides the header, given
/// the beginning of a file that has `length` bytes. Returns `None` if the header is longer.
///
/// # Errors
/// Fails if the header is damaged, exceeds a limit, or describes an unsupported model.
pub fn setting_ranges(beginning: &[u8], length: usize) -> Result<Option<Vec<Range<usize>>>> {
    let contents = match GgufContents::parse(&[(beginning, length)]) {
        Err(error) if beginning.len() < length && error == truncated() => return Ok(None),
        parsed => parsed?,
    };
    // The decoder refuses a larger tensor by its shape, without reading it.
    let tensors = ROPE_TENSORS.iter().filter_map(|name| contents.tensor(name));
    let ranges = tensors.map(|tensor| tensor.range.clone());
    Ok(Some(ranges.filter(|range| range.len() <= 4 * HEAD_WIDTH_MAX as usize).collect()))
}

/// Returns the offset of the first tensor in a file that has `length` bytes, which may be any part.
pub(crate) fn first_tensor(beginning: &[u8], length: usize) -> Result<Option<usize>> {
    Ok(read_table(&GgufMetadata::parse(beginning)?, length)?
        .first()
        .map(|tensor| tensor.range.start))
}

/// Fails unless a file is the part with this index among `count`.
fn check_position(metadata: &GgufMetadata<'_>, index: usize, count: usize) -> Result<()> {
    let parts = metadata.integer("split.count")?.unwrap_or(1).max(1) as usize;
    let number = metadata.integer("split.no")?.unwrap_or(0) as usize;
    if (number, parts) == (index, count) {
        return Ok(());
    }
    let named = if count == 1 {
        "a whole model".to_owned()
    } else {
        format!("part {} of {count}", index + 1)
    };
    Err(refusal(format!(
        "it is part {} of {parts}, but has the name of {named}: keep the parts of a model in one directory, \
         with names like MODEL-00001-of-{parts:05}.gguf",
        number + 1
    )))
}

/// Reads and checks the tensor table of a file that has `length` bytes.
fn read_table<'a>(metadata: &GgufMetadata<'a>, length: usize) -> Result<Vec<GgufTensor<'a>>> {
    let alignment =
        metadata.integer("general.alignment")?.map_or(DEFAULT_ALIGNMENT, |n| n as usize);
    if !alignment.is_power_of_two() || alignment > ALIGNMENT_MAX {
        return Err(refusal(format!(
            "`general.alignment` is {alignment}, and must be a power of two up to \
                 {ALIGNMENT_MAX}"
        )));
    }
    let (mut cursor, mut tensors) = (metadata.table.clone(), Vec::new());
    for _ in 0..metadata.tensor_count {
        tensors.push(table_entry(&mut cursor)?);
    }
    tensors.sort_by_key(|tensor| tensor.range.start);
    let data_start = cursor.position().next_multiple_of(alignment);
    let data_bytes = length.saturating_sub(data_start);
    let (mut names, mut previous_end) = (BTreeSet::new(), 0);
    for GgufTensor { name, range, .. } in &mut tensors {
        let faults = [
            (!names.insert(*name), "occurs twice"),
            (range.end > data_bytes, "extends beyond the end of the file"),
            (!range.start.is_multiple_of(alignment), "is not aligned"),
            (range.start < previous_end, "overlaps another tensor"),
        ];
        if let Some((_, fault)) = faults.iter().find(|(is_present, _)| *is_present) {
            return Err(damaged(&format!("tensor `{}` {fault}", quoted(name))));
        }
        previous_end = range.end;
        *range = data_start + range.start..data_start + range.end;
    }
    Ok(tensors)
}

/// Reads one entry. Its range is relative to the start of the data, and is not yet checked.
fn table_entry<'a>(cursor: &mut HeaderCursor<'a>) -> Result<GgufTensor<'a>> {
    let name = cursor.name(NAME_BYTES_MAX)?;
    let fault = |fault: &str| damaged(&format!("tensor `{}` {fault}", quoted(name)));
    let dimensions = cursor.u32()?;
    if !(1..=DIMENSIONS_MAX).contains(&dimensions) {
        return Err(fault(&format!(
            "has {dimensions} dimensions instead of 1 to {DIMENSIONS_MAX}"
        )));
    }
    let mut shape = (0..dimensions)
        .map(|_| cursor.count("a tensor's dimension", DIMENSION_MAX))
        .collect::<Result<Vec<_>>>()?;
    let code = cursor.u32()?;
    let Some(format) = WeightFormat::ALL.into_iter().find(|format| type_code(*format) == code)
    else {
        let known = TYPE_NAMES.split(' ').nth(code as usize).filter(|known| *known != "-");
        return Err(refusal(format!(
            "tensor `{}` has the unsupported type {}: use the model's Q4_0, IQ4_XS, Q4_K_M, Q5_K_M, \
             Q6_K, Q8_0, F16 or BF16 file",
            quoted(name),
            known.map_or_else(|| code.to_string(), str::to_owned)
        )));
    };
    let start = cursor.count("a tensor's offset", usize::MAX)?;
    let row_bytes =
        format.row_bytes(shape[0]).ok_or_else(|| fault("has rows that are not whole blocks"))?;
    let end = (shape[1..].iter())
        .try_fold(row_bytes, |bytes, dimension| bytes.checked_mul(*dimension))
        .and_then(|bytes| start.checked_add(bytes))
        .ok_or_else(|| fault("extends beyond the end of the file"))?;
    if end == start {
        return Err(fault("is empty"));
    }
    shape.reverse();
    Ok(GgufTensor { name, shape, format, range: start..end, part: 0 })
}
