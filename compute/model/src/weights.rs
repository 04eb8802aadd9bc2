//! Finds a plan's tensors in safetensors and GGUF files. The values stay in their files.

use crate::{
    error::{ModelLoadError, quoted},
    expert_names,
    file::WeightFile,
    gguf::{self, GgufContents, is_gguf},
    plan::{HEAD_NAME, Plan, TensorId},
};
use matrixai_kernels::exact::{InstructionSet, StoredMatrix, WeightFormat};
use matrixai_protocol::language::{Decoder, ExpertStorage, MixtureForm};
use safetensors::{Dtype, tensor::Metadata};
use std::{collections::BTreeMap, ops::Range};

/// The maximum header size, which is ten times that of the largest decoder that a spec allows.
const HEADER_BYTES_MAX: usize = 8 << 20;
/// The maximum number of tensors in a model's files, which is more than the largest valid decoder has.
const TENSORS_MAX: usize = 1 << 19;
/// The name suffixes of the buffers that older files contain besides weights: causal masks, RoPE
/// frequencies and position ids.
const BUFFERS: [&str; 4] =
    [".attn.bias", ".attn.masked_bias", "rotary_emb.inv_freq", "embeddings.position_ids"];
/// The beginnings of the names of what a multimodal model has besides its decoder: its vision and audio
/// towers, their projections, and the layers that predict further tokens.
const OTHER_MODULES: [&str; 7] = [
    "vision_tower.",
    "visual.",
    "multi_modal_projector.",
    "audio_tower.",
    "embed_vision.",
    "embed_audio.",
    "mtp.",
];

/// A tensor as stored in a file.
#[derive(Debug, Clone)]
pub struct StoredTensor {
    /// The name that `transformers` uses for the tensor.
    pub name: String,
    pub shape: Vec<usize>,
    pub format: WeightFormat,
    file: WeightFile,
    range: Range<usize>,
    /// See [`StoredMatrix::interleaved`].
    interleaved_head: usize,
}

/// Finds the `wanted` tensors of a plan in these files, which must contain no others. The tensors
/// are returned in file order.
///
/// # Errors
/// Fails if a file is damaged, or the files do not hold exactly these tensors.
pub fn find(
    plan: &Plan,
    wanted: Range<TensorId>,
    files: &[WeightFile],
) -> Result<Vec<(TensorId, StoredTensor)>, ModelLoadError> {
    match_tensors(plan, wanted, files, true)
}

/// Works like [`find`], but reads only the headers, so the files may lack the values of any tensor.
/// If the files store a tied matrix twice, the embedding is returned and the copies are not
/// compared.
///
/// # Errors
/// Fails if a header is damaged, or the files do not list exactly these tensors.
pub fn find_in_headers(
    plan: &Plan,
    wanted: Range<TensorId>,
    files: &[WeightFile],
) -> Result<Vec<(TensorId, StoredTensor)>, ModelLoadError> {
    match_tensors(plan, wanted, files, false)
}

fn match_tensors(
    plan: &Plan,
    wanted: Range<TensorId>,
    files: &[WeightFile],
    compares_tied_copies: bool,
) -> Result<Vec<(TensorId, StoredTensor)>, ModelLoadError> {
    match_listed(plan, wanted, list(files)?.concat(), compares_tied_copies)
}

/// Works like [`find_in_headers`], for the tensors that [`list_headers`] has returned.
///
/// # Errors
/// Fails if these are not exactly the wanted tensors.
pub fn find_listed(
    plan: &Plan,
    wanted: Range<TensorId>,
    listed: Vec<StoredTensor>,
) -> Result<Vec<(TensorId, StoredTensor)>, ModelLoadError> {
    match_listed(plan, wanted, listed, false)
}

