//! Prepares a training dataset from a table, together with statistics and notes for the user.

mod features;
mod guesses;

use crate::{
    ExcludedColumn, Grid, PredictionTask, Recipe, Setting, TableError, TableOptions, TableText,
    dataset, error::quoted, label::Label, recipe::EncodedTable, text::fold_case, total,
    values::CellParser,
};
use matrixai_protocol::{
    philox::Draw,
    sha256,
    spec::{DATASET_BYTES_MAX, FEATURES_MAX},
};
use std::collections::BTreeSet;

/// The space reserved for the dataset file's header, which names each feature.
const HEADER_BYTES_MAX: u64 = 4 << 20;

/// A dataset prepared from a table, with statistics about the table.
#[derive(Clone, Debug)]
pub struct PreparedTable {
    /// The dataset as a safetensors file. The bytes are identical for all file formats that hold
    /// the same values.
    pub bytes: Vec<u8>,
    pub recipe: Recipe,
    /// The total number of training and validation rows.
    pub rows: usize,
    /// The number of numeric columns in use. `categories` and `dates` count the categorical and
    /// date columns.
    pub numbers: usize,
    pub categories: usize,
    pub dates: usize,
    pub left_out: Vec<ExcludedColumn>,
    /// The number of rows per class, in the recipe's class order. It is empty for a regression.
    pub counts: Vec<u64>,
    /// The minimum and maximum label value, if the task is a regression.
    pub range: Option<(f64, f64)>,
    /// Notes for the user about data that was skipped or looks suspicious.
    pub notes: Vec<String>,
}

/// The shuffled order of the rows in the dataset.
#[derive(Clone, Debug)]
pub(crate) struct RowOrder {
    /// For each row of the dataset, its index in the original table.
    pub(crate) rows: Vec<u32>,
    validate_every: usize,
}

impl RowOrder {
    /// Iterates over the table indices of the training rows, skipping the validation rows.
    pub(crate) fn training(&self) -> impl Iterator<Item = usize> + Clone {
        let trains = |index: &usize| !(index + 1).is_multiple_of(self.validate_every);
        (0..self.rows.len()).filter(trains).map(|index| self.rows[index] as usize)
    }
}

/// Reads a table file and prepares its dataset.
///
/// # Errors
/// Returns the first error or ambiguity, with its location and the settings that would resolve it.
pub fn prepare_table(bytes: &[u8], options: &TableOptions) -> Result<PreparedTable, TableError> {
    prepare_decoded_table(&TableText::of(bytes)?, options)
}

