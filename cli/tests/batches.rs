//! `infer` says how it has read its input, and a command that collects answers orders nothing.
#![allow(clippy::unwrap_used)]

use crate::{harness::person::Person, inference::market};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::Stdio,
};

const INFER: &str = "infer --model ../model.gguf";

fn lines_of(person: &Person, path: &str) -> Vec<Value> {
    let text = fs::read_to_string(person.directory.join(path)).unwrap();
    text.lines().filter(|line| !line.is_empty()).map(|line| line.parse().unwrap()).collect()
}

#[test]
fn plans_and_results_name_the_columns_and_show_the_prompt_that_training_builds() {
    let cluster = market(&["0.3"], 2);
    let user = Person::new(&cluster, "user");
    user.stdout_of("faucet 100", "");
    let table =
        "Tasks\n\nid,instruction,input,output,topic\na,Translate.,Hi\u{1b},Salut,x\nb,,,No,y\n";
    user.write("tasks.csv", table);
    let infer = format!("{INFER} --input tasks.csv --out answers --max-tokens 1");
    let plan = user.stdout_of(&infer, "--plan");
    for line in [
        "Format    CSV\nColumns   id, instruction, input\n          not read: output, topic\n",
        "Prompt 1  \"Translate.\\n\\nHi\\u{1b}\"\n",
        "line 5: The row has no prompt.",
    ] {
        assert!(plan.contains(line), "{plan}");
    }
    let result = user.json(&infer, "--here");
    assert_eq!(result["input"], user.json(&infer.replace("answers", "other"), "--plan")["input"]);
    assert_eq!(result["input"]["ignored_columns"], json!(["output", "topic"]));
    assert_eq!([&result["answered"], &result["failed"], &result["truncated"]], [1, 1, 1]);
    let error = &lines_of(&user, "answers/errors.jsonl")[0];
    assert_eq!([&error["custom_id"], &error["error"]["code"]], ["b", "empty_prompt"]);
    assert_eq!(user.json("proof verify answers", "")["holds"], true);
    let again = user.stdout_of("infer --out answers --here", "");
    assert!(again.contains("Format    CSV") && again.contains("Cut off   1 answer"), "{again}");

    let trained = user.json("train --here --model ../model.gguf --data tasks.csv --steps 1", "");
    assert_eq!(trained["input"]["first_prompt"], result["input"]["first_prompt"]);
    assert_eq!(trained["input"]["columns"], json!(["instruction", "input", "output"]));

    // The default limit of 256 tokens does not fit after this prompt.
    user.write("long.txt", &"a".repeat(200));
    let long = format!("{INFER} --input long.txt --here --context 300 --out");
    let fitted = user.json(&long, "fitted");
    let limit = lines_of(&user, "fitted/proof/input.jsonl")[0]["body"]["max_tokens"].as_u64();
    assert_eq!(limit.unwrap() + fitted["prompt_tokens"].as_u64().unwrap(), 300);
    let refused = user.run(&format!("{long} chosen --max-tokens 256"), "");
    assert!(refused.stderr.contains("line 1: This model's maximum context"), "{refused:?}");
    assert!(refused.status == 1 && !refused.stdout.contains("proof verify"), "{refused:?}");
}

#[test]
fn collecting_the_answers_of_a_stopped_batch_orders_nothing() {
    let cluster = market(&["0.1"; 2], 2);
    let user = Person::new(&cluster, "user");
    user.stdout_of("faucet 100", "");
    let jobs = || user.json("ps --all", "").as_array().unwrap().len();
    user.write("many.txt", &"Count.\n".repeat(2_000));
    user.stdout_of(&format!("{INFER} --input many.txt --max-tokens 64 --out answers --detach"), "");
    user.stdout_of("stop infer", "");

    let collected = user.stdout_of("infer --out answers --detach --yes", "");
    assert!(collected.contains("--budget 5   # orders the missing answers"), "{collected}");
    let waited = user.run("infer --out answers", "");
    assert!(waited.status == 1 && waited.stderr.contains("nothing more was ordered"), "{waited:?}");
    assert_eq!(jobs(), 1);

    let ordered = user.json("infer --out answers --detach --budget 20", "");
    assert_eq!((jobs(), ordered["market"]["open_jobs"].as_array().unwrap().len()), (2, 1));

    // A command that may order leaves a job alone that is stopped while the command waits for it.
    let journal = user.directory.join("answers/proof/answers.pb");
    let saved = || fs::metadata(&journal).map_or(0, |file| file.len());
    let before = saved();
    let mut command = user.command(crate::harness::PROGRAM);
    command.args(["infer", "--out", "answers", "--budget", "20"]);
    let mut waiting = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    cluster.until("the command has collected an answer", |_| saved() > before);
    user.stdout_of("stop infer", "");
    let mut notes = BufReader::new(waiting.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(notes.any(|note| note.contains("nothing more was ordered")));
    assert_eq!((waiting.wait().unwrap().code(), jobs()), (Some(1), 2));
    cluster.assert_conserved();
}
