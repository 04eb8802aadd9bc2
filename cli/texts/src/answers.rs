//! Finds the answers in the text that a chat template renders, and checks that the template prints
//! every part of the chat.
//!
//! A template is a program, so both questions are answered by rendering variants of the chat and
//! comparing the results.

use crate::{
    adaptation,
    error::{Result, TextError},
    json::Json,
    output_format::OutputFormat,
    reasoning::REASONING_OPEN,
    records::{ASSISTANT, Chat, ChatMessage, USER},
    template::ChatTemplate,
    tool_calls::overlap,
};
use std::ops::Range;

/// A marker that no template writes by itself. It has only digits, so that it survives escaping and
/// changes of case.
const PROBE: &str = "730194628507";

/// A chat rendered as training text.
#[derive(Debug)]
pub(crate) struct RenderedChat {
    pub(crate) text: String,
    /// The byte range of each answer that contributes to the loss, from where the model would start
    /// generating to its EOS token.
    pub(crate) answers: Vec<Range<usize>>,
    /// Whether the template would have rewritten the last answer, for example by removing its
    /// reasoning.
    pub(crate) last_is_verbatim: bool,
    /// Whether the template rewrites an earlier answer. That answer is context only, in the form
    /// that the model sees in later turns.
    pub(crate) has_rewritten_context: bool,
}

impl RenderedChat {
    /// Renders a chat. Its last message must be an answer, and must not be its first message.
    pub(crate) fn of(chat: &Chat, template: &ChatTemplate) -> Result<Self> {
        let (format, is_extended) = (template.traits.format, template.traits.is_extended);
        if format.is_none() && !is_extended {
            return Self::of_adapted(chat, template);
        }
        let mut messages = chat.messages.clone();
        // Another template would lose the reasoning, so the block stays in the answer's text.
        if format.is_some() || prints_reasoning(template) {
            adaptation::extract_reasoning(&mut messages);
        }
        let (mut messages, mut template) =
            (adaptation::for_format(format, messages), template.clone());
        let last = messages.len() - 1;
        if format == Some(OutputFormat::Gemma) && !messages[last].further_fields.is_empty() {
            template = template.with_variables(&[("enable_thinking".to_owned(), Json::Bool(true))]);
            // Gemma 4's template prints reasoning only before calls.
            if messages[last].tool_calls.is_empty() {
                let reasoning = adaptation::take_reasoning(&mut messages[last]);
                let block = adaptation::block(OutputFormat::Gemma, &reasoning);
                messages[last].content.insert_str(0, &block);
            }
        }
        // Reasoning that the whole chat does not show must not appear when a part of it is rendered.
        let whole = template.render(&messages, &chat.tools, false)?;
        for position in 0..last {
            let mut without = messages.clone();
            if !adaptation::take_reasoning(&mut without[position]).is_empty()
                && template.render(&without, &chat.tools, false)? == whole
            {
                messages = without;
            }
        }
        let chat = Chat { messages, tools: chat.tools.clone() };
        let mut rendered = Self::of_adapted(&chat, &template)?;
        if format == Some(OutputFormat::Gemma) {
            rendered.restore_empty_thought(&template.render(
                &chat.messages[..last],
                &chat.tools,
                true,
            )?);
        }
        if format == Some(OutputFormat::Harmony) {
            // An earlier answer ends with `<|end|>` in place of `<|return|>`, and must not teach the
            // model to continue. Its range includes the start that both tokens share.
            for answer in &mut rendered.answers {
                answer.end -= if rendered.text[..answer.end].ends_with("<|") { 2 } else { 0 };
            }
        }
        Ok(rendered)
    }

    /// Puts the empty block of reasoning with which Gemma 4's generation prompt may end before the last answer.
    /// The template omits it from a finished chat, so the model would learn to answer another prompt.
    fn restore_empty_thought(&mut self, prompt: &str) {
        let markers = OutputFormat::Gemma.markers();
        let block = [markers.open, markers.label, markers.close].concat();
        if let Some(before) = prompt.strip_suffix(&block)
            && self.text.starts_with(before)
            && !self.text.starts_with(prompt)
            && let Some(answer) = self.answers.last_mut()
        {
            self.text.insert_str(before.len(), &block);
            *answer = prompt.len()..answer.end + block.len();
        }
    }

