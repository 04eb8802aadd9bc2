//! The tables whose keys begin with a job's id, and the collection of rows for a record. A subsystem
//! marks such a table with `=> by_job`, which makes its rows retire with their job.

use crate::{ids::JobId, part};
use serde::Serialize;

/// The size in bytes from which the rows of one table continue in another page.
const PAGE_BYTES: usize = 32 << 10;
/// The initial capacity of a page in bytes, which saves a small job's pages from growing.
const SMALL_PAGE_BYTES: usize = 256;

/// Rows of one table, encoded like a page of a snapshot.
#[derive(Debug)]
pub(crate) struct RowPage {
    pub(crate) table: &'static str,
    pub(crate) bytes: Vec<u8>,
    /// Whether the rows belong in the subject's first record, however full that is.
    pub(crate) is_essential: bool,
}

/// The rows that are about to become records.
#[derive(Debug, Default)]
pub(crate) struct RetiredRows {
    pub(crate) pages: Vec<RowPage>,
    pub(crate) count: u64,
}

impl RetiredRows {
    /// Adds a table's only row about the subject, if it has one.
    pub(crate) fn one(&mut self, table: &'static str, row: Option<impl Serialize>) {
        if let Some(row) = row {
            self.whole(table, &[row]);
        }
    }

    /// Adds rows that stay together in the subject's first record.
    pub(crate) fn whole(&mut self, table: &'static str, rows: &[impl Serialize]) {
        let mut bytes = Vec::with_capacity(SMALL_PAGE_BYTES);
        part::encode(rows, &mut bytes);
        self.count = self.count.saturating_add(rows.len() as u64);
        self.pages.push(RowPage { table, bytes, is_essential: true });
    }

    /// Adds any number of a table's rows.
    pub(crate) fn many(&mut self, table: &'static str, rows: impl Iterator<Item = impl Serialize>) {
        let (mut count, mut bytes) = (0u64, Vec::new());
        for row in rows {
            bytes.reserve(SMALL_PAGE_BYTES);
            part::encode(&row, &mut bytes);
            count = count.saturating_add(1);
            if bytes.len() >= PAGE_BYTES {
                self.push(table, (std::mem::take(&mut count), &std::mem::take(&mut bytes)));
            }
        }
        if count > 0 {
            self.push(table, (count, &bytes));
        }
    }

    fn push(&mut self, table: &'static str, (count, rows): (u64, &[u8])) {
        // The encoding of a list is its length followed by its elements.
        let mut bytes = Vec::with_capacity(rows.len().saturating_add(4));
        part::encode(&count, &mut bytes);
        bytes.extend_from_slice(rows);
        self.count = self.count.saturating_add(count);
        self.pages.push(RowPage { table, bytes, is_essential: false });
    }
}

/// A table whose rows belong to jobs.
pub(crate) trait JobRows {
    /// Moves a job's rows from the table with this name into `out`.
    fn take(&mut self, table: &'static str, job: JobId, out: &mut RetiredRows);
    /// Returns the job of each row.
    fn jobs(&self) -> Vec<JobId>;
}
