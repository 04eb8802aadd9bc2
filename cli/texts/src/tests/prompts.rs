//! Tests the prompts that a batch takes from a data file, and that they equal those of training.

use crate::{
    content::DataContent,
    datafile::DataFile,
    layout::DataLayout,
    prompts::{PromptFile, PromptSelection, RowPrompt, batch_file_report},
    records::Passage,
    report::transcript,
};
use matrixai_tables::JsonRows;
use serde_json::json;

fn read(extension: &str, text: &str, selection: PromptSelection<'_>) -> Result<PromptFile, String> {
    let content = DataContent::detect(text.to_owned(), extension, selection.column);
    content.and_then(|of| PromptFile::of(&of, selection, 9)).map_err(|error| error.to_string())
}

/// Returns each prompt as a plan shows it.
fn shown(file: &PromptFile) -> Vec<String> {
    let show = |prompt: &RowPrompt| match prompt {
        RowPrompt::Chat(chat) => transcript(&chat.messages),
        RowPrompt::Request(_) => "(request)".to_owned(),
        RowPrompt::Empty => "(empty)".to_owned(),
    };
    file.rows.iter().map(|row| show(&row.prompt)).collect()
}

#[track_caller]
fn check(extension: &str, text: &str, expected: &[&str]) {
    let file = read(extension, text, PromptSelection::default());
    assert_eq!(
        file.as_ref().map(shown),
        Ok(expected.iter().map(|of| (*of).to_owned()).collect()),
        "{text}"
    );
}

#[test]
fn an_unclosed_quotation_mark_does_not_merge_rows() {
    for text in [
        "prompt\nOne\n\"Two\nThree\n",
        "prompt\nOne\n\"Two\nThree\n\"Four\"\n",
        "id,prompt\n1,One\n2,\"Two\n3,Three",
    ] {
        let error = read("csv", text, PromptSelection::default()).unwrap_err();
        assert!(error.contains("line 3") && error.contains("never closed"), "{error}");
    }
    check("csv", "prompt,id\n\"A \"\"b\"\"\nc\",1\n5\" nail,\"2\n\"", &["A \"b\"\nc", "5\" nail"]);
}

