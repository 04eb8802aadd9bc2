//! Parses the text that Python's `repr` writes for lists and dictionaries. pandas stores nested values
//! in that form when it saves a table as CSV.

use crate::json::{DEPTH_MAX, Json};

/// Returns the value of a literal, or `None` if the text is anything else.
pub(crate) fn parse(text: &str) -> Option<Json> {
    let mut parser = Parser { rest: text };
    let value = parser.value(0)?;
    parser.rest.trim().is_empty().then_some(value)
}

struct Parser<'a> {
    rest: &'a str,
}

impl Parser<'_> {
    /// Skips white space, and consumes `token` if it follows.
    fn accept(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    fn expect(&mut self, token: &str) -> Option<()> {
        self.accept(token).then_some(())
    }

    fn value(&mut self, depth: usize) -> Option<Json> {
        if depth > DEPTH_MAX {
            return None;
        }
        if self.accept("[") {
            self.list("]", depth)
        } else if self.accept("(") {
            self.list(")", depth)
        } else if self.accept("{") {
            let mut entries = Vec::new();
            while !self.accept("}") {
                let key = self.string()?;
                self.expect(":")?;
                entries.push((key, self.value(depth + 1)?));
                self.accept(",");
            }
            Some(Json::Object(entries))
        } else if self.accept("array(") {
            let items = self.value(depth + 1)?;
            self.rest = self.rest.split_once(')')?.1;
            Some(items)
        } else if self.accept("None") || self.accept("nan") {
            Some(Json::Null)
        } else if self.accept("True") {
            Some(Json::Bool(true))
        } else if self.accept("False") {
            Some(Json::Bool(false))
        } else if self.rest.starts_with(['\'', '"']) {
            self.string().map(Json::String)
        } else {
            let end = self.rest.find(|c: char| !c.is_ascii_digit() && !"+-.e".contains(c))?;
            let (digits, rest) = self.rest.split_at(end);
            self.rest = rest;
            Json::parse(digits).ok()
        }
    }

    fn list(&mut self, close: &str, depth: usize) -> Option<Json> {
        let mut items = Vec::new();
        while !self.accept(close) {
            items.push(self.value(depth + 1)?);
            // NumPy separates the items of an array by white space alone.
            self.accept(",");
        }
        Some(Json::List(items))
    }

    fn string(&mut self) -> Option<String> {
        let mut chars = self.rest.trim_start().chars();
        let quote = chars.next().filter(|c| matches!(c, '\'' | '"'))?;
        let mut text = String::new();
        loop {
            let next = chars.next()?;
            if next == quote {
                self.rest = chars.as_str();
                return Some(text);
            }
            text.push(if next == '\\' { escaped(&mut chars)? } else { next });
        }
    }
}

/// Consumes the part of an escape sequence that follows its backslash, and returns its character.
fn escaped(chars: &mut std::str::Chars<'_>) -> Option<char> {
    let digits = match chars.next()? {
        'n' => return Some('\n'),
        'r' => return Some('\r'),
        't' => return Some('\t'),
        literal @ ('\\' | '\'' | '"') => return Some(literal),
        'x' => 2,
        'u' => 4,
        'U' => 8,
        _ => return None,
    };
    let mut code = 0_u32;
    for _ in 0..digits {
        code = (code << 4) | chars.next()?.to_digit(16)?;
    }
    Some(char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_literal_has_the_value_of_its_json() {
        for (python, json) in [
            (r#"[{'a': "it's\n", 'b': None}, True]"#, r#"[{"a": "it's\n", "b": null}, true]"#),
            ("[{'a': -1.5e-05}\n {'a': (1, 2)}]", r#"[{"a": -1.5e-05}, {"a": [1, 2]}]"#),
            (r"{'a': array(['\xe9\'\U0001f98a'], dtype=object)}", r#"{"a": ["é'🦊"]}"#),
        ] {
            assert_eq!(parse(python), Some(Json::parse(json).expect("valid JSON")), "{python}");
        }
        for other in ["[a]", "['a'", "['a'] b", "['a' ... 'z']", "{1: 2}", &"[".repeat(100_000)] {
            assert_eq!(parse(other), None, "{other:.20}");
        }
    }
}
