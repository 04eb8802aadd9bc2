//! The placeholders in a task's arguments, environment and output names.

/// The values of one task's placeholders.
#[derive(Debug, Clone, Copy)]
pub struct Placeholders<'a> {
    /// The task index that the program sees.
    pub index: u64,
    /// The task's input line, if the job has one for each task.
    pub line: Option<&'a str>,
}

impl Placeholders<'_> {
    /// Substitutes a task's `{index}` and `{line}` in a text. Doubled braces escape a placeholder:
    /// `{{index}}` becomes `{index}`.
    pub fn substitute(self, text: &str) -> String {
        if !text.contains('{') {
            return text.to_owned();
        }
        let index = self.index.to_string();
        let placeholders =
            [Some(("{index}", index.as_str())), self.line.map(|line| ("{line}", line))];
        let (mut filled, mut rest) = (String::with_capacity(text.len()), text);
        while let Some(at) = rest.find('{') {
            let (before, from) = rest.split_at(at);
            filled.push_str(before);
            let replacement = placeholders.iter().flatten().find_map(|(position, value)| {
                let own = from
                    .strip_prefix('{')
                    .and_then(|inner| inner.strip_prefix(position)?.strip_prefix('}'));
                own.map(|after| (*position, after))
                    .or_else(|| Some((*value, from.strip_prefix(position)?)))
            });
            let (put, after) = replacement.unwrap_or_else(|| from.split_at(1));
            filled.push_str(put);
            rest = after;
        }
        filled + rest
    }
}
