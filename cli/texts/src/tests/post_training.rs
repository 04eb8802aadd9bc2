//! Tests the layouts of preference pairs, and of the prompts of reinforcement learning.

use super::tokenizer;
use crate::{
    content::DataContent, datafile::DataFile, examples::Tokenized, layout::DataLayout,
    records::Passage, scratch::EOS_ID, tasks::TaskFile,
};
use matrixai_rewards::{ONE_E6, RewardRule, Rewards, WeightedReward};
use serde_json::{Value, json};

fn content(text: &str) -> DataContent {
    DataContent::detect(text.to_owned(), "", None).unwrap()
}

fn has_pairs(text: &str) -> bool {
    DataFile::has_pairs(&content(text), &DataLayout::default())
}

fn pairs(text: &str) -> Result<DataFile, crate::TextError> {
    DataFile::of_pairs(&content(text), &DataLayout::default())
}

/// Writes a chat's messages as `role:content`, with brackets around those that are trained on.
fn outline(passage: &Passage) -> String {
    let Passage::Chat(chat) = passage else { return format!("{passage:?}") };
    let messages = chat.messages.iter().map(|message| match message.is_target() {
        true => format!("[{}]", message.content),
        false => format!("{}:{}", message.role, message.content),
    });
    messages.collect::<Vec<_>>().join(" ")
}

/// Returns the messages of a chat in which the user speaks first.
fn chat(texts: &[&str]) -> Value {
    let turns = ["user", "assistant"].iter().cycle().zip(texts);
    turns.map(|(role, content)| json!({ "role": role, "content": content })).collect()
}

fn tasks(text: &str, rule: RewardRule) -> Result<TaskFile, crate::TextError> {
    let rewards = Rewards::new(vec![WeightedReward { weight_e6: ONE_E6, rule }], None).unwrap();
    TaskFile::of(&content(text), &rewards, &DataLayout::default())
}

#[test]
fn every_layout_gives_the_same_pair() {
    let [prompt, chosen, rejected] =
        [&[][..], &["yes"], &["no"]].map(|answer| chat(&[&["Q1", "A1", "Q2"], answer].concat()));
    let [yes, no] = ["yes", "no"].map(|text| json!([{ "role": "assistant", "content": text }]));
    let cell = |value: &Value| format!("\"{}\"", value.to_string().replace('"', "\"\""));
    for text in [
        r#"{"history":[["Q1","A1"]],"prompt":"Q2","chosen":"yes","rejected":"no"}"#,
        &json!({ "prompt": prompt, "chosen": yes, "rejected": no }).to_string(),
        &json!({ "chosen": chosen, "rejected": rejected }).to_string(),
        &json!({ "prompt": "Q2", "chosen": chosen, "rejected": rejected }).to_string(),
        &format!("chosen,rejected\n{},{}\n", cell(&chosen), cell(&rejected)),
        &format!("prompt,chosen,rejected\n{},{},{}\n", cell(&prompt), cell(&yes), cell(&no)),
        r#"{"conversations":[{"from":"human","value":"Q1"},{"from":"gpt","value":"A1"},{"from":"human","value":"Q2"}],
            "chosen":{"from":"gpt","value":"yes"},"rejected":{"from":"gpt","value":"no"}}"#,
        r#"{"chosen":"\n\nHuman: Q1\n\nAssistant: A1\n\nHuman: Q2\n\nAssistant: yes",
            "rejected":"Human: Q1\n\nAssistant: A1\n\nHuman: Q2\n\nAssistant: no"}"#,
        r#"{"prompt":"\n\nHuman: Q1\n\nAssistant: A1\n\nHuman: Q2\n\nAssistant:","chosen":"yes","rejected":"no"}"#,
        r#"{"input":{"messages":[["Q1","A1"],["user","Q2"]]},"preferred_output":[{"role":"assistant","content":"yes"}],
            "non_preferred_output":[{"role":"assistant","content":"no"}]}"#,
        &json!({ "messages": chosen, "rejected_response": "no" }).to_string(),
        &json!({ "messages": chosen, "rejected_messages": rejected }).to_string(),
        r#"{"history":[["Q1","A1"]],"query":"Q2","response":"yes","rejected_response":"no"}"#,
        &json!({ "chosen": { "messages": chosen }, "rejected": { "messages": rejected } })
            .to_string(),
        &json!({ "prompt": { "messages": prompt }, "chosen": { "content": "yes" }, "rejected": no })
            .to_string(),
        &json!({ "prompt": prompt, "chosen": { "choices": [{ "message": yes[0] }] }, "rejected": no })
            .to_string(),
        &json!({ "chosen": chosen.to_string(), "rejected": rejected.to_string() }).to_string(),
        r#"{"chosen":[["Q1","A1"],["Q2","yes"]],"rejected":[["Q1","A1"],["Q2","no"]]}"#,
        &format!("chosen,rejected\n{},{}\n", cell(&chosen), cell(&rejected)).replace("\"\"", "'"),
        r#"{"prompt":"\n\nHuman: Q1\n\nAssistant: A1\n\nHuman: Q2\n\nAssistant:","chosen":" yes","rejected":" no"}"#,
        r#"{"prompt":"Human: Q1\n\nAssistant: A1\n\nHuman: Q2","chosen":"\n\nAssistant: yes","rejected":" no"}"#,
        "history,Prompt,Chosen,Rejected\n\"[[\"\"Q1\"\",\"\"A1\"\"]]\",Q2,yes,no\n",
    ] {
        assert!(has_pairs(text), "{text}");
        let file = pairs(text).unwrap();
        assert_eq!(
            [&file.records[0].passage, &file.rejected[0]].map(outline),
            ["yes", "no"].map(|answer| format!("user:Q1 assistant:A1 user:Q2 [{answer}]")),
            "{text}"
        );
    }
}

