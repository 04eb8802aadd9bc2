//! The formats in which models write tool calls, and a parser that separates the calls from the
//! rest of an answer while it is generated.

pub mod elements;
pub mod quoted;

pub use crate::overlap::overlap;

use self::elements::{FUNCTION_CLOSE, FUNCTION_OPEN, HERMES_CLOSE, HERMES_OPEN, read_parameters};
use self::quoted::CALL_PREFIX;
use crate::{
    output_format::{GEMMA_CALL_CLOSE, GEMMA_CALL_OPEN, OutputFormat},
    version::FrontendVersion,
};
use serde::Deserialize;
use serde_json::{Value, value::RawValue};
use std::{collections::BTreeMap, sync::Arc};

const MISTRAL_OPEN: &str = "[TOOL_CALLS]";
/// The markers before the arguments and before the id of a call in [`CallSyntax::Marked`].
pub const MISTRAL_ARGUMENTS: &str = "[ARGS]";
pub const MISTRAL_CALL_ID: &str = "[CALL_ID]";

/// The namespace of the client's functions among the recipients of Harmony's messages.
const FUNCTIONS: &str = "functions.";

/// The markers of tool calls. Some tokenizers declare them as special tokens, which decoding skips,
/// but [`ToolCallParser`] must see them. Rented machines use this list for grammars and stop
/// sequences, so it cannot change within a version of their text rules. [`MISTRAL_CALL_ID`] is
/// therefore passed to the parser separately.
pub const CALL_MARKERS: [&str; 4] = [HERMES_OPEN, HERMES_CLOSE, MISTRAL_OPEN, MISTRAL_ARGUMENTS];

/// The way in which one call is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallSyntax {
    /// A JSON object with the function's name, and its arguments under this key.
    Object { arguments_key: &'static str },
    /// The form `name[ARGS]{...}`, in which `[CALL_ID]` and an id may follow the name.
    Marked,
    /// A `<function=name>` element with a `<parameter=name>` element for each argument, or with all
    /// arguments as one JSON object.
    Elements,
    /// The form `call:name{key:value}`, in which a dedicated token delimits strings.
    Quoted,
    /// A message whose header names the function as its recipient, and whose text is a JSON object.
    Addressed,
}

/// The text around the calls of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallFormat {
    /// The shortest text that shows that the model has begun a call.
    pub trigger: &'static str,
    /// The text before the first call.
    pub start: &'static str,
    pub syntax: CallSyntax,
    /// The text after each call.
    pub close: &'static str,
    /// The text before each further call, if the format allows several.
    pub separator: Option<&'static str>,
    /// The text after all calls.
    pub end: &'static str,
}

impl CallFormat {
    /// The format of Hermes and Qwen.
    pub const HERMES: Self = Self {
        trigger: HERMES_OPEN,
        start: "<tool_call>\n",
        syntax: CallSyntax::Object { arguments_key: "arguments" },
        close: "\n</tool_call>",
        separator: Some("\n<tool_call>\n"),
        end: "",
    };
    /// The format that a model is asked to use if its template has none. It has a single call,
    /// because such a model would repeat its call rather than end the answer.
    pub const FALLBACK: Self = Self { separator: None, ..Self::HERMES };
    /// The format of Qwen3-Coder.
    pub const QWEN_CODER: Self = Self { syntax: CallSyntax::Elements, ..Self::HERMES };
    /// The format of Llama 3, in which the whole answer is one JSON object.
    pub const LLAMA: Self = Self {
        trigger: "{\"name\":",
        start: "",
        syntax: CallSyntax::Object { arguments_key: "parameters" },
        close: "",
        separator: None,
        end: "",
    };
    /// The format of Mistral, in which a JSON list follows a marker.
    pub const MISTRAL: Self = Self {
        trigger: MISTRAL_OPEN,
        start: "[TOOL_CALLS][",
        syntax: CallSyntax::Object { arguments_key: "arguments" },
        close: "",
        separator: Some(", "),
        end: "]",
    };
    /// The format of Mistral Small 3.2 and later models, in which each call follows a marker.
    pub const MISTRAL_MARKED: Self = Self {
        trigger: MISTRAL_OPEN,
        start: MISTRAL_OPEN,
        syntax: CallSyntax::Marked,
        close: "",
        separator: Some(MISTRAL_OPEN),
        end: "",
    };

