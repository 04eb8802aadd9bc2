//! A model's chat template: a Jinja program that turns messages into the text that the model knows them by. It comes from strangers,
//! so its time and memory are limited.

use crate::{
    fault::{Result, TextFault},
    jinja,
    json::Json,
    records::ChatMessage,
};
use chrono::NaiveDateTime;
use minijinja::{Environment, Error, ErrorKind, Value, syntax::SyntaxConfig};

/// For models that have none. Words stand behind a space, as they do in the texts that tokenizers are made for.
pub const PLAIN_TEMPLATE: &str = "{{ bos_token }}{% for message in messages %}\
    {{ message['role'] | capitalize }}: {{ message['content'] }}\
    {% if message['role'] == 'assistant' %}{{ eos_token }}{% endif %}{{ '\\n' }}{% endfor %}\
    {% if add_generation_prompt %}Assistant:{% endif %}";
/// Instructions of one rendering; 64 bytes that it makes count as one.
const FUEL: u64 = 500_000;
const NAME: &str = "chat_template";

#[derive(Debug)]
pub struct ChatTemplate(Environment<'static>);

impl ChatTemplate {
    /// With the settings of `transformers`. `marks` are its variables, such as `eos_token`, and `now` is the local time that
    /// `strftime_now` reports in every rendering.
    pub(crate) fn new(source: &str, marks: &[(&'static str, String)], now: NaiveDateTime) -> Result<Self> {
        let mut environment = Environment::new();
        environment.set_syntax(SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build().map_err(failed)?);
        environment.set_fuel(Some(FUEL));
        environment.set_unknown_method_callback(minijinja_contrib::pycompat::unknown_method_callback);
        environment.add_function("raise_exception", |why: String| {
            Err::<Value, _>(Error::new(ErrorKind::InvalidOperation, why))
        });
        environment.add_function("strftime_now", move |format: &str| jinja::strftime(now, format));
        environment.add_filter("tojson", jinja::tojson);
        environment.add_global("documents", ());
        for (name, mark) in marks {
            environment.add_global(*name, mark.as_str());
        }
        // `transformers` has a tag of its own that marks answers, and prints what it holds.
        let mut source = source.to_owned();
        for open in ["{% ", "{%- "] {
            for (tag, plain) in [("generation ", "if true "), ("endgeneration ", "endif ")] {
                source = source.replace(&format!("{open}{tag}"), &format!("{open}{plain}"));
            }
        }
        environment.add_template_owned(NAME, source).map_err(failed)?;
        Ok(Self(environment))
    }

    /// The text of a chat; with `answer_next`, followed by what an answer begins with.
    ///
    /// # Errors
    /// The template refuses these messages, or does not end.
    pub(crate) fn render(&self, messages: &[ChatMessage], tools: &[Json], answer_next: bool) -> Result<String> {
        let tools = if tools.is_empty() { Value::from(()) } else { tools.iter().map(jinja::value_of).collect() };
        let context = Value::from_pairs([
            ("messages", messages.iter().map(message_value).collect()),
            ("tools", tools),
            ("add_generation_prompt", Value::from(answer_next)),
        ]);
        self.0.get_template(NAME).and_then(|template| template.render(context)).map_err(failed)
    }
}

/// Absent fields have no key, because templates test for them with `in`.
fn message_value(message: &ChatMessage) -> Value {
    let mut fields = vec![("role", Value::from(message.role)), ("content", Value::from(message.content.as_str()))];
    if !message.tool_calls.is_empty() {
        fields.push(("tool_calls", message.tool_calls.iter().map(jinja::value_of).collect()));
    }
    fields.extend(message.tool_reference.iter().map(|(name, value)| (*name, Value::from(value.as_str()))));
    Value::from_pairs(fields)
}

fn failed(error: Error) -> TextFault {
    TextFault::new(format!("the model's chat template fails: {error}"))
}
