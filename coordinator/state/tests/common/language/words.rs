//! Parsing of numbers and amounts in scenarios.

pub(super) fn numbers(text: &str) -> Vec<u32> {
    text.split(',').filter(|part| !part.is_empty()).map(|part| part.parse().unwrap()).collect()
}

/// Expands an amount such as `5MAI` to minor units (5 × 10^9). Any other text is returned
/// unchanged.
pub(super) fn expand_amount(text: &str) -> String {
    match text.strip_suffix("MAI") {
        Some(mai) => (mai.parse::<u128>().unwrap() * matrixai_state::money::MAI).to_string(),
        None => text.to_owned(),
    }
}