#[test]
fn unusable_pairs_are_reported_with_their_lines() {
    let text = r#"{"prompt":"Q","chosen":"a","rejected":"b"}
        {"prompt":"Q","chosen":"a","rejected":"a"}
        {"prompt":"Q","chosen":"a","rejected":null}
        {"chosen":"Human: Q\n\nAssistant: a","rejected":"Human: R\n\nAssistant: b"}"#;
    let file = pairs(text).unwrap();
    let reasons: Vec<_> =
        file.report.left_out.iter().map(|(why, at)| format!("{why}: {at}")).collect();
    assert_eq!((file.records.len(), reasons.len()), (1, 3), "{reasons:?}");
    for (reason, wanted) in
        reasons.iter().zip([("twice", "2"), ("both", "3"), ("different prompts", "4")])
    {
        assert!(
            reason.contains(wanted.0) && reason.contains(&format!("line {}", wanted.1)),
            "{reason}"
        );
    }
    assert!(has_pairs(&format!("{{\"prompt\":\"Q\",\"chosen\":\"a\"}}\n{text}")));
    let plain = r#"{"prompt":"Q","completion":"a"}"#;
    assert!(!has_pairs(plain));
    assert!(pairs(plain).unwrap_err().to_string().contains("`chosen` and `rejected`"));
}

