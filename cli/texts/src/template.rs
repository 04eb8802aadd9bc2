//! A model's chat template: a Jinja program that renders messages in the format that the model was
//! trained on. Templates are untrusted, so their time and memory are limited.

use crate::{
    error::{Result, TextError},
    jinja,
    json::Json,
    records::ChatMessage,
};
use chrono::NaiveDateTime;
use minijinja::{Environment, Error, ErrorKind, Value, syntax::SyntaxConfig};

/// The chat template for models that have none. Each message follows a space, like the words in the
/// texts that tokenizers are trained on.
pub const PLAIN_TEMPLATE: &str = "{{ bos_token }}{% for message in messages %}{{ message['role'] \
                                  | capitalize }}: {{ message['content'] }}{% if message['role'] \
                                  == 'assistant' %}{{ eos_token }}{% endif %}{{ '\\n' }}{% endfor \
                                  %}{% if add_generation_prompt %}Assistant:{% endif %}";
/// The instruction budget of one rendering. Every 64 bytes of text produced count as one
/// instruction.
const FUEL: u64 = 500_000;
const NAME: &str = "chat_template";

#[derive(Debug)]
pub struct ChatTemplate(Environment<'static>);

impl ChatTemplate {
    /// Compiles a template with the Jinja settings of `transformers`. `special_tokens` become its
    /// variables, such as `eos_token`, and `now` is the local time that `strftime_now` reports in
    /// every rendering.
    pub(crate) fn new(
        source: &str,
        special_tokens: &[(&'static str, String)],
        now: NaiveDateTime,
    ) -> Result<Self> {
        let mut environment = Environment::new();
        environment.set_syntax(
            SyntaxConfig::builder()
                .trim_blocks(true)
                .lstrip_blocks(true)
                .build()
                .map_err(failed)?,
        );
        environment.set_fuel(Some(FUEL));
        environment
            .set_unknown_method_callback(minijinja_contrib::pycompat::unknown_method_callback);
        environment.add_function("raise_exception", |reason: String| {
            Err::<Value, _>(Error::new(ErrorKind::InvalidOperation, reason))
        });
        environment.add_function("strftime_now", move |format: &str| jinja::strftime(now, format));
        environment.add_filter("tojson", jinja::tojson);
        environment.add_global("documents", ());
        for (name, token) in special_tokens {
            environment.add_global(*name, token.as_str());
        }
        // `transformers` has a custom `generation` tag that marks answers and simply prints its
        // content.
        let mut source = source.to_owned();
        for open in ["{% ", "{%- "] {
            for (tag, plain) in [("generation ", "if true "), ("endgeneration ", "endif ")] {
                source = source.replace(&format!("{open}{tag}"), &format!("{open}{plain}"));
            }
        }
        environment.add_template_owned(NAME, source).map_err(failed)?;
        Ok(Self(environment))
    }

    /// Renders a chat. With `add_generation_prompt`, the text ends with the prefix of an answer.
    ///
    /// # Errors
    /// Fails if the template rejects the messages or exceeds its instruction budget.
    pub(crate) fn render(
        &self,
        messages: &[ChatMessage],
        tools: &[Json],
        add_generation_prompt: bool,
    ) -> Result<String> {
        let tools = if tools.is_empty() {
            Value::from(())
        } else {
            tools.iter().map(jinja::value_of).collect()
        };
        let context = Value::from_pairs([
            ("messages", messages.iter().map(message_value).collect()),
            ("tools", tools),
            ("add_generation_prompt", Value::from(add_generation_prompt)),
        ]);
        self.0.get_template(NAME).and_then(|template| template.render(context)).map_err(failed)
    }
}

/// Converts a message into a Jinja value. Absent fields have no key, because templates test for
/// them with `in`.
fn message_value(message: &ChatMessage) -> Value {
    let mut fields = vec![
        ("role", Value::from(message.role)),
        ("content", Value::from(message.content.as_str())),
    ];
    if !message.tool_calls.is_empty() {
        fields.push(("tool_calls", message.tool_calls.iter().map(jinja::value_of).collect()));
    }
    fields.extend(
        message.tool_reference.iter().map(|(name, value)| (*name, Value::from(value.as_str()))),
    );
    Value::from_pairs(fields)
}

fn failed(error: Error) -> TextError {
    TextError::new(format!("the model's chat template fails: {error}"))
}
