//! Tests the formats of data files. The same conversation must give the same chat in each format,
//! and no field may be dropped without a report.

use crate::{
    ExamplePosition,
    content::{self, DataContent},
    datafile::DataFile,
    layout::DataLayout,
    records::{Chat, ChatMessage, Passage},
    report::DataReport,
    rows,
};

fn file(json: &str) -> DataFile {
    DataFile::of_json(json).unwrap_or_else(|error| panic!("{json}: {error}"))
}

fn chat(messages: &[(&'static str, &str)]) -> Passage {
    let messages = messages.iter().map(|(role, content)| ChatMessage::new(role, content)).collect();
    Passage::Chat(Chat { messages, tools: Vec::new() })
}

fn passages(file: &DataFile) -> Vec<Passage> {
    file.records.iter().map(|record| record.passage.clone()).collect()
}

#[test]
fn every_format_gives_the_same_conversation() {
    let wanted = [chat(&[
        ("system", "S"),
        ("user", "Q1"),
        ("assistant", "A1"),
        ("user", "Q2"),
        ("assistant", "42"),
    ])];
    for json in [
        r#"{"conversations":[{"from":"system","value":"S"},{"from":"human","value":"Q1"},{"from":"gpt","value":"A1"},
            {"from":"human","value":"Q2"},{"from":"gpt","value":42}]}"#,
        r#"{"system":"S","messages":[{"role":"Human","content":"Q1"},{"role":"BOT","content":["A","1"],"weight":1.0},
            {"role":" user","content":[{"type":"text","text":"Q"},{"text":2}]},{"role":"model","content":"42"}]}"#,
        r#"[{"role":"developer","content":"S"},{"role":"prompter","text":"Q1"},{"type":"ai","content":"A1"},["user","Q2"],["ai",42]]"#,
        r#"{"systemInstruction":{"parts":[{"text":"S"}]},"contents":[{"role":"user","parts":[{"text":"Q1"}]},
            {"role":"model","parts":[{"text":"A1"}]},{"role":"user","parts":["Q2"]},{"role":"model","parts":["42"]}]}"#,
        r#"[{"instruction":"Q2","input":"","output":42,"history":[["Q1","A1"]],"system":"S"}]"#,
        r#"{"System Prompt":"S","Query":"Q2","Response":"42","history":"[[\"Q1\",\"A1\"]]","completion":null}"#,
        r#"{"conversation":[{"system":"S","input":"Q1","output":"A1"},{"human":"Q2","assistant":"42"}]}"#,
        r#"{"system":"S","messages":[["system","S"],["Q1","A1"]],"prompt":"Q2","completion":"42"}"#,
        r#"{"system":"S","messages":[["Q1","A1"],["user","Q2"]],"answer":{"role":"assistant","content":"42"}}"#,
        r#"{"prompt":[{"role":"system","content":"S"},["Q1","A1"],["user","Q2"]],"completion":[{"role":"gpt","content":"42"}]}"#,
        r#"{"data":[{"system":"S","history":[["Q1","A1"]],"question":"Q2","answer":"42"}]}"#,
        r#"{"system":{"0":"S"},"history":{"0":[["Q1","A1"]]},"prompt":{"0":"Q2"},"completion":{"0":42}}"#,
    ] {
        let read = file(json);
        assert_eq!(passages(&read), wanted, "{json}");
        let losses =
            DataReport { format: "", used: Default::default(), first_prompt: None, ..read.report };
        assert_eq!(losses, DataReport::default(), "{json}");
    }
    for table in [
        "system,history,prompt,completion\nS,\"[[\"\"Q1\"\",\"\"A1\"\"]]\",Q2,42\n",
        "sep=|\nsystem|messages\nS|[[\"Q1\",\"A1\"],[\"Q2\",\"42\"]]\n",
    ] {
        assert_eq!(passages(&DataFile::of_table(table.as_bytes()).unwrap()), wanted, "{table}");
    }
}

#[test]
fn examples_report_their_position_in_any_encoding() {
    for (read, position) in [
        (
            DataFile::of_json("\n{\"prompt\":\"Größe, bitte?\",\"completion\":\"42\"}\r\n"),
            ExamplePosition::Line(2),
        ),
        (
            DataFile::of_json("[null,\n\n{\"instruction\":\"Größe, bitte?\",\n\"output\":42},]"),
            ExamplePosition::Item { line: 3, number: 2 },
        ),
        (
            DataFile::of_table(
                "\u{feff}id,prompt,completion\r\n1,\"Größe, bitte?\",42\r\n".as_bytes(),
            ),
            ExamplePosition::Line(2),
        ),
        (
            DataFile::of_table(b"Question;Answer\n;\nGr\xf6\xdfe, bitte?;42"),
            ExamplePosition::Line(3),
        ),
        (
            DataFile::of(
                &DataContent::Rows(matrixai_tables::JsonRows {
                    lines: "\n{\"prompt\":\"Größe, bitte?\",\"completion\":\"42\"}\n".to_owned(),
                    ..Default::default()
                }),
                &DataLayout::default(),
            ),
            ExamplePosition::Row(2),
        ),
    ] {
        let read = read.unwrap();
        assert_eq!(passages(&read), [chat(&[("user", "Größe, bitte?"), ("assistant", "42")])]);
        assert_eq!(read.records[0].position, position);
    }
    assert_eq!(
        passages(&DataFile::of_table(b"text\none, two").unwrap()),
        [Passage::Text("one, two".to_owned())]
    );
    assert!(
        rows::is_table("Prompt\tCompletion\na\tb", None)
            && !rows::is_table("A question, and an answer.\n", None)
    );
    assert!(content::is_json(" [\n {\n \"text\"") && !content::is_json("[1] {a note}"));
}