fn match_listed(
    plan: &Plan,
    wanted: Range<TensorId>,
    mut all: Vec<StoredTensor>,
    compares_tied_copies: bool,
) -> Result<Vec<(TensorId, StoredTensor)>, ModelLoadError> {
    let stem = |name| stem_in(&plan.decoder, name);
    all.retain(|tensor| !is_unused(&plan.decoder, &tensor.name));
    let mut ids: BTreeMap<_, _> =
        wanted.clone().map(|id| (stem(&plan.tensors[id].name), id)).collect();
    let position_of =
        |name| all.iter().position(|tensor| stem_in(&plan.decoder, &tensor.name) == stem(name));
    if plan.decoder.tied && wanted.contains(&plan.embedding) {
        // A weight file may store a tied matrix under the name of the embedding, of the output
        // head, or of both.
        match (position_of(HEAD_NAME), position_of(&plan.tensors[plan.embedding].name)) {
            (Some(head), Some(embedding))
                if compares_tied_copies && all[head].bytes() != all[embedding].bytes() =>
            {
                return Err(ModelLoadError::Untied);
            }
            (Some(head), Some(_)) => drop(all.remove(head)),
            _ => drop(ids.insert(HEAD_NAME, plan.embedding)),
        }
    }
    let (mut seen, mut found) = (vec![false; plan.tensors.len()], Vec::new());
    for tensor in all {
        let name = quoted(&tensor.name);
        let Some(&id) = ids.get(stem_in(&plan.decoder, &tensor.name)) else {
            return Err(ModelLoadError::Unknown(name));
        };
        if std::mem::replace(&mut seen[id], true) {
            return Err(ModelLoadError::Duplicate(name));
        }
        if !has_shape(&plan.decoder, &tensor, &plan.tensors[id].shape) {
            let found = quoted(&format!("{:?}", tensor.shape));
            return Err(ModelLoadError::Shape {
                name,
                found,
                wanted: plan.tensors[id].shape.clone(),
            });
        }
        found.push((id, tensor));
    }
    match wanted.into_iter().find(|&id| !seen[id]) {
        Some(id) => Err(ModelLoadError::Missing(plan.tensors[id].name.clone())),
        None => Ok(found),
    }
}

/// Returns whether a tensor can be read as one of this shape. GGUF leaves out dimensions of size 1.
fn has_shape(decoder: &Decoder, tensor: &StoredTensor, shape: &[usize]) -> bool {
    let squeezed =
        |shape: &[usize]| Vec::from_iter(shape.iter().copied().filter(|size| *size != 1));
    let is_transposed = tensor.name.contains(".experts.")
        && matches!(
            decoder.features.extensions.mixture,
            MixtureForm::Clamped { storage: ExpertStorage::InputMajor, .. }
        );
    let is_equivalent = decoder.is_extended()
        && tensor.interleaved_head == 0
        && !tensor.name.contains(".experts.")
        && tensor.shape.last() == shape.last()
        && squeezed(&tensor.shape) == squeezed(shape);
    (tensor.shape == shape || is_equivalent) && !(is_transposed && tensor.format.is_quantised())
}

/// Returns whether a model's files may hold a tensor although the decoder does not use it.
#[must_use]
pub fn is_unused(decoder: &Decoder, name: &str) -> bool {
    if !decoder.is_extended() {
        return false;
    }
    let name = stem_in(decoder, name);
    let is_shared = || {
        let (layer, module) = name.strip_prefix("layers.")?.split_once(".self_attn.")?;
        let layer = layer.parse().ok().filter(|layer| decoder.all_layers().contains(layer))?;
        decoder.key_source(layer).filter(|_| module.starts_with("k_") || module.starts_with("v_"))
    };
    OTHER_MODULES.iter().any(|module| name.starts_with(module)) || is_shared().is_some()
}

impl StoredTensor {
    /// Describes a tensor of f32 values, which [`StoredTensor::with_bytes`] supplies.
    #[must_use]
    pub fn of_floats(name: String, shape: Vec<usize>) -> Self {
        let (format, file) = (WeightFormat::F32, Vec::new().into());
        Self { name, shape, format, file, range: 0..0, interleaved_head: 0 }
    }

    /// Returns a tensor in memory that has this tensor's format.
    pub(crate) fn rearranged(&self, shape: Vec<usize>, bytes: Vec<u8>) -> Self {
        let (name, format, range) =
            (format!("{} (rearranged)", self.name), self.format, 0..bytes.len());
        Self { name, shape, format, file: bytes.into(), range, interleaved_head: 0 }
    }

    /// Returns a tensor of the same shape in memory, which has these values in f32.
    #[must_use]
    pub fn with_values(&self, values: &[f32]) -> Self {
        let bytes = values.iter().flat_map(|value| value.to_le_bytes()).collect();
        Self { format: WeightFormat::F32, ..self.rearranged(self.shape.clone(), bytes) }
    }

    /// Converts the tensor to f32, whether or not its values are finite.
    #[must_use]
    pub fn values(&self) -> Vec<f32> {
        let mut values = vec![0.0; self.shape.iter().product()];
        self.widen(&mut values).ok();
        values
    }

    /// Returns a tensor of the same format whose values are `bytes`. A matrix may have fewer rows
    /// than this one.
    #[must_use]
    pub fn with_bytes(&self, bytes: WeightFile) -> Self {
        let (mut shape, length) = (self.shape.clone(), bytes.bytes().len());
        if let [rows, _] = &mut shape[..] {
            *rows = length / self.row_bytes();
        }
        Self { shape, file: bytes, range: 0..length, ..self.clone() }
    }

