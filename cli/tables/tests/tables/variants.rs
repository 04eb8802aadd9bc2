//! Tests that all ways of writing one table give the same dataset, and that an ambiguous table is
//! rejected with the setting that would resolve it.

use crate::support::{Table, tables};
use matrixai_protocol::sha256;
use matrixai_tables::{
    LabelColumn, PredictionTask, PreparedTable, TableOptions, prepare_table, recipe_of,
};

fn prepared(bytes: &[u8], label: &str) -> PreparedTable {
    let options = TableOptions::of(LabelColumn::Named(label.to_owned()));
    prepare_table(bytes, &options).unwrap_or_else(|error| {
        panic!("{error}\n{}", String::from_utf8_lossy(&bytes[..bytes.len().min(300)]))
    })
}

fn refusal(text: &str, label: &str) -> String {
    prepare_table(text.as_bytes(), &TableOptions::of(LabelColumn::Named(label.to_owned())))
        .unwrap_err()
        .to_string()
}

/// Returns named variants of a table's file, starting from the way pandas writes it.
fn variants(table: &Table) -> Vec<(&'static str, Vec<u8>)> {
    let plain = table.csv(",", "\n");
    let utf_16 = |unit: fn(u16) -> [u8; 2]| {
        format!("\u{feff}{}", table.csv("\t", "\r\n")).encode_utf16().flat_map(unit).collect()
    };
    let lines = |map: &dyn Fn(usize, &str) -> String| -> Vec<u8> {
        plain
            .lines()
            .enumerate()
            .map(|(at, line)| map(at, line) + "\n")
            .collect::<String>()
            .into_bytes()
    };
    vec![
        ("as pandas writes it", plain.clone().into_bytes()),
        ("label first", table.moved(0).csv(",", "\n").into_bytes()),
        ("label in the middle", table.moved(2).csv(",", "\n").into_bytes()),
        ("semicolons", table.csv(";", "\n").into_bytes()),
        ("semicolons and decimal commas", table.csv(";", "\r\n").replace('.', ",").into_bytes()),
        ("tabs", table.csv("\t", "\n").into_bytes()),
        ("bars", table.csv("|", "\n").into_bytes()),
        ("everything in quotes", table.quoted().csv(",", "\n").into_bytes()),
        ("Windows line ends", table.csv(",", "\r\n").into_bytes()),
        ("old Mac line ends", table.csv(",", "\r").into_bytes()),
        ("byte order mark", format!("\u{feff}{plain}").into_bytes()),
        ("UTF-16, little end first", utf_16(u16::to_le_bytes)),
        ("UTF-16, big end first", utf_16(u16::to_be_bytes)),
        (
            "index column",
            lines(&|at, line| {
                if at == 0 { format!(",{line}") } else { format!("{},{line}", at - 1) }
            }),
        ),
        (
            "row names of R",
            lines(&|at, line| if at == 0 { line.to_owned() } else { format!("\"{at}\",{line}") }),
        ),
        ("title and empty lines", format!("Measured in 1988\n\n{plain}\n\n").into_bytes()),
        ("no last line end", plain.trim_end().as_bytes().to_vec()),
        ("spaces after commas", plain.replace(',', ", ").into_bytes()),
        ("empty cells of a spreadsheet", lines(&|_, line| format!("{line},,"))),
        ("aligned by blanks", table.fit_for_blanks().csv("   ", "\n").into_bytes()),
    ]
}

#[test]
fn variants_of_one_table_give_one_dataset() {
    for (name, table) in tables() {
        let wanted = prepared(table.csv(",", "\n").as_bytes(), "target");
        assert_eq!(wanted.recipe.label, "target");
        assert_eq!(recipe_of(&wanted.bytes).as_ref(), Some(&wanted.recipe), "to the last digit");
        assert_eq!(wanted.rows, table.rows.len(), "{name}");
        assert_eq!(wanted.recipe.features.len(), table.names.len() - 1, "{name}");
        for (variant, bytes) in variants(&table) {
            let got = prepared(&bytes, " TARGET ");
            assert_eq!(
                sha256(&[&got.bytes]),
                sha256(&[&wanted.bytes]),
                "{name}: {variant}: {got:?}",
                got = (got.recipe, got.notes)
            );
        }
    }
}

