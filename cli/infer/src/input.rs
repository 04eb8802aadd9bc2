//! Converts a batch's input to OpenAI's batch format. The file is read by the reader that training
//! uses, so both build the same prompt from the same row.

use matrixai_client::{
    Error, Result,
    training::{DecodedFile, InputReader, extension},
};
use matrixai_server::{
    batch_lines::{BATCH_BYTES_MAX, BATCH_REQUESTS_MAX},
    offline::{CHAT_URL, COMPLETION_URL, EMBEDDING_URL, RERANK_URL},
};
use matrixai_texts::{
    ExamplePosition,
    content::DataContent,
    prompts::{PromptFile, PromptRow, PromptSelection, RowPrompt, batch_file_report},
    records::Chat,
    report::{DataReport, InputSummary},
};
use serde::de::IgnoredAny;
use serde_json::json;
use std::path::Path;

/// The default limit on the tokens of an answer to a prompt.
const TOKENS_DEFAULT: u32 = 256;
/// The body of the request for a row without a prompt. It is not a valid body of any route.
pub(crate) const EMPTY_PROMPT_BODY: &str = r#"{"empty_prompt":true}"#;
/// The extensions and the beginnings of files whose lines are not prompts.
const STRUCTURED_EXTENSIONS: &[&str] = &["yaml", "yml", "toml", "xml", "html", "htm", "rtf", "pdf"];
const STRUCTURED_BEGINNINGS: &[&str] = &["<?xml", "<!doctype", "<html>", "{\\rtf", "%pdf-"];

/// The settings of the requests that are made from plain prompts.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PromptOptions {
    /// The name of the column with the prompts.
    pub column: Option<String>,
    /// The system message of each chat.
    pub system: Option<String>,
    pub tokens_max: Option<u32>,
    pub temperature: Option<f64>,
}

/// The requests of a new batch, with a description of how they were read.
#[derive(Debug)]
pub struct BatchInput {
    /// The text of a file that is in OpenAI's batch format already. It is empty for other files.
    verbatim: String,
    lines: Vec<InputLine>,
    /// The route that suits the model, and the settings of the requests.
    url: &'static str,
    options: PromptOptions,
    report: DataReport,
}

/// A row of the input, on its line of the batch.
#[derive(Debug)]
struct InputLine {
    number: usize,
    id: String,
    prompt: RowPrompt,
    tokens_max: u32,
}