    fn of_adapted(chat: &Chat, template: &ChatTemplate) -> Result<Self> {
        let (messages, last) = (&chat.messages, chat.messages.len() - 1);
        let mut text = template.render(messages, &chat.tools, false)?;
        check_complete(messages, &chat.tools, template, false)?;
        let framed = Answer { chat, template, position: last }.locate(&text, 0)?;
        let last_is_verbatim = framed.is_none();
        let last_answer = match framed {
            Some(range) => range,
            None => {
                let range;
                (text, range) = Answer { chat, template, position: last }.verbatim()?;
                range
            }
        };
        let (mut answers, mut has_rewritten_context) = (Vec::<Range<usize>>::new(), false);
        for position in (1..last).filter(|position| messages[*position].is_target()) {
            let from = answers.last().map_or(0, |before| before.end);
            match (Answer { chat, template, position }).locate(&text[..last_answer.start], from)? {
                Some(range) => answers.push(range),
                None => has_rewritten_context = true,
            }
        }
        answers.push(last_answer);
        Ok(Self { text, answers, last_is_verbatim, has_rewritten_context })
    }
}

/// Whether a template prints the field that holds the reasoning of the last answer.
fn prints_reasoning(template: &ChatTemplate) -> bool {
    let mut answer = ChatMessage::new(ASSISTANT, "!");
    answer.further_fields.push((adaptation::REASONING_FIELD, PROBE.to_owned()));
    let text = template.render(&[ChatMessage::new(USER, "?"), answer], &[], false);
    text.is_ok_and(|text| text.contains(PROBE))
}

/// Renders the generation prompt after which the model answers these messages.
pub(crate) fn prompt(messages: &[ChatMessage], template: &ChatTemplate) -> Result<String> {
    let mut messages = messages.to_vec();
    adaptation::fill_empty_answers(template.traits.format, &mut messages);
    let text = template.render(&messages, &[], true)?;
    check_complete(&messages, &[], template, true).map(|()| text)
}

/// Returns the text that the chat template writes after an assistant's answer.
pub(crate) fn answer_suffix(template: &ChatTemplate) -> Option<String> {
    let chat = Chat {
        messages: vec![ChatMessage::new(USER, "?"), ChatMessage::new(ASSISTANT, "")],
        tools: Vec::new(),
    };
    Answer { chat: &chat, template, position: 1 }.frame().ok().map(|(_, suffix)| suffix)
}

/// One assistant answer in a chat.
struct Answer<'a> {
    chat: &'a Chat,
    template: &'a ChatTemplate,
    position: usize,
}