    /// The format of Gemma 4.
    pub const GEMMA: Self = Self {
        trigger: GEMMA_CALL_OPEN,
        start: GEMMA_CALL_OPEN,
        syntax: CallSyntax::Quoted,
        close: GEMMA_CALL_CLOSE,
        separator: Some(GEMMA_CALL_OPEN),
        end: "",
    };
    /// The format of gpt-oss, whose output ends with its first call.
    pub const HARMONY: Self = Self {
        trigger: " to=",
        start: "",
        syntax: CallSyntax::Addressed,
        close: "",
        separator: None,
        end: "",
    };

    /// Recognises the calls that belong to an output format, in a rendered call to the function `name`.
    pub(crate) fn of_output(output: OutputFormat, rendered: &str, name: &str) -> Option<Self> {
        let format = match output {
            OutputFormat::Mistral => return None,
            OutputFormat::Gemma => Self::GEMMA,
            OutputFormat::Harmony => Self::HARMONY,
        };
        rendered.contains(&format!("{}{}", format.start, format.head(name))).then_some(format)
    }

    /// Recognises the format of a rendered call to the function `name`.
    pub(crate) fn detect(rendered: &str, name: &str, version: FrontendVersion) -> Option<Self> {
        let writes = |format: &Self| rendered.contains(&format.head(name));
        if rendered.contains(MISTRAL_OPEN) {
            let is_marked = version >= FrontendVersion::V2 && rendered.contains(MISTRAL_ARGUMENTS);
            Some(if is_marked { Self::MISTRAL_MARKED } else { Self::MISTRAL })
        } else if rendered.contains(HERMES_OPEN) && writes(&Self::HERMES) {
            Some(Self::HERMES)
        } else if version >= FrontendVersion::V3
            && rendered.contains(HERMES_OPEN)
            && writes(&Self::QWEN_CODER)
        {
            Some(Self::QWEN_CODER)
        } else {
            Some(Self::LLAMA).filter(writes)
        }
    }

    /// Returns the start of a call to the function `name`. That of a JSON object ends with the colon
    /// before the arguments.
    #[must_use]
    pub fn head(&self, name: &str) -> String {
        match self.syntax {
            CallSyntax::Object { arguments_key } => {
                format!("{{\"name\": {}, \"{arguments_key}\":", Value::from(name))
            }
            CallSyntax::Marked => name.to_owned(),
            CallSyntax::Elements => format!("{FUNCTION_OPEN}{name}>\n"),
            CallSyntax::Quoted | CallSyntax::Addressed => format!("{}{name}", self.common_head()),
        }
    }

    /// Returns the text with which the calls of all functions begin.
    #[must_use]
    pub const fn common_head(&self) -> &'static str {
        match self.syntax {
            CallSyntax::Object { .. } => "{\"name\":",
            CallSyntax::Marked => "",
            CallSyntax::Elements => FUNCTION_OPEN,
            CallSyntax::Quoted => CALL_PREFIX,
            CallSyntax::Addressed => " to=functions.",
        }
    }
}

/// A call of a function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ToolCall {
    pub name: String,
    /// The arguments as JSON text.
    pub arguments: String,
}

/// Splits an answer into content and tool calls, in any of the formats of [`CallFormat`].
///
/// Text that may belong to a call is withheld until the answer ends. If it then turns out not to be
/// a complete call of a known function, it becomes content.
#[derive(Clone, Debug)]
pub struct ToolCallParser {
    names: Vec<String>,
    schemas: Arc<BTreeMap<String, Value>>,
    version: FrontendVersion,
    /// Whether the model writes calls in [`CallSyntax::Quoted`].
    reads_quoted: bool,
    pending: String,
    has_content: bool,
    is_in_calls: bool,
}

