//! Tests of prompts with tools, of the parser for tool calls, and of streamed text.

use crate::{
    FrontendVersion,
    conversation::{ConversationRenderer, ConversationTurn, RenderedPrompt},
    records::{self, ASSISTANT, SYSTEM, TOOL, USER},
    scratch, stories,
    stream::TextStream,
    tokenizer::{ModelTokenizer, TEMPLATE, TOKENIZER_CONFIG, add_tool_template},
    tool_calls::{CallFormat, ToolCall, ToolCallParser},
};
use serde_json::json;

const WITHOUT_TOOLS: &str = "{% for m in messages %}[{{ m.role }}]{{ m.content }}{% endfor %}";
const WITHOUT_SYSTEM: &str = "{% for m in messages %}{% if (m.role == 'user') != (loop.index0 % 2 \
                              == 0) %}{{ raise_exception('roles must alternate') }}{% endif \
                              %}[{{ m.role }}]{{ m.content }}{% endfor %}";

fn tokenizer(template: &str) -> ModelTokenizer {
    let (mut files, _) =
        scratch::tokenizer(&records::split_prose(&stories::generate(2000)), Some(300)).unwrap();
    files.insert(TEMPLATE.to_owned(), template.to_owned());
    ModelTokenizer::new(&files).unwrap()
}

/// Renders a conversation in which the assistant has called a tool.
fn render(template: &str) -> RenderedPrompt {
    render_with(tokenizer(template), "", true)
}

