//! Tests `--data` with several files, and with data sets and models on a mock of the Hugging Face Hub.
#![allow(clippy::unwrap_used)]

use crate::{inference::random_gguf, texts::Home};
use matrixai_protocol::sha256;
use serde_json::{Value, json};
use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    thread,
};

const TRAIN: &str =
    "train --here --layers 1 --width 32 --threads 1 --steps 6 --batch 2 --out model";
const COMMIT: &str = "0123456789012345678901234567890123456789";
/// The files of the data set, with a name that needs encoding and one that would leave the cache.
const FILES: [(&str, &str); 5] = [
    ("README.md", "A data set."),
    ("data/test-0.jsonl", "{\"prompt\":\"snow\",\"completion\":\"white\"}\n"),
    (
        "data/train-0.jsonl",
        "{\"prompt\":\"sky\",\"completion\":\"blue\"}\n{\"prompt\":\"sun\",\"completion\":\"red\"}",
    ),
    ("data/train-1 é+#.csv", "prompt,completion\ngrass,green\n"),
    ("data/../../../../train-2.jsonl", "{\"prompt\":\"coal\",\"completion\":\"black\"}\n"),
];

/// Returns the weights that the three training examples give when they are in one file.
fn expected_weights(home: &Home) -> Vec<u8> {
    home.put(
        "whole.jsonl",
        format!("{}\n{}", FILES[2].1, json!({ "prompt": "grass", "completion": "green" })),
    );
    home.done(&format!("{TRAIN} --data whole.jsonl"));
    home.read("model/model.safetensors")
}

fn serve<B: AsRef<[u8]>>(respond: impl Fn(&str, bool) -> (String, B) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines: Vec<String> = BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .collect();
            let has_token = lines.iter().any(|line| line == "authorization: Bearer secret");
            let (status, body) = respond(lines[0].split(' ').nth(1).unwrap(), has_token);
            let head = format!(
                "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
                body.as_ref().len()
            );
            stream.write_all(&[head.as_bytes(), body.as_ref()].concat()).ok();
        }
    });
    url
}

/// Serves the gated data set `team/colours`, whose files are on a second server that refuses tokens, and
/// `team/huge`, which has only a listing.
fn mock_hub() -> String {
    let storage = serve(|path, has_token| match has_token {
        true => ("400 X".to_owned(), String::new()),
        false => ("200 X".to_owned(), FILES[path[1..].parse::<usize>().unwrap()].1.to_owned()),
    });
    serve(move |path, has_token| {
        let listing = |bytes: fn(&str) -> usize| {
            let siblings =
                FILES.map(|(name, text)| json!({ "rfilename": name, "size": bytes(text) }));
            ("200 X".to_owned(), json!({ "sha": COMMIT, "siblings": siblings }).to_string())
        };
        let name = path
            .strip_prefix(&format!("/datasets/team/colours/resolve/{COMMIT}/"))
            .map(|name| name.replace("%20%C3%A9%2B%23", " é+#"));
        match (path, FILES.iter().position(|(known, _)| name.as_deref() == Some(known))) {
            ("/api/datasets/team/colours/revision/main?blobs=true", _) => listing(str::len),
            ("/api/datasets/team/huge/revision/main?blobs=true", _) => listing(|_| 1 << 37),
            (_, Some(index)) if has_token => {
                let (tag, bytes) =
                    (hex::encode(sha256(&[FILES[index].1.as_bytes()])), FILES[index].1.len());
                (
                    format!(
                        "302 X\r\nlocation: {storage}/{index}\r\nx-linked-etag: {tag}\r\nx-linked-size: {bytes}"
                    ),
                    String::new(),
                )
            }
            (_, Some(_)) => ("401 X".to_owned(), String::new()),
            _ => ("404 X".to_owned(), String::new()),
        }
    })
}

