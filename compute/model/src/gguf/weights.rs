//! Selects the tensors of a GGUF file that are the decoder's weights, and separates the matrices
//! that the converter has concatenated.

use super::{
    architecture::ROPE_TENSORS,
    table::{GgufContents, GgufTensor, PREDICTION_BLOCKS},
    value::{Result, damaged},
};
use crate::error::quoted;

/// The tensors in which newer converters concatenate two projections of a Gated DeltaNet. Each has
/// the names of its two parts, and the hyperparameter that counts the rows of the second part.
const CONCATENATED: [(&str, [&str; 2], &str); 2] = [
    ("attn_qkv_gate.weight", ["attn_qkv.weight", "attn_gate.weight"], "ssm.inner_size"),
    ("ssm_beta_alpha.weight", ["ssm_beta.weight", "ssm_alpha.weight"], "ssm.time_step_rank"),
];

impl<'a> GgufContents<'a> {
    /// Parses the beginning of each of a model's files, which comes with the file's length.
    pub(crate) fn parse(parts: &[(&'a [u8], usize)]) -> Result<Self> {
        let contents = Self::parse_tables(parts)?;
        Ok(Self { weights: list(&contents)?, ..contents })
    }
}

/// Lists the weights with their names in `transformers`. A tensor that no supported model has keeps
/// its own name.
fn list<'a>(contents: &GgufContents<'a>) -> Result<Vec<(String, GgufTensor<'a>)>> {
    let unused_blocks = match contents.integer(PREDICTION_BLOCKS)? {
        Some(1..) => contents.layers()?..contents.required_integer("block_count")?,
        _ => 0..0,
    };
    let translated = |name: &str| {
        contents.architecture.transformers_name(name).unwrap_or_else(|| name.to_owned())
    };
    let mut weights = Vec::new();
    for tensor in contents.tensors.iter().filter(|tensor| !ROPE_TENSORS.contains(&tensor.name)) {
        let in_block = tensor.name.strip_prefix("blk.").and_then(|name| name.split_once('.'));
        let (block, rest) = in_block.unwrap_or_default();
        if block.parse::<u32>().is_ok_and(|block| unused_blocks.contains(&block)) {
            continue;
        }
        match CONCATENATED.into_iter().find(|(name, ..)| *name == rest) {
            Some((_, names, second_rows)) => {
                let parts = separate(tensor, contents.required_integer(second_rows)? as usize)?;
                let names = names.map(|name| translated(&format!("blk.{block}.{name}")));
                weights.extend(names.into_iter().zip(parts));
            }
            None => weights.push((translated(tensor.name), tensor.clone())),
        }
    }
    Ok(weights)
}

/// Divides a matrix before its last `second_rows` rows.
fn separate<'a>(tensor: &GgufTensor<'a>, second_rows: usize) -> Result<[GgufTensor<'a>; 2]> {
    match tensor.shape[..] {
        [rows, columns] if (1..rows).contains(&second_rows) => {
            let middle = tensor.range.end - tensor.range.len() / rows * second_rows;
            let parts = [
                (rows - second_rows, tensor.range.start..middle),
                (second_rows, middle..tensor.range.end),
            ];
            Ok(parts.map(|(rows, range)| GgufTensor {
                shape: vec![rows, columns],
                range,
                ..tensor.clone()
            }))
        }
        _ => Err(damaged(&format!(
            "tensor `{}` is not a matrix of more than {second_rows} rows",
            quoted(tensor.name)
        ))),
    }
}