impl ToolCallParser {
    /// Creates a parser for calls of the functions with these names.
    #[must_use]
    pub fn new(names: Vec<String>, version: FrontendVersion) -> Self {
        let (schemas, pending) = (Arc::default(), String::new());
        Self {
            names,
            schemas,
            version,
            reads_quoted: false,
            pending,
            has_content: false,
            is_in_calls: false,
        }
    }

    /// Sets the JSON schemas of the functions' arguments, by the functions' names. They decide the
    /// types of the values in [`CallSyntax::Elements`].
    #[must_use]
    pub fn with_schemas(self, schemas: BTreeMap<String, Value>) -> Self {
        Self { schemas: Arc::new(schemas), ..self }
    }

    /// Sets the model's own format. Gemma 4's calls are recognised only in its own output.
    #[must_use]
    pub fn with_format(self, format: CallFormat) -> Self {
        Self { reads_quoted: format.syntax == CallSyntax::Quoted, ..self }
    }

    /// Returns the call that one of Harmony's messages makes, if its recipient is a known function
    /// and its text is an object. The model sometimes omits the recipient's namespace.
    #[must_use]
    pub fn read_addressed(&self, message: &ToolCall) -> Option<ToolCall> {
        let mut names = message.name.strip_prefix(FUNCTIONS).into_iter().chain([&*message.name]);
        names.find_map(|name| self.checked(name.to_owned(), message.arguments.trim()))
    }

    /// Appends text, and returns the text that is now known to be content.
    pub fn push(&mut self, text: &str) -> String {
        self.pending.push_str(text);
        self.is_in_calls |= !self.has_content && self.pending.trim_start().starts_with(['{', '[']);
        if self.is_in_calls {
            return String::new();
        }
        let opener = self.find_opener(&self.pending);
        self.is_in_calls = opener.is_some();
        let end = opener.unwrap_or_else(|| {
            let partial = self.openers().iter().map(|opener| overlap(&self.pending, opener)).max();
            self.pending.len() - partial.unwrap_or(0)
        });
        // White space before a call is not content.
        let end = self.pending[..end].trim_end().len();
        self.has_content |= end > 0;
        self.pending.drain(..end).collect()
    }

    /// Ends the answer, and returns the remaining content and the calls.
    #[must_use]
    pub fn finish(self) -> (String, Vec<ToolCall>) {
        let (mut content, mut calls) = (String::new(), Vec::new());
        let mut rest = if self.is_in_calls { self.pending.as_str() } else { "" };
        while let Some(first) = rest.chars().next() {
            if let Some((call, after)) = self.read_call(rest) {
                calls.push(call);
                rest = skip(after, &[HERMES_CLOSE, "]", ",", ";"]);
                // The token limit may have cut off the closing tag.
                rest = if HERMES_CLOSE.starts_with(rest) { "" } else { rest };
            } else {
                let from = first.len_utf8();
                let end =
                    self.find_opener(&rest[from..]).map_or(rest.len(), |offset| from + offset);
                content.push_str(&rest[..end]);
                rest = &rest[end..];
            }
        }
        if calls.is_empty() { (self.pending, calls) } else { (content.trim_end().into(), calls) }
    }