#[test]
fn a_workbook_gives_the_same_dataset() {
    let (name, table) = &tables()[0];
    let wanted = prepared(table.csv(",", "\n").as_bytes(), "target");
    assert_eq!(
        prepared(include_bytes!("../data/iris.xlsx"), "target").bytes,
        wanted.bytes,
        "{name}"
    );
}

#[test]
fn texts_and_missing_values_are_the_same_in_all_forms() {
    for (name, table) in tables() {
        for changed in
            [table.with_text_labels(), table.with_gaps(), table.with_text_labels().with_gaps()]
        {
            let wanted = prepared(changed.csv(",", "\n").as_bytes(), "target");
            for (variant, bytes) in variants(&changed) {
                assert_eq!(
                    sha256(&[&prepared(&bytes, "target").bytes]),
                    sha256(&[&wanted.bytes]),
                    "{name}: {variant}"
                );
            }
            let words = changed.csv(",", "\n").replace(",,", ",NaN,").replace(",,", ",NA,");
            assert_eq!(
                sha256(&[&prepared(words.as_bytes(), "target").bytes]),
                sha256(&[&wanted.bytes]),
                "{name}: NaN"
            );
        }
    }
}

#[test]
fn the_order_of_columns_and_the_spelling_of_numbers_do_not_count() {
    let one = "b,a,y\n1,0.5,no\n2.0,1,yes\n3,1.50,no\n4,2,YES\n7,9,no\n9,1,yes\n";
    let other = "Y ;A;B\nno;0,50;1\nYES;1,0;2\nno;1,5;3\nyes;2;4\nno;9;7\nyes;1;9\n";
    // Column names keep the file's spelling, which is the only remaining difference.
    let other = other.replace("Y ;A;B", "y;a;b");
    assert_eq!(prepared(one.as_bytes(), "y").bytes, prepared(other.as_bytes(), "y").bytes);
}

#[test]
fn column_types_are_inferred() {
    let mut text = "id,name,size,colour,paid,built,flat,kind\n".to_owned();
    for row in 0..40 {
        let colour = ["red", "Green", "blue", ""][row % 4];
        let size = if row % 9 == 0 { "n/a".to_owned() } else { format!("{}.5 kg", row * 7 % 11) };
        text += &format!(
            "{},house {row},{size},{colour},\"€1,{:03}.00\",{}/{}/2001,7,{}\n",
            row + 100,
            row * 13,
            row % 28 + 1,
            row % 12 + 1,
            if row % 3 == 0 { "old" } else { "new" }
        );
    }
    let prepared = prepared(text.as_bytes(), "kind");
    assert_eq!((prepared.numbers, prepared.categories, prepared.dates), (2, 1, 1));
    let left: Vec<(&str, &str)> =
        prepared.left_out.iter().map(|left| (left.column.as_str(), left.why.as_str())).collect();
    assert_eq!(
        left,
        [
            ("flat", "it is the same in all rows"),
            ("id", "it counts the rows"),
            ("name", "most of its texts come only once")
        ]
    );
    assert_eq!(
        (prepared.recipe.classes.as_slice(), prepared.counts.as_slice()),
        (&["new".to_owned(), "old".to_owned()][..], &[26, 14][..])
    );
    assert_eq!(
        prepared.recipe.features.len(),
        3 + 4 + 1 + 2,
        "date, colours, money, size and its gaps: {:?}",
        prepared.recipe.features
    );
}

