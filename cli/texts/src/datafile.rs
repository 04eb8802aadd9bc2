//! Turns the examples of a data file into the texts and chats that a model is trained on.

use crate::{
    content::{DataContent, TEXT},
    error::{Result, TextError},
    fields::Fields,
    formats::{self, SUPPORTED_FIELDS},
    json::Json,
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
    pub fn of(content: &DataContent) -> Result<Self> {
        Self::of_part(content)?.finish(SUPPORTED_FIELDS)
    }

    /// Works like [`DataFile::of`] for a part of a file, in which every example may be left out.
    ///
    /// # Errors
    /// Names the line or row that is malformed or not an example.
    pub fn of_part(content: &DataContent) -> Result<Self> {
        let mut file = Self::default();
        let Self { records, report, first_left_out, .. } = &mut file;
        content.for_each_file(report, &mut |content, locate, report| {
            if let DataContent::Text(text) = content {
                let located = |of: TextRecord| TextRecord { position: locate(of.position), ..of };
                records.extend(records::split_prose(text).into_iter().map(located));
                report.format = TEXT;
                return Ok(());
            }
            content.for_each_example(None, report, &mut |example, position, report| {
                let position = locate(position);
                let passage = match pairs::has_only_pair(example) {
                    true => pairs::read(example, position, report)
                        .map(|pair| pair.map(|[chosen, _]| chosen)),
                    false => formats::passage(example, position, report),
                };
                match passage.map_err(|error| error.at(position))? {
                    Some(passage) => records.push(TextRecord { position, passage }),
                    None if first_left_out.is_none() => {
                        *first_left_out = Fields::of(example).map(|of| of.names().to_string());
                    }
                    None => {}
                }
                Ok(())
            })
        })?;
        Ok(file)
    }

    /// Whether most of the first examples of a file have a chosen and a rejected answer.
    #[must_use]
    pub fn has_pairs(content: &DataContent) -> bool {
        const EXAMINED: usize = 100;
        let (mut examples, mut pairs) = (0, 0);
        let first = &mut |example: &Json, _, _: &mut DataReport| {
            examples += usize::from(!example.is_blank());
            pairs += usize::from(pairs::is_pair(example));
            // The error ends the reading.
            if examples < EXAMINED { Ok(()) } else { Err(TextError::new("")) }
        };
        content.for_each_example(None, &mut DataReport::default(), first).ok();
        2 * pairs > examples
    }

    /// Reads the preference pairs of a file. Each record holds the chosen answer.
    ///
    /// # Errors
    /// Names the line or row that is malformed, and fails if the file has no usable pair.
    pub fn of_pairs(content: &DataContent) -> Result<Self> {
        let mut file = Self::default();
        let Self { records, rejected, report, first_left_out } = &mut file;
        content.for_each_example(None, report, &mut |example, position, report| {
            match pairs::read(example, position, report).map_err(|error| error.at(position))? {
                Some([passage, other]) => {
                    records.push(TextRecord { position, passage });
                    rejected.push(other);
                }
                None if first_left_out.is_none() => {
                    *first_left_out = Fields::of(example).map(|of| of.names().to_string());
                }
                None => {}
            }
            Ok(())
        })?;
        file.finish("`chosen` and `rejected`, which are texts or chats, and usually `prompt`")
    }

    /// Reads a sequence of JSON values or a JSON list of them.
    #[cfg(test)]
    pub(crate) fn of_json(text: &str) -> Result<Self> {
        Self::of(&DataContent::Json(text.to_owned()))
    }

    /// Reads a delimited table in any encoding that spreadsheets save.
    #[cfg(test)]
    pub(crate) fn of_table(bytes: &[u8]) -> Result<Self> {
        Self::of(&DataContent::Table(matrixai_tables::plain_text(bytes).map_err(TextError::new)?))
    }

    fn finish(mut self, supported_fields: &str) -> Result<Self> {
        self.report.first_prompt = self.records.first().map(|record| match &record.passage {
            Passage::Prose(text) | Passage::Text(text) => excerpt(text),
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
                     needs {supported_fields}{fields}"
                )))
            }
            None => Ok(self),
        }
    }
}
