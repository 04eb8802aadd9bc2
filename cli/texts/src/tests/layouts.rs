//! Tests named columns, and prompts that are continued without a chat template.

use super::{loss_text, tokenizer};
use crate::{
    content::DataContent, datafile::DataFile, examples::Tokenized, layout::DataLayout,
    tasks::TaskFile,
};
use matrixai_rewards::{ONE_E6, RewardRule, Rewards, WeightedReward};

fn layout(columns: &str, is_raw: bool) -> Result<DataLayout, crate::TextError> {
    let named = columns.split(' ').filter_map(|column| column.split_once('='));
    let named: Vec<_> = named.map(|(field, name)| (field.to_owned(), name.to_owned())).collect();
    DataLayout::new(&named, is_raw)
}

fn content(text: &str, layout: &DataLayout) -> DataContent {
    layout.recognise(DataContent::detect(text.to_owned(), "", None).unwrap()).unwrap()
}

fn exact() -> Rewards {
    Rewards::new(vec![WeightedReward { weight_e6: ONE_E6, rule: RewardRule::Exact }], None).unwrap()
}

#[test]
fn named_columns_replace_the_recognised_ones() {
    let (default, usual) = (DataLayout::default(), "prompt,chosen,rejected\nQ,a,b\n");
    let expected = DataFile::of_pairs(&content(usual, &default), &default).unwrap();
    for text in [
        "Task,correct,wrong\nQ,a,b\n",
        r#"{"task":"Q","correct":"a","wrong":"b","prompt":"P","chosen":"c","answer":"d"}"#,
    ] {
        let named = layout("prompt=task chosen=correct rejected=wrong", false).unwrap();
        let data = content(text, &named);
        assert!(named.check(&data).is_ok() && DataFile::has_pairs(&data, &named), "{text}");
        let pairs = DataFile::of_pairs(&data, &named).unwrap();
        assert_eq!(pairs.records[0].passage, expected.records[0].passage, "{text}");
        assert_eq!(pairs.rejected, expected.rejected, "{text}");

        let named = layout("prompt=task completion=correct", false).unwrap();
        let examples = DataFile::of(&data, &named).unwrap();
        assert!(examples.report.summary().columns.contains(&"correct".to_owned()), "{text}");
        assert_eq!(examples.report.first_prompt.as_deref(), Some("Q"));
        assert_eq!(TaskFile::of(&data, &exact(), &named).unwrap().tasks[0].answers, ["a"]);
    }
}

#[test]
fn a_wrong_field_or_column_is_refused() {
    assert!(layout("task=prompt", false).unwrap_err().to_string().contains("not one of prompt"));
    assert!(layout("prompt=a answer=a", false).is_err());
    let named = layout("prompt=task answer=corect", false).unwrap();
    let error = named.check(&content("task,correct\nQ,a\n", &named)).unwrap_err().to_string();
    assert!(error.contains("`corect`") && error.ends_with("task, correct"), "{error}");
}

#[test]
fn raw_answers_continue_their_prompts_in_every_objective() {
    let (raw, mut tokenizer) = (layout("", true).unwrap(), tokenizer(None));
    let data = content(r#"{"prompt":"Mia can","answer":" sing.","rejected":" nap."}"#, &raw);
    let prompt = tokenizer.encode_text("Mia can").unwrap();

    let file = DataFile::of(&data, &raw).unwrap();
    let examples = Tokenized::of_records(&file.records, &mut tokenizer, 200).unwrap();
    assert!(examples.iter().next().unwrap().ids.starts_with(&prompt));
    assert_eq!(loss_text(&examples, &tokenizer), " sing.$");

    let file = DataFile::of_pairs(&data, &raw).unwrap();
    let pairs = Tokenized::of_pairs((&file.records, &file.rejected), &mut tokenizer, 200).unwrap();
    assert_eq!(pairs.iter().next().unwrap().pair().unwrap().prompt, prompt);

    let file = TaskFile::of(&data, &exact(), &raw).unwrap();
    let (prompts, _) = Tokenized::of_tasks(&file.tasks, &mut tokenizer, 200).unwrap();
    assert_eq!(prompts.iter().next().unwrap().prompt(), prompt);

    let chat = content(r#"{"system":"S","prompt":"Q","answer":"a"}"#, &raw);
    for error in [DataFile::of(&chat, &raw).err(), TaskFile::of(&chat, &exact(), &raw).err()] {
        assert!(error.unwrap().to_string().contains("remove --raw"));
    }
}
