//! Chat templates that do more than frame each message: they omit, rewrite, call functions, or
//! print tools.

use super::tokenizer;
use crate::{
    answers::RenderedChat,
    datafile::DataFile,
    records::Passage,
    scratch,
    template::SOURCE_BYTES_MAX,
    tokenizer::{
        CONFIG, GENERATION_CONFIG, ModelTokenizer, TEMPLATE, TOKENIZER, TOKENIZER_CONFIG,
        add_tool_template,
    },
};
use chrono::NaiveDate;
use serde_json::{Value, json};

const FRAMED: &str = "{% for m in messages %}<{{ m.role }}>{{ m.content }}$\n{% endfor %}{% if \
                      add_generation_prompt %}<assistant>{% endif %}";
const WITH_TOOLS: &str = "{% if tools %}{{ tools | tojson }}{% endif %}{% for m in messages %}<{{ \
                          m.role }}>{{ m.content }}{% for call in m.tool_calls %}{{ call.function \
                          | tojson }}{% endfor %}${% endfor %}{% if add_generation_prompt \
                          %}<assistant>{% endif %}";
const OPENAI_TOOLS: &str = r#"{"tools":[{"type":"function","function":{"name":"add"}}],"messages":[{"role":"user","content":"Q"},
    {"role":"assistant","content":null,"tool_calls":[{"id":"1","function":{"name":"add","arguments":"{\"b\":1,\"a\":2}"}}]},
    {"role":"tool","tool_call_id":"1","content":3},{"role":"assistant","content":"A"}]}"#;

/// Returns the rendered text, with the parts that contribute to the loss in « ».
fn marked(template: &str, json: &str) -> Result<String, String> {
    let Passage::Chat(chat) = DataFile::of_json(json).unwrap().records.remove(0).passage else {
        panic!("{json}")
    };
    let template = tokenizer(Some(template)).template().unwrap();
    let RenderedChat { mut text, answers, .. } =
        RenderedChat::of(&chat, &template).map_err(|error| error.to_string())?;
    for answer in answers.iter().rev() {
        text.insert(answer.end, '»');
        text.insert(answer.start, '«');
    }
    Ok(text)
}

#[test]
fn an_answer_of_weight_zero_is_context_only() {
    for weight in [r#""weight":0"#, r#""weight":"0.0""#, r#""train":false"#, r#""masked":true"#] {
        let json = format!(
            r#"{{"messages":[["user","Q"],{{"role":"gpt","content":"bad",{weight}}},["Q","good"]]}}"#
        );
        assert_eq!(
            marked(FRAMED, &json).unwrap(),
            "<user>Q$\n<assistant>bad$\n<user>Q$\n<assistant>«good$»\n"
        );
    }
}

#[test]
fn the_opening_tag_is_not_repeated_where_both_the_prompt_and_the_answer_have_it() {
    // Like Qwen3-Thinking's template, this one lays out the last answer's reasoning itself.
    let thinking = FRAMED
        .replace(
            "{{ m.content }}",
            "{% if m.role == 'assistant' %}{% set parts = m.content.split('</think>') %}<think>\n\
             {{ parts[0].split('<think>')[-1].strip() if parts | length > 1 }}{{ '\\n' }}</think>\
             {{ parts[-1].strip() }}{% else %}{{ m.content }}{% endif %}",
        )
        .replace("<assistant>", "<assistant><think>\n");
    for answer in ["<think>\nR\n</think>\n\nA", "R\n</think>\n\nA"] {
        assert_eq!(
            marked(&thinking, &json!({ "messages": [["Q", answer]] }).to_string()).unwrap(),
            "<user>Q$\n<assistant><think>\n«R\n</think>\n\nA$»"
        );
    }
}