#[test]
fn half_an_emoji_becomes_the_replacement_character() {
    check("jsonl", r#"{"prompt":"Cut \ud83d"}"#, &["Cut \u{fffd}"]);
}

#[test]
fn training_and_inference_build_the_same_prompt_from_the_same_row() {
    for (extension, text, expected) in [
        ("csv", "instruction,input,output\nTranslate.,Hello,Bonjour\n", "Translate.\n\nHello"),
        ("csv", "instruction,input,output\nName a river.,,Nile\n", "Name a river."),
        ("csv", "system_prompt,user_prompt,response\nS,Q,A\n", "system: S\nuser: Q"),
        ("txt", "My export\n\nSystem\tQuestion\tAnswer\nS\tQ\tA\n", "system: S\nuser: Q"),
        ("jsonl", r#"{"context":"C","question":"Q","answer":"A","user":"bob"}"#, "Q\n\nC"),
        (
            "jsonl",
            r#"{"instruction":"Do","input":"it","prompt":"> Do it","output":"A"}"#,
            "> Do it",
        ),
        (
            "json",
            r#"[{"query":"Q2","response":"A2","history":[["Q1","A1"]]}]"#,
            "user: Q1\nassistant: A1\nuser: Q2",
        ),
        (
            "txt",
            r#"{"conversations":[{"from":"human","value":"Q"},{"from":"gpt","value":"A"}]}"#,
            "Q",
        ),
        ("csv", r#"[{"role":"user","content":"Q"},{"role":"assistant","content":"A"}]"#, "Q"),
    ] {
        let content = DataContent::detect(text.to_owned(), extension, None).unwrap();
        let trained = DataFile::of(&content, &DataLayout::default()).unwrap();
        let asked = PromptFile::of(&content, PromptSelection::default(), 9).unwrap();
        let (Passage::Chat(example), RowPrompt::Chat(prompt)) =
            (&trained.records[0].passage, &asked.rows[0].prompt)
        else {
            panic!("{text} is not read as a chat");
        };
        assert_eq!(prompt.messages, example.messages[..example.messages.len() - 1], "{text}");
        for report in [trained.report, asked.report] {
            assert_eq!(report.summary().first_prompt.as_deref(), Some(expected), "{text}");
        }
    }
}

#[test]
fn the_format_is_recognised_by_the_content() {
    for extension in ["txt", "csv", "json", "jsonl", "xls", ""] {
        for text in [
            "[\n  \"One, two\",\n  \"Three\"\n]\n",
            "{\"prompt\": \"One, two\"}\r\n{\"messages\": [[\"user\", \"Three\"]]}\r\n",
            "{\n \"data\": [\n  {\"text\": \"One, two\"},\n  {\"text\": \"Three\"}\n ]\n}",
            "{\"prompts\": [\"One, two\", \"Three\"]}",
            "```csv\nid;prompt\n1;One, two\n2;Three\n```\n",
            "id;Prompt\r1;One, two\r2;Three\r",
        ] {
            check(extension, text, &["One, two", "Three"]);
        }
    }
    for lines in [
        ["{one}", "[two]"],
        [r#"{"name": "Ann"}"#, r#"{"name": "Bob"}"#],
        [r#"{"prompt": "a"} is JSON. Why?"#, "Explain."],
        ["Context, however", "matters, too"],
        ["\"Quoted\"", "text"],
    ] {
        check("txt", &lines.join("\n"), &lines);
    }
}

#[test]
fn the_header_is_found_below_titles_and_metadata() {
    for above in [
        "",
        "Prompts for Monday\n",
        "Prompts, first draft\n\n",
        "Export,\n,\n",
        "Author,Ann\nDate,2024-05-01\n",
        "Prompt,version 2\nUser,ann\n\n",
        "sep=,\n# A comment; with other signs\n",
    ] {
        for table in ["id,prompt\n1,One\n2,Two\n", "prompt,topic\nOne,input\nTwo,text\n"] {
            check("csv", &format!("{above}{table}"), &["One", "Two"]);
        }
    }
    check("csv", "Title\nprompt\nOne, two\n", &["One, two"]);
    check("csv", "id,prompt,\n1,One\nid,prompt,\n2,Two,,\n", &["One", "Two"]);
    let lines =
        "\n{\"Title\":\"id\",\"\":\"prompt\"}\n\n{\"Title\":\"7\",\"\":\"One\"}\n".to_owned();
    let first_row = Some((1, vec!["Title".to_owned(), String::new()]));
    let sheet = DataContent::Rows(JsonRows { lines, first_row, other_sheets: Vec::new() });
    let file = PromptFile::of(&sheet, PromptSelection::default(), 9).unwrap();
    assert_eq!(
        (shown(&file), file.rows[0].position.to_string()),
        (vec!["One".into()], "row 4".into())
    );
    assert_eq!(file.report.notes, ["The text above the header in row 2 is not read."]);
}

#[test]
fn a_single_column_keeps_its_first_row_unless_that_is_a_name() {
    for prompts in [
        ["Name a river.", "Name a town.", "Name a lake."],
        ["Hello, world.", "Yes, please.", "Name a lake."],
        ["Hello", "Name a town.", "One, two"],
        ["sky", "grass", "sea"],
    ] {
        check("csv", &prompts.join("\n"), &prompts);
    }
    for header in ["review", "Review_Text", "Prompts", "TEXT"] {
        check("csv", &format!("{header}\nA good film"), &["A good film"]);
    }
}

#[test]
fn a_row_without_a_prompt_keeps_its_place_and_asks_nothing_else() {
    check("csv", "id,user,prompt\n1,ann,One\n2,bob, \n", &["One", "(empty)"]);
    check("csv", "user,text\nann,One\nbob,\n", &["One", "(empty)"]);
    check("csv", "system,prompt\nS,One\nS,\n", &["system: S\nuser: One", "(empty)"]);
    let rows = r#"["One", "", null, {"label": "x"}, {"history": [["Q", "A"]], "prompt": null}]"#;
    check("json", rows, &["One", "(empty)", "(empty)", "(empty)", "(empty)"]);
}

#[test]
fn a_file_without_prompts_is_refused() {
    for (extension, text, reason) in [
        ("csv", "id\n1\n2\n", r#"choose one of ["id"]"#),
        ("csv", "Export\nUser ID\n1\n2\n", r#"choose one of ["User ID"]"#),
        ("csv", "answer\nYes\n", r#"choose one of ["answer"]"#),
        ("csv", "Title\nleft,right\n1,2\n3,4\n", r#"choose one of ["left", "right"]"#),
        ("csv", "review,kind\ngreat,question\nbad,praise\n", r#"["review", "kind"]"#),
        ("csv", "1,Name a river.\n2,Name a town.\n", "add a header"),
        ("csv", "id,prompt\n1,\n", "it has no prompts"),
        ("csv", "id,prompt\n\n1,One, two\n", "line 3: this row has 3 cells"),
        ("json", r#"{"settings": {"a": 1}}"#, r#"choose one of ["settings"]"#),
        ("json", "[1, 2]", "must be a string or an object"),
        ("json", "[]", "it has no prompts"),
        ("txt", " \n", "it has no prompts"),
        ("txt", &"a\n".repeat(10), "more than 9 requests"),
        ("xlsx", "One\n", "does not match"),
    ] {
        let error = read(extension, text, PromptSelection::default()).unwrap_err();
        assert!(error.contains(reason), "{text}: {error}");
    }
}

#[test]
fn the_summary_names_the_columns_and_escapes_the_first_prompt() {
    let table =
        "id,system,instruction,input,output,topic\n7,S,\"Say \"\"é\"\"\",\u{1b}[2J\u{202e},A,x\n";
    let summary = |selection| read("csv", table, selection).unwrap().report.summary();
    let lines: Vec<String> = summary(PromptSelection::default())
        .lines()
        .iter()
        .map(|(label, text)| format!("{label}|{text}"))
        .collect();
    let expected = [
        "Format|CSV",
        "Columns|id, system, instruction, input",
        "|not read: output, topic",
        "|The file has answers, which are not sent to the model.",
        r#"Prompt 1|"system: S\nuser: Say \"é\"\n\n\u{1b}[2J\u{202e}""#,
    ];
    assert_eq!(lines, expected);
    let chosen = summary(PromptSelection {
        column: Some("Topic"),
        system: Some("T"),
        is_for_embedding: false,
    });
    assert_eq!(chosen.first_prompt.as_deref(), Some("system: T\nuser: x"));
    assert_eq!(chosen.ignored_columns, ["system", "instruction", "input", "output"]);
    let embedded = summary(PromptSelection { is_for_embedding: true, ..Default::default() });
    assert_eq!(embedded.columns, ["id", "instruction", "input"]);
    let column = PromptSelection { column: Some("text"), ..Default::default() };
    assert!(read("txt", "One\nTwo\n", column).unwrap_err().contains("--column"));
}

#[test]
fn requests_are_recognised_in_lines_and_in_lists() {
    let request = r#"{"custom_id": "a", "url": "/v1/completions", "body": {"prompt": "One"}}"#;
    let report = batch_file_report(&format!("not JSON\n{request}\n")).unwrap();
    assert_eq!(report.first_prompt.as_deref(), Some("One"));
    for list in [format!("[\n{request}\n]"), format!("{{\"requests\": [\n{request}\n]}}")] {
        assert!(batch_file_report(&list).is_none(), "{list}");
        let file = read("txt", &list, PromptSelection::default()).unwrap();
        assert_eq!(file.rows[0].prompt, RowPrompt::Request(request.to_owned()));
    }
    assert!(batch_file_report(r#"{"url": "a.html", "body": "A page", "prompt": "One"}"#).is_none());
}

#[test]
fn tool_calls_get_the_form_of_the_api() {
    let row = r#"{"tools": [{"name": "f"}], "conversations": [{"from": "human", "value": "Q"},
        {"from": "function_call", "value": "{\"name\": \"f\", \"arguments\": {\"z\": 1, \"a\": 2}}"},
        {"from": "observation", "value": "3"}, {"from": "gpt", "value": "A"}]}"#;
    let file = read("json", row, PromptSelection::default()).unwrap();
    let RowPrompt::Chat(chat) = &file.rows[0].prompt else { panic!("{file:?}") };
    let function = json!({ "name": "f", "arguments": r#"{"z": 1, "a": 2}"# });
    let call = json!({ "id": "call_1", "type": "function", "function": function });
    let expected = json!([
        { "role": "user", "content": "Q" },
        { "role": "assistant", "content": "", "tool_calls": [call] },
        { "role": "tool", "content": "3", "tool_call_id": "call_1" },
    ]);
    assert_eq!(chat.request_messages(), expected);
    assert_eq!(
        chat.request_tools().unwrap(),
        r#"[{"type": "function", "function": {"name": "f"}}]"#
    );
}