#[test]
fn both_answers_follow_one_prompt_and_end_with_the_eos_token() {
    for (text, answers) in [
        (
            r#"{"prompt":"Who?","chosen":"Mia sings","rejected":"Mia naps"}"#,
            ["Mia sings", "Mia naps"],
        ),
        (r#"{"chosen":"Who? Über","rejected":"Who? 🦊"}"#, ["Über", "🦊"]),
    ] {
        let (file, mut tokenizer) = (pairs(text).unwrap(), tokenizer(None));
        let pairs =
            Tokenized::of_pairs((&file.records, &file.rejected), &mut tokenizer, 200).unwrap();
        let dataset = pairs.to_dataset(0, 0, [0; 32]).unwrap();
        let tree = dataset.example(0).pair().unwrap();
        assert!(tokenizer.decode(tree.prompt).unwrap().contains("Who?"));
        for (ids, answer) in tree.answers.iter().zip(answers) {
            let (last, rest) = ids.split_last().unwrap();
            assert_eq!((tokenizer.decode(rest).unwrap().trim(), *last), (answer, EOS_ID), "{text}");
        }
    }
}

#[test]
fn the_answer_of_a_prompt_is_found_in_every_layout_and_stays_out_of_the_prompt() {
    for text in [
        r#"{"prompt":"Q","answer":42}"#,
        r#"{"question":"Q","answer":"42","solution":"Because 41."}"#,
        r#"{"problem":"Q","answers":["42"]}"#,
        r#"{"prompt":[{"role":"user","content":"Q"}],"reward_model":{"ground_truth":"42","style":"rule"}}"#,
        r#"{"messages":[{"role":"user","content":"Q"},{"role":"assistant","content":"42"}]}"#,
        r#"{"prompt":"Q","solution":"Because 41.","reward_model":{"ground_truth":"42"}}"#,
        r#"{"prompt":"Q","reward_model":{"ground_truth":{"target":["42"]}}}"#,
        r#"{"question":"Q","answers":{"text":["42"],"answer_start":[7]}}"#,
        r#"{"question":"Q","answer":{"value":42,"aliases":[]}}"#,
        "prompt,reward_model\nQ,\"{'ground_truth': {'target': array(['42'], dtype=object)}}\"\n",
        "Question,Ground Truth\nQ,42\n",
    ] {
        let [task] = &tasks(text, RewardRule::Number).unwrap().tasks[..] else { panic!("{text}") };
        assert_eq!(outline(&Passage::Chat(task.prompt.clone())), "user:Q", "{text}");
        assert_eq!(task.answers, ["42"], "{text}");
    }
}

#[test]
fn a_prompt_that_can_never_be_rewarded_is_left_out() {
    let text = "prompt,answer\nQ,42\nR,many\n";
    let file = tasks(text, RewardRule::Number).unwrap();
    assert_eq!((file.tasks.len(), file.report.left_out.len()), (1, 1));
    assert_eq!(tasks(text, RewardRule::Exact).unwrap().tasks.len(), 2);
    let bare = r#"{"prompt":"Q","topic":"sums"}"#;
    let error = tasks(bare, RewardRule::Exact).unwrap_err().to_string();
    assert!(error.contains("column `answer`") && error.contains("topic"), "{error}");
    assert_eq!(tasks(bare, RewardRule::Json).unwrap().tasks.len(), 1);
}

#[test]
fn a_pair_that_has_lost_its_prompt_is_left_out() {
    let text = r#"{"prompt":"Q","chosen":"a","rejected":"b"}
        {"prompt":null,"chosen":"a","rejected":"b"}
        {"prompt":"","chosen":"a","rejected":"b"}
        {"system":"S","chosen":"a","rejected":"b"}"#;
    let supervised = DataFile::of(&content(text), &DataLayout::default());
    for file in [pairs(text).unwrap(), supervised.unwrap()] {
        let [(reason, lines)] = &file.report.left_out[..] else { panic!("{file:?}") };
        assert_eq!((file.records.len(), *reason), (1, "without a question"));
        assert_eq!(lines.to_string(), "line 2, line 3, line 4");
    }
}

#[test]
fn a_flag_is_not_a_rejected_answer_and_a_damaged_chat_is_refused() {
    assert!(!has_pairs(r#"{"prompt":"Q","completion":"a","rejected":false}"#));
    let error = pairs("prompt,chosen,rejected\nQ,\"[{'role': 'user', 'cont...\",b\n").unwrap_err();
    assert!(error.to_string().starts_with("line 2: `chosen` begins like a list"), "{error}");
}

#[test]
fn the_plan_shows_the_first_answers_and_an_unknown_structure_is_refused() {
    let text = r#"{"prompt":"Q","ground_truth":{"target":["Lyon","Lyons"]}}"#;
    let lines = tasks(text, RewardRule::Exact).unwrap().report.summary().lines();
    assert_eq!(lines.last(), Some(&("Answer 1", r#""Lyon" or "Lyons""#.to_owned())));
    for answer in [r#"{"numbers":[1,2]}"#, "[[1,2],[3,4]]"] {
        let text = format!(r#"{{"prompt":"Q","answer":{answer}}}"#);
        let error = tasks(&text, RewardRule::Exact).unwrap_err().to_string();
        assert!(error.starts_with("line 1: `answer` is a structure"), "{error}");
        assert_eq!(tasks(&text, RewardRule::Json).unwrap().tasks.len(), 1);
    }
}

#[test]
fn a_decimal_comma_is_normalised_only_for_the_comparison_of_numbers() {
    for (rule, answer) in [(RewardRule::Number, "1250.5"), (RewardRule::Exact, "1250,5")] {
        assert_eq!(tasks("prompt;answer\nQ;1250,5\n", rule).unwrap().tasks[0].answers, [answer]);
    }
}
