//! Tests of the formats of Gemma 4, gpt-oss, Ministral 3 and Qwen3.5: their training data, and their
//! parsers on arbitrary input. The server's tests cover their prompts and their grammars.

use super::LLAMA;
use crate::{
    FrontendVersion,
    answers::RenderedChat,
    config::ModelConfig,
    datafile::DataFile,
    output_format::{GEMMA_QUOTE, OutputFormat},
    reasoning::{ReasoningPhase, SplitText},
    records::{self, ChatMessage, Passage},
    scratch,
    splitter::OutputSplitter,
    stories,
    tokenizer::{ModelTextFiles, ModelTokenizer, TEMPLATE, TOKENIZER, add_processor_template},
    tool_calls::{CallFormat, ToolCall, ToolCallParser},
};
use matrixai_protocol::philox::Draw;
use serde_json::{Value, json};

const HARMONY: &str = include_str!("../../tests/data/templates/harmony.jinja");
const GEMMA: &str = include_str!("../../tests/data/templates/gemma.jinja");
const MISTRAL: &str = include_str!("../../tests/data/templates/mistral.jinja");
const QWEN: &str = include_str!("../../tests/data/templates/qwen.jinja");
const MARKERS: &str = "<|start|> <|channel|> <|constrain|> <|message|> <|end|> <|call|> <|return|> \
                       <|channel> <channel|> <|tool_call> <tool_call|> <|\"|> <|tool_response> \
                       <turn|> [THINK] [/THINK] [TOOL_CALLS]";

fn files(template: &str) -> ModelTextFiles {
    let (mut files, _) =
        scratch::tokenizer(&records::split_prose(&stories::generate(2000)), Some(300)).unwrap();
    let mut json: Value = files[TOKENIZER].parse().unwrap();
    for (id, text) in (300..).zip(MARKERS.split(' ')) {
        let mut token = json["added_tokens"][0].clone();
        (token["id"], token["content"]) = (json!(id), json!(text));
        json["added_tokens"].as_array_mut().unwrap().push(token);
    }
    files.insert(TOKENIZER.to_owned(), json.to_string());
    files.insert(TEMPLATE.to_owned(), template.to_owned());
    files
}

fn extended(template: &str) -> ModelTokenizer {
    let mut decoder = ModelConfig::parse(LLAMA).unwrap().decoder;
    decoder.features.extensions.nested = true;
    ModelTokenizer::new(&files(template)).unwrap().for_decoder(&decoder)
}

/// Returns the rendered text, with the parts that contribute to the loss in « ».
fn marked(template: &str, messages: &Value) -> String {
    let json = json!({ "messages": messages }).to_string();
    let Passage::Chat(chat) = DataFile::of_json(&json).unwrap().records.remove(0).passage else {
        panic!("{json}")
    };
    let template = extended(template).template().unwrap();
    let RenderedChat { mut text, answers, .. } = RenderedChat::of(&chat, &template).unwrap();
    for answer in answers.iter().rev() {
        text.insert(answer.end, '»');
        text.insert(answer.start, '«');
    }
    text
}

#[test]
fn a_think_block_in_training_data_gets_the_format_of_the_model() {
    let messages = json!([["Q1", "<think>R1</think>A1"], ["Q2", "<think>\nR2\n</think>\n\nA2"]]);
    for (template, expected) in [
        (MISTRAL, "(user Q1)«[THINK]R1[/THINK]A1</s>»(user Q2)«[THINK]R2[/THINK]A2</s>»"),
        (
            QWEN,
            "(user)Q1<|im_end|>(assistant)«A1<|im_end|>»(user)Q2<|im_end|>\
             (assistant)<think>\n«R2\n</think>\n\nA2<|im_end|>»",
        ),
        (
            GEMMA,
            "<|think|><|turn>user Q1<turn|><|turn>assistant «A1<turn|>»<|turn>user Q2<turn|>\
             <|turn>assistant «<|channel>thought\nR2\n<channel|>A2<turn|>»",
        ),
        (
            HARMONY,
            "<|start|>system<|message|>1970 medium<|end|><|start|>user<|message|>Q1<|end|>\
             <|start|>assistant«<|channel|>final<|message|>A1»<|end|><|start|>user<|message|>Q2<|end|>\
             <|start|>assistant«<|channel|>analysis<|message|>R2<|end|>\
             <|start|>assistant<|channel|>final<|message|>A2<|return|>»",
        ),
    ] {
        assert_eq!(marked(template, &messages), expected);
    }
}