#[test]
fn known_fields_count_in_any_type_and_the_others_are_named() {
    for (json, question, answer, unread, as_json) in [
        (r#"{"instruction":"Add 3","input":3,"output":0.10}"#, "Add 3\n\n3", "0.10", "", ""),
        (
            r#"{"prompt":90071992547409931234,"context":false,"completion":true}"#,
            "90071992547409931234\n\nfalse",
            "true",
            "",
            "",
        ),
        (
            r#"{"context":"C","input":"I","question":"Q","instruction":"Do","answer":"A"}"#,
            "Do\n\nQ\n\nI\n\nC",
            "A",
            "",
            "",
        ),
        (
            r#"{"input":["a","ü"],"output":{"z":1,"a":null}}"#,
            r#"["a", "ü"]"#,
            r#"{"z": 1, "a": null}"#,
            "",
            "output, input",
        ),
        (
            r#"{"id":7,"user":"bob","prompt":"Q","answer":"A","solution":"B","tags":[]}"#,
            "Q",
            "A",
            "id, user, solution",
            "",
        ),
        (
            r#"{"instruction":"Do","input":"it","prompt":"> Do it","output":"A","text":"T"}"#,
            "> Do it",
            "A",
            "instruction, input, text",
            "",
        ),
        (
            r#"{"prompt":"Q","completion":"A","completion":"B","weight":2,"\u001b":1}"#,
            "Q",
            "A",
            "completion, weight, \u{fffd}",
            "",
        ),
        (
            r#"{"prompt":"Q","messages":[{"role":"user","content":"Q","name":"Ann","weight":1},
                {"role":"assistant","content":[{"type":"text","text":"A","lang":"en"}],"reasoning_content":"R"}]}"#,
            "Q",
            "A",
            "messages.name, messages.weight, messages.content.lang, messages.reasoning_content, \
             prompt",
            "",
        ),
    ] {
        let read = file(json);
        assert_eq!(passages(&read), [chat(&[("user", question), ("assistant", answer)])], "{json}");
        assert_eq!(
            [read.report.unread.to_string(), read.report.as_json.to_string()],
            [unread, as_json],
            "{json}"
        );
    }
}

#[test]
fn examples_with_nothing_to_learn_are_left_out_and_counted() {
    let read = file(
        r#"{"prompt":"Q","completion":null}
        {"prompt":"Q","completion":"","text":"Q"}
        {"messages":[{"role":"user","content":"Q"},{"role":"assistant","content":"A","weight":0}]}
        {"prompt":null,"completion":"A"}
        {"prompt":"Q","completion":"A","weight":0}
        {"text":" ","id":6}
        {"messages":[["Q","A"],["user","Thanks"]]}"#,
    );
    let reasons = read.report.left_out.iter().map(|(reason, tally)| format!("{reason}: {tally}"));
    assert_eq!(
        reasons.collect::<Vec<_>>(),
        [
            "without an answer to learn: line 1, line 2, line 3",
            "without a question: line 4",
            "with a weight of 0: line 5",
            "without any content: line 6"
        ]
    );
    assert_eq!(passages(&read), [chat(&[("user", "Q"), ("assistant", "A")])]);
    assert_eq!(read.report.shortened.to_string(), "line 7");
    let odd = file(r#"{"history":[["model","A"],[null,"B"]],"prompt":"Q","completion":"C"}"#);
    let turns = [
        ("user", "model"),
        ("assistant", "A"),
        ("user", ""),
        ("assistant", "B"),
        ("user", "Q"),
        ("assistant", "C"),
    ];
    assert_eq!((passages(&odd), odd.report.with_empty_message.count()), (vec![chat(&turns)], 1));
    let none = DataFile::of_json(r#"{"prompt":"Q","label":"A"}"#).unwrap_err().to_string();
    assert!(
        none.contains("no example has anything to learn") && none.ends_with("has: prompt, label"),
        "{none}"
    );
}

#[test]
fn errors_name_their_line_and_cause() {
    let deep = format!(r#"{{"text":{}{}}}"#, "[".repeat(9999), "]".repeat(9999));
    for (wrong, reason) in [
        (r#"{"text":"#, "invalid JSON"),
        ("7", "a JSON object"),
        (r#"{"txt":"a"}"#, "has: txt"),
        (&deep, "nested more than"),
        (r#"{"messages":"hello"}"#, "must be a JSON list"),
        (r#"{"messages":[{"content":"a"}]}"#, "needs a `role`"),
        (
            r#"{"messages":[["Q","A"],{"role":"narrator","content":"a"}]}"#,
            "item 2 of `messages`: the role \"narrator\"",
        ),
        (r#"{"messages":[{"role":"assistant","content":"a","weight":0.5}]}"#, "`weight` is 0.5"),
        (r#"{"messages":[{"role":"user","content":[{"type":"image","text":"a"}]}]}"#, "type image"),
        (r#"{"messages":[{"role":"assistant","tool_calls":[{"id":1}]}]}"#, "a tool call must"),
        (r#"{"prompt":{"$binary":9},"completion":"a"}"#, "binary data"),
    ] {
        let error =
            DataFile::of_json(&format!("{{\"text\":\"a\"}}\n\n{wrong}\n")).unwrap_err().to_string();
        assert!(error.starts_with("line 3: ") && error.contains(reason), "{error}");
    }
    assert!(DataFile::of_json(r#"[{"text":"a"},"#).unwrap_err().to_string().contains("no `]`"));
    let ragged =
        DataFile::of_table(b"prompt,completion\n\"a\nb\",c\nd,e,f").unwrap_err().to_string();
    assert!(ragged.starts_with("line 4: "), "{ragged}");
}
