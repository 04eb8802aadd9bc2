//! A file of any format as text, so that one set of rules reads all tables.

use crate::{LeftOut, TableFault, columnar, text, workbook};
use serde::{Deserialize, Serialize};

/// The text of a table's file. Binary formats become the CSV that they would be saved as.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TableText {
    /// One text, or one for each sheet of a workbook.
    pub(crate) sheets: Vec<String>,
    /// Columns that a CSV cannot hold.
    pub(crate) left_out: Vec<LeftOut>,
    /// In a workbook an empty line is a row of empty cells, whereas in a text file it is no row.
    pub(crate) is_workbook: bool,
}

impl TableText {
    /// Whether a file is Parquet or a workbook, by its first bytes.
    #[must_use]
    pub fn is_binary(bytes: &[u8]) -> bool {
        columnar::is_one(bytes) || workbook::is_one(bytes)
    }

    /// Decodes a file, whose format is told by its first bytes.
    ///
    /// # Errors
    /// The file is damaged or too large.
    ///
    /// # Panics
    /// The libraries for [binary](Self::is_binary) formats trust some lengths in a file, so damage can make them panic or
    /// exhaust memory. The command line decodes such files in a process of their own.
    pub fn of(bytes: &[u8]) -> Result<Self, TableFault> {
        let mut left_out = Vec::new();
        let sheets = if columnar::is_one(bytes) {
            vec![columnar::csv(bytes, &mut left_out)?]
        } else if workbook::is_one(bytes) {
            workbook::sheets(bytes)?
        } else {
            vec![text::plain(bytes)?]
        };
        Ok(Self { sheets, left_out, is_workbook: workbook::is_one(bytes) })
    }
}