    /// Reads the call at the start of `text`, and returns it with the text after it.
    fn read_call<'a>(&self, text: &'a str) -> Option<(ToolCall, &'a str)> {
        #[derive(Deserialize)]
        struct Written<'a> {
            name: String,
            #[serde(borrow, alias = "parameters")]
            arguments: Option<&'a RawValue>,
        }
        if self.reads_quoted
            && let Some(call) = text.trim_start().strip_prefix(GEMMA_CALL_OPEN)
        {
            return self.read_quoted(call);
        }
        let is_marked = self.find_opener(text.trim_start()) == Some(0);
        let text = skip(text, &[HERMES_OPEN, MISTRAL_OPEN, "["]);
        let (name, arguments, rest) = if text.starts_with('{') {
            let (call, rest) = read_json::<Written<'_>>(text)?;
            // Without a marker, an object with only a name is more likely to be an ordinary answer.
            let arguments = call.arguments.map(RawValue::get).or(is_marked.then_some("{}"))?;
            (call.name, arguments, rest)
        } else if self.version >= FrontendVersion::V3
            && let Some(element) = text.strip_prefix(FUNCTION_OPEN)
        {
            return self.read_function_element(element);
        } else {
            let (mut name, text) = text.split_once(MISTRAL_ARGUMENTS)?;
            // The model's id is dropped, because a response has unique ids of its own.
            if self.version >= FrontendVersion::V2 {
                name = name.split_once(MISTRAL_CALL_ID).map_or(name, |(name, _)| name);
            }
            let (arguments, rest) = read_json::<&RawValue>(text)?;
            (name.to_owned(), arguments.get(), rest)
        };
        Some((self.checked(name, arguments)?, rest))
    }

    /// Returns a call if the function is known and the arguments are an object.
    fn checked(&self, name: String, arguments: &str) -> Option<ToolCall> {
        // Some models write the arguments as a string that holds JSON, as the OpenAI API does.
        let mut arguments: String =
            serde_json::from_str(arguments).unwrap_or_else(|_| arguments.to_owned());
        if self.version >= FrontendVersion::V2 && arguments.trim().is_empty() {
            "{}".clone_into(&mut arguments);
        }
        let is_object = serde_json::from_str::<&RawValue>(&arguments)
            .is_ok_and(|value| value.get().starts_with('{'));
        (is_object && self.names.contains(&name)).then_some(ToolCall { name, arguments })
    }

    /// Reads a call in [`CallSyntax::Quoted`], from the text after its opening token.
    fn read_quoted<'a>(&self, text: &'a str) -> Option<(ToolCall, &'a str)> {
        let text = text.trim_start().strip_prefix(CALL_PREFIX)?;
        let (name, object) = text.split_at(text.find('{')?);
        let (arguments, rest) = quoted::read_arguments(object)?;
        Some((self.checked(name.trim().to_owned(), &arguments)?, skip(rest, &[GEMMA_CALL_CLOSE])))
    }

    /// Reads a call in [`CallSyntax::Elements`], from the function's name onwards.
    fn read_function_element<'a>(&self, text: &'a str) -> Option<(ToolCall, &'a str)> {
        let (name, content) = text.split_once('>')?;
        let name = self.names.iter().find(|known| known.as_str() == name)?.clone();
        let (arguments, rest) = if content.trim_start().starts_with('{') {
            let (arguments, rest) = read_json::<&RawValue>(content)?;
            (arguments.get().to_owned(), rest)
        } else {
            read_parameters(content, self.schemas.get(&name).unwrap_or(&Value::Null))?
        };
        Some((ToolCall { name, arguments }, rest.trim_start().strip_prefix(FUNCTION_CLOSE)?))
    }

    /// Returns the texts with which a call begins. Qwen3-Coder often omits its `<tool_call>`.
    fn openers(&self) -> &'static [&'static str] {
        if self.reads_quoted {
            &[GEMMA_CALL_OPEN]
        } else if self.version >= FrontendVersion::V3 {
            &[HERMES_OPEN, MISTRAL_OPEN, FUNCTION_OPEN]
        } else {
            &[HERMES_OPEN, MISTRAL_OPEN]
        }
    }

    fn find_opener(&self, text: &str) -> Option<usize> {
        let opens = |rest: &str| self.openers().iter().any(|opener| rest.starts_with(*opener));
        text.match_indices(['<', '[']).map(|(offset, _)| offset).find(|at| opens(&text[*at..]))
    }
}

/// Skips white space and any of `marks` at the start of `text`.
fn skip<'a>(mut text: &'a str, marks: &[&str]) -> &'a str {
    while let Some(rest) = marks.iter().find_map(|mark| text.trim_start().strip_prefix(mark)) {
        text = rest;
    }
    text.trim_start()
}

fn read_json<'a, T: Deserialize<'a>>(text: &'a str) -> Option<(T, &'a str)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter();
    let value = values.next()?.ok()?;
    Some((value, &text[values.byte_offset()..]))
}
