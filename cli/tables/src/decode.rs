//! Decodes a table file of any format into text, so that one parser handles all tables.

use crate::{ExcludedColumn, TableError, columnar, text, workbook};
use serde::{Deserialize, Serialize};

/// The text of a table file. Binary formats are converted into the equivalent CSV.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TableText {
    /// The decoded table as a single text, or as one text per sheet of a workbook.
    pub(crate) sheets: Vec<String>,
    /// The columns that were dropped because CSV cannot represent them.
    pub(crate) left_out: Vec<ExcludedColumn>,
    /// Whether the file is a workbook. An empty line then stands for a row of empty cells, whereas
    /// in a text file it is not a row.
    pub(crate) is_workbook: bool,
}

impl TableText {
    /// Whether a file is Parquet or a workbook, judging by its first bytes.
    #[must_use]
    pub fn is_binary(bytes: &[u8]) -> bool {
        columnar::is_parquet(bytes) || workbook::is_workbook(bytes)
    }

    /// Decodes a file, detecting its format from its first bytes.
    ///
    /// # Errors
    /// Fails if the file is damaged or too large.
    ///
    /// # Panics
    /// The libraries for [binary](Self::is_binary) formats trust some lengths in a file, so a
    /// damaged file can make them panic or exhaust memory. The CLI therefore decodes such files in
    /// a child process.
    pub fn of(bytes: &[u8]) -> Result<Self, TableError> {
        let mut left_out = Vec::new();
        let sheets = if columnar::is_parquet(bytes) {
            vec![columnar::to_csv(bytes, &mut left_out)?]
        } else if workbook::is_workbook(bytes) {
            workbook::sheets(bytes)?
        } else {
            vec![text::plain(bytes)?]
        };
        Ok(Self { sheets, left_out, is_workbook: workbook::is_workbook(bytes) })
    }
}
