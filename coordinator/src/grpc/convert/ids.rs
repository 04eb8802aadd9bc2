//! Resolves the abbreviated ids that users copy from a web page to full ids.

use matrixai_state::State;
use tonic::Status;

/// Returns at most two ids of the given kind that start with these hexadecimal digits.
///
/// # Errors
/// Returns INVALID_ARGUMENT for an unknown kind, or for a prefix that is not 4 to 40 hexadecimal
/// digits.
pub(crate) fn ids(state: &State, kind: &str, digits: &str) -> Result<Vec<Vec<u8>>, Status> {
    let bound = |fill: &str| {
        let whole = format!("{digits}{}", fill.repeat(40_usize.checked_sub(digits.len())?));
        <[u8; 20]>::try_from(hex::decode(whole).ok()?).ok().filter(|_| digits.len() >= 4)
    };
    let (first, last) = bound("0")
        .zip(bound("f"))
        .ok_or_else(|| Status::invalid_argument("an id prefix must be 4 to 40 hex digits"))?;
    let all: Box<dyn Iterator<Item = [u8; 20]>> = match kind {
        "job" => Box::new(state.newest_job_ids().map(|id| id.0)),
        "machine" => Box::new(state.machines().map(|row| row.id.0)),
        "account" => Box::new(state.accounts().map(|row| row.id.0)),
        _ => {
            return Err(Status::invalid_argument(
                "kind must be \"job\", \"machine\" or \"account\"",
            ));
        }
    };
    Ok(all.filter(|id| (first..=last).contains(id)).take(2).map(Vec::from).collect())
}
