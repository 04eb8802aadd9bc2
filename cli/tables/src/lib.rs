//! Converts tables in common file formats into a canonical dataset for training.
//!
//! The crate is pure: it takes bytes and returns a table and a dataset, and uses no files, clock,
//! network or randomness of its own. The same values give the same bytes in every file format, so
//! the protocol and the coordinators never deal with format differences. An ambiguous file is
//! rejected with an error that names the setting that would resolve it.
#![forbid(unsafe_code)]

mod columnar;
mod dataset;
mod date;
mod decode;
mod defaults;
mod error;
mod export;
mod grid;
mod json_rows;
mod label;
mod number;
mod options;
mod predict;
mod prepare;
mod recipe;
mod row_groups;
mod setting;
mod sheet;
mod text;
mod total;
mod values;
mod workbook;

pub use dataset::recipe_of;
pub use decode::TableText;
pub use defaults::default_spec;
pub use error::{ExcludedColumn, TableError};
pub use export::safe_cell;
pub use grid::{CELLS_MAX, COLUMNS_MAX, Grid};
pub use json_rows::{BINARY_KEY, JsonRows};
pub use options::{DateOrder, LabelColumn, PredictionTask, TableOptions};
pub use predict::{PredictOptions, PredictionTable, Warning, WarningKind};
pub use prepare::{PreparedTable, prepare_decoded_table, prepare_table};
pub use recipe::{Feature, Measure, Recipe};
pub use row_groups::RowGroups;
pub use setting::{Setting, SettingStyle};
pub use text::{TEXT_BYTES_MAX, plain as plain_text};