/// Works like [`render`], with a `remark` beside the call, and with or without the definitions.
fn render_with(mut tokenizer: ModelTokenizer, remark: &str, has_tools: bool) -> RenderedPrompt {
    let turn = |role, content: &str| ConversationTurn::new(role, content.to_owned());
    let call = ToolCall { name: "add".to_owned(), arguments: r#"{"b":1,"a":2}"#.to_owned() };
    let turns = [
        turn(SYSTEM, "Be brief."),
        ConversationTurn { name: Some("Mia".to_owned()), ..turn(USER, "Sum?") },
        ConversationTurn { calls: vec![("random".to_owned(), call)], ..turn(ASSISTANT, remark) },
        ConversationTurn { call_id: Some("random".to_owned()), ..turn(TOOL, "3") },
    ];
    let tools = [json!({ "type": "function", "function": { "name": "add" } })];
    let tools = if has_tools { &tools[..] } else { &[] };
    ConversationRenderer::new(&mut tokenizer)
        .unwrap()
        .render(&turns, tools, &Default::default())
        .unwrap()
}

#[test]
fn a_template_that_supports_tools_prints_them_itself() {
    for (open, key, format) in [
        ("<tool_call>", "arguments", CallFormat::HERMES),
        ("", "parameters", CallFormat::LLAMA),
        ("[TOOL_CALLS]", "arguments", CallFormat::MISTRAL),
    ] {
        let template = "{% for t in tools or [] %}({{ t.function.name }}){% endfor %}{% for m in \
                        messages %}[{{ m.role }}]{{ m.tool_call_id }}{{ m.content }}{% for c in \
                        m.tool_calls %}OPEN{\"name\": \"{{ c.function.name }}\", \"KEY\": {{ \
                        c.function.arguments | tojson }} }{% endfor %}{% endfor %}";
        let prompt = render(&template.replace("OPEN", open).replace("KEY", key));
        let call = format!(r#"{open}{{"name": "add", "{key}": {{"b": 1, "a": 2}} }}"#);
        let text =
            format!("(add)[system]Be brief.[user]Mia: Sum?[assistant]{call}[tool]call000003");
        assert_eq!(prompt, RenderedPrompt { text, call_format: format, phase: Default::default() });
    }
}

#[test]
fn other_templates_get_tools_calls_and_results_as_text() {
    let end = "Mia: Sum?[assistant]<tool_call>\n{\"name\": \"add\", \"arguments\": {\"b\": 1, \
               \"a\": 2}}\n</tool_call>[user]<tool_response>\n3\n</tool_response>";
    for (template, start) in [(WITHOUT_TOOLS, "[system]"), (WITHOUT_SYSTEM, "[user]")] {
        let text = render(template).text;
        assert!(text.starts_with(&format!("{start}Be brief.\n\nYou can call")), "{text}");
        assert!(text.contains("\n{\"name\": \"add\"}\n") && text.ends_with(end), "{text}");
    }
}

#[test]
fn a_conversation_with_tools_gets_the_template_named_tool_use() {
    // Like Hermes's template, this one fails without tools, and for a tool without a description.
    let tool_use = "{{ '(' + tools[0].function.description + ')' }}{% for m in messages %}{{ \
                    m.content }}{% for c in m.tool_calls %}<tool_call>{{ c.function | tojson \
                    }}{% endfor %};{% endfor %}";
    let text =
        r#"()Be brief.;Mia: Sum?;<tool_call>{"name": "add", "arguments": {"b": 1, "a": 2}};3;"#;
    let (plain, _) =
        scratch::tokenizer(&records::split_prose(&stories::generate(2000)), Some(300)).unwrap();
    let (mut listed, mut separate) = (plain.clone(), plain);
    let named = json!({ "chat_template": [
        { "name": "tool_use", "template": tool_use },
        { "name": "default", "template": WITHOUT_TOOLS },
    ] });
    listed.insert(TOKENIZER_CONFIG.to_owned(), named.to_string());
    separate.insert(TEMPLATE.to_owned(), WITHOUT_TOOLS.to_owned());
    add_tool_template(&mut separate, tool_use).unwrap();
    for files in [listed, separate] {
        let tokenizer = || ModelTokenizer::new(&files).unwrap();
        let expected = RenderedPrompt {
            text: text.to_owned(),
            call_format: CallFormat::HERMES,
            phase: Default::default(),
        };
        assert_eq!(render_with(tokenizer(), "", true), expected);
        assert!(render_with(tokenizer(), "", false).text.starts_with("[system]Be brief.[user]"));
        let released = render_with(tokenizer().at_version(FrontendVersion::V1), "", true);
        assert_eq!(released, render(WITHOUT_TOOLS));
    }
}

#[test]
fn a_tool_loop_stays_in_the_format_of_a_template_that_omits_parts_of_it() {
    // This template prints the system text only in a last user message, and no text beside calls.
    let template = "{{ tools | length if tools }}{% for m in messages if m.role != 'system' %}{% if \
                    m.tool_calls %}{% for c in m.tool_calls %}[TOOL_CALLS]{{ c.function.name \
                    }}[CALL_ID]{{ c.id }}[ARGS]{{ c.function.arguments | tojson }}{% endfor %}{% \
                    else %}<{% if loop.last and m.role == 'user' and messages[0].role == 'system' \
                    %}{{ messages[0].content }} {% endif %}{{ m.content }}>{% endif %}{% endfor %}";
    let text = "1<Be brief.\n\nMia: Sum?>[TOOL_CALLS]add[CALL_ID]call00000[ARGS]{\"b\": 1, \"a\": \
                2}<3>";
    let expected = RenderedPrompt {
        text: text.to_owned(),
        call_format: CallFormat::MISTRAL_MARKED,
        phase: Default::default(),
    };
    for remark in ["", "I will add them."] {
        assert_eq!(render_with(tokenizer(template), remark, true), expected);
    }
    let released = render_with(tokenizer(template).at_version(FrontendVersion::V1), "", true);
    assert_eq!(released.call_format, CallFormat::FALLBACK);
}

#[test]
fn a_call_with_an_empty_string_has_no_arguments() {
    let mut parser = ToolCallParser::new(vec!["f".to_owned()], FrontendVersion::CURRENT);
    parser.push(r#"<tool_call>{"name": "f", "arguments": ""}</tool_call>"#);
    assert_eq!(parser.finish().1, [ToolCall { name: "f".to_owned(), arguments: "{}".to_owned() }]);
}

#[test]
fn calls_are_separated_from_content_wherever_the_text_is_split() {
    let call = r#"{"name": "f", "arguments": {"a": "é]"}}"#;
    let llama = call.replace("arguments", "parameters");
    let unknown = format!("<tool_call>{}</tool_call>", call.replace("\"f\"", "\"g\""));
    for (text, content, calls) in [
        (format!("Wait.\n<tool_call>\n{call}\n</tool_call>\n<tool_call>{call}"), Some("Wait."), 2),
        (format!("<tool_call>[{call}, {call}]</tool_call>Done."), Some("Done."), 2),
        (format!("<tool_call>{call}\n</tool"), Some(""), 1),
        (format!(" {llama}"), Some(""), 1),
        (format!("[TOOL_CALLS] [{call}, {call}]"), Some(""), 2),
        (r#"[TOOL_CALLS]f[ARGS]{"a": "é]"}"#.to_owned(), Some(""), 1),
        (r#"{"name": "f", "arguments": "{\"a\": \"é]\"}"}"#.to_owned(), Some(""), 1),
        (r#"[TOOL_CALLS]f[CALL_ID]a1B2c3D4e[ARGS]{"a": "é]"}"#.repeat(2), Some(""), 2),
        (unknown, None, 0),
        (r#"{"name": "f"}"#.to_owned(), None, 0),
        (r#"So <tool_call>{"name": "f", "arguments": {"a"#.to_owned(), None, 0),
        ("1 < 2 [1] <tool \n".to_owned(), None, 0),
    ] {
        let expected = ToolCall { name: "f".to_owned(), arguments: r#"{"a": "é]"}"#.to_owned() };
        for size in [1, 3, 1000] {
            let mut parser = ToolCallParser::new(vec!["f".to_owned()], FrontendVersion::CURRENT);
            let characters: Vec<char> = text.chars().collect();
            let pieces = characters.chunks(size).map(String::from_iter);
            let streamed: String = pieces.map(|piece| parser.push(&piece)).collect();
            let (rest, found) = parser.finish();
            assert_eq!(streamed + &rest, content.unwrap_or(&text), "{text}");
            assert_eq!(found, vec![expected.clone(); calls], "{text}");
        }
    }
}

#[test]
fn tokens_give_back_their_bytes_and_stream_in_whole_characters() {
    let (mut tokenizer, text) = (tokenizer(WITHOUT_TOOLS), "Mia\tsaw the 🦊 über\u{ad}all\n");
    let ids = tokenizer.encode_verbatim(text).unwrap();
    let prefixed = [tokenizer.missing_prefix(&ids), ids.clone()].concat();
    assert_eq!(prefixed, tokenizer.encode_text(text).unwrap());
    let bytes: Vec<u8> = ids.iter().flat_map(|id| tokenizer.token_bytes(*id)).collect();
    assert_eq!(bytes, text.as_bytes());

    let mut stream = TextStream::new(&prefixed);
    let streamed: String = ids.iter().map(|id| stream.push(&tokenizer, *id).unwrap()).collect();
    assert_eq!(streamed, text);
    let first_byte = tokenizer.encode_verbatim("🦊").unwrap()[0];
    assert_eq!(stream.push(&tokenizer, first_byte).unwrap(), "");
    assert_eq!(stream.finish(&tokenizer).unwrap(), "\u{fffd}");
}
