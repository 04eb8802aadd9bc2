//! Divides a decoder's weight files into pieces, so that a stage can fetch only its own layers.
//!
//! A stage writes its pieces at their offsets into sparse files, which then load like whole ones.

use crate::{
    error::ModelLoadError,
    file::WeightFile,
    plan::{HEAD_NAME, Linear, Norm, Plan, TensorId},
    weights::{self, stem_in},
};
use std::{collections::BTreeMap, ops::Range};

/// The maximum size of a piece in bytes. A worker holds one piece at a time in memory.
pub const PIECE_BYTES_MAX: usize = 16 << 20;

/// A range of a weight file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilePiece {
    /// The position of the file in the model's list.
    pub file: usize,
    pub range: Range<usize>,
    /// The layers that need the piece, or none if all of them do. The embedding belongs to the
    /// first layer, and the output head to the last. A tensor that the decoder does not use, such as one
    /// of a vision tower, belongs to the layer after the last.
    pub layers: Vec<u32>,
}

/// Returns pieces that cover all files, in order.
///
/// # Errors
/// Fails if the files do not hold exactly the plan's base tensors.
pub fn divide(plan: &Plan, files: &[WeightFile]) -> Result<Vec<FilePiece>, ModelLoadError> {
    weights::find(plan, 0..plan.base_tensors, files)?;
    let (users, mut spans) = (users_by_name(plan), Vec::<FilePiece>::new());
    for (file, (contents, mut tensors)) in files.iter().zip(weights::list(files)?).enumerate() {
        tensors.sort_by_key(|tensor| tensor.range().start);
        let tagged = tensors.iter().map(|tensor| {
            let layers = users.get(stem_in(&plan.decoder, &tensor.name)).cloned();
            (tensor.range(), layers.unwrap_or_else(|| vec![plan.decoder.layers]))
        });
        let (length, mut end) = (contents.bytes().len(), 0);
        for (range, layers) in tagged.chain([(length..length, Vec::new())]) {
            // Headers, padding and buffers lie between the tensors.
            for (range, layers) in
                [(end..range.start, Vec::new()), (range.start.max(end)..range.end, layers)]
            {
                end = end.max(range.end);
                match spans.last_mut().filter(|last| last.file == file && last.layers == layers) {
                    _ if range.is_empty() => {}
                    Some(last) => last.range.end = range.end,
                    None => spans.push(FilePiece { file, range, layers }),
                }
            }
        }
    }
    let cut = |span: FilePiece| {
        span.range.clone().step_by(PIECE_BYTES_MAX).map(move |start| FilePiece {
            range: start..span.range.end.min(start + PIECE_BYTES_MAX),
            ..span.clone()
        })
    };
    Ok(spans.into_iter().flat_map(cut).collect())
}

/// Returns the layers that use each tensor, by the stem of its name.
fn users_by_name(plan: &Plan) -> BTreeMap<&str, Vec<u32>> {
    let of_norm = |norm: &Norm| [Some(norm.weight), norm.bias];
    let of_linear = |linear: &Linear| [Some(linear.weight), linear.bias];
    let mut users: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    let mut add = |layer: u32, ids: [Option<TensorId>; 2]| {
        for id in ids.into_iter().flatten() {
            users.entry(stem_in(&plan.decoder, &plan.tensors[id].name)).or_default().push(layer);
        }
    };
    plan.embedding_tensors().for_each(|id| add(0, [Some(id), None]));
    for (index, sublayer) in (0..).zip(&plan.sublayers) {
        sublayer.tensors().for_each(|id| add(index / 2, [Some(id), None]));
    }
    add(plan.decoder.layers - 1, of_norm(&plan.norm));
    add(plan.decoder.layers - 1, of_linear(&plan.head));
    if plan.decoder.tied {
        // A file may store a tied matrix under either name, or under both.
        users.insert(
            HEAD_NAME,
            users[stem_in(&plan.decoder, &plan.tensors[plan.embedding].name)].clone(),
        );
    }
    users
}
