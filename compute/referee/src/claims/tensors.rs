//! Takes a model's tensors out of its files, so that a dispute about the weights comes down to one
//! piece of a file.

use crate::{
    host::RefereeLimits,
    trace::{Computed, OrFailed as _, Tracer},
    value::{Bytes, Value, numbers, ranges},
};
use matrixai_kernels::exact::{BLOCK, PIECE};
use matrixai_model::{
    plan::{PerLayerEmbedding, Plan, TensorId},
    weights::{self, ANY_HEADER_BYTES_MAX, StoredTensor},
};
use std::{collections::BTreeMap, ops::Range};

/// A weight file, of which a stage has only some pieces. The rest reads as zeros.
pub(super) struct ModelFile {
    pub(super) length: usize,
    /// The pieces in ascending order, each with its offset.
    pub(super) pieces: Vec<(usize, Value)>,
}

/// A tensor's format and values. The embedding and the output head are divided into tiles of
/// [`tile_rows`] rows, and a per-layer table into tiles of [`table_rows`]. Any other tensor is one tile.
#[derive(Clone)]
pub(super) struct Tensor {
    pub(super) format: StoredTensor,
    pub(super) tiles: Vec<Value>,
}

pub(super) type Tensors = BTreeMap<TensorId, Tensor>;

/// The tensors that a model's files list, each with the position of its file.
pub(super) type Listed = Vec<(usize, StoredTensor)>;

impl From<Value> for ModelFile {
    fn from(whole: Value) -> Self {
        Self { length: whole.len(), pieces: vec![(0, whole)] }
    }
}

impl ModelFile {
    /// Returns ascending and disjoint ranges of the file.
    fn extract(&self, t: &mut Tracer<'_>, wanted: &[Range<usize>]) -> Computed<Vec<Value>> {
        let mut parts: Vec<Vec<(usize, Value)>> = vec![Vec::new(); wanted.len()];
        for (offset, piece) in &self.pieces {
            let within = |range: &Range<usize>| {
                range.start.max(*offset) - offset
                    ..range.end.clamp(*offset, offset + piece.len()) - offset
            };
            let overlaps = wanted.iter().map(within).enumerate().filter(|(_, of)| !of.is_empty());
            let (owners, cuts): (Vec<_>, Vec<_>) = overlaps.unzip();
            for ((owner, cut), part) in
                owners.into_iter().zip(&cuts).zip(t.cut("a weight file", piece, &cuts)?)
            {
                parts[owner].push((offset + cut.start, part));
            }
        }
        let mut values = Vec::new();
        for (range, parts) in wanted.iter().zip(parts) {
            let (mut end, mut filled) = (range.start, Vec::new());
            for (offset, part) in parts.into_iter().chain([(range.end, Value::zeros(0))]) {
                filled.push(t.zeros(offset - end)?);
                end = offset + part.len();
                filled.push(part);
            }
            values.push(t.join("a tensor", &filled)?);
        }
        Ok(values)
    }

    /// Reads the file's header. A unit first finds its end, so that no weights become evidence.
    fn header(&self, t: &mut Tracer<'_>) -> Computed<Bytes> {
        let prefix =
            self.extract(t, std::slice::from_ref(&(0..self.length.min(ANY_HEADER_BYTES_MAX))))?;
        let end = t.map(format_args!("the header of a weight file"), &[&prefix[0]], &|bytes| {
            Ok((weights::header_bytes(&bytes[0], self.length).or_failed()? as u64)
                .to_le_bytes()
                .into())
        })?;
        let end = numbers(t.read(&end)?, u64::from_le_bytes).pop().or_failed()? as usize;
        let header =
            t.cut("the beginning of a weight file", &prefix[0], std::slice::from_ref(&(0..end)))?;
        t.read(&header[0])
    }
}

/// Returns the number of rows in a tile. A tile ends where a block of a matrix product and a piece of
/// a sum over the whole tensor do.
pub(super) fn tile_rows(plan: &Plan, limits: RefereeLimits) -> usize {
    let granule = BLOCK.max(PIECE >> plan.width().trailing_zeros().min(PIECE.ilog2()));
    (limits.chunk_values / plan.width() / granule).max(1) * granule
}

/// Returns the number of rows in a tile of the table of per-layer embeddings.
pub(super) fn table_rows(per_layer: &PerLayerEmbedding, limits: RefereeLimits) -> usize {
    (limits.chunk_values / per_layer.projection.outputs).max(1)
}