#[test]
fn files_directories_and_patterns_train_like_one_file() {
    let home = Home::new();
    let expected = expected_weights(&home);
    home.put("set/a/train.jsonl", FILES[2].1);
    home.put("set/b.csv", FILES[3].1);
    home.put("set/test.jsonl", FILES[1].1);
    home.put("set/.hidden.jsonl", FILES[1].1);
    for data in
        ["set/a/train.jsonl set/b.csv", "set/a --data set/?.csv", "set/**/{train,b}.*", "set"]
    {
        home.done(&format!("{TRAIN} --data {data}"));
        assert!(home.read("model/model.safetensors") == expected, "{data}");
    }
    let plan =
        String::from_utf8(home.command(&format!("{TRAIN} --data set")).output().unwrap().stderr)
            .unwrap();
    assert!(
        plan.contains("are not read: test.jsonl") && plan.contains("set/a/train.jsonl, set/b.csv"),
        "{plan}"
    );
    home.refuses(&format!("{TRAIN} --data set/*.parquet"), 2, "no data file matches");
    home.put("set/c.jsonl", format!("{}\n{{\"prompt\": ", FILES[2].1));
    home.refuses(&format!("{TRAIN} --data set"), 2, "set/c.jsonl: line 3: invalid JSON");
}

#[test]
fn a_gated_data_set_trains_like_one_file_and_is_cached() {
    let (home, hub) = (Home::new(), mock_hub());
    let expected = expected_weights(&home);
    let online = |line: &str, token: &str| {
        let mut command = home.command(&format!("{line} --output json"));
        let output = command
            .env_remove("HF_HUB_OFFLINE")
            .env("HF_ENDPOINT", &hub)
            .env("HF_TOKEN", token)
            .output();
        serde_json::from_slice::<Value>(&output.unwrap().stdout).unwrap()["error"]["text"]
            .to_string()
    };
    let train = |data: &str| format!("{TRAIN} --data hf://datasets/team/{data}");
    let infer = |input: &str| {
        format!(
            "infer --here --model model --max-tokens 2 --out answers --input hf://datasets/team/{input}"
        )
    };
    for (line, token, error) in [
        (train("colours"), "wrong", "set HF_TOKEN"),
        (train("colours@v2"), "secret", "no such data set, revision or file"),
        (train("colours/*.jsonl"), "secret", "the files include README.md"),
        (train("huge"), "secret", "more than 128 GiB"),
        (infer("colours"), "secret", "only one file"),
        (infer("colours/data/train-0.jsonl"), "secret", "null"),
    ] {
        let found = online(&line, token);
        assert!(found.contains(error), "{line}: {found}");
    }
    // The cached shard must not pass for the whole data set.
    home.refuses(&train("colours/data/train-*"), 3, "not in the cache");
    for data in ["colours/data/train-*", "colours"] {
        home.put("model/model.safetensors", "");
        assert_eq!(online(&train(data), "secret"), "null");
        assert!(home.read("model/model.safetensors") == expected, "{data}");
    }
    home.done(&train("colours/data"));
    assert!(home.read("model/model.safetensors") == expected);
}

#[test]
fn a_split_model_in_a_subdirectory_answers_like_the_whole_file() {
    let (home, parts) = (Home::new(), random_gguf(1).finish_in_parts(20));
    home.put("whole.gguf", random_gguf(1).finish());
    let count = parts.len();
    let name = move |directory: &str, number: usize| {
        format!("{directory}/m-{number:05}-of-{count:05}.gguf")
    };
    // The directory `partial` lacks the second part.
    let hub = serve(move |path, _| {
        let is_part = |number: &usize| {
            path.ends_with(&name("main/Q8", *number))
                || *number != 2 && path.ends_with(&name("main/partial", *number))
        };
        (1..=count).find(is_part).map_or(("404 X".to_owned(), vec![]), |number| {
            ("200 X".to_owned(), parts[number - 1].clone())
        })
    });
    let generate = |model: &str| {
        let mut command =
            home.command(&format!("generate {model} Hi --max-tokens 8 --seed 1 --output json"));
        serde_json::from_slice::<Value>(
            &command.env_remove("HF_HUB_OFFLINE").env("HF_ENDPOINT", &hub).output().unwrap().stdout,
        )
        .unwrap()
    };
    let [whole, split, partial] =
        ["whole.gguf", &name("team/m/Q8", 2), &name("team/m/partial", 1)].map(generate);
    assert!(count > 1 && whole["text"].is_string() && whole["text"] == split["text"], "{split}");
    assert!(
        partial["error"]["text"]
            .to_string()
            .contains(&format!("{}: this part", name("partial", 2))),
        "{partial}"
    );
}