#[test]
fn the_calls_of_an_earlier_turn_are_trained_without_their_results() {
    let call = json!({ "function": { "name": "f", "arguments": { "a": "x" } } });
    let messages = json!([
        { "role": "user", "content": "Q1" },
        { "role": "assistant", "content": "<think>R</think>", "tool_calls": [call] },
        { "role": "tool", "content": "3" },
        { "role": "assistant", "content": "A1" },
        { "role": "user", "content": "Q2" },
        { "role": "assistant", "content": "A2" },
    ]);
    for (template, expected) in [
        (
            GEMMA,
            "tool_call>call:f{a:<|\"|>x<|\"|>}<tool_call|><|tool_response>»3<tool_response|>«A1<turn|>»",
        ),
        (
            QWEN,
            "(assistant)«<tool_call>\n<function=f>\n</function>\n</tool_call><|im_end|>»(tool)3",
        ),
        (HARMONY, "« to=functions.f<|channel|>commentary json<|message|>{\"a\": \"x\"}<|call|>»"),
    ] {
        let text = marked(template, &messages);
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn an_answer_without_reasoning_follows_the_generation_prompt() {
    let messages =
        json!([{ "role": "user", "content": "Q" }, { "role": "assistant", "content": "A" }]);
    assert_eq!(
        marked(GEMMA, &messages),
        "<|turn>user Q<turn|><|turn>assistant <|channel>thought\n<channel|>«A<turn|>»"
    );
}

#[test]
fn an_answer_that_was_cut_off_does_not_end_a_conversation() {
    let turns = [("user", "Q1"), ("assistant", ""), ("user", "Q2"), ("assistant", "A2")];
    let messages = json!(turns.map(|(role, content)| json!({ "role": role, "content": content })));
    assert!(marked(MISTRAL, &messages).ends_with("(user Q2)«A2</s>»"));
}

#[test]
fn media_in_training_data_are_refused() {
    for kind in ["image", "input_audio", "video_url"] {
        let json = json!({ "messages": [{ "role": "user", "content": [{ "type": kind }] }] });
        let error = DataFile::of_json(&json.to_string()).unwrap_err().to_string();
        assert!(error.contains("only the text model"), "{error}");
    }
}

#[test]
fn a_processor_template_is_used_and_gets_its_content_as_parts() {
    let template =
        "{% for m in messages %}{% for part in m.content %}{{ part.text }}{% endfor %}{% endfor %}";
    let (mut files, json) = (files("own"), json!({ "chat_template": template }).to_string());
    add_processor_template(&mut files, &json).unwrap();
    assert_eq!(files.remove(TEMPLATE).unwrap(), "own");
    add_processor_template(&mut files, &json).unwrap();
    let template = ModelTokenizer::new(&files).unwrap().template().unwrap();
    assert_eq!(template.render(&[ChatMessage::new("user", "Hi")], &[], true).unwrap(), "Hi");
}

#[test]
fn a_format_needs_its_tokens_and_the_current_version() {
    let format = |tokenizer: ModelTokenizer| tokenizer.output_format();
    assert_eq!(format(extended(HARMONY)), Some(OutputFormat::Harmony));
    assert_eq!(format(extended(HARMONY).at_version(FrontendVersion::V2)), None);
    assert_eq!(format(super::tokenizer(Some(HARMONY))), None);
}

fn pick<'a>(draw: &mut Draw, items: &[&'a str]) -> &'a str {
    items[draw.below(items.len() as u64) as usize]
}

/// Cuts a text into pieces of random lengths.
fn cut(draw: &mut Draw, text: &str) -> Vec<String> {
    let characters: Vec<char> = text.chars().collect();
    characters.chunk_by(|_, _| draw.below(3) > 0).map(String::from_iter).collect()
}

#[test]
fn a_splitter_does_not_depend_on_how_the_text_arrives() {
    let (tokenizer, mut draw) = (extended(HARMONY), Draw::new(&[1; 32], 0));
    let mut words: Vec<&str> = MARKERS.split(' ').collect();
    words.extend([
        "analysis",
        "final",
        " to=functions.f",
        "assistant",
        "thought",
        "\n",
        " ",
        "é",
        "{}",
    ]);
    let ordinary = tokenizer.encode_verbatim("a").unwrap()[0];
    for round in 0..6000 {
        let format = [OutputFormat::Mistral, OutputFormat::Gemma, OutputFormat::Harmony][round % 3];
        let phase =
            if round % 2 == 0 { ReasoningPhase::Undecided } else { ReasoningPhase::Reasoning };
        let output: Vec<&str> = (0..12).map(|_| pick(&mut draw, &words)).collect();
        let mut split = || {
            let (mut splitter, mut all) =
                (OutputSplitter::new(Some(format), phase), SplitText::default());
            let is_text = |word: &str| tokenizer.added_id(word).is_none();
            for run in output.chunk_by(|one, next| is_text(one) && is_text(next)) {
                match tokenizer.added_id(run[0]) {
                    // Only some vocabularies show the text of their markers.
                    Some(id) => {
                        all.append(&splitter.push(&tokenizer, id, ["", run[0]][round / 6 % 2]))
                    }
                    None => {
                        for piece in cut(&mut draw, &run.concat()) {
                            all.append(&splitter.push(&tokenizer, ordinary, &piece));
                        }
                    }
                }
            }
            let (rest, calls) = splitter.finish("");
            all.append(&rest);
            (all, calls)
        };
        assert_eq!(split(), split(), "{format:?} {output:?}");
    }
}

