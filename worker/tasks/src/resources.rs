//! Parses the custom resources that a machine offers or a task needs.

use matrixai_protocol::array::{Resources, check_resources};

/// Parses a resource list such as `licence=2,radio=1`. An empty text gives an empty list.
///
/// # Errors
/// Returns a message that names the invalid or repeated resource.
pub fn parse_resources(text: &str) -> Result<Resources, String> {
    let mut resources = Resources::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let one = part
            .split_once('=')
            .and_then(|(name, amount)| Some((name.trim(), amount.trim().parse().ok()?)));
        let (name, amount) = one.ok_or_else(|| {
            format!("{part:?} is not a valid resource: write NAME=AMOUNT, like licence=2")
        })?;
        if resources.insert(name.to_owned(), amount).is_some() {
            return Err(format!("the resource {name:?} is listed twice"));
        }
    }
    check_resources(&resources).map_err(|error| error.to_string())?;
    Ok(resources)
}
