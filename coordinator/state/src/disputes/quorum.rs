//! Counts the coordinators' signed findings.

use crate::{ids::NodeId, outcome::Refusal, state::State};

/// Adds a voter's finding to `findings`, in place of its earlier one. Returns the voters that have
/// this finding, if they are a majority.
///
/// # Errors
/// Refuses a coordinator that is not a voter.
pub(crate) fn add<T: PartialEq + Clone>(
    state: &State,
    findings: &mut Vec<(NodeId, T)>,
    node: NodeId,
    finding: &T,
) -> Result<Option<Vec<NodeId>>, Refusal> {
    let is_voter = |node: NodeId| state.voters().any(|voter| voter.id == node);
    if !is_voter(node) {
        return Err(Refusal::Forbidden);
    }
    findings.retain(|(other, _)| *other != node && is_voter(*other));
    findings.push((node, finding.clone()));
    findings.sort_by_key(|(node, _)| *node);
    let agreeing: Vec<NodeId> =
        findings.iter().filter(|(_, of)| of == finding).map(|(node, _)| *node).collect();
    Ok((agreeing.len() >= state.majority()).then_some(agreeing))
}