fn parse_gemma(pieces: &[String]) -> (String, Vec<ToolCall>) {
    let parser = ToolCallParser::new(vec!["f".to_owned()], FrontendVersion::CURRENT);
    let mut parser = parser.with_format(CallFormat::GEMMA);
    let start: String = pieces.iter().map(|piece| parser.push(piece)).collect();
    let (rest, calls) = parser.finish();
    (start + &rest, calls)
}

/// Returns a random value, and its text in Gemma 4's syntax.
fn gemma_value(draw: &mut Draw, kind: usize, depth: usize) -> (Value, String) {
    let members = |draw: &mut Draw| -> Vec<(Value, String)> {
        let count = if depth < 4 { draw.below(4) } else { 0 };
        let mut member = |_| {
            let kind = draw.below(4) as usize;
            gemma_value(draw, kind, depth + 1)
        };
        (0..count).map(&mut member).collect()
    };
    match kind {
        0 => {
            let entries = ["a", "b-c", "é_1"].into_iter().zip(members(draw));
            let entries =
                entries.map(|(key, (value, text))| ((key, value), format!("{key}:{text}")));
            let (entries, texts): (Vec<_>, Vec<_>) = entries.unzip();
            (entries.into_iter().collect(), format!("{{{}}}", texts.join(",")))
        }
        1 => {
            let (items, texts): (Vec<_>, Vec<_>) = members(draw).into_iter().unzip();
            (items.into(), format!("[{}]", texts.join(",")))
        }
        2 => {
            let parts = ["}", "{", "]", ",", "a:", "\"", "\\", "\n", " ", "語", "<|tool_call>"];
            let text: String = (0..draw.below(5)).map(|_| pick(draw, &parts)).collect();
            (json!(text), format!("{GEMMA_QUOTE}{text}{GEMMA_QUOTE}"))
        }
        _ => {
            let text = pick(draw, &["true", "false", "null", "-3", "2.5e-3"]);
            (text.parse().unwrap(), text.to_owned())
        }
    }
}

#[test]
fn gemma_arguments_survive_a_round_trip_and_damaged_calls_do_not_panic() {
    let mut draw = Draw::new(&[2; 32], 0);
    for _ in 0..2000 {
        let (value, arguments) = gemma_value(&mut draw, 0, 0);
        let text = format!("Wait. <|tool_call>call:f{arguments}<tool_call|>");
        let mut pieces = cut(&mut draw, &text);
        let (content, calls) = parse_gemma(&pieces);
        assert_eq!((content.as_str(), calls.len()), ("Wait.", 1), "{text}");
        assert_eq!(calls[0].arguments.parse::<Value>().unwrap(), value, "{text}");

        pieces.remove(draw.below(pieces.len() as u64) as usize);
        let damaged = parse_gemma(&pieces);
        assert_eq!(damaged, parse_gemma(&[pieces.concat()]), "{pieces:?}");
        assert!(damaged.1.iter().all(|call| call.arguments.parse::<Value>().unwrap().is_object()));
    }
    let deep = format!("<|tool_call>call:f{{a:{}", "[".repeat(100_000));
    assert!(parse_gemma(&[deep]).1.is_empty());
}

#[test]
fn gemma_arguments_are_read_despite_the_usual_mistakes() {
    // A tilde stands for the delimiter of strings.
    for (written, expected) in [
        ("{a:~print(~hi~, x)~,b:1}", json!({ "a": "print(\"hi\", x)", "b": 1 })),
        ("{a:Paris, France~,b:5}", json!({ "a": "Paris, France", "b": 5 })),
        ("{a:celsius,b:~x~}", json!({ "a": "celsius", "b": "x" })),
        ("{\"a\": \"has } brace\"}", json!({ "a": "has } brace" })),
        ("{~a~:None, b: [1, ~2~,], c d:True}", json!({ "a": null, "b": [1, "2"], "c d": true })),
    ] {
        let text = format!("<|tool_call>call:f{}", written.replace('~', GEMMA_QUOTE));
        let (_, calls) = parse_gemma(&[text]);
        assert_eq!(calls[0].arguments.parse::<Value>().unwrap(), expected, "{written}");
    }
}
