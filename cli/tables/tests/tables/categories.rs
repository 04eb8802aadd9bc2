//! Guesses about classes and categories are reported and can be undone, and frequent texts become
//! inputs.

use matrixai_tables::{
    LabelColumn, Measure, PreparedTable, SettingStyle, TableOptions, prepare_table,
};

fn options() -> TableOptions {
    TableOptions {
        style: SettingStyle::Options,
        ..TableOptions::of(LabelColumn::Named("y".to_owned()))
    }
}

/// Builds a table with a numeric column `x`, a column `c` and the label `y`.
fn table(rows: usize, c: impl Fn(usize) -> String, y: impl Fn(usize) -> String) -> Vec<u8> {
    let row = |row: usize| format!("{},{},{}\n", row * row % 17, c(row), y(row));
    format!("x,c,y\n{}", (0..rows).map(row).collect::<String>()).into_bytes()
}

fn cycle(words: &'static [&str]) -> impl Fn(usize) -> String {
    |row| words[row % words.len()].to_owned()
}

fn texts(prepared: &PreparedTable) -> Vec<&str> {
    let measures = prepared.recipe.features.iter().map(|feature| &feature.measure);
    measures
        .filter_map(
            |measure| if let Measure::Text { text } = measure { Some(text.as_str()) } else { None },
        )
        .collect()
}

#[test]
fn guesses_that_change_the_classes_are_named_and_can_be_undone() {
    let cases: [(&[&str], &[&str], &str); 3] = [
        (&["APAC", "EU", "NA"], &["APAC", "EU"], "\"NA\" is read as a missing value in 20 rows"),
        (&["A", "B", "a", "b"], &["A", "B"], "merged (\"A\" = \"a\", \"B\" = \"b\")"),
        (&["1", "1.0", "2"], &["1", "2"], "merged (\"1\" = \"1.0\")"),
    ];
    for (written, guessed, note) in cases {
        let table = table(60, cycle(&["p", "q"]), cycle(written));
        let prepared = prepare_table(&table, &options()).unwrap();
        assert_eq!(prepared.recipe.classes, guessed);
        let is_expected_note =
            |text: &String| text.contains(note) && text.ends_with("add --verbatim y");
        assert!(prepared.notes.iter().any(is_expected_note), "{:?}", prepared.notes);
        let prepared =
            prepare_table(&table, &TableOptions { verbatim: vec!["Y".to_owned()], ..options() })
                .unwrap();
        assert_eq!(prepared.recipe.classes, written);
        assert_eq!((prepared.rows, prepared.notes), (60, vec![]));
    }
    let one_left =
        prepare_table(&table(60, cycle(&["p"]), cycle(&["EU", "NA"])), &options()).unwrap_err();
    assert!(
        one_left.message(SettingStyle::Options).ends_with("Run it again with --verbatim y"),
        "{one_left}"
    );
}

#[test]
fn the_same_holds_for_categories() {
    let table = table(80, cycle(&["NA", "de", "DE", "?"]), cycle(&["no", "yes", "yes"]));
    let prepared = prepare_table(&table, &options()).unwrap();
    assert_eq!(texts(&prepared), ["de"]);
    assert!(
        prepared.notes[0].starts_with("\"c\": \"?\", \"NA\" is read as a missing value in 40 rows"),
        "{:?}",
        prepared.notes
    );
    assert!(prepared.notes[1].contains("\"DE\" = \"de\""), "{:?}", prepared.notes);
    let exact =
        TableOptions { verbatim: vec!["c".to_owned()], missing: vec!["?".to_owned()], ..options() };
    assert_eq!(texts(&prepare_table(&table, &exact).unwrap()), ["DE", "NA", "de"]);
}

#[test]
fn frequent_texts_of_a_column_with_many_become_inputs() {
    let town = |row: usize| {
        if row < 1_200 { format!("town {}", row % 60) } else { format!("village {row}") }
    };
    let prepared = prepare_table(&table(1_220, town, cycle(&["no", "yes"])), &options()).unwrap();
    assert_eq!(
        (texts(&prepared).len(), prepared.recipe.features.len()),
        (60, 62),
        "the towns, all villages, and x"
    );
    assert!(
        prepared.notes[0].contains("the 60 most frequent of its 80 texts"),
        "{:?}",
        prepared.notes
    );
}

#[test]
fn keep_uses_rare_texts_and_identifiers_stay_out() {
    let kept = TableOptions { keep: vec!["c".to_owned()], ..options() };
    let pairs = table(400, |row| format!("customer {}", row / 2), cycle(&["no", "yes"]));
    assert!(
        prepare_table(&pairs, &options()).unwrap().left_out[0].why.ends_with("--keep c uses it")
    );
    assert!(texts(&prepare_table(&pairs, &kept).unwrap()).len() > 100);
    let unique = table(400, |row| format!("order {row}"), cycle(&["no", "yes"]));
    assert_eq!(
        prepare_table(&unique, &kept).unwrap().left_out[0].why,
        "its 400 different texts are identifiers or free text"
    );
}

#[test]
fn columns_with_many_texts_share_the_inputs_that_a_model_can_have() {
    let names: Vec<String> = (0..80).map(|column| format!("c{column}")).collect();
    let row = |row: usize| format!("{}{}\n", format!("item {},", row % 60).repeat(80), row % 2);
    let text = format!("{},y\n{}", names.join(","), (0..360).map(row).collect::<String>());
    let prepared = prepare_table(text.as_bytes(), &options()).unwrap();
    assert!((4_000..=4_096).contains(&prepared.recipe.features.len()) && prepared.categories == 80);
}
