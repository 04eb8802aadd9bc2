//! Parses the ids and applies the row limits of requests.

use std::fmt;
use tonic::Status;

/// The number of rows returned if a request sets no limit.
pub(crate) const LIST_DEFAULT: usize = 100;

/// The number of benchmark work units that a listing returns if the request sets no limit.
pub(crate) const UNITS_DEFAULT: usize = 20;

/// The maximum number of rows in a response.
const LIST_MAX: usize = 1_000;

/// The maximum number of machines or offers in a response to a request that has no limit field.
pub(super) const WHOLE_LIST_MAX: usize = 10_000;

/// Returns the number of rows to return for a requested limit, where 0 selects the default.
pub(crate) fn limit(asked: u32, default: usize) -> usize {
    if asked == 0 { default } else { usize::try_from(asked).unwrap_or(LIST_MAX).min(LIST_MAX) }
}

/// Returns the page size of a list that earlier releases returned whole, where 0 selects the greatest.
pub(super) fn page_size(asked: u32) -> usize {
    if asked == 0 { WHOLE_LIST_MAX } else { WHOLE_LIST_MAX.min(asked as usize) }
}

/// Parses a 20-byte id from a request field.
///
/// # Errors
/// Returns INVALID_ARGUMENT if the length is wrong.
pub(crate) fn id(field: &str, bytes: &[u8]) -> Result<[u8; 20], Status> {
    bytes.try_into().map_err(|_| Status::invalid_argument(format!("{field} must be 20 bytes long")))
}

/// Parses an optional id from a request field, which is empty if the id is absent.
///
/// # Errors
/// Returns INVALID_ARGUMENT if the field is neither empty nor 20 bytes long.
pub(crate) fn optional_id(field: &str, bytes: &[u8]) -> Result<Option<[u8; 20]>, Status> {
    if bytes.is_empty() { Ok(None) } else { id(field, bytes).map(Some) }
}

/// Returns the NOT_FOUND status for an object that does not exist.
pub(crate) fn unknown(what: &str, id: &dyn fmt::Display) -> Status {
    Status::not_found(format!("there is no {what} {id}"))
}

/// Returns the NOT_FOUND status for a job that has no tasks, because it is a training or does not exist.
pub(crate) fn unknown_array(
    state: &matrixai_state::State,
    id: matrixai_state::ids::JobId,
) -> Status {
    if state.job(id).is_none() {
        return unknown("array", &id);
    }
    Status::not_found(format!(
        "job {id} is a training, which has no tasks or logs: follow it with `matrixai job watch`"
    ))
}
