//! The names under which files store the matrices of experts. A plan has one matrix for each expert
//! and projection, named `mlp.experts.INDEX.PROJECTION_proj.weight`.

use matrixai_protocol::language::EXPERTS_MAX;

const EXPERTS: &str = ".mlp.experts.";

/// Translates a name in Mixtral's files, and returns any other name unchanged.
pub(crate) fn usual(name: String) -> String {
    let Some((block, rest)) = name.split_once(".block_sparse_moe.") else { return name };
    let rest = rest
        .replace(".w1.", ".gate_proj.")
        .replace(".w2.", ".down_proj.")
        .replace(".w3.", ".up_proj.");
    format!("{block}.mlp.{rest}")
}

/// Returns the names of the matrices in a tensor that stacks all experts, in the order of their bytes,
/// and the shape that each has. GGUF and version 5 of `transformers` have such tensors.
pub(crate) fn of_stack(name: &str, shape: &[usize]) -> Option<(Vec<String>, [usize; 2])> {
    let &[count, rows, columns] = shape else { return None };
    let (block, stack) = name.strip_suffix(".weight").unwrap_or(name).split_once(EXPERTS)?;
    let projections = match stack {
        "gate_up_proj" => &["gate_proj", "up_proj"][..],
        "gate_proj" | "up_proj" | "down_proj" => &[stack],
        _ => return None,
    };
    if count > EXPERTS_MAX as usize || !rows.is_multiple_of(projections.len()) {
        return None;
    }
    let of_expert =
        |index| projections.iter().map(move |of| format!("{block}{EXPERTS}{index}.{of}.weight"));
    Some(((0..count).flat_map(of_expert).collect(), [rows / projections.len(), columns]))
}
