//! Converts tables in common file formats into a canonical dataset for training.
//!
//! The crate is pure: it takes bytes and returns a table and a dataset, and uses no files, clock, network or randomness of its own. The same values give the same bytes in every file format, so the protocol and the coordinators never deal with format differences. An ambiguous file is rejected with an error that names the setting that would resolve it.
#![forbid(unsafe_code)]

mod columnar;
mod date;
mod options;
mod decode;
mod defaults;
mod export;
mod error;
mod grid;
mod json_rows;
mod label;
mod prepare;
mod number;
mod predict;
mod recipe;
mod dataset;
mod setting;
mod sheet;
mod text;
mod total;
mod values;
mod workbook;

pub use options::{DateOrder, LabelColumn, TableOptions, PredictionTask};
pub use decode::TableText;
pub use defaults::default_spec;
pub use export::safe_cell;
pub use error::{ExcludedColumn, TableError};
pub use grid::{CELLS_MAX, COLUMNS_MAX, Grid};
pub use json_rows::{BINARY_KEY, JsonRows};
pub use prepare::{PreparedTable, prepare_table, prepare_decoded_table};
pub use predict::{PredictOptions, PredictionTable, Warning, WarningKind};
pub use recipe::{Feature, Measure, Recipe};
pub use dataset::recipe_of;
pub use setting::{Setting, SettingStyle};
pub use text::{TEXT_BYTES_MAX, plain as plain_text};
