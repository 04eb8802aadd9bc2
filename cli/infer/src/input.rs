//! Reads a batch's input: OpenAI's batch format, or a table or a text file of prompts, which it
//! converts to that format.

use matrixai_client::{Error, Result, text, training::InputReader};
use matrixai_server::{
    batch_lines::{BATCH_BYTES_MAX, BATCH_REQUESTS_MAX},
    offline::{CHAT_URL, COMPLETION_URL},
};
use matrixai_tables::TableText;
use matrixai_texts::{ExamplePosition, TextError, datafile::for_each_row};
use serde_json::{Map, Value, json};
use std::path::Path;

/// The names of the column with the prompts, and of that with their ids, in order of preference.
const PROMPT_COLUMNS: [&str; 5] = ["prompt", "input", "question", "instruction", "text"];
const ID_COLUMNS: [&str; 2] = ["custom_id", "id"];
/// The default limit on the tokens of an answer to a prompt from a table or a text file.
const TOKENS_DEFAULT: u32 = 256;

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

/// A prompt with the number of its line or row, and its id if the table has one.
type Prompt = (usize, Option<String>, Value);

/// Returns the lines of a batch. Plain prompts become requests to `url`, each on the line of its
/// row, so that errors name the user's own line numbers.
///
/// # Errors
/// Fails if the file cannot be read, has no column of prompts, or is too large.
pub fn read_input(
    path: &Path,
    url: &str,
    options: &PromptOptions,
    reader: &InputReader,
) -> Result<String> {
    let bytes = text::bytes_of(path, BATCH_BYTES_MAX as u64)?;
    let invalid = |reason: String| Error::usage(reason).context(path.display());
    let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
    let prompts = if TableText::is_binary(&bytes) {
        let rows = reader.json_rows(&bytes)?.map_err(invalid)?.lines;
        let rows = (1..).zip(rows.lines()).filter(|(_, row)| !row.is_empty());
        let read = |(number, row)| {
            prompt_of(number, &serde_json::from_str(row).unwrap_or_default(), options)
        };
        rows.map(read).collect::<std::result::Result<_, _>>().map_err(invalid)?
    } else if extension == "csv" || extension == "tsv" {
        table_prompts(&bytes, options).map_err(|error| invalid(error.to_string()))?
    } else {
        let text =
            matrixai_tables::plain_text(&bytes).map_err(|error| invalid(error.to_string()))?;
        if extension == "jsonl" || extension != "txt" && text.trim_start().starts_with('{') {
            return match *options == PromptOptions::default() {
                true => Ok(text),
                false => Err(invalid(
                    "the requests of a batch file have their own settings, so --column, --system, \
                     --max-tokens and --temperature do not apply"
                        .to_owned(),
                )),
            };
        }
        let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
        lines
            .take(BATCH_REQUESTS_MAX + 1)
            .map(|(number, line)| (number, None, line.into()))
            .collect()
    };
    if options.system.is_some() && url != CHAT_URL {
        return Err(Error::usage("--system needs a model with a chat template"));
    }
    Ok(batch_text(prompts, url, options))
}

fn table_prompts(
    bytes: &[u8],
    options: &PromptOptions,
) -> std::result::Result<Vec<Prompt>, TextError> {
    let mut prompts = Vec::new();
    for_each_row(bytes, |cells, position| {
        let number = if let ExamplePosition::Line(line) = position { line } else { 0 };
        let row = cells.into_iter().map(|(name, cell)| (name, Value::from(cell))).collect();
        prompts.push(prompt_of(number, &row, options).map_err(TextError::new)?);
        Ok(())
    })?;
    Ok(prompts)
}

fn prompt_of(
    number: usize,
    row: &Map<String, Value>,
    options: &PromptOptions,
) -> std::result::Result<Prompt, String> {
    let cell = |wanted: &str| {
        row.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, cell)| cell)
    };
    let prompt = match &options.column {
        Some(name) => cell(name),
        None if row.len() == 1 => row.values().next(),
        None => PROMPT_COLUMNS.into_iter().find_map(cell),
    };
    let Some(prompt) = prompt else {
        let mut names: Vec<&str> = row.keys().map(String::as_str).collect();
        names.sort_unstable();
        let wanted = options.column.as_deref().unwrap_or(PROMPT_COLUMNS[0]);
        return Err(format!("it has no column {wanted:?}: choose one of {names:?} with --column"));
    };
    let id = ID_COLUMNS.into_iter().find_map(cell).filter(|id| !id.is_null() && *id != "");
    let id = id.map(|id| id.as_str().map_or_else(|| id.to_string(), str::to_owned));
    Ok((number, id, prompt.clone()))
}

fn batch_text(prompts: Vec<Prompt>, url: &str, options: &PromptOptions) -> String {
    let (mut text, mut lines) = (String::new(), 0);
    for (number, id, prompt) in prompts {
        let mut body = match url {
            CHAT_URL => {
                let system =
                    options.system.iter().map(|text| json!({ "role": "system", "content": text }));
                let user = json!({ "role": "user", "content": prompt });
                json!({ "messages": system.chain([user]).collect::<Value>() })
            }
            COMPLETION_URL => json!({ "prompt": prompt }),
            _ => json!({ "input": prompt }),
        };
        if [CHAT_URL, COMPLETION_URL].contains(&url) {
            body["max_tokens"] = json!(options.tokens_max.unwrap_or(TOKENS_DEFAULT));
            body["temperature"] = json!(options.temperature.unwrap_or(0.0));
        }
        let id = id.unwrap_or_else(|| format!("line-{number}"));
        let mut line = json!({ "custom_id": id, "method": "POST", "url": url, "body": body });
        line.sort_all_objects();
        text.extend(std::iter::repeat_n('\n', number.saturating_sub(lines + 1)));
        lines = number.max(lines + 1);
        text.push_str(&format!("{line}\n"));
    }
    text
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_server::batch_lines::read_lines;

    fn read(
        name: &str,
        contents: &str,
        options: &PromptOptions,
    ) -> Result<Vec<(usize, String, Value)>> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(name);
        std::fs::write(&path, contents).unwrap();
        let text = read_input(&path, COMPLETION_URL, options, &InputReader::new(""))?;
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
            read("a.csv", "\u{feff}ID;Prompt\r\n7;\"two\nlines\"\r\n;next\r\n", &options).unwrap();
        assert_eq!(
            table,
            [(2, "7".into(), json!("two\nlines")), (4, "line-4".into(), json!("next"))]
        );
        let text = read("a.txt", "{one}\n\nthree", &options).unwrap();
        assert_eq!(
            text,
            [(1, "line-1".into(), json!("{one}")), (3, "line-3".into(), json!("three"))]
        );
    }

    #[test]
    fn a_table_without_a_known_column_names_its_columns() {
        let error = read("a.csv", "left,right\n1,2\n", &PromptOptions::default()).unwrap_err();
        assert!(error.message().contains(r#"choose one of ["left", "right"]"#), "{error}");
        let options = PromptOptions { column: Some("right".into()), ..PromptOptions::default() };
        assert_eq!(read("a.csv", "left,right\n1,2\n", &options).unwrap()[0].2, "2");
        assert!(read("a.jsonl", "{}", &options).is_err());
    }
}