#[test]
fn reasoning_is_trained_as_written_where_the_template_removes_it() {
    let cutting = FRAMED
        .replace("m.content", "m.content.split('</think>')[-1]")
        .replace("<assistant>", "<assistant><think>\n");
    let json = r#"{"messages":[["Q1","<think>\nR1</think>A1"],["Q2","A2"],["Q3","<think>\nR3</think>A3"]]}"#;
    assert_eq!(
        marked(&cutting, json).unwrap(),
        "<user>Q1$\n<assistant>A1$\n<user>Q2$\n<assistant>«A2$»\n<user>Q3$\n<assistant><think>\n«R3</think>A3$»"
    );
    let inserting = FRAMED.replace(
        "{{ m.content",
        "{{ '<think></think>' if loop.last and m.role == 'assistant' }}{{ m.content",
    );
    assert_eq!(
        marked(&inserting, r#"{"messages":[["Q1","A1"],["Q2","A2"]]}"#).unwrap(),
        "<user>Q1$\n<assistant>«A1$»\n<user>Q2$\n<assistant>«<think></think>A2$»\n"
    );
}

#[test]
fn tool_calls_are_learnt_in_either_form() {
    let sharegpt = r#"{"tools":"[{\"name\":\"add\"}]","conversations":[{"from":"human","value":"Q"},
        {"from":"function_call","value":"{\"name\":\"add\",\"arguments\":{\"b\":1,\"a\":2}}"},
        {"from":"observation","value":"3"},{"from":"gpt","value":"A"}]}"#;
    for json in [OPENAI_TOOLS, sharegpt] {
        assert_eq!(
            marked(WITH_TOOLS, json).unwrap(),
            r#"[{"type": "function", "function": {"name": "add"}}]<user>Q$<assistant>«{"name": "add", "arguments": {"b": 1, "a": 2}}$»<tool>3$<assistant>«A$»"#
        );
    }
}