/// Reads a batch's input. Prompts become requests to `url`, each on the line of its row, so that
/// errors name the user's own line numbers.
///
/// # Errors
/// Fails if the file cannot be read, has no prompts, or is too large.
pub fn read_input(
    path: &Path,
    url: &'static str,
    options: &PromptOptions,
    reader: &InputReader,
) -> Result<BatchInput> {
    let invalid = |reason: &str| Error::usage(reason).context(path.display());
    let column = options.column.as_deref();
    let DecodedFile { content, encoding_error, .. } =
        reader.data_file(path, BATCH_BYTES_MAX as u64, column)?;
    let batch_file = match &content {
        DataContent::Text(text) if is_structured(text, &extension(path)) => {
            return Err(invalid(
                "the file has a structure that is not supported, and its lines are not prompts: \
                 save the prompts as CSV, as JSON Lines such as {\"prompt\": \"Name a river.\"}, or \
                 as a .txt file with one on each line",
            ));
        }
        DataContent::Json(text) => batch_file_report(text).map(|report| (text.clone(), report)),
        DataContent::Text(text) if most_lines(text, is_json_object) => {
            batch_file_report(text).map(|report| (text.replace("\r\n", "\n"), report))
        }
        _ => None,
    };
    let (verbatim, rows, mut report) = match batch_file {
        Some((text, report)) => (text, Vec::new(), report),
        None => {
            let (system, is_for_embedding) = (options.system.as_deref(), url == EMBEDDING_URL);
            let selection = PromptSelection { column, system, is_for_embedding };
            let file = PromptFile::of(&content, selection, BATCH_REQUESTS_MAX);
            let PromptFile { rows, report } = file.map_err(|error| invalid(&error.to_string()))?;
            (String::new(), rows, report)
        }
    };
    if url == RERANK_URL && rows.iter().any(|row| matches!(row.prompt, RowPrompt::Chat(_))) {
        return Err(invalid(
            "a reranker needs a batch file, with lines such as {\"custom_id\": \"a\", \
             \"url\": \"/v1/rerank\", \"body\": {\"query\": \"...\", \"documents\": [\"...\"]}}",
        ));
    }
    let is_request = |row: &PromptRow| matches!(row.prompt, RowPrompt::Request(_));
    if (!verbatim.is_empty() || rows.iter().any(is_request)) && *options != PromptOptions::default()
    {
        return Err(invalid(
            "the requests of a batch file have their own settings, so --column, --system, \
             --max-tokens and --temperature do not apply",
        ));
    }
    if options.system.is_some() && url != CHAT_URL {
        return Err(Error::usage("--system needs a model with a chat template"));
    }
    if url == EMBEDDING_URL && (options.tokens_max.is_some() || options.temperature.is_some()) {
        report.note("--max-tokens and --temperature have no effect on an embedding model.");
    }
    if let DataContent::Text(text) = &content
        && verbatim.is_empty()
        && most_lines(text, |line| is_json_object(line) || line.contains('\t'))
    {
        report.note(
            "The lines look like records without a known field, and each is sent whole. To take \
             one field, name the file .jsonl or .tsv and give --column.",
        );
    }
    if encoding_error.is_some() {
        report.note("The file is not in UTF-8, and is read as Windows-1252.");
    }
    if !report.as_json.is_empty() {
        report.note(&format!("These fields are sent as JSON text: {}.", report.as_json));
    }
    let lines = numbered(rows, options.tokens_max.unwrap_or(TOKENS_DEFAULT));
    Ok(BatchInput { verbatim, lines, url, options: options.clone(), report })
}

impl BatchInput {
    pub(crate) fn summary(&self) -> InputSummary {
        self.report.summary()
    }

