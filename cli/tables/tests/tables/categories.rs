//! Guesses about classes and categories are reported and can be undone, and frequent texts become inputs.

use matrixai_tables::{LabelPlace, Measure, SettingStyle, TableLesson, TableWishes, learn};

fn wishes() -> TableWishes {
    TableWishes { style: SettingStyle::Options, ..TableWishes::of(LabelPlace::Named("y".to_owned())) }
}

/// A table with a column of numbers, `x`, a column `c`, and the label `y`.
fn table(rows: usize, c: impl Fn(usize) -> String, y: impl Fn(usize) -> String) -> Vec<u8> {
    let row = |row: usize| format!("{},{},{}\n", row * row % 17, c(row), y(row));
    format!("x,c,y\n{}", (0..rows).map(row).collect::<String>()).into_bytes()
}

fn cycle(words: &'static [&str]) -> impl Fn(usize) -> String {
    |row| words[row % words.len()].to_owned()
}

fn texts(lesson: &TableLesson) -> Vec<&str> {
    let measures = lesson.recipe.features.iter().map(|feature| &feature.measure);
    measures
        .filter_map(|measure| if let Measure::Text { text } = measure { Some(text.as_str()) } else { None })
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
        let lesson = learn(&table, &wishes()).unwrap();
        assert_eq!(lesson.recipe.classes, guessed);
        let is_it = |said: &String| said.contains(note) && said.ends_with("add --verbatim y");
        assert!(lesson.notes.iter().any(is_it), "{:?}", lesson.notes);
        let lesson = learn(&table, &TableWishes { verbatim: vec!["Y".to_owned()], ..wishes() }).unwrap();
        assert_eq!(lesson.recipe.classes, written);
        assert_eq!((lesson.rows, lesson.notes), (60, vec![]));
    }
    let one_left = learn(&table(60, cycle(&["p"]), cycle(&["EU", "NA"])), &wishes()).unwrap_err();
    assert!(one_left.message(SettingStyle::Options).ends_with("Run it again with --verbatim y"), "{one_left}");
}

#[test]
fn the_same_holds_for_categories() {
    let table = table(80, cycle(&["NA", "de", "DE", "?"]), cycle(&["no", "yes", "yes"]));
    let lesson = learn(&table, &wishes()).unwrap();
    assert_eq!(texts(&lesson), ["de"]);
    assert!(
        lesson.notes[0].starts_with("\"c\": \"?\", \"NA\" is read as a missing value in 40 rows"),
        "{:?}",
        lesson.notes
    );
    assert!(lesson.notes[1].contains("\"DE\" = \"de\""), "{:?}", lesson.notes);
    let exact = TableWishes { verbatim: vec!["c".to_owned()], missing: vec!["?".to_owned()], ..wishes() };
    assert_eq!(texts(&learn(&table, &exact).unwrap()), ["DE", "NA", "de"]);
}

#[test]
fn frequent_texts_of_a_column_with_many_become_inputs() {
    let town = |row: usize| if row < 1_200 { format!("town {}", row % 60) } else { format!("village {row}") };
    let lesson = learn(&table(1_220, town, cycle(&["no", "yes"])), &wishes()).unwrap();
    assert_eq!((texts(&lesson).len(), lesson.recipe.features.len()), (60, 62), "the towns, all villages, and x");
    assert!(lesson.notes[0].contains("the 60 most frequent of its 80 texts"), "{:?}", lesson.notes);
}

#[test]
fn keep_uses_rare_texts_and_identifiers_stay_out() {
    let kept = TableWishes { keep: vec!["c".to_owned()], ..wishes() };
    let pairs = table(400, |row| format!("customer {}", row / 2), cycle(&["no", "yes"]));
    assert!(learn(&pairs, &wishes()).unwrap().left_out[0].why.ends_with("--keep c uses it"));
    assert!(texts(&learn(&pairs, &kept).unwrap()).len() > 100);
    let unique = table(400, |row| format!("order {row}"), cycle(&["no", "yes"]));
    assert_eq!(learn(&unique, &kept).unwrap().left_out[0].why, "its 400 different texts are identifiers or free text");
}

#[test]
fn columns_with_many_texts_share_the_inputs_that_a_model_can_have() {
    let names: Vec<String> = (0..80).map(|column| format!("c{column}")).collect();
    let row = |row: usize| format!("{}{}\n", format!("item {},", row % 60).repeat(80), row % 2);
    let text = format!("{},y\n{}", names.join(","), (0..360).map(row).collect::<String>());
    let lesson = learn(text.as_bytes(), &wishes()).unwrap();
    assert!((4_000..=4_096).contains(&lesson.recipe.features.len()) && lesson.categories == 80);
}
