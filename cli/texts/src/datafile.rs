//! Turns the examples of a data file into the texts and chats that a model is trained on.

use crate::{
    content::{DataContent, TEXT},
    error::{Result, TextError},
    fields::Fields,
    formats::{self, NO_QUESTION, SUPPORTED_FIELDS},
    json::Json,
    layout::DataLayout,
    pairs,
    records::{self, Passage, TextRecord},
    report::{DataReport, excerpt, transcript},
};

/// The examples of a file, with a report on the parts of the file that were not used.
#[derive(Debug, Default)]
pub struct DataFile {
    pub records: Vec<TextRecord>,
    /// The rejected answer of each record, if the file was read as preference pairs.
    pub rejected: Vec<Passage>,
    pub report: DataReport,
    /// The field names of the first skipped example, for the error message if all examples are
    /// skipped.
    first_left_out: Option<String>,
}

impl DataFile {
    /// Reads the training examples of a file.
    ///
    /// # Errors
    /// Names the line or row that is malformed or not an example, and fails if no example has
    /// anything to learn.
    pub fn of(content: &DataContent, layout: &DataLayout) -> Result<Self> {
        Self::of_part(content, layout)?.finish(SUPPORTED_FIELDS)
    }

    /// Works like [`DataFile::of`] for a part of a file, in which every example may be left out.
    ///
    /// # Errors
    /// Names the line or row that is malformed or not an example.
    pub fn of_part(content: &DataContent, layout: &DataLayout) -> Result<Self> {
        Self::read(content, layout, false)
    }

    /// Whether most of the first examples of a file have a chosen and a rejected answer.
    #[must_use]
    pub fn has_pairs(content: &DataContent, layout: &DataLayout) -> bool {
        const EXAMINED: usize = 100;
        let (mut examples, mut pairs) = (0, 0);
        let first = &mut |example: &Json, _, _: &mut DataReport| {
            examples += usize::from(!example.is_blank());
            pairs += usize::from(layout.fields(example).is_some_and(|of| pairs::is_pair(&of)));
            // The error ends the reading.
            if examples < EXAMINED { Ok(()) } else { Err(TextError::new("")) }
        };
        content.for_each_example(layout.header_column(), &mut DataReport::default(), first).ok();
        2 * pairs > examples
    }

    /// Reads the preference pairs of a file. Each record holds the chosen answer.
    ///
    /// # Errors
    /// Names the line or row that is malformed, and fails if the file has no usable pair.
    pub fn of_pairs(content: &DataContent, layout: &DataLayout) -> Result<Self> {
        Self::of_pairs_part(content, layout)?
            .finish("`chosen` and `rejected`, which are texts or chats, and usually `prompt`")
    }

    /// Works like [`DataFile::of_pairs`] for a part of a file, in which every pair may be left out.
    ///
    /// # Errors
    /// Names the line or row that is malformed.
    pub fn of_pairs_part(content: &DataContent, layout: &DataLayout) -> Result<Self> {
        Self::read(content, layout, true)
    }

    /// Reads a sequence of JSON values or a JSON list of them.
    #[cfg(test)]
    pub(crate) fn of_json(text: &str) -> Result<Self> {
        Self::of(&DataContent::Json(text.to_owned()), &DataLayout::default())
    }

    /// Reads a delimited table in any encoding that spreadsheets save.
    #[cfg(test)]
    pub(crate) fn of_table(bytes: &[u8]) -> Result<Self> {
        let text = matrixai_tables::plain_text(bytes).map_err(TextError::new)?;
        Self::of(&DataContent::Table(text), &DataLayout::default())
    }

    fn read(content: &DataContent, layout: &DataLayout, as_pairs: bool) -> Result<Self> {
        let mut file = Self::default();
        let Self { records, rejected, report, first_left_out } = &mut file;
        content.for_each_file(report, &mut |content, locate, report| {
            if !as_pairs && let DataContent::Text(text) = content {
                let located = |of: TextRecord| TextRecord { position: locate(of.position), ..of };
                records.extend(records::split_prose(text).into_iter().map(located));
                report.format = TEXT;
                return Ok(());
            }
            // Each example has its rejected answer if it is a pair.
            let mut examples: Vec<(TextRecord, Option<Passage>)> = Vec::new();
            let column = layout.header_column();
            content.for_each_example(column, report, &mut |example, position, report| {
                let position = locate(position);
                let is_pair =
                    as_pairs || layout.fields(example).is_some_and(|of| pairs::has_only_pair(&of));
                let read = match is_pair {
                    true => pairs::read(example, layout, position, report)
                        .map(|pair| pair.map(|[chosen, other]| (chosen, Some(other)))),
                    false => formats::passage(example, layout.fields(example), position, report)
                        .map(|passage| passage.map(|passage| (passage, None))),
                };
                match read.map_err(|error| error.at(position))? {
                    Some((passage, other)) => {
                        examples.push((TextRecord { position, passage }, other));
                    }
                    None if first_left_out.is_none() => {
                        *first_left_out = Fields::of(example).map(|of| of.names().to_string());
                    }
                    None => {}
                }
                Ok(())
            })?;
            // Among pairs with prompts, one without a prompt has lost it and is not a plain text.
            let has_prompts = examples.iter().any(|(record, _)| has_prompt(record));
            if as_pairs && !has_prompts && !examples.is_empty() && !report.unread.is_empty() {
                report.note(
                    "The pairs have no column of prompts, so the common beginning of their texts \
                     is the prompt. A column can be named with --column prompt=NAME.",
                );
            }
            for (record, other) in examples {
                let position = record.position;
                if other.is_some() && has_prompts && !has_prompt(&record) {
                    report.leave_out(NO_QUESTION, position);
                    continue;
                }
                let formatted =
                    |passage: Passage| layout.formatted(passage).map_err(|of| of.at(position));
                records.push(TextRecord { position, passage: formatted(record.passage)? });
                rejected.extend(other.filter(|_| as_pairs).map(formatted).transpose()?);
            }
            Ok(())
        })?;
        Ok(file)
    }

    fn finish(mut self, supported_fields: &str) -> Result<Self> {
        self.report.first_prompt = self.records.first().map(|record| match &record.passage {
            Passage::Prose(text) | Passage::Text(text) => excerpt(text),
            Passage::Continuation { prompt, .. } => excerpt(prompt),
            Passage::Chat(chat) => transcript(chat.prompt()),
        });
        match self.report.left_out.first().filter(|_| self.records.is_empty()) {
            Some((reason, tally)) => {
                let fields = self.first_left_out.filter(|names| !names.is_empty());
                let fields = fields
                    .map(|names| format!(", and the first one has: {names}"))
                    .unwrap_or_default();
                Err(TextError::new(format!(
                    "no example has anything to learn (left out {reason}: {tally}). An example \
                     needs {supported_fields} (or columns that --column names){fields}"
                )))
            }
            None => Ok(self),
        }
    }
}

fn has_prompt(record: &TextRecord) -> bool {
    matches!(&record.passage, Passage::Chat(chat) if pairs::has_question(chat))
}
