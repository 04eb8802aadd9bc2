//! The names under which files store the tensors of experts. A plan has tensors of its own for each expert,
//! named like `mlp.experts.INDEX.gate_proj.weight`.

use matrixai_protocol::language::EXPERTS_MAX;

const EXPERTS: &str = ".mlp.experts.";

/// Translates the names in the files of Mixtral and Gemma 4, and returns any other name unchanged.
pub(crate) fn usual(name: String) -> String {
    if let Some((block, rest)) = name.split_once(".block_sparse_moe.") {
        let rest = rest
            .replace(".w1.", ".gate_proj.")
            .replace(".w2.", ".down_proj.")
            .replace(".w3.", ".up_proj.");
        return format!("{block}.mlp.{rest}");
    }
    match name.split_once(".experts.") {
        Some((block, rest)) if block.ends_with(|last: char| last.is_ascii_digit()) => {
            format!("{block}{EXPERTS}{rest}")
        }
        _ => name,
    }
}

/// Returns whether a tensor holds the codes or the scales of a matrix in MXFP4. Its shape counts bytes.
pub(crate) fn is_mxfp4_part(name: &str) -> bool {
    name.contains(EXPERTS) && (name.ends_with("_proj_blocks") || name.ends_with("_proj_scales"))
}

/// Returns whether a tensor shows that its model alternates the outputs of the gate and the up projection.
pub(crate) fn shows_alternation(name: &str) -> bool {
    name.ends_with(".mlp.experts.gate_up_proj_bias")
}

/// Returns the names of the tensors in a stack of all experts, in the order of their bytes, and the shape that
/// each has. GGUF and version 5 of `transformers` have such stacks.
pub(crate) fn of_stack(
    name: &str,
    shape: &[usize],
    alternates: bool,
) -> Option<(Vec<String>, Vec<usize>)> {
    let (block, stack) = name.strip_suffix(".weight").unwrap_or(name).split_once(EXPERTS)?;
    let (&count, own) = shape.split_first().filter(|(count, _)| **count <= EXPERTS_MAX as usize)?;
    let (parts, shape) = match (stack, own) {
        ("gate_up_proj", &[rows, columns]) if !alternates && rows.is_multiple_of(2) => (
            vec!["gate_proj.weight".to_owned(), "up_proj.weight".to_owned()],
            vec![rows / 2, columns],
        ),
        ("gate_proj" | "up_proj" | "down_proj" | "gate_up_proj", [_, _]) => {
            (vec![format!("{stack}.weight")], own.into())
        }
        ("gate_up_proj_blocks" | "down_proj_blocks", &[rows, blocks, bytes]) => {
            (vec![stack.to_owned()], vec![rows, blocks * bytes])
        }
        ("gate_up_proj_scales" | "down_proj_scales", [_, _])
        | (
            "gate_proj.bias" | "up_proj.bias" | "down_proj.bias" | "gate_up_proj_bias"
            | "down_proj_bias",
            [_],
        ) => (vec![stack.to_owned()], own.into()),
        _ => return None,
    };
    let of_expert = |index| parts.iter().map(move |part| format!("{block}{EXPERTS}{index}.{part}"));
    Some(((0..count).flat_map(of_expert).collect(), shape))
}