    /// Returns the size of one row along the last dimension, in bytes.
    #[must_use]
    pub fn row_bytes(&self) -> usize {
        let columns = self.shape.last().copied().unwrap_or(1);
        if expert_names::is_mxfp4_part(&self.name) {
            columns
        } else {
            self.format.row_bytes(columns).unwrap_or(1)
        }
    }

    /// Views the tensor as a matrix whose rows run along its last dimension. A bias whose
    /// elements a GGUF file has reordered is viewed as one column, so that its order is restored.
    #[must_use]
    pub fn matrix(&self) -> StoredMatrix<'_> {
        let is_column = self.shape.len() == 1 && self.interleaved_head > 0;
        let columns = if is_column { 1 } else { self.shape.last().copied().unwrap_or(1) };
        StoredMatrix::new(self.format, self.bytes(), columns).interleaved(self.interleaved_head)
    }

    /// Converts the tensor's values to f32.
    ///
    /// # Errors
    /// Fails if a value is NaN or infinite.
    pub fn widen(&self, to: &mut [f32]) -> Result<(), ModelLoadError> {
        let (matrix, instructions) = (self.matrix(), InstructionSet::fastest());
        for (row, to) in to.chunks_mut(matrix.columns()).enumerate() {
            instructions.widen(&matrix, row, 0, to);
        }
        // The check for finite values has no early exit, so that the compiler vectorises it.
        let finite = to.iter().fold(true, |finite, number| finite & number.is_finite());
        if finite { Ok(()) } else { Err(ModelLoadError::NotFinite(self.name.clone())) }
    }

    /// Returns the position of the tensor's values in its file.
    #[must_use]
    pub fn range(&self) -> Range<usize> {
        self.range.clone()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.file.bytes()[self.range.clone()]
    }
}

/// Lists the tensors of a file in the order of their bytes, without reading their values.
///
/// # Errors
/// Fails if the file is damaged or has a weight of an unsupported type.
pub fn tensors(file: &WeightFile) -> Result<Vec<StoredTensor>, ModelLoadError> {
    Ok(list(std::slice::from_ref(file))?.concat())
}

/// Works like [`tensors`] for each of a model's files, which may be the parts of a split GGUF file.
///
/// # Errors
/// Fails like [`tensors`], and if a part is missing or out of order.
pub fn list(files: &[WeightFile]) -> Result<Vec<Vec<StoredTensor>>, ModelLoadError> {
    list_headers(&Vec::from_iter(files.iter().map(|file| (file.clone(), file.bytes().len()))))
}

/// The number of bytes at the beginning of a file that contain any header that is accepted.
pub const ANY_HEADER_BYTES_MAX: usize = 128 << 20;

/// Works like [`list`], from the beginning and the length of each file. The tensors have no values
/// until they get them from [`StoredTensor::with_bytes`].
///
/// # Errors
/// Fails like [`list`], and if a beginning ends within its header.
pub fn list_headers(
    headers: &[(WeightFile, usize)],
) -> Result<Vec<Vec<StoredTensor>>, ModelLoadError> {
    let listed = if !headers.is_empty() && headers.iter().all(|(header, _)| is_gguf(header.bytes()))
    {
        parse_gguf(headers)?
    } else {
        headers
            .iter()
            .map(|(header, length)| parse_safetensors(header, *length))
            .collect::<Result<_, _>>()?
    };
    let alternates = listed.iter().flatten().any(|of| expert_names::shows_alternation(&of.name));
    let mut count = 0;
    let mut of_file = |tensors: Vec<StoredTensor>| {
        let mut all = Vec::new();
        for tensor in tensors {
            let matrices = separate_experts(tensor, alternates);
            count += matrices.len();
            if count > TENSORS_MAX {
                return Err(ModelLoadError::Spec(format!(
                    "its files have more than {TENSORS_MAX} tensors"
                )));
            }
            all.extend(matrices);
        }
        Ok(all)
    };
    listed.into_iter().map(&mut of_file).collect()
}

/// Returns the number of bytes at the beginning of a file that [`list_headers`] needs.
///
/// # Errors
/// Fails if the header is damaged, or `beginning` ends within it.
pub fn header_bytes(beginning: &WeightFile, length: usize) -> Result<usize, ModelLoadError> {
    let first_tensor = match is_gguf(beginning.bytes()) {
        true => gguf::first_tensor(beginning.bytes(), length)?,
        false => parse_safetensors(beginning, length)?.first().map(|tensor| tensor.range.start),
    };
    Ok(first_tensor.unwrap_or(length).min(beginning.bytes().len()))
}