    /// Returns the batch in OpenAI's format.
    pub(crate) fn text(&self) -> String {
        let (mut text, mut last) = (self.verbatim.clone(), 0);
        for InputLine { number, id, prompt, tokens_max } in &self.lines {
            text.extend(std::iter::repeat_n('\n', number - last - 1));
            last = *number;
            let (url, body) = match prompt {
                RowPrompt::Chat(chat) => self.request(chat, *tokens_max),
                RowPrompt::Empty => (self.url, EMPTY_PROMPT_BODY.to_owned()),
                RowPrompt::Request(line) => {
                    text.extend([line.as_str(), "\n"]);
                    continue;
                }
            };
            let id = json!(id);
            let line =
                format!(r#"{{"body":{body},"custom_id":{id},"method":"POST","url":"{url}"}}"#);
            text.extend([line.as_str(), "\n"]);
        }
        text
    }

    /// Lowers the default token limit of the prompts on the `refused` lines, which are sorted, to
    /// the rest of the context. `room` returns the number of tokens that fit after the prompt of a
    /// request. The result is whether any limit has changed.
    pub(crate) fn fit_default_limit(
        &mut self,
        refused: &[usize],
        room: impl Fn(&str, &str) -> Option<usize>,
    ) -> bool {
        let mut has_changed = false;
        for index in 0..self.lines.len() {
            let line = &self.lines[index];
            if let RowPrompt::Chat(chat) = &line.prompt
                && self.options.tokens_max.is_none()
                && refused.binary_search(&line.number).is_ok()
            {
                let (url, body) = self.request(chat, 1);
                if let Some(room) = room(url, &body).filter(|of| *of < TOKENS_DEFAULT as usize) {
                    (self.lines[index].tokens_max, has_changed) = (room as u32, true);
                }
            }
        }
        has_changed
    }

    /// Returns the route and the body of the request for a prompt.
    fn request(&self, chat: &Chat, tokens_max: u32) -> (&'static str, String) {
        // A model without a chat template gets a chat through the plain one, as in training.
        let (url, mut body) = match (self.url, chat.plain_prompt()) {
            (EMBEDDING_URL, Some(text)) => {
                return (EMBEDDING_URL, json!({ "input": text }).to_string());
            }
            (COMPLETION_URL, Some(text)) => (COMPLETION_URL, json!({ "prompt": text })),
            _ => (CHAT_URL, json!({ "messages": chat.request_messages() })),
        };
        body["max_tokens"] = json!(tokens_max);
        body["temperature"] = json!(self.options.temperature.unwrap_or(0.0));
        body.sort_all_objects();
        let mut body = body.to_string();
        // The tools are added as text, because a template prints their keys in the file's order.
        if let Some(tools) = chat.request_tools() {
            body.insert_str(body.len() - 1, &format!(r#","tools":{tools}"#));
        }
        (url, body)
    }
}

/// Gives each row a line of its own and an id. The items of a JSON list are numbered from 1.
fn numbered(rows: Vec<PromptRow>, tokens_max: u32) -> Vec<InputLine> {
    let mut last = 0;
    let line = |PromptRow { position, id, prompt }| {
        let (unit, number) = match position {
            ExamplePosition::Line(number) | ExamplePosition::Row(number) => ("line", number),
            ExamplePosition::Item { number, .. } | ExamplePosition::InFile { number, .. } => {
                ("item", number)
            }
        };
        last = number.max(last + 1);
        let id = id.unwrap_or_else(|| format!("{unit}-{last}"));
        InputLine { number: last, id, prompt, tokens_max }
    };
    rows.into_iter().map(line).collect()
}

/// Whether a text is a document, or JSON with a value that spans several lines.
fn is_structured(text: &str, extension: &str) -> bool {
    let first = text.trim_start().lines().next().unwrap_or_default().trim_end().to_lowercase();
    STRUCTURED_EXTENSIONS.contains(&extension)
        || extension != "txt" && STRUCTURED_BEGINNINGS.iter().any(|of| first.starts_with(of))
        || first.starts_with("{\\rtf")
        || first_value_spans_lines(text)
}

fn first_value_spans_lines(text: &str) -> bool {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    values.next().is_some_and(|value| value.is_ok())
        && text.get(..values.byte_offset()).is_some_and(|value| value.trim().contains('\n'))
}

fn most_lines(text: &str, has_form: impl Fn(&str) -> bool) -> bool {
    let lines = || text.lines().map(str::trim).filter(|line| !line.is_empty());
    2 * lines().filter(|line| has_form(line)).count() > lines().count()
}

fn is_json_object(line: &str) -> bool {
    line.starts_with("{\"") && line.ends_with('}')
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_server::batch_lines::read_lines;
    use serde_json::Value;

    fn input(
        name: &str,
        contents: &[u8],
        url: &'static str,
        options: &PromptOptions,
    ) -> Result<BatchInput> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(name);
        std::fs::write(&path, contents).unwrap();
        read_input(&path, url, options, &InputReader::new(""))
    }

    fn read(
        name: &str,
        contents: &str,
        options: &PromptOptions,
    ) -> Result<Vec<(usize, String, Value)>> {
        let text = input(name, contents.as_bytes(), COMPLETION_URL, options)?.text();
        let described = read_lines(&text).unwrap().into_iter().map(|line| {
            let body: Value = line.request.unwrap().1.parse().unwrap();
            (line.number, line.custom_id.unwrap(), body["prompt"].clone())
        });
        Ok(described.collect())
    }

    #[test]
    fn prompts_keep_their_line_numbers_and_ids() {
        let options = PromptOptions::default();
        let table =
            read("a.csv", "\u{feff}ID;Prompt\r\n7;\"two\nlines\"\r\n\r\n;next\r\n", &options)
                .unwrap();
        assert_eq!(
            table,
            [(2, "7".into(), json!("two\nlines")), (5, "line-5".into(), json!("next"))]
        );
        let text = read("a.txt", "{one}\n\nthree", &options).unwrap();
        assert_eq!(
            text,
            [(1, "line-1".into(), json!("{one}")), (3, "line-3".into(), json!("three"))]
        );
        let list = read("a.json", r#"["one", {"id": 9, "prompt": "two"}]"#, &options).unwrap();
        assert_eq!(list, [(1, "item-1".into(), json!("one")), (2, "9".into(), json!("two"))]);
    }

    #[test]
    fn a_table_without_a_known_column_names_its_columns() {
        let error = read("a.csv", "left,right\n1,2\n", &PromptOptions::default()).unwrap_err();
        assert!(error.message().contains(r#"choose one of ["left", "right"]"#), "{error}");
        let options = PromptOptions { column: Some("right".into()), ..PromptOptions::default() };
        assert_eq!(read("a.csv", "left,right\n1,2\n", &options).unwrap()[0].2, "2");
        assert!(read("a.jsonl", "{}", &options).is_err());
    }

    /// A batch is continued only if its input gives the same text again.
    #[test]
    fn a_prompt_gives_the_line_of_earlier_releases() {
        let text =
            input("a.txt", b"Gr\xf6\xdfe?", CHAT_URL, &PromptOptions::default()).unwrap().text();
        let body = r#"{"max_tokens":256,"messages":[{"content":"Größe?","role":"user"}],"temperature":0.0}"#;
        let rest = r#""custom_id":"line-1","method":"POST","url":"/v1/chat/completions""#;
        assert_eq!(text, format!("{{\"body\":{body},{rest}}}\n"));
    }

    #[test]
    fn requests_are_read_under_any_name_and_take_no_options() {
        let request = r#"{"custom_id": "a", "url": "/v1/completions", "body": {"prompt": "one"}}"#;
        let limited = PromptOptions { tokens_max: Some(1), ..PromptOptions::default() };
        let indented = format!("{:#}", json!([request.parse::<Value>().unwrap()]));
        for (name, text) in [("b.jsonl.txt", request), ("b.csv", request), ("b.json", &indented)] {
            let lines = read(name, text, &PromptOptions::default()).unwrap();
            assert_eq!(lines, [(1, "a".into(), json!("one"))], "{name}");
            assert!(read(name, text, &limited).unwrap_err().message().contains("own settings"));
        }
    }

    #[test]
    fn the_lines_of_a_structured_file_are_not_prompts() {
        for (name, text) in [
            ("a.yaml", "prompts:\n  - one\n"),
            ("a", "<?xml version=\"1.0\"?>\n<prompts/>"),
            ("a.txt", "{\\rtf1\\ansi\none}"),
            ("a.txt", "[\n  {\"name\": \"one\"}\n]"),
        ] {
            let error = read(name, text, &PromptOptions::default()).unwrap_err();
            assert!(error.message().contains("its lines are not prompts"), "{error}");
        }
        let records = input("a.txt", b"{\"name\": 1}\n", CHAT_URL, &PromptOptions::default());
        assert!(records.unwrap().summary().notes[0].contains("each is sent whole"));
    }

    #[test]
    fn parquet_files_and_workbooks_of_training_give_their_questions() {
        let files: [&[u8]; 2] = [
            include_bytes!("../../texts/tests/data/chats.parquet"),
            include_bytes!("../../texts/tests/data/chats.xlsx"),
        ];
        for bytes in files {
            let text = input("a", bytes, EMBEDDING_URL, &PromptOptions::default()).unwrap().text();
            let prompt = |line: &str| line.parse::<Value>().unwrap()["body"]["input"].clone();
            let prompts: Value = text.trim().lines().map(prompt).collect();
            assert_eq!(prompts, json!(["Größe?\nBitte", "Weight?", "Colour?"]));
        }
    }
}