/// Returns the ranges of a tensor's tiles, in values.
pub(super) fn tiles_of(plan: &Plan, id: TensorId, limits: RefereeLimits) -> Vec<Range<usize>> {
    let values = plan.tensors[id].range.len();
    if let Some(per_layer) = plan.per_layer.filter(|of| of.table == id) {
        return ranges(values, table_rows(&per_layer, limits) * per_layer.projection.outputs);
    }
    let is_tiled = id == plan.embedding || id == plan.head.weight;
    ranges(values, if is_tiled { tile_rows(plan, limits) * plan.width() } else { values })
}

pub(super) fn list(t: &mut Tracer<'_>, files: &[ModelFile]) -> Computed<Listed> {
    let headers: Vec<_> =
        files.iter().map(|file| Ok((file.header(t)?, file.length))).collect::<Computed<_>>()?;
    let listed = weights::list_headers(&headers).or_failed()?.into_iter().enumerate();
    Ok(listed
        .flat_map(|(index, tensors)| tensors.into_iter().map(move |tensor| (index, tensor)))
        .collect())
}

/// Returns the values of listed tensors, each of which comes with the ranges of its tiles in bytes.
/// The tensors must be in the order of their files and bytes.
pub(super) fn extract(
    t: &mut Tracer<'_>,
    files: &[ModelFile],
    wanted: Vec<(usize, StoredTensor, Vec<Range<usize>>)>,
) -> Computed<Vec<Tensor>> {
    let mut tensors = Vec::new();
    for of_file in wanted.chunk_by(|a, b| a.0 == b.0) {
        let placed = of_file.iter().flat_map(|(_, format, tiles)| {
            tiles
                .iter()
                .map(|tile| format.range().start + tile.start..format.range().start + tile.end)
        });
        let mut values = files[of_file[0].0].extract(t, &placed.collect::<Vec<_>>())?.into_iter();
        for (_, format, tiles) in of_file {
            let tiles = values.by_ref().take(tiles.len()).collect();
            tensors.push(Tensor { format: format.clone(), tiles });
        }
    }
    Ok(tensors)
}

/// Returns those of a plan's `wanted` tensors that `is_used` selects, in the order of the files.
pub(super) fn load(
    t: &mut Tracer<'_>,
    (plan, limits): (&Plan, RefereeLimits),
    (files, wanted): (&[ModelFile], Range<TensorId>),
    is_used: &dyn Fn(TensorId) -> bool,
) -> Computed<Vec<(TensorId, Tensor)>> {
    let listed = list(t, files)?;
    let file_of: BTreeMap<_, _> =
        listed.iter().map(|(file, of)| (of.name.clone(), *file)).collect();
    let listed = listed.into_iter().map(|(_, tensor)| tensor).collect();
    let mut found = weights::find_listed(plan, wanted, listed).or_failed()?;
    found.retain(|(id, _)| is_used(*id));
    let ids: Vec<TensorId> = found.iter().map(|(id, _)| *id).collect();
    let tiled = |(id, format): (TensorId, StoredTensor)| {
        let bytes =
            |values: usize| values / format.shape[format.shape.len() - 1] * format.row_bytes();
        let tiles = tiles_of(plan, id, limits)
            .into_iter()
            .map(|of| bytes(of.start)..bytes(of.end))
            .collect();
        (file_of[&format.name], format, tiles)
    };
    Ok(ids.into_iter().zip(extract(t, files, found.into_iter().map(tiled).collect())?).collect())
}

/// Returns the tensors that a sublayer uses, including its adapters.
pub(super) fn of_sublayer(plan: &Plan, index: usize) -> Vec<TensorId> {
    plan.sublayers[index].tensors().collect()
}

/// Returns the tensors of the final norm.
pub(super) fn of_final_norm(plan: &Plan) -> Vec<TensorId> {
    [plan.norm.weight].into_iter().chain(plan.norm.bias).collect()
}

/// Returns the tensors that a range of layers uses.
pub(super) fn of_layers(plan: &Plan, layers: &Range<usize>) -> Vec<TensorId> {
    let mut ids: Vec<_> =
        (2 * layers.start..2 * layers.end).flat_map(|of| of_sublayer(plan, of)).collect();
    if layers.start == 0 {
        ids.extend(plan.embedding_tensors());
    }
    if 2 * layers.end == plan.sublayers.len() {
        ids.extend(of_final_norm(plan).into_iter().chain([plan.head.weight]));
    }
    ids
}
