//! Tests `train --here` and `generate` from the command line, on models that are small enough to
//! train in moments.
#![allow(clippy::unwrap_used)]

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    process::{Command, Output, Stdio},
};
use tempfile::TempDir;

const TINY: &str = "train --here --layers 1 --width 32 --threads 1";
const CHATS: &str = "{\"prompt\":\"sky\",\"completion\":\"blü\\u001b[2J\"}\r\n{\"prompt\":\"grass\",\"completion\":\"green\"}\r\n";

pub(crate) struct Home(TempDir);

impl Home {
    pub(crate) fn new() -> Self {
        let home = Self(TempDir::new().unwrap());
        home.put("chats.jsonl", CHATS);
        home.put(
            "ids.txt",
            (0..33).map(|place| format!("{}\n", place * 7 % 20)).collect::<String>(),
        );
        home
    }

    pub(crate) fn put(&self, name: &str, bytes: impl AsRef<[u8]>) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(&path, bytes)).unwrap();
    }

    pub(crate) fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.0.path().join(name)).unwrap()
    }

    fn has(&self, name: &str) -> bool {
        self.0.path().join(name).exists()
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_matrixai"));
        command
            .current_dir(&self.0)
            .env_clear()
            .env("HF_HOME", self.0.path())
            .env("HF_HUB_OFFLINE", "1");
        command.args(line.split(' '));
        command
    }

    fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    fn ends(&self, line: &str, code: i32) -> Value {
        let output = self.run(&format!("{line} --output json"));
        assert_eq!(
            output.status.code(),
            Some(code),
            "{line}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        serde_json::from_slice(&output.stdout).unwrap()
    }

    pub(crate) fn done(&self, line: &str) -> Value {
        self.ends(line, 0)
    }

    pub(crate) fn refuses(&self, line: &str, code: i32, reason: &str) {
        let error = self.ends(line, code)["error"]["text"].to_string();
        assert!(error.contains(reason), "{line}: {error}");
    }
}

#[test]
fn a_model_learns_answers_and_an_adapter_changes_them() {
    let home = Home::new();
    home.done(&format!("{TINY} --data chats.jsonl --vocabulary 257 --steps 200 --batch 2"));
    let answer = home.done("generate chats-model sky --temperature 0");
    assert_eq!((&answer["text"], &answer["finish"]), (&"blü\u{1b}[2J".into(), &"end".into()));
    assert_eq!(
        home.run("generate chats-model sky --temperature 0").stdout,
        "blü\u{fffd}[2J\n".as_bytes()
    );

    home.put("other.csv", "prompt;completion\nsky;green\n");
    let tune = "train --here --data other.csv --batch 1 --threads 1";
    home.refuses(&format!("{tune} --model chats-model --out chats-model"), 2, "is the base model");
    home.done(&format!("{tune} --model chats-model --rank 4 --steps 80 --learning-rate 3e-3"));
    assert_eq!(home.done("generate other-model sky --temperature 0")["text"], "green");

    home.done("train --adapter other-model --merge");
    assert!(
        home.has("other-model-merged/model.safetensors")
            && !home.has("other-model-merged/adapter_config.json")
    );
    home.put("prompt.txt", "sky\n");
    let prompt = fs::File::open(home.0.path().join("prompt.txt")).unwrap();
    assert_eq!(
        home.command("generate other-model-merged --temperature 0")
            .stdin(prompt)
            .output()
            .unwrap()
            .stdout,
        b"green\n"
    );
    home.done(&format!("{tune} --model other-model --steps 0 --merge --out again"));
    let weights =
        |folder: &str| fs::read(home.0.path().join(folder).join("model.safetensors")).unwrap();
    assert!(
        weights("again") == weights("other-model-merged")
            && weights("again") != weights("chats-model")
    );
    home.refuses("train --here --model chats-model --merge", 2, "nothing to merge");

    home.put("other-model/notes.md", "mine");
    home.refuses(
        &format!("{tune} --adapter other-model --rank 8"),
        2,
        "differs from the saved adapter",
    );
    home.done(&format!("{tune} --adapter other-model --steps 1 --merge"));
    assert!(home.has("other-model/notes.md") && !home.has("other-model/adapter_config.json"));
    fs::remove_dir_all(home.0.path().join("chats-model")).unwrap();
    assert_eq!(home.done("generate other-model sky --temperature 0")["text"], "green");
}

