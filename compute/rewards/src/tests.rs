//! Tests of each reward, of their combination, and of their parsers on arbitrary input.
#![allow(clippy::unwrap_used)]

use super::*;
use RewardRule::{Exact, Json, LastNumber, Length, Number};
use proptest::prelude::*;
use serde_json::json;

const FUEL: u64 = 10_000_000;

fn scores(list: &[(i64, RewardRule)], answer: &str, texts: &[&str]) -> Result<Scores, RewardError> {
    let list = list.iter().cloned().map(|(weight_e6, rule)| WeightedReward { weight_e6, rule });
    let rewards = Rewards::parse(&Rewards::new(list.collect(), None)?.to_bytes())?;
    let completion = |text: &&str| CompletionText {
        ids: Vec::new(),
        text: (*text).to_owned(),
        tokens: text.split_whitespace().count() as u32,
        finished: !text.ends_with('…'),
    };
    let completions = &texts.iter().map(completion).collect::<Vec<_>>();
    let group = ScoredGroup {
        example: "{}",
        answers: &[answer],
        completions,
        max_tokens: 8,
        fuel: FUEL,
        seed: [0; 32],
    };
    Ok(rewards.score(&group, &mut || true).unwrap())
}

#[track_caller]
fn check(rule: RewardRule, answer: &str, right: &[&str], wrong: &[&str]) {
    let expected = [vec![ONE_E6; right.len()], vec![0; wrong.len()]].concat();
    let scores = scores(&[(3, rule)], answer, &[right, wrong].concat()).unwrap();
    assert_eq!(scores.rewards_e6, Ok(expected));
}

/// Returns a program that prints a text and then runs these instructions.
fn program(output: &str, then: &str) -> RewardRule {
    let text = format!(
        r#"(module (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
           (memory (export "memory") 1) (data (i32.const 16) {output:?})
           (func (export "_start") (i32.store (i32.const 0) (i32.const 16)) (i32.store (i32.const 4) (i32.const {}))
             (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8))) {then}))"#,
        output.len()
    );
    RewardRule::Module(wat::parse_str(text).unwrap())
}

#[test]
fn built_in_rewards_judge_the_reply() {
    check(Exact, "Paris\n", &[" Paris", "<think>Rome?</think>\nParis"], &["paris", "Paris.", ""]);
    let right = ["1234.5", "$1,234.50.", "7 or 01234.5 kg", "3-1234.5", "…1234.5"];
    check(
        LastNumber,
        "4 + 5\n#### 1,234.5",
        &right,
        &["1234", "-1234.5", "1234.5 or 7", "12,34.5", "none"],
    );
    check(LastNumber, "-.5", &["−0.50", "It is -$0.5."], &["0.5", "-5", "<think>-0.5</think>"]);
    check(LastNumber, "0", &["-0.0", "1, 2,0"], &["10", ""]);
    check(RewardRule::Regex(r"^\d+ é$".into()), "", &["12 é"], &["12 é\nmore", " 1 é"]);
    check(Json, "", &[" {\"a\": [1]} ", "[]"], &["1", "\"a\"", "{\"a\": 1", "{} {}"]);
}

#[test]
fn the_reward_number_judges_the_marked_answer_after_the_reasoning() {
    let right = [r"\boxed{18} in 3 days", r"<think>\boxed{17}</think>18"];
    let wrong = [r"\boxed{17}, and not 18", r"<think>\boxed{18}</think>17", r"<think>\boxed{18}"];
    check(Number, "9 * 2 = 18\n#### 18\nChecked in 2 ways.", &right, &wrong);
    assert!(Number.suits(&["#DIV/0!", "0"]) && !Number.suits(&["#DIV/0!", "1, 5, 9"]));
}

#[test]
fn a_released_data_set_keeps_the_rule_of_the_last_number() {
    // Each encoding has one reward with the weight 1, which zigzag encoding doubles, and its variant.
    let [released, current] = [[1, 2, 1], [1, 2, 8]].map(|bytes| Rewards::parse(&bytes).unwrap());
    assert_eq!([&released.list()[0].rule, &current.list()[0].rule], [&LastNumber, &Number]);
    assert!(current.needs_marked_answers() && !released.needs_marked_answers());
    check(LastNumber, "18", &[r"\boxed{17}, and not 18"], &[r"\boxed{18} in 3 days"]);
    check(LastNumber, r"40,\!320", &["320"], &["40320"]);
}

#[test]
fn rewards_are_averaged_by_their_weights() {
    let texts = ["", "a b", "a b c d", "a…"];
    let of = |list: &[(i64, RewardRule)]| scores(list, "a b", &texts).unwrap().rewards_e6.unwrap();
    assert_eq!(of(&[(1, Length(0))]), [1_000_000, 750_000, 500_000, 0]);
    assert_eq!(of(&[(1, Length(4))]), [0, 500_000, 1_000_000, 0]);
    assert_eq!(of(&[(3, Exact), (-1, Length(0))]), [-250_000, 562_500, -125_000, 0]);
}

#[test]
fn a_program_prints_its_rewards_or_fails_with_a_reason() {
    let run = |output, then| scores(&[(1, program(output, then))], "", &["a", "b"]).unwrap();
    for output in ["[0.25, -1e3]", "0.25\n-1000\n"] {
        assert_eq!(run(output, "").rewards_e6, Ok(vec![250_000, -MAGNITUDE_E6_MAX]));
    }
    assert_eq!(run("[true, null]", "").rewards_e6, Ok(vec![ONE_E6, 0]));
    for output in ["", "1", "1 2 3", "1 NaN", "1 inf", "1 1001", "debug 1 2"] {
        assert!(
            run(output, "").rewards_e6.unwrap_err().contains("one number from -1000 to 1000"),
            "{output}"
        );
    }
    assert!(run("1 2", "unreachable").rewards_e6.unwrap_err().contains("trapped"));
    let endless = [(1, program("1", "")), (1, program("1", "(loop (br 0))"))];
    let reason = format!("reward 2 failed: it needs more than {FUEL} fuel: raise --reward-fuel");
    assert_eq!(scores(&endless, "", &["a"]), Ok(Scores { rewards_e6: Err(reason), fuel: FUEL }));
}