#[test]
fn whatever_a_template_leaves_out_is_refused() {
    let no_system = FRAMED.replace("in messages", "in messages if m.role != 'system'");
    for (template, json, reason) in [
        // The question repeats the system message, so a search for its text would find it.
        (
            no_system.as_str(),
            r#"{"system":"Q","prompt":"Q","completion":"A"}"#,
            "message 1, whose role is `system`",
        ),
        (FRAMED, OPENAI_TOOLS, "the tool calls of message 2"),
        (&WITH_TOOLS.replace("if tools", "if false"), OPENAI_TOOLS, "leaves out `tools`"),
    ] {
        let error = marked(template, json).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn the_functions_of_transformers_give_the_results_of_python() {
    let now = NaiveDate::from_ymd_opt(2024, 7, 6).unwrap().and_hms_micro_opt(9, 5, 0, 42).unwrap();
    let render = |expression: &str| {
        let template =
            tokenizer(Some(&format!("{{{{ {expression} }}}}"))).at_time(now).template().unwrap();
        template.render(&[], &[], false).map_err(|error| error.to_string())
    };
    for (expression, text) in [
        ("strftime_now('%d %B %Y, %-d %b %H:%M.%f%z %%f')", "06 July 2024, 6 Jul 09:05.000042 %f"),
        (
            "{'z': \"<é'\\n\", 'a': [1.0, 0.00001, none, true]} | tojson",
            r#"{"z": "<é'\n", "a": [1.0, 1e-05, null, true]}"#,
        ),
        (
            "{'z': [], 'a': [1, 2]} | tojson(indent=1, sort_keys=true)",
            "{\n \"a\": [\n  1,\n  2\n ],\n \"z\": []\n}",
        ),
        (
            "{1: 'é🦊', 2: 3} | tojson(true, indent=none, separators=(',', ':'))",
            r#"{"1":"\u00e9\ud83e\udd8a","2":3}"#,
        ),
    ] {
        assert_eq!(render(expression).as_deref(), Ok(text));
    }
    for (expression, reason) in [
        ("strftime_now('%Q')", "format"),
        ("nothing | tojson", "undefined"),
        ("1 | tojson(indent=999)", "indent"),
    ] {
        assert!(render(expression).unwrap_err().contains(reason), "{expression}");
    }
}

#[test]
fn the_saved_settings_list_the_token_that_ends_answers() {
    let (mut files, size) =
        scratch::tokenizer(&crate::records::split_prose("a b c"), Some(260)).unwrap();
    let mut json: Value = files[TOKENIZER].parse().unwrap();
    let mut mark = json["added_tokens"][0].clone();
    (mark["id"], mark["content"]) = (size.into(), "<|im_end|>".into());
    json["added_tokens"].as_array_mut().unwrap().push(mark);
    files.insert(TOKENIZER.to_owned(), json.to_string());
    files.insert(TEMPLATE.to_owned(), FRAMED.replace('$', "<|im_end|>"));
    files.insert(
        CONFIG.to_owned(),
        json!({ "eos_token_id": scratch::EOS_ID, "n_head": 1 }).to_string(),
    );
    let ends = [scratch::EOS_ID, size];
    for (before, after) in [
        (None, json!({ "eos_token_id": ends })),
        (
            Some(json!({ "eos_token_id": ends[0], "top_k": 5, "_from_model_config": true })),
            json!({ "eos_token_id": ends, "top_k": 5 }),
        ),
    ] {
        let mut files = files.clone();
        files.extend(before.map(|json| (GENERATION_CONFIG.to_owned(), json.to_string())));
        ModelTokenizer::new(&files).unwrap().save_eos_ids(&mut files);
        assert_eq!(files[GENERATION_CONFIG].parse::<Value>().unwrap(), after);
    }
}

#[test]
fn no_template_overflows_the_stack() {
    let render = |source: &str| tokenizer(Some(source)).template()?.render(&[], &[], false);
    // An overflow would abort the test. Running out of fuel shows that the template has compiled.
    let assert_ends = |source: &str| {
        let error = render(source).err().map(|error| error.to_string());
        assert!(error.as_ref().is_none_or(|error| error.contains("out of fuel")), "{error:?}");
    };
    let longest = |start: &str, repeated: &str, end: &str| {
        let count = (SOURCE_BYTES_MAX - start.len() - end.len()) / repeated.len();
        format!("{start}{}{end}", repeated.repeat(count))
    };
    for source in [
        longest("{{", "-", "1}}"),
        longest("{{ ", "not ", "1}}"),
        longest("{{1", "+1", "}}"),
        longest("{{''", "|e", "}}"),
        longest("{%if 0%}", "{%elif 0%}", "{%endif%}"),
    ] {
        assert_ends(&source);
    }
    let (open, close) = ("[".repeat(50), "]".repeat(50));
    let nested = format!(
        "{{% set n = namespace(a=0) %}}{{% for _ in range(8000) %}}{{% set n.a = {open}n.a{close} \
         %}}{{% endfor %}}"
    );
    assert_ends(&nested);
    let error = render(&" ".repeat(SOURCE_BYTES_MAX + 1)).unwrap_err();
    assert!(error.to_string().contains("may have at most 65536"), "{error}");
}

#[test]
fn training_uses_the_template_for_tools_and_all_named_tokens() {
    let (mut files, _) =
        scratch::tokenizer(&crate::records::split_prose("Once upon a time."), None).unwrap();
    let config = json!({ "sep_token": "|", "extra_special_tokens": { "start_token": "^" } });
    files.insert(TOKENIZER_CONFIG.to_owned(), config.to_string());
    add_tool_template(&mut files, &format!("{{{{ start_token + sep_token }}}}{WITH_TOOLS}"))
        .unwrap();
    let Passage::Chat(chat) = DataFile::of_json(OPENAI_TOOLS).unwrap().records.remove(0).passage
    else {
        panic!("the example is not a chat")
    };
    let template = ModelTokenizer::new(&files).unwrap().template().unwrap();
    let text = RenderedChat::of(&chat, &template).unwrap().text;
    assert!(text.starts_with(r#"^|[{"type": "function""#), "{text}");
}