#[test]
fn step_synchronous_bits_depend_on_the_seed_and_not_on_threads() {
    let home = Home::new();
    let train = |options: &str| {
        home.done(&format!(
            "train --here --layers 1 --width 32 --steps 20 --data chats.jsonl {options}"
        ))
    };
    let step = train("--sync step --seed 7 --threads 1");
    // Twenty steps span two segments.
    assert_eq!(step["losses"].as_array().unwrap().len(), 20);
    assert_eq!(step["root"], train("--sync step --seed 7 --threads 2 --batch 16")["root"]);
    assert_ne!(step["root"], train("--sync step --seed 8")["root"]);
    let plain = train("--seed 7 --batch 16");
    assert_ne!(step["root"], plain["root"]);
    assert_eq!(plain["root"], train("--sync rounds --seed 7 --batch 16")["root"]);
    home.refuses("train --data sizes.csv --label kind --sync step", 2, "only to language models");
}

#[test]
fn bits_depend_on_the_seed_and_not_on_threads_accumulation_or_encoding() {
    let home = Home::new();
    let root = |options: &str| {
        home.done(&format!("train --here --layers 1 --width 32 --steps 3 {options}"))["root"]
            .clone()
    };
    let plain = root("--tokens ids.txt --batch 4 --sequence 8 --threads 1");
    assert_eq!(plain, root("--tokens ids.txt --batch 2 --accumulate 2 --threads 2"));
    for other in [
        "--seed 1",
        "--clip 0.01",
        "--betas 0.5,0.9",
        "--warmup 2",
        "--schedule linear",
        "--min-rate 1e-3",
    ] {
        assert_ne!(plain, root(&format!("--tokens ids.txt {other}")), "{other}");
    }
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed
        .write_all(
            &format!("\u{feff}{CHATS}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect::<Vec<_>>(),
        )
        .unwrap();
    home.put("chats.JSONL.gz", packed.finish().unwrap());
    assert_eq!(root("--data chats.jsonl"), root("--data chats.JSONL.gz"));
}

/// `cli/texts/tests/data/make.py` writes the binary files.
#[test]
fn parquet_and_spreadsheets_give_the_weights_of_json_and_name_what_is_not_read() {
    let home = Home::new();
    home.put(
        "plain.jsonl",
        r#"{"messages":[{"role":"user","content":"Größe?\nBitte"},{"role":"assistant","content":"42"}]}
        {"messages":[{"role":"user","content":"Colour?"},{"role":"assistant","content":"blue"}]}"#,
    );
    home.put("chats.parquet", include_bytes!("../texts/tests/data/chats.parquet"));
    home.put("chats.xlsx", include_bytes!("../texts/tests/data/chats.xlsx"));
    let train = |file: &str| home.done(&format!("{TINY} --steps 2 --out result --data {file}"));
    let root = train("plain.jsonl")["root"].clone();
    for (file, row, unread) in [
        ("chats.parquet", 2, "messages.name, id, image"),
        ("chats.xlsx", 3, "id, the sheet \"notes\""),
    ] {
        let result = train(file);
        let summary = result["summary"].as_str().unwrap();
        assert_eq!(result["root"], root, "{file}");
        assert!(
            summary
                .contains(&format!("1 example left out, without an answer to learn (row {row})")),
            "{summary}"
        );
        assert!(summary.contains(&format!("not read: {unread}\n")), "{summary}");
    }
    home.put("cut.parquet", &include_bytes!("../texts/tests/data/chats.parquet")[..300]);
    home.refuses("train --here --data cut.parquet", 2, "cannot be read");
}

#[test]
fn an_interrupted_training_saves_the_weights_of_its_last_step() {
    let home = Home::new();
    let train = format!("{TINY} --data chats.jsonl --schedule constant");
    let mut command = home.command(&format!("{train} --steps 5000000 --out early --output json"));
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(progress.any(|line| line.unwrap().starts_with("step 1/")));
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let output = child.wait_with_output().unwrap();
    let early: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((output.status.code(), &early["error"]["code"]), (Some(1), &"interrupted".into()));
    home.done(&format!("{train} --steps {} --out planned", early["steps"]));
    let weights =
        |folder: &str| fs::read(home.0.path().join(folder).join("model.safetensors")).unwrap();
    assert!(weights("early") == weights("planned"));
}

#[test]
fn the_same_command_resumes_after_ctrl_c_and_kill_9_with_the_same_weights() {
    let home = Home::new();
    home.put("lines.txt", (0..60).map(|n| format!("This is line {n}.\n")).collect::<String>());
    for options in ["--patience 20", "--sync step --batch 4"] {
        let train = format!("{TINY} --data lines.txt --steps 1500 {options}");
        // Sends a signal after the first step that the command takes, and returns its notes.
        let stop = |more: &str, signal| {
            let mut command = home.command(&format!("{train} --out resumed{more}"));
            let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
            let mut lines =
                BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
            let notes: String =
                lines.by_ref().take_while(|line| !line.starts_with("step ")).collect();
            kill_process(Pid::from_child(&child), signal).unwrap();
            assert!(!child.wait().unwrap().success());
            notes + &lines.collect::<String>()
        };
        assert!(stop("", Signal::INT).contains("run the same command again"));
        assert!(stop("", Signal::KILL).contains("Resuming after step"));
        assert!(stop(" --seed 9", Signal::KILL).contains("this training starts from step 1"));
        assert!(stop(" --recompute", Signal::TERM).contains("Resuming after step"));
        let [resumed, whole] =
            ["resumed", "whole"].map(|out| home.done(&format!("{train} --out {out}")));
        for field in ["root", "losses", "tokens", "steps", "held_back_loss"] {
            assert_eq!(resumed[field], whole[field], "{field} with {options}");
        }
        let files = |out| fs::read_dir(home.0.path().join(out)).unwrap().count();
        assert_eq!(files("resumed"), files("whole"));
    }
}

#[test]
fn an_interruption_keeps_the_model_that_the_training_replaces_and_the_directory_has_one_writer() {
    let home = Home::new();
    home.done(&format!("{TINY} --data chats.jsonl --steps 2 --out base"));
    let weights = || fs::read(home.0.path().join("base/model.safetensors")).unwrap();
    let train = "train --here --model base --method full --data chats.jsonl --steps 600";
    let (start, whole) = (weights(), home.done(&format!("{train} --out whole")));
    let in_place = format!("{train} --out base");
    let mut child = home.command(&in_place).stderr(Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(progress.any(|line| line.unwrap().starts_with("step 1/")));
    kill_process(Pid::from_child(&child), Signal::STOP).unwrap();
    home.refuses(&in_place, 2, "another training is writing to base");
    for signal in [Signal::INT, Signal::CONT] {
        kill_process(Pid::from_child(&child), signal).unwrap();
    }
    assert!(progress.any(|line| line.unwrap().contains("base/interrupted")));
    assert!(!child.wait().unwrap().success() && weights() == start);
    home.put("base/.matrixai-77-tokenizer.json", "");
    assert_eq!(home.done(&in_place)["root"], whole["root"]);
    let files = |out| fs::read_dir(home.0.path().join(out)).unwrap().count();
    assert_eq!(files("base"), files("whole"));
}

#[test]
fn early_stopping_keeps_the_best_weights_and_generation_exceeds_the_context() {
    let home = Home::new();
    home.put("two.txt", "a b c d e f\nu v w x y z\n");
    let train = format!("{TINY} --data two.txt --sequence 8 --held-back 0.5 --schedule constant");
    let early = home.done(&format!("{train} --steps 100 --patience 2"));
    assert_eq!(
        early["losses"].as_array().unwrap().len() as u64,
        early["steps"].as_u64().unwrap() + 10
    );
    assert_eq!(early["root"], home.done(&format!("{train} --steps {}", early["steps"]))["root"]);
    let ids = |seed: u32| {
        home.done(&format!("generate two-model --temperature 50 --max-tokens 30 --seed {seed}"))["ids"].clone()
    };
    assert!(ids(1) == ids(1) && ids(1) != ids(2) && ids(1).as_array().unwrap().len() > 8);
    home.refuses("generate two-model 0123456789", 2, "context length is 8");
}

#[test]
fn invalid_requests_are_refused_with_a_reason_and_leave_no_files() {
    let home = Home::new();
    home.put("mine/thesis.txt", "years of work");
    home.put("broken.jsonl", format!("{CHATS}{{\"prompt\":"));
    home.put("empty.txt", "\n");
    for (options, code, reason) in [
        ("--data chats.jsonl --out mine", 2, "does not hold an earlier result"),
        ("--data chats.jsonl --out ids.txt/model", 4, "cannot write"),
        ("--data broken.jsonl", 2, "line 3"),
        ("--data empty.txt", 2, "no text"),
        ("--data chats.jsonl --sequence 2", 2, "raise --sequence"),
        ("--data chats.jsonl --learning-rate NaN", 2, "--learning-rate"),
        ("--data chats.jsonl --method lora", 2, "need a base model"),
        ("--data chats.jsonl --model mine", 2, "config.json"),
        ("--data chats.jsonl --model some/model", 3, "HF_HUB_OFFLINE"),
        ("--data chats.jsonl --layers 256 --width 16384", 4, "of memory"),
        ("--tokens ids.txt --sequence 64", 2, "needs 257"),
        ("--tokens ids.txt --vocabulary 10", 2, "token id 19"),
        (
            "--tokens ids.txt --width 8 --steps 99 --learning-rate 10 --weight-decay 10",
            1,
            "diverged at step",
        ),
    ] {
        home.refuses(&format!("train --here {options}"), code, reason);
    }
    assert_eq!(fs::read_dir(&home.0).unwrap().count(), 5);
}