#[test]
fn labels_are_classes_or_values() {
    let table = |label: &dyn Fn(usize) -> String| -> String {
        std::iter::once("x,y\n".to_owned())
            .chain((0..60).map(|row| format!("{},{}\n", row * row % 17, label(row))))
            .collect()
    };
    let task = |text: String| prepared(text.as_bytes(), "y").recipe.task;
    assert_eq!(task(table(&|row| format!("{}.0", row % 6 + 3))), PredictionTask::Classification);
    assert_eq!(task(table(&|row| format!("{}.5", row % 6))), PredictionTask::Regression);
    assert_eq!(task(table(&|row| (row % 21).to_string())), PredictionTask::Regression);
    assert_eq!(
        task(table(&|row| ["yes", "no"][row % 2].to_owned())),
        PredictionTask::Classification
    );
    let options = TableOptions {
        target: Some(PredictionTask::Regression),
        ..TableOptions::of(LabelColumn::Number(2))
    };
    assert_eq!(
        prepare_table(table(&|row| (row % 6).to_string()).as_bytes(), &options)
            .unwrap()
            .recipe
            .task,
        PredictionTask::Regression
    );
}

#[test]
fn tables_without_names_are_separated_by_what_their_cells_mean() {
    let text: String =
        (0..30).map(|row| format!("0,{};{},5;{}\n", row * 7 % 10, row % 4, row % 2)).collect();
    let prepared = prepared(text.as_bytes(), "last");
    assert_eq!((prepared.numbers, prepared.recipe.label.as_str()), (2, "column 3"));
}

#[test]
fn a_final_totals_row_is_skipped() {
    let rows: String =
        (1..30).map(|row| format!("{},{},{}\n", row * row, row * 3 % 7, row % 2)).collect();
    let plain = format!("a,b,y\n{rows}");
    let (a, b) =
        ((1..30).map(|row| row * row).sum::<i32>(), (1..30).map(|row| row * 3 % 7).sum::<i32>());
    for last in [format!("{a},{b},15\n"), "total,,\n".to_owned(), "12\n".to_owned()] {
        let prepared = prepared(format!("{plain}{last}").as_bytes(), "y");
        assert_eq!((prepared.rows, prepared.notes.len()), (29, 1), "{last}: {:?}", prepared.notes);
    }
}

#[test]
fn errors_give_a_location_and_a_remedy() {
    for (text, label, expected) in [
        (
            "quality,size\n1,2\n",
            "qualty",
            "no column is called \"qualty\"; there are \"quality\", \"size\". Add to [data]: label \
             = \"quality\"",
        ),
        (
            "1,2,3\n4,5,6\n7,8,9\n",
            "y",
            "the 3 columns have no names, so none is called \"y\". Add to [data]: label = \
             \"last\"  or  label = 1",
        ),
        (
            "a,b\n1,2\n1,2,3\n2,1\n",
            "b",
            "line 3: this row has 3 cells, but the table has 2 columns (is a quotation mark \
             missing?)",
        ),
        (
            "a;b;y\n1;\"1,234\";no\n3;\"4,567\";yes\n",
            "y",
            "line 2, column \"b\": \"1,234\" can be a whole number or a fraction, and so can all \
             others. Add to [data]: decimal = \".\"  or  decimal = \",\"",
        ),
        (
            "a,a,b\n1,2,3\n",
            "a",
            "line 1: 2 columns are called \"a\". Add to [data]: label = 1  or  label = 2",
        ),
        ("", "a", "the table is empty"),
        (
            ",size,kind\n0,1,2\n",
            "",
            "which of its 2 columns should the model predict? Add to [data]: label = \
             \"size\"  or  label = \"kind\"",
        ),
        ("a,b\n", "a", "the table has a header and no rows"),
    ] {
        assert_eq!(refusal(text, label), expected);
    }
    let numbers = |odd: &str| format!("age,y\n{}{odd},no\n5,yes\n", "1,no\n2,yes\n".repeat(20));
    assert_eq!(
        refusal(&numbers("unknown"), "y"),
        "line 42, column \"age\": \"unknown\" is not a number, but the column is numeric. Add to \
         [data]: missing = [\"unknown\"]  or  leave_out = [\"age\"]"
    );
    let dates: String = (1..12).map(|day| format!("{day}/3/2001,{}\n", day % 2)).collect();
    assert!(
        refusal(&format!("day,y\n{dates}"), "y")
            .ends_with("Add to [data]: dates = \"day first\"  or  dates = \"month first\"")
    );
}
