//! No bytes make the reader stop short, loop or take long, whatever they were once: seeded changes of real tables, and noise.

use crate::support;
use matrixai_protocol::philox::Draw;
use matrixai_tables::{
    DateOrder, LabelPlace, PredictOptions, PredictionTable, TableText, TableWishes, Target, learn, recipe_of,
};
use std::time::{Duration, Instant};

const CASES: u32 = 1_500;
/// For a few kilobytes; a quadratic loop takes much more.
const LONGEST: Duration = Duration::from_secs(2);

/// Pieces that mean something to a table.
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

fn changed(bytes: &[u8], draw: &mut Draw) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..=draw.below(3) {
        let [at, other] =
            [draw.below(bytes.len() as u64 + 1), draw.below(bytes.len() as u64 + 1)].map(|at| at as usize);
        match draw.below(6) {
            0 => drop(bytes.splice(at.min(other)..at.min(other), PIECES[draw.below(28) as usize].bytes())),
            1 => drop(bytes.drain(at.min(other)..at.max(other).min(at.min(other) + 40))),
            2 if at < bytes.len() => bytes[at] = draw.next_u32() as u8,
            3 => bytes.truncate(at.max(1)),
            4 => {
                let part = bytes[at.min(other)..at.max(other).min(at.min(other) + 200)].to_vec();
                drop(bytes.splice(at..at, part));
            }
            _ => {
                let piece = PIECES[draw.below(28) as usize].repeat(draw.below(30) as usize);
                drop(bytes.splice(other..other, piece.into_bytes()));
            }
        }
    }
    bytes
}

#[test]
fn no_bytes_stop_the_reader() {
    let tables = support::tables();
    let texts = [&tables[0].1, &tables[1].1].map(|table| table.with_gaps().csv(",", "\n").into_bytes());
    let mut learnt = 0;
    for case in 0..CASES {
        let mut draw = Draw::new(&[17; 32], case);
        let bytes = match draw.below(8) {
            0 => (0..draw.below(3_000)).map(|_| draw.next_u32() as u8).collect(),
            1 => {
                (0..draw.below(400)).flat_map(|_| PIECES[draw.below(28) as usize].bytes().collect::<Vec<_>>()).collect()
            }
            which => changed(&texts[which as usize % 2], &mut draw),
        };
        let label = match draw.below(4) {
            0 => LabelPlace::Number(draw.below(6) as usize),
            1 => LabelPlace::Named("last".to_owned()),
            _ => LabelPlace::Named("target".to_owned()),
        };
        let pick = |some: u64| (some == 0).then_some(());
        let wishes = TableWishes {
            decimal: pick(draw.below(3)).map(|()| ','),
            dates: pick(draw.below(3)).map(|()| DateOrder::MonthFirst),
            target: pick(draw.below(3)).map(|()| Target::Regression),
            ..TableWishes::of(label)
        };
        let begun = Instant::now();
        if let Ok(lesson) = learn(&bytes, &wishes) {
            learnt += 1;
            let kept = recipe_of(&lesson.bytes).unwrap();
            assert_eq!((kept.columns(), kept.features.len()), (lesson.recipe.columns(), lesson.recipe.features.len()));
            // What was learnt from can be predicted, too.
            let options = PredictOptions { decimal: wishes.decimal, ..PredictOptions::default() };
            if let Ok(table) = PredictionTable::read(&lesson.recipe, &TableText::of(&bytes).unwrap(), &options) {
                let rows = table.grid.rows();
                assert_eq!(table.inputs(0..rows).len(), rows * lesson.recipe.features.len(), "case {case}");
            }
        }
        assert!(begun.elapsed() < LONGEST, "case {case} took {:?}", begun.elapsed());
    }
    assert!(learnt > CASES / 20, "the cases are not all noise: {learnt}");
}

#[test]
fn many_columns_rows_and_names_take_no_long() {
    let begun = Instant::now();
    let wide = format!(
        "{}target\n{}",
        "x,".repeat(9_999),
        format!("{}1\n{}2\n", "1,".repeat(9_999), "2,".repeat(9_999)).repeat(5)
    );
    assert!(
        learn(wide.as_bytes(), &TableWishes::of(LabelPlace::Named("target".to_owned())))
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
        let wishes = TableWishes::of(LabelPlace::Named("b".to_owned()));
        assert!(learn(text.as_bytes(), &wishes).is_err());
    }
    assert!(begun.elapsed() < 20 * LONGEST, "{:?}", begun.elapsed());
}
