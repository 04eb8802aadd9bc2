//! Pages of lists whose rows are partly in the state and partly in records.

use crate::records::{List, Order, Reader, RecordError};
use matrixai_state::{
    State,
    records::{self, Content},
};
use std::ops::RangeInclusive;
use tonic::Status;

/// A row of a list.
#[derive(Debug)]
pub(super) enum Listed<T> {
    Resident(T),
    /// The row is in the record at this position.
    Retired(u64),
}

/// Returns the places that follow a cursor, which may be empty. Returns `None` if no place does.
///
/// # Errors
/// Returns INVALID_ARGUMENT if the cursor is not one that a reply has had.
pub(super) fn after(cursor: &[u8]) -> Result<Option<RangeInclusive<Order>>, Status> {
    if cursor.is_empty() {
        return Ok(Some(Order::FIRST..=Order::LAST));
    }
    let cursor = Order(cursor.try_into().map_err(|_| invalid_cursor())?);
    Ok(cursor.previous().map(|last| Order::FIRST..=last))
}

/// Returns up to `limit` rows that follow a cursor, and the cursor of the next page, which is empty if there
/// is none. The rows are all in the state, and come in ascending order of their unique `place`.
///
/// # Errors
/// Returns INVALID_ARGUMENT if the cursor is not one that a reply has had.
pub(super) fn resident_page<T, const BYTES: usize>(
    rows: impl Iterator<Item = T>,
    place: impl Fn(&T) -> [u8; BYTES],
    (cursor, limit): (&[u8], usize),
) -> Result<(Vec<T>, Vec<u8>), Status> {
    if !cursor.is_empty() && cursor.len() != BYTES {
        return Err(invalid_cursor());
    }
    // An empty cursor sorts before every place.
    let mut later = rows.skip_while(|row| place(row).as_slice() <= cursor);
    let page: Vec<T> = later.by_ref().take(limit).collect();
    let last = page.last().filter(|_| later.next().is_some());
    let next_cursor = last.map(|row| place(row).to_vec()).unwrap_or_default();
    Ok((page, next_cursor))
}

fn invalid_cursor() -> Status {
    Status::invalid_argument("a cursor must be copied whole from the previous page (next_cursor)")
}

/// Merges the rows in the state with those in records. Both come newest first.
pub(super) fn merged<T>(
    resident: impl Iterator<Item = (Order, T)>,
    retired: impl Iterator<Item = Result<(Order, u64), RecordError>>,
) -> impl Iterator<Item = Result<(Order, Listed<T>), RecordError>> {
    let (mut resident, mut retired) = (resident.peekable(), retired.peekable());
    std::iter::from_fn(move || {
        let newest = resident.peek().map(|(order, _)| *order);
        let is_newer =
            |row: &Result<(Order, u64), _>| row.as_ref().map_or(true, |of| Some(of.0) > newest);
        match retired.next_if(is_newer) {
            Some(row) => Some(row.map(|(order, position)| (order, Listed::Retired(position)))),
            None => resident.next().map(|(order, row)| Ok((order, Listed::Resident(row)))),
        }
    })
}

/// One page of offers, agreements or disputes.
#[derive(Debug)]
pub(super) struct Page<T> {
    /// The view, with the records of the page's retired rows.
    pub(super) state: State,
    pub(super) rows: Vec<T>,
    /// The cursor of the next page, which is empty if there is none.
    pub(super) next_cursor: Vec<u8>,
}

/// A kind of row that has lists.
pub(super) trait Paged: Clone {
    fn order(&self) -> Order;
    /// Returns the row if a record's content is one of this kind.
    fn of(content: Content) -> Option<Self>;
}

/// Returns up to `limit` rows that follow a cursor. `resident` has the list's rows in the state, in any
/// order, and `list` names those in records, if they are wanted. `is_selected` filters both.
///
/// # Errors
/// Fails for an invalid cursor, and while this coordinator is fetching records.
pub(super) fn page<'a, T: Paged + 'a>(
    reader: &Reader<'_>,
    (resident, list): (impl Iterator<Item = &'a T>, Option<List<'_>>),
    is_selected: impl Fn(&T) -> bool,
    (cursor, limit): (&[u8], usize),
) -> Result<Page<T>, Status> {
    let mut page = Page { state: reader.view().clone(), rows: Vec::new(), next_cursor: Vec::new() };
    let Some(places) = after(cursor)? else { return Ok(page) };
    if list.is_some() {
        reader.is_complete()?;
    }
    let resident = resident.filter(|row| is_selected(row)).map(|row| (row.order(), row));
    let mut resident: Vec<_> = resident.filter(|(order, _)| places.contains(order)).collect();
    resident.sort_unstable_by_key(|(order, _)| *order);
    for found in merged(resident.into_iter().rev(), reader.list(list.as_slice(), &places)) {
        let (order, listed) = found?;
        if page.rows.len() == limit {
            page.next_cursor = page.rows.last().map(|row| row.order().0.into()).unwrap_or_default();
            break;
        }
        match listed {
            Listed::Resident(row) => page.rows.push(row.clone()),
            Listed::Retired(position) => {
                let record = match reader.record(position) {
                    Err(RecordError::Lost) => continue,
                    record => record?,
                };
                let rows = records::contents(&record).map_err(RecordError::from)?.into_iter();
                let is_wanted = |row: &T| row.order() == order && is_selected(row);
                page.rows.extend(rows.filter_map(T::of).find(is_wanted));
                page.state.restore(&record).map_err(RecordError::from)?;
            }
        }
    }
    Ok(page)
}
