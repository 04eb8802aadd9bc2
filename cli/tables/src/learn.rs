//! From a table to the data set that is learnt from, and what a person should know of it before.

mod features;
mod guesses;

use crate::{
    Grid, LeftOut, Recipe, Setting, TableFault, TableText, TableWishes, Target, fault::shown, label::Label,
    recipe::EncodedTable, set, text::folded, total, values::Reading,
};
use matrixai_protocol::{
    philox::Draw,
    sha256,
    spec::{DATASET_BYTES_MAX, FEATURES_MAX},
};
use std::collections::BTreeSet;

/// The data set's header names each input.
const HEADER_BYTES_MAX: u64 = 4 << 20;

/// A data set with what it was made from.
#[derive(Clone, Debug)]
pub struct TableLesson {
    /// The data set, a safetensors file: equal for all forms of a table that hold the same values.
    pub bytes: Vec<u8>,
    pub recipe: Recipe,
    /// Rows that are learnt from or validate.
    pub rows: usize,
    /// Columns that are learnt from, by what they hold.
    pub numbers: usize,
    pub categories: usize,
    pub dates: usize,
    pub left_out: Vec<LeftOut>,
    /// How many rows each class has, in the order of the recipe's; empty for a regression.
    pub counts: Vec<u64>,
    /// Least and greatest label of a regression.
    pub range: Option<(f64, f64)>,
    /// What was passed over or looks odd.
    pub notes: Vec<String>,
}

/// Rows in the order in which they stand in the data set.
#[derive(Clone, Debug)]
pub(crate) struct Order {
    /// Their places in the table.
    pub(crate) rows: Vec<u32>,
    validate_every: usize,
}

impl Order {
    /// Those that are trained on.
    pub(crate) fn training(&self) -> impl Iterator<Item = usize> + Clone {
        let trains = |at: &usize| !(at + 1).is_multiple_of(self.validate_every);
        (0..self.rows.len()).filter(trains).map(|at| self.rows[at] as usize)
    }
}

/// Reads a table and makes its data set.
///
/// # Errors
/// The first thing that is wrong or undecided, with its place and what settles it.
pub fn learn(bytes: &[u8], wishes: &TableWishes) -> Result<TableLesson, TableFault> {
    learn_from(&TableText::of(bytes)?, wishes)
}

/// The same for a file that is decoded already.
///
/// # Errors
/// As for [`learn()`].
pub fn learn_from(table: &TableText, wishes: &TableWishes) -> Result<TableLesson, TableFault> {
    // Asking to leave out what decoding has left out is no mistake.
    let mut wishes = wishes.clone();
    wishes.leave_out.retain(|name| table.left_out.iter().all(|left| folded(&left.column) != folded(name)));
    let wishes = &wishes;
    let mut grid = Grid::labelled(table, &wishes.label)?;
    let verbatim = named(&grid, &wishes.verbatim, "verbatim")?;
    let mut verbatim: Vec<String> = verbatim.into_iter().map(|column| grid.names()[column].clone()).collect();
    verbatim.sort_unstable();
    let reading = Reading::new(&grid, wishes.decimal, wishes.dates, &wishes.missing, &verbatim)?;
    if total::is_last(&grid, &reading) {
        let line = grid.line(grid.rows() - 1);
        grid.notes.push(format!("The last row (line {line}) is left out: it sums up those above."));
        grid.drop_last();
    }
    let label = Label::read(&grid, &reading, wishes)?;
    let mut rows: Vec<u32> = (0..grid.rows()).filter(|row| label.is_there(*row)).map(|row| row as u32).collect();
    match grid.rows() - rows.len() {
        0 => {}
        1 => grid.notes.push("1 row is left out: it has no label.".to_owned()),
        without => grid.notes.push(format!("{without} rows are left out: they have no label.")),
    }
    grid.notes.extend(match &label {
        Label::Classes(_, of) => {
            guesses::notes(&grid, grid.label, &reading, wishes.style, |row| of[row].map(u32::from))
        }
        Label::Values(_) => Vec::new(),
    });
    Draw::new(&sha256(&[b"MatrixAI/table/rows/v1", &wishes.seed.to_le_bytes()]), 0).shuffle(&mut rows);
    let order = Order { rows, validate_every: wishes.validate_every.max(2) as usize };
    let mut found = features::find(&grid, &reading, wishes, &order)?;
    grid.notes.append(&mut found.notes);
    check_size(&grid, found.features.len(), order.rows.len())?;

    let mut missing: Vec<String> = wishes.missing.iter().map(|word| folded(word)).collect();
    missing.sort_unstable();
    missing.dedup();
    let mut recipe = Recipe {
        task: Target::Classification,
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
            set::Outcome::Classes(classes)
        }
        Label::Values(values) => {
            recipe.task = Target::Regression;
            let (mean, deviation) = features::moments(order.training().map(|row| values[row]));
            if !(deviation > 0.0 && deviation.is_finite()) {
                let fault = TableFault::whole("its values are all equal, or too large to learn");
                return Err(TableFault { column: recipe.label, ..fault });
            }
            (recipe.label_mean, recipe.label_deviation) = (mean, deviation);
            let own = || order.rows.iter().map(|row| values[*row as usize]);
            range = Some((own().fold(f64::INFINITY, f64::min), own().fold(f64::NEG_INFINITY, f64::max)));
            set::Outcome::Values(own().map(|value| ((value - mean) / deviation) as f32).collect())
        }
    };
    let inputs = EncodedTable::read(&recipe, &grid, &reading)?.inputs(order.rows.iter().map(|row| *row as usize));
    Ok(TableLesson {
        bytes: set::encode(&recipe, &inputs, &target)?,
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

/// The largest number of inputs that [`check_size`] accepts for so many rows.
fn features_max(rows: usize) -> usize {
    let numbers_per_row = (DATASET_BYTES_MAX - HEADER_BYTES_MAX) / (size_of::<f32>() * rows.max(1)) as u64;
    numbers_per_row.saturating_sub(1).min(FEATURES_MAX.into()) as usize
}

fn check_size(grid: &Grid, features: usize, rows: usize) -> Result<(), TableFault> {
    if features > FEATURES_MAX as usize {
        let what = format!("{} columns give a model {features} inputs, and it takes {FEATURES_MAX}", grid.columns());
        return Err(TableFault::whole(what).or_add(Setting::LeaveOut("COLUMN".to_owned())));
    }
    let bytes = (features as u64 + 1) * rows as u64 * size_of::<f32>() as u64 + HEADER_BYTES_MAX;
    if bytes > DATASET_BYTES_MAX {
        let [bytes, most] = [bytes, DATASET_BYTES_MAX].map(|bytes| bytes >> 20);
        let what = format!(
            "{rows} rows of {features} figures are {bytes} MiB, and a data set has {most} at most: take fewer rows"
        );
        return Err(TableFault::whole(what).or_add(Setting::LeaveOut("COLUMN".to_owned())));
    }
    Ok(())
}

/// The columns that a list names.
pub(crate) fn named(grid: &Grid, names: &[String], key: &str) -> Result<BTreeSet<usize>, TableFault> {
    let place = |name: &String| {
        grid.find(name)
            .ok_or_else(|| TableFault::whole(format!("{key} names {}, and no column is called so", shown(name))))
    };
    names.iter().map(place).collect()
}
