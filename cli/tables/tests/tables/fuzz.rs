//! Fuzz tests with seeded mutations of real tables and with random bytes. No input may make the
//! reader panic, hang or run slowly.

use crate::support;
use matrixai_protocol::philox::Draw;
use matrixai_tables::{
    DateOrder, LabelColumn, PredictOptions, PredictionTable, PredictionTask, TableOptions,
    TableText, prepare_table, recipe_of,
};
use std::time::{Duration, Instant};

const CASES: u32 = 1_500;
/// The time limit for an input of a few kilobytes. A quadratic loop would take much longer.
const LONGEST: Duration = Duration::from_secs(2);

/// Text fragments that have a special meaning in a table file, which the fuzz tests use in their
/// inputs.
const PIECES: [&str; 28] = [
    "\"",
    ",",
    ";",
    "\t",
    "|",
    "\n",
    "\r",
    "\r\n",
    " ",
    "\0",
    "\u{feff}",
    "target",
    "NaN",
    "?",
    "-999",
    "1e308",
    "-1e308",
    "1e-320",
    "0",
    "(",
    "1,234.5",
    "1.234,5",
    "2001-02-03",
    "3/4/2001",
    "€",
    "\u{fb01}",
    "total",
    "99999999999999999999",
];

fn mutated(bytes: &[u8], rng: &mut Draw) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..=rng.below(3) {
        let [at, other] = [rng.below(bytes.len() as u64 + 1), rng.below(bytes.len() as u64 + 1)]
            .map(|at| at as usize);
        match rng.below(6) {
            0 => drop(
                bytes.splice(at.min(other)..at.min(other), PIECES[rng.below(28) as usize].bytes()),
            ),
            1 => drop(bytes.drain(at.min(other)..at.max(other).min(at.min(other) + 40))),
            2 if at < bytes.len() => bytes[at] = rng.next_u32() as u8,
            3 => bytes.truncate(at.max(1)),
            4 => {
                let part = bytes[at.min(other)..at.max(other).min(at.min(other) + 200)].to_vec();
                drop(bytes.splice(at..at, part));
            }
            _ => {
                let piece = PIECES[rng.below(28) as usize].repeat(rng.below(30) as usize);
                drop(bytes.splice(other..other, piece.into_bytes()));
            }
        }
    }
    bytes
}

#[test]
fn no_input_crashes_or_stalls_the_reader() {
    let tables = support::tables();
    let texts =
        [&tables[0].1, &tables[1].1].map(|table| table.with_gaps().csv(",", "\n").into_bytes());
    let mut learnt = 0;
    for case in 0..CASES {
        let mut rng = Draw::new(&[17; 32], case);
        let bytes = match rng.below(8) {
            0 => (0..rng.below(3_000)).map(|_| rng.next_u32() as u8).collect(),
            1 => (0..rng.below(400))
                .flat_map(|_| PIECES[rng.below(28) as usize].bytes().collect::<Vec<_>>())
                .collect(),
            which => mutated(&texts[which as usize % 2], &mut rng),
        };
        let label = match rng.below(4) {
            0 => LabelColumn::Number(rng.below(6) as usize),
            1 => LabelColumn::Named("last".to_owned()),
            _ => LabelColumn::Named("target".to_owned()),
        };
        let pick = |some: u64| (some == 0).then_some(());
        let wishes = TableOptions {
            decimal: pick(rng.below(3)).map(|()| ','),
            dates: pick(rng.below(3)).map(|()| DateOrder::MonthFirst),
            target: pick(rng.below(3)).map(|()| PredictionTask::Regression),
            ..TableOptions::of(label)
        };
        let begun = Instant::now();
        if let Ok(prepared) = prepare_table(&bytes, &wishes) {
            learnt += 1;
            let kept = recipe_of(&prepared.bytes).unwrap();
            assert_eq!(
                (kept.columns(), kept.features.len()),
                (prepared.recipe.columns(), prepared.recipe.features.len())
            );
            // A table that could be trained on must also work for prediction.
            let options = PredictOptions { decimal: wishes.decimal, ..PredictOptions::default() };
            if let Ok(table) =
                PredictionTable::read(&prepared.recipe, &TableText::of(&bytes).unwrap(), &options)
            {
                let rows = table.grid.rows();
                assert_eq!(
                    table.inputs(0..rows).len(),
                    rows * prepared.recipe.features.len(),
                    "case {case}"
                );
            }
        }
        assert!(begun.elapsed() < LONGEST, "case {case} took {:?}", begun.elapsed());
    }
    assert!(learnt > CASES / 20, "the cases are not all noise: {learnt}");
}

#[test]
fn huge_tables_are_rejected_quickly() {
    let begun = Instant::now();
    let wide = format!(
        "{}target\n{}",
        "x,".repeat(9_999),
        format!("{}1\n{}2\n", "1,".repeat(9_999), "2,".repeat(9_999)).repeat(5)
    );
    assert!(
        prepare_table(wide.as_bytes(), &TableOptions::of(LabelColumn::Named("target".to_owned())))
            .unwrap_err()
            .to_string()
            .contains("4096")
    );
    for text in [
        ",".repeat(3_000_000),
        "\"".repeat(3_000_001),
        "\n".repeat(3_000_000),
        "a ".repeat(1_500_000),
        "a,b\n".repeat(500_000),
    ] {
        let options = TableOptions::of(LabelColumn::Named("b".to_owned()));
        assert!(prepare_table(text.as_bytes(), &options).is_err());
    }
    assert!(begun.elapsed() < 20 * LONGEST, "{:?}", begun.elapsed());
}