#[test]
fn invalid_rewards_are_refused() {
    let schema = |text: &str| RewardRule::Schema(text.to_owned());
    for (weight_e6, rule, expected) in [
        (0, Json, "weight"),
        (i64::MIN, Json, "weight"),
        (1, RewardRule::Regex("(?<=a)b".into()), "look-around"),
        (1, RewardRule::Regex(r"(\w{100}){100}".into()), "size limit"),
        (1, RewardRule::Module(b"#!/bin/sh".into()), "not a WebAssembly module"),
        (1, RewardRule::Command("true".into()), "cannot verify a native command"),
        (1, schema(r#"{"items": {"contains": {}}}"#), "`contains` is not supported"),
        (1, schema(r#"{"$ref": "https://example.com/a"}"#), "does not point into"),
        (1, schema(r#"{"type": "str"}"#), "`type` has an invalid value"),
    ] {
        let error = scores(&[(weight_e6, rule)], "", &[]).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(scores(&[], "", &[]), Err(RewardError::Count));
}

#[test]
fn a_schema_is_applied_within_its_limits() {
    let schema = json!({
        "$defs": { "tag": { "type": "string", "pattern": "^[a-z]+$", "maxLength": 3 } },
        "type": "object", "required": ["n"], "additionalProperties": false, "title": "Order",
        "properties": {
            "n": { "type": "integer", "minimum": 1, "exclusiveMaximum": 9, "not": { "const": 5 } },
            "tags": { "items": { "$ref": "#/$defs/tag" }, "prefixItems": [{ "enum": [1, null] }], "uniqueItems": true },
            "x": { "oneOf": [{ "multipleOf": 0.1 }, { "maximum": 0 }] },
            "next": { "anyOf": [{ "$ref": "#" }, { "type": "null" }] },
        },
    });
    let right = [
        r#"{"n": 1.0, "tags": [1.0, "ab"], "x": 0.3}"#,
        r#"{"next": {"n": 8, "next": null}, "n": 2}"#,
    ];
    let wrong = [
        "{}",
        "[]",
        r#"{"n": 9}"#,
        r#"{"n": 5.0}"#,
        r#"{"n": 1.5}"#,
        r#"{"n": 1, "m": 1}"#,
        r#"{"n": 1, "x": -1}"#,
        r#"{"n": 1, "tags": ["a"]}"#,
        r#"{"n": 1, "tags": [1, "a", "a"]}"#,
        r#"{"n": 1, "tags": [1, "abcd"]}"#,
        r#"{"n": 1, "tags": [1, "A"]}"#,
        r#"{"n": 1, "next": {"n": 0}}"#,
    ];
    check(RewardRule::Schema(schema.to_string()), "", &right, &wrong);

    let doubling = |level: u32| json!({ "allOf": vec![json!({ "$ref": format!("#/$defs/{}", level + 1) }); 2] });
    let levels: Value = (0..60).map(doubling).chain([json!(true)]).collect();
    for costly in [json!({ "$ref": "#" }), json!({ "$defs": levels, "$ref": "#/$defs/0" })] {
        let scores = scores(&[(1, RewardRule::Schema(costly.to_string()))], "", &["1"]).unwrap();
        assert!(scores.rewards_e6.unwrap_err().contains("too costly"));
    }
}

fn any_json() -> impl Strategy<Value = Value> {
    let key = "(type|items|properties|required|enum|const|not|anyOf|prefixItems|pattern|\\$ref|minimum|uniqueItems|a)";
    let text = "(#|#/a|#/items|#/enum/0|string|array|a|\\(|é)".prop_map(Value::from);
    let leaf =
        prop_oneof![any::<bool>().prop_map(Value::from), (-2..3).prop_map(Value::from), text];
    leaf.prop_recursive(4, 24, 3, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            prop::collection::btree_map(key, inner, 0..3).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #[test]
    fn no_input_makes_a_parser_panic(
        text in r"[-−0-9.,$ a\[\]eé]{0,16}",
        bytes in prop::collection::vec(0u8..9, 0..12),
        (schema, value) in (any_json(), any_json()),
    ) {
        if let Some(number) = last_number::last(&text) {
            prop_assert!(number.is_empty() || number.parse::<f64>().is_ok_and(|of| of != 0.0), "{number}");
        }
        prop_assert!(program::rewards_e6(text.as_bytes(), 1).iter().flatten().all(|of| of.abs() <= MAGNITUDE_E6_MAX));
        prop_assert!(Rewards::parse(&bytes).iter().all(|rewards| bytes.starts_with(&rewards.to_bytes())));
        if let (Ok(plain), Ok(negated)) = (Schema::new(&schema.to_string()), Schema::new(&json!({ "not": schema }).to_string()))
            && !schema.to_string().contains("$ref")
        {
            prop_assert_eq!(plain.accepts(value.clone()).map(|holds| !holds), negated.accepts(value));
        } else if let Ok(schema) = Schema::new(&schema.to_string()) {
            prop_assert_eq!(schema.accepts(value.clone()), schema.accepts(value));
        }
    }
}