/// Gives a tensor its usual name, and divides a stack of experts into their matrices.
fn separate_experts(tensor: StoredTensor, alternates: bool) -> Vec<StoredTensor> {
    let tensor = StoredTensor { name: expert_names::usual(tensor.name), ..tensor };
    let Some((names, shape)) = expert_names::of_stack(&tensor.name, &tensor.shape, alternates)
    else {
        return vec![tensor];
    };
    let (start, bytes) = (tensor.range.start, tensor.range.len() / names.len());
    let matrix = |(index, name)| StoredTensor {
        name,
        shape: shape.clone(),
        file: tensor.file.clone(),
        range: start + index * bytes..start + (index + 1) * bytes,
        ..tensor
    };
    names.into_iter().enumerate().map(matrix).collect()
}

fn parse_gguf(headers: &[(WeightFile, usize)]) -> Result<Vec<Vec<StoredTensor>>, ModelLoadError> {
    let parts: Vec<_> = headers.iter().map(|(header, length)| (header.bytes(), *length)).collect();
    let (contents, mut listed) = (GgufContents::parse(&parts)?, vec![Vec::new(); parts.len()]);
    for (name, tensor) in contents.weights() {
        if expert_names::is_mxfp4_part(&expert_names::usual(name.clone())) {
            return Err(ModelLoadError::Unknown(quoted(&name)));
        }
        listed[tensor.part].push(StoredTensor {
            name,
            shape: tensor.shape.clone(),
            format: tensor.format,
            file: headers[tensor.part].0.clone(),
            range: tensor.range.clone(),
            interleaved_head: contents.interleaved_head(tensor)?,
        });
    }
    Ok(listed)
}

/// Parses a safetensors file. The lengths are checked here, since the library's own sum overflows
/// on a header that claims nearly 2⁶⁴ bytes.
fn parse_safetensors(
    file: &WeightFile,
    file_bytes: usize,
) -> Result<Vec<StoredTensor>, ModelLoadError> {
    let file_error = |what: &str| ModelLoadError::File(quoted(what));
    let (length, rest) =
        file.bytes().split_first_chunk().ok_or_else(|| file_error("it has no header"))?;
    let length = usize::try_from(u64::from_le_bytes(*length))
        .ok()
        .filter(|&length| length <= HEADER_BYTES_MAX);
    let (header, data) = length
        .and_then(|length| rest.split_at_checked(length))
        .ok_or_else(|| file_error("its header is too long"))?;
    // Deserialisation checks that the tensors are contiguous and that each has the size of its
    // shape.
    let header: Metadata =
        serde_json::from_slice(header).map_err(|error| file_error(&error.to_string()))?;
    let first = file.bytes().len() - data.len();
    if Some(header.data_len()) != file_bytes.checked_sub(first) {
        return Err(file_error("its length is not what its header says"));
    }
    let mut tensors: Vec<_> = header.tensors().into_iter().collect();
    tensors.sort_unstable_by(|a, b| (a.1.data_offsets, &a.0).cmp(&(b.1.data_offsets, &b.0)));
    tensors.retain(|(name, _)| !BUFFERS.iter().any(|ending| name.ends_with(ending)));
    let stored = tensors.into_iter().map(|(name, info)| {
        let format =
            match (info.dtype, expert_names::is_mxfp4_part(&expert_names::usual(name.clone()))) {
                (Dtype::F32, false) => WeightFormat::F32,
                (Dtype::F16, false) => WeightFormat::F16,
                (Dtype::BF16, false) => WeightFormat::Bf16,
                (Dtype::U8, true) => WeightFormat::Mxfp4,
                (other, _) => {
                    return Err(ModelLoadError::Dtype {
                        name: quoted(&name),
                        dtype: format!("{other:?}"),
                    });
                }
            };
        // A matrix needs at least one column, and no model has an empty tensor.
        if info.shape.contains(&0) {
            return Err(file_error(&format!("tensor `{name}` is empty")));
        }
        let (start, end) = info.data_offsets;
        Ok(StoredTensor {
            name,
            shape: info.shape.clone(),
            format,
            file: file.clone(),
            range: first + start..first + end,
            interleaved_head: 0,
        })
    });
    stored.collect()
}

/// Strips the name prefixes that depend on which class saved the tensor. Workers that lack extended decoders
/// know only the first three.
pub(crate) fn stem_in<'a>(decoder: &Decoder, name: &'a str) -> &'a str {
    let prefixes = ["base_model.model.", "transformer.", "model.", "language_model.", "model."];
    let known = &prefixes[..if decoder.is_extended() { prefixes.len() } else { 3 }];
    known.iter().fold(name, |name, prefix| name.strip_prefix(prefix).unwrap_or(name))
}
