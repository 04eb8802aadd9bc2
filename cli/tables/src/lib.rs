//! Tables as people have them, read into one canonical data set that machines train on.
//!
//! Bytes go in, a table and a data set come out: no file, clock, network or randomness of its own. Whatever form a table
//! was saved in, the same values give the same bytes, so that the protocol and the coordinators never see the mess. What
//! cannot be decided from the file is refused, with the line that decides it.
#![forbid(unsafe_code)]

mod columnar;
mod date;
mod decide;
mod decode;
mod defaults;
mod export;
mod fault;
mod grid;
mod json_rows;
mod label;
mod learn;
mod number;
mod predict;
mod recipe;
mod set;
mod setting;
mod sheet;
mod text;
mod total;
mod values;
mod workbook;

pub use decide::{DateOrder, LabelPlace, TableWishes, Target};
pub use decode::TableText;
pub use defaults::default_spec;
pub use export::safe_cell;
pub use fault::{LeftOut, TableFault};
pub use grid::{CELLS_MAX, COLUMNS_MAX, Grid};
pub use json_rows::{BINARY_KEY, JsonRows};
pub use learn::{TableLesson, learn, learn_from};
pub use predict::{PredictOptions, PredictionTable, Warning, WarningKind};
pub use recipe::{Feature, Measure, Recipe};
pub use set::recipe_of;
pub use setting::{Setting, SettingStyle};
pub use text::{TEXT_BYTES_MAX, plain as plain_text};