/// Prepares the dataset of a table that is already decoded.
///
/// # Errors
/// Fails in the same cases as [`prepare_table`].
pub fn prepare_decoded_table(
    table: &TableText,
    options: &TableOptions,
) -> Result<PreparedTable, TableError> {
    // It is not an error to exclude a column that decoding has already dropped.
    let mut options = options.clone();
    options.leave_out.retain(|name| {
        table.left_out.iter().all(|left| fold_case(&left.column) != fold_case(name))
    });
    let options = &options;
    let mut grid = Grid::labelled(table, &options.label)?;
    let verbatim = resolve_columns(&grid, &options.verbatim, "verbatim")?;
    let mut verbatim: Vec<String> =
        verbatim.into_iter().map(|column| grid.names()[column].clone()).collect();
    verbatim.sort_unstable();
    let parser =
        CellParser::new(&grid, options.decimal, options.dates, &options.missing, &verbatim)?;
    if total::has_totals_row(&grid, &parser) {
        let line = grid.line(grid.rows() - 1);
        grid.notes.push(format!(
            "The last row (line {line}) is left out: it holds the totals of the rows above."
        ));
        grid.drop_last();
    }
    let label = Label::read(&grid, &parser, options)?;
    let mut rows: Vec<u32> =
        (0..grid.rows()).filter(|row| label.is_present(*row)).map(|row| row as u32).collect();
    match grid.rows() - rows.len() {
        0 => {}
        1 => grid.notes.push("1 row is left out: it has no label.".to_owned()),
        without => grid.notes.push(format!("{without} rows are left out: they have no label.")),
    }
    grid.notes.extend(match &label {
        Label::Classes(_, of) => {
            guesses::notes(&grid, grid.label, &parser, options.style, |row| of[row].map(u32::from))
        }
        Label::Values(_) => Vec::new(),
    });
    Draw::new(&sha256(&[b"MatrixAI/table/rows/v1", &options.seed.to_le_bytes()]), 0)
        .shuffle(&mut rows);
    let order = RowOrder { rows, validate_every: options.validate_every.max(2) as usize };
    let mut found = features::select(&grid, &parser, options, &order)?;
    grid.notes.append(&mut found.notes);
    check_size(&grid, found.features.len(), order.rows.len())?;

    let mut missing: Vec<String> = options.missing.iter().map(|word| fold_case(word)).collect();
    missing.sort_unstable();
    missing.dedup();
    let mut recipe = Recipe {
        task: PredictionTask::Classification,
        label: grid.names()[grid.label].clone(),
        classes: Vec::new(),
        label_mean: 0.0,
        label_deviation: 1.0,
        missing,
        verbatim,
        features: std::mem::take(&mut found.features),
    };
    let (mut counts, mut range) = (Vec::new(), None);
    let target = match &label {
        Label::Classes(names, of) => {
            recipe.classes.clone_from(names);
            let classes: Vec<u16> = order.rows.iter().filter_map(|row| of[*row as usize]).collect();
            counts = vec![0; names.len()];
            classes.iter().for_each(|class| counts[usize::from(*class)] += 1);
            dataset::EncodedLabels::Classes(classes)
        }
        Label::Values(values) => {
            recipe.task = PredictionTask::Regression;
            let (mean, deviation) = features::moments(order.training().map(|row| values[row]));
            if !(deviation > 0.0 && deviation.is_finite()) {
                let error = TableError::general("its values are all equal, or too large to learn");
                return Err(TableError { column: recipe.label, ..error });
            }
            (recipe.label_mean, recipe.label_deviation) = (mean, deviation);
            let own = || order.rows.iter().map(|row| values[*row as usize]);
            range = Some((
                own().fold(f64::INFINITY, f64::min),
                own().fold(f64::NEG_INFINITY, f64::max),
            ));
            dataset::EncodedLabels::Values(
                own().map(|value| ((value - mean) / deviation) as f32).collect(),
            )
        }
    };
    let inputs = EncodedTable::read(&recipe, &grid, &parser)?
        .inputs(order.rows.iter().map(|row| *row as usize));
    Ok(PreparedTable {
        bytes: dataset::encode(&recipe, &inputs, &target)?,
        rows: order.rows.len(),
        recipe,
        numbers: found.numbers,
        categories: found.categories,
        dates: found.dates,
        left_out: [table.left_out.clone(), found.left_out].concat(),
        counts,
        range,
        notes: grid.notes,
    })
}

/// Returns the largest number of features that [`check_size`] accepts for this number of rows.
fn features_max(rows: usize) -> usize {
    let numbers_per_row =
        (DATASET_BYTES_MAX - HEADER_BYTES_MAX) / (size_of::<f32>() * rows.max(1)) as u64;
    numbers_per_row.saturating_sub(1).min(FEATURES_MAX.into()) as usize
}

fn check_size(grid: &Grid, features: usize, rows: usize) -> Result<(), TableError> {
    if features > FEATURES_MAX as usize {
        let description = format!(
            "the {} columns give {features} input features, but a model takes at most \
             {FEATURES_MAX}",
            grid.columns()
        );
        return Err(
            TableError::general(description).with_remedy(Setting::LeaveOut("COLUMN".to_owned()))
        );
    }
    let bytes = (features as u64 + 1) * rows as u64 * size_of::<f32>() as u64 + HEADER_BYTES_MAX;
    if bytes > DATASET_BYTES_MAX {
        let [bytes, limit] = [bytes, DATASET_BYTES_MAX].map(|bytes| bytes >> 20);
        let description = format!(
            "{rows} rows of {features} features take {bytes} MiB, but a dataset may have at most \
             {limit} MiB: use fewer rows"
        );
        return Err(
            TableError::general(description).with_remedy(Setting::LeaveOut("COLUMN".to_owned()))
        );
    }
    Ok(())
}

/// Resolves the column names of the setting `key` to column indices.
pub(crate) fn resolve_columns(
    grid: &Grid,
    names: &[String],
    key: &str,
) -> Result<BTreeSet<usize>, TableError> {
    let resolve = |name: &String| {
        grid.find(name).ok_or_else(|| {
            TableError::general(format!(
                "{key} names {}, but the table has no such column",
                quoted(name)
            ))
        })
    };
    names.iter().map(resolve).collect()
}