impl Answer<'_> {
    /// Finds the answer's byte range in `text`, starting at `from`. Returns `None` if the template
    /// has rewritten the answer.
    fn locate(&self, text: &str, from: usize) -> Result<Option<Range<usize>>> {
        let Chat { messages, tools } = self.chat;
        let content = messages[self.position].content.trim();
        let start = common_prefix(text, &self.prompt()?).max(from);
        let end = match self.position + 1 == messages.len() {
            true => text.len(),
            false => common_prefix(
                text,
                &self.template.render(&messages[..=self.position], tools, false)?,
            ),
        };
        if let Some(answer) = text
            .get(start..end)
            .filter(|answer| !answer.trim().is_empty() && answer.contains(content))
        {
            return Ok(Some(start..start + answer.trim_end().len()));
        }
        // Some templates frame the last turn differently from earlier ones, so the shorter
        // renderings are not prefixes of the whole.
        let (before, suffix) = self.frame()?;
        // Qwen3.5's template separates calls from the content only if there is any.
        let is_bare = content.is_empty() && self.template.traits.is_extended;
        let suffix = if is_bare { suffix.trim_start() } else { suffix.as_str() };
        let (mut start, answer) = (common_prefix(text, &before), format!("{content}{suffix}"));
        if self.template.traits.is_extended {
            // The last turn's `<think>` and an earlier turn's `<tool_call>` begin alike.
            start -= overlap(&text[..start], &answer);
        }
        let from = start.max(from);
        let found = text[from..].find(&answer).filter(|_| !suffix.is_empty());
        Ok(found.map(|offset| from + offset..from + offset + answer.len()))
    }

    /// Returns the prompt followed by the unmodified answer, and the answer's byte range.
    fn verbatim(&self) -> Result<(String, Range<usize>)> {
        let (prompt, (before, suffix)) = (self.prompt()?, self.frame()?);
        let mut content = self.chat.messages[self.position].content.as_str();
        // The prompt of a reasoning model ends with `<think>`, which the answer in the data begins
        // with, too. Qwen3-Thinking's template also writes that tag before a finished answer.
        let before_tag = prompt.trim_end().strip_suffix(REASONING_OPEN).unwrap_or(&prompt);
        let opening = &prompt[common_prefix(before_tag, &before)..];
        if let Some(rest) =
            content.trim_start().strip_prefix(opening.trim()).filter(|_| !opening.trim().is_empty())
        {
            content = rest.strip_prefix(&opening[opening.trim_end().len()..]).unwrap_or(rest);
        }
        let text = format!("{prompt}{content}{suffix}");
        let range = prompt.len()..text.len();
        Ok((text, range))
    }

    fn prompt(&self) -> Result<String> {
        self.template.render(&self.chat.messages[..self.position], &self.chat.tools, true)
    }

    /// Returns the text before and after the answer's content when the chat ends with this answer.
    /// Trailing white space is not trained on.
    fn frame(&self) -> Result<(String, String)> {
        let mut messages = self.chat.messages[..=self.position].to_vec();
        PROBE.clone_into(&mut messages[self.position].content);
        let text = self.template.render(&messages, &self.chat.tools, false)?;
        let (before, after) = text
            .rsplit_once(PROBE)
            .ok_or_else(|| omitted_message_error(self.position, &messages[self.position]))?;
        Ok((before.to_owned(), after.trim_end().to_owned()))
    }
}

/// Refuses a chat of which the template omits a message, a tool call or the tools. Searching the
/// rendering for the real contents would be wrong in both directions, because templates escape text
/// and because messages repeat each other.
pub(crate) fn check_complete(
    messages: &[ChatMessage],
    tools: &[Json],
    template: &ChatTemplate,
    add_generation_prompt: bool,
) -> Result<()> {
    let probe = |position: usize, part: usize| format!("{PROBE}{position:04}{part:04}");
    let mut marked = messages.to_vec();
    for (position, message) in marked.iter_mut().enumerate() {
        if !message.content.trim().is_empty() {
            message.content.push_str(&probe(position, 0));
        }
        for (part, call) in (1..).zip(&mut message.tool_calls) {
            append_to_function_name(call, &probe(position, part));
        }
    }
    let text = template.render(&marked, tools, add_generation_prompt)?;
    for (position, message) in messages.iter().enumerate() {
        if !message.content.trim().is_empty() && !text.contains(&probe(position, 0)) {
            return Err(omitted_message_error(position, message));
        }
        if !(1..=message.tool_calls.len()).all(|part| text.contains(&probe(position, part))) {
            return Err(TextError::new(format!(
                "the model's chat template leaves out the tool calls of message {}: write them \
                 into `content`, or use a model whose template supports tools",
                position + 1
            )));
        }
    }
    if !tools.is_empty()
        && template.render(&marked, &[], add_generation_prompt).is_ok_and(|without| without == text)
    {
        return Err(TextError::new(
            "the model's chat template leaves out `tools`: describe them in a system message, or \
             use a model whose template supports tools",
        ));
    }
    Ok(())
}

fn append_to_function_name(call: &mut Json, probe: &str) {
    let Json::Object(entries) = call else { return };
    for (key, value) in entries {
        match (key.as_str(), value) {
            ("name", Json::String(name)) => name.push_str(probe),
            ("function", function) => append_to_function_name(function, probe),
            _ => {}
        }
    }
}

fn omitted_message_error(position: usize, message: &ChatMessage) -> TextError {
    TextError::new(format!(
        "the model's chat template leaves out message {}, whose role is `{}`: move its text into \
         another message, or use a model whose template prints it",
        position + 1,
        message.role
    ))
}

/// Returns the length in bytes of the longest common prefix.
fn common_prefix(one: &str, other: &str) -> usize {
    one.chars()
        .zip(other.chars())
        .take_while(|(a, b)| a == b)
        .map(|(same, _)| same.len_utf8())
        .sum()
}
