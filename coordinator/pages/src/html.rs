//! HTML templating. Templates are compile-time constants, and every inserted value is escaped
//! unless it is already [`Html`]. A job name that contains a tag is therefore always displayed as
//! text.

use std::fmt::{self, Write as _};

/// Markup that is safe to send without further escaping.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Html(String);

impl Html {
    /// Appends another piece of HTML.
    pub(crate) fn push(&mut self, piece: Html) {
        self.0.push_str(&piece.0);
    }

    /// Returns the markup as a string.
    pub(crate) fn into_string(self) -> String {
        self.0
    }

    /// Whether the markup is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds each column's title to its table cells as `data-label`, which narrow screens display
    /// beside the value. Searching the text for tags is safe, because every `<` in inserted values
    /// was escaped.
    pub(crate) fn labelled(&self, titles: &[&str]) -> Html {
        let (mut labelled, mut column) = (String::with_capacity(self.0.len() * 2), 0);
        for (at, piece) in self.0.split('<').enumerate() {
            if at > 0 {
                labelled.push('<');
            }
            let (tag, rest) = piece.split_at(piece.find([' ', '>']).unwrap_or(0));
            labelled.push_str(tag);
            match tag {
                "tr" => column = 0,
                "td" | "th" => {
                    labelled
                        .push_str(&html(" data-label=\"{}\"", &[&titles.get(column).copied()]).0);
                    column += 1;
                }
                _ => {}
            }
            labelled.push_str(rest);
        }
        Html(labelled)
    }
}

impl FromIterator<Html> for Html {
    fn from_iter<I: IntoIterator<Item = Html>>(pieces: I) -> Self {
        let mut all = Html::default();
        pieces.into_iter().for_each(|piece| all.push(piece));
        all
    }
}

/// A value that can fill a placeholder in an HTML template.
pub(crate) trait Render {
    /// Appends the value to an HTML string, escaping it if it is text.
    fn render(&self, to: &mut String);
}

impl Render for Html {
    fn render(&self, to: &mut String) {
        to.push_str(&self.0);
    }
}

/// Implements HTML rendering for types that are displayed as escaped text.
macro_rules! text {
    ($($kind:ty),*) => {
        $(impl Render for $kind {
            fn render(&self, to: &mut String) {
                // Writing to a string does not fail.
                let _infallible = write!(Escaping(to), "{self}");
            }
        })*
    };
}

text!(&str, String, u32, u64, usize, i64, f64);

impl<T: Render> Render for Option<T> {
    fn render(&self, to: &mut String) {
        if let Some(part) = self {
            part.render(to);
        }
    }
}

/// Fills a template's `{}` placeholders in order. Attribute values in templates must be in double
/// quotes.
///
/// The numbers of placeholders and values must match. Debug builds panic on a mismatch, while
/// release builds render what they can, because a page must not be able to crash the server.
pub(crate) fn html(template: &'static str, parts: &[&dyn Render]) -> Html {
    debug_assert_eq!(
        template.matches("{}").count(),
        parts.len(),
        "placeholders and values differ in number in {template}"
    );
    let mut filled = String::with_capacity(template.len() + parts.len() * 16);
    let mut parts = parts.iter();
    for (at, piece) in template.split("{}").enumerate() {
        if at > 0
            && let Some(part) = parts.next()
        {
            part.render(&mut filled);
        }
        filled.push_str(piece);
    }
    Html(filled)
}

struct Escaping<'a>(&'a mut String);

impl fmt::Write for Escaping<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        escape(text, self.0);
        Ok(())
    }
}

fn escape(text: &str, to: &mut String) {
    for character in text.chars() {
        match character {
            '&' => to.push_str("&amp;"),
            '<' => to.push_str("&lt;"),
            '>' => to.push_str("&gt;"),
            '"' => to.push_str("&quot;"),
            '\'' => to.push_str("&#39;"),
            // Control characters are invalid in HTML, and bidirectional overrides could make one
            // name look like another.
            '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => to.push('\u{fffd}'),
            control if control.is_control() && !matches!(control, '\n' | '\t') => {
                to.push('\u{fffd}')
            }
            other => to.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped_and_markup_is_not() {
        let inner = html("<b>{}</b>", &[&"<i>&\"'"]);
        let outer = html("<p title=\"{}\">{} {}</p>", &[&"a\" onload=\"x", &inner, &7_u32]);
        assert_eq!(
            outer.into_string(),
            "<p title=\"a&quot; onload=&quot;x\"><b>&lt;i&gt;&amp;&quot;&#39;</b> 7</p>"
        );
    }

    #[test]
    fn control_and_bidi_characters_are_replaced() {
        assert_eq!(html("{}", &[&"a\u{202e}b\u{0}c\n"]).into_string(), "a\u{fffd}b\u{fffd}c\n");
    }

    #[test]
    fn cells_are_labelled_and_text_is_no_cell() {
        let rows =
            html("<tr><th>{}</th><td class=\"num\">1</td></tr><tr><td>2</td></tr>", &[&"<td>"]);
        let wanted = "<tr><th data-label=\"A\">&lt;td&gt;</th><td data-label=\"B\" \
                      class=\"num\">1</td></tr><tr><td data-label=\"A\">2</td></tr>";
        assert_eq!(rows.labelled(&["A", "B"]).into_string(), wanted);
    }

    #[test]
    fn placeholders_in_values_are_not_expanded() {
        assert_eq!(html("{}{}", &[&"{}", &"x"]).into_string(), "{}x");
    }

    /// Without debug assertions, a value for which the template has no placeholder is ignored.
    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "placeholders and values")]
    fn an_extra_value_panics() {
        html("{}", &[&1_u32, &2_u32]);
    }
}
