//! Checks that the documented list of refusals matches the one in the code.

use matrixai_state::Refusal;

#[test]
fn the_documentation_lists_every_refusal() {
    let text = include_str!("../../../docs/reference/refusals.md");
    let mut all = Refusal::ALL.to_vec();
    all.sort_unstable();
    let list: String =
        all.into_iter().map(|(number, name, _)| format!("{number:>3} {name}\n")).collect();
    assert!(
        text.contains(&format!("```text\n{list}```")),
        "docs/reference/refusals.md must list:\n{list}"
    );
}
