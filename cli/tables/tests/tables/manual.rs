//! Tests that the manual contains the current `predict.py`.

#[test]
fn the_manual_has_the_program_that_predicts() {
    let page = include_str!("../../../../docs/use/trainings.md");
    let program = include_str!("../../../../deploy/examples/predict.py");
    assert!(
        page.contains(&format!("```python\n{program}```\n")),
        "docs/use/trainings.md has another predict.py"
    );
}
