//! `infer` says how it has read its input and plans again if its machines are gone, and a command that
//! collects answers orders nothing.
#![allow(clippy::unwrap_used)]

use crate::{harness::person::Person, inference::market};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    process::Stdio,
};

const INFER: &str = "infer --model ../model.gguf";

fn lines_of(person: &Person, path: &str) -> Vec<Value> {
    let text = fs::read_to_string(person.directory.join(path)).unwrap();
    text.lines().filter(|line| !line.is_empty()).map(|line| line.parse().unwrap()).collect()
}

#[test]
fn plans_and_results_name_the_columns_and_show_the_prompt_that_training_builds() {
    let mut cluster = market(&["0.3"], 2);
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

    // The market lists a new machine before an order can rent it.
    let seller = Person::new(&cluster, "seller");
    seller.add_worker(&mut cluster, "programs = 'renters'\n");
    seller.wait_for_machine(&cluster.workers[1], "inference");
    let machine = cluster.workers[1].text("machine");
    seller.stdout_of("offer make --price 0.5", &machine);
    let line = format!("{INFER} --input tasks.csv --out new --machines 1 --plan --where");
    let refused = user.run(&line, &format!("machine == \"{machine}\""));
    assert!(refused.status == 1 && refused.stderr.contains("being benchmarked"), "{refused:?}");
}

#[test]
fn collecting_the_answers_of_a_stopped_batch_orders_nothing() {
    let cluster = market(&["0.1"; 2], 2);
    let user = Person::new(&cluster, "user");
    user.stdout_of("faucet 100", "");
    let jobs = || user.json("ps --all", "").as_array().unwrap().len();
    // The answers take minutes, so every stop finds its job still running.
    user.write("many.txt", &"Count.\n".repeat(2_000));
    user.stdout_of(
        &format!("{INFER} --input many.txt --max-tokens 512 --out answers --detach"),
        "",
    );
    user.stdout_of("stop infer", "");

    let collected = user.stdout_of("infer --out answers --detach --yes", "");
    assert!(
        collected.contains("--yes\n          This command orders the missing answers."),
        "{collected}"
    );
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
    let waiting = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    cluster.until("the command has collected an answer", |_| saved() > before);
    user.stdout_of("stop infer", "");
    let ended = waiting.wait_with_output().unwrap();
    let notes = String::from_utf8(ended.stderr).unwrap();
    assert!(notes.contains("nothing more was ordered"), "{notes}");
    assert_eq!((ended.status.code(), jobs()), (Some(1), 2));
    cluster.assert_conserved();
}

#[test]
fn a_batch_plans_again_if_another_buyer_rents_its_machine_during_the_confirmation() {
    let mut cluster = market(&["0.3"], 2);
    let [user, rival] = ["user", "rival"].map(|name| Person::new(&cluster, name));
    for person in [&user, &rival] {
        person.stdout_of("faucet 100", "");
    }
    // Returns the exit status and the last output of a batch, during whose prompt `meanwhile` runs.
    let confirm_after = |out: &str, meanwhile: &mut dyn FnMut()| {
        let program = crate::harness::PROGRAM;
        let line = format!("'{program}' {INFER} --input ../requests.jsonl --out {out}");
        let mut terminal = user.command("script");
        terminal.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        let mut child = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (mut keys, screen) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let (mut screen, mut shown) = (BufReader::new(screen), Vec::new());
        while !shown.ends_with(b"[y/N]") {
            let read = screen.read_until(b']', &mut shown).unwrap();
            assert!(read > 0, "{}", String::from_utf8_lossy(&shown));
        }
        meanwhile();
        keys.write_all(b"y\n").unwrap();
        let mut rest = String::new();
        screen.read_to_string(&mut rest).unwrap();
        (child.wait().unwrap().code(), rest)
    };
    let take_machine = || {
        rival.stdout_of("order place --now --any-programs --price 10 --total 20", "");
    };

    let (status, shown) = confirm_after("answers", &mut || {
        take_machine();
        cluster.add_workers(&["0.3"]);
    });
    assert!(status == Some(0) && shown.contains("are no longer on offer"), "{shown}");
    assert_eq!(lines_of(&user, "answers/output.jsonl").len(), 2);
    assert_eq!(user.json("ps --all", "").as_array().unwrap().len(), 2);

    // Without another machine, the error names the shortage and does not blame a machine.
    cluster.until("the second machine is on offer again", |_| {
        user.run(&format!("{INFER} --input ../requests.jsonl --out none --plan"), "").status == 0
    });
    let (status, shown) = confirm_after("none", &mut || take_machine());
    assert!(status == Some(1) && shown.contains("2 machines are rented now"), "{shown}");
    cluster.assert_conserved();
}
