//! Tests `generate` and `serve --here` from the command line, on models that are small enough to
//! train in moments.
#![allow(clippy::unwrap_used)]

use crate::harness::{DEADLINE, PROGRAM};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::gguf;
use matrixai_texts::scratch::{self, ModelSizeOptions};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    process::{Child, Command, Output, Stdio},
};
use tempfile::TempDir;

const TINY: &str = "train --here --layers 1 --width 32 --threads 1";
/// The context length of the model that [`Home::with_model`] trains.
const CONTEXT: usize = 96;
const API_KEY: &str = "unmentionable";

struct Home(TempDir);

impl Home {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    /// Trains `chats-model`, which answers "sky" with "blue" and "grass" with "green".
    fn with_model() -> Self {
        let home = Self::new();
        let chats = [("sky", "blue"), ("grass", "green")]
            .map(|(prompt, answer)| json!({ "prompt": prompt, "completion": answer }).to_string());
        home.put("chats.jsonl", chats.join("\n"));
        let options = format!("--vocabulary 257 --sequence {CONTEXT} --steps 200 --batch 2");
        let trained = home.run(&format!("{TINY} --data chats.jsonl {options}"), b"");
        let page = String::from_utf8(trained.stdout).unwrap();
        assert!(page.contains("matrixai serve --here --model \"chats-model\""), "{page}");
        home
    }

    /// Trains the adapter `other-model`, which answers "sky" with "green".
    fn add_adapter(&self) {
        self.put("other.jsonl", r#"{"prompt": "sky", "completion": "green"}"#);
        self.done(
            "train --here --threads 1 --data other.jsonl --model chats-model --rank 4 --batch 1 \
             --steps 80 --learning-rate 3e-3",
        );
    }

    fn put(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.0.path().join(name), bytes).unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(PROGRAM);
        command.current_dir(&self.0).env_clear().args(line.split(' '));
        command.env("HF_HOME", self.0.path()).env("HF_HUB_OFFLINE", "1");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command with `input` in a pipe that is then closed.
    fn run(&self, line: &str, input: &[u8]) -> Output {
        let mut child = self.command(line).spawn().unwrap();
        // A command that fails may exit before it has read its input.
        let _ = child.stdin.take().unwrap().write_all(input);
        child.wait_with_output().unwrap()
    }

    /// Runs a command, asserts its exit code, and returns the JSON value of each line.
    fn values(&self, line: &str, input: &[u8], code: i32) -> Vec<Value> {
        let output = self.run(&format!("{line} --output json"), input);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{line}: {stderr}");
        output.stdout.lines().map(|line| line.unwrap().parse().unwrap()).collect()
    }

    fn done(&self, line: &str) -> Value {
        self.values(line, b"", 0).pop().unwrap()
    }

    fn refuses(&self, line: &str, input: &[u8], code: i32, reason: &str) {
        let error = self.values(line, input, code).pop().unwrap()["error"]["text"].to_string();
        assert!(error.contains(reason), "{line}: {error}");
    }

    fn serve(&self, options: &str, api_key: Option<&str>) -> Server {
        let line = format!("serve --here --listen 127.0.0.1:0 --threads 1 --output json {options}");
        let mut command = self.command(&line);
        command.envs(api_key.map(|key| ("MATRIXAI_API_KEY", key)));
        Server::start(&mut command)
    }
}

/// A running `serve`, which is killed on drop.
pub(crate) struct Server {
    child: Child,
    pub(crate) ready: Value,
}

impl Server {
    /// Starts a `serve` command with JSON output, and waits until it is ready.
    pub(crate) fn start(command: &mut Command) -> Self {
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut server = Self { child, ready: Value::Null };
        let mut ready = String::new();
        BufReader::new(server.child.stdout.as_mut().unwrap()).read_line(&mut ready).unwrap();
        server.ready = ready.parse().unwrap();
        assert!(server.ready["base_url"].is_string() && !ready.contains(API_KEY), "{ready}");
        server
    }

    /// Returns the server's `host:port`.
    pub(crate) fn address(&self) -> &str {
        let url = self.ready["base_url"].as_str().unwrap();
        url.split_once("://").unwrap().1.strip_suffix("/v1").unwrap()
    }

    /// Sends a request to a route below the base URL, and returns the status and the body. The
    /// method is GET if `body` is null.
    pub(crate) fn request(&self, route: &str, api_key: Option<&str>, body: &Value) -> (u16, Value) {
        self.request_path(&format!("/v1/{route}"), api_key, body)
    }

    /// Works like [`Server::request`] for any path.
    pub(crate) fn request_path(
        &self,
        path: &str,
        api_key: Option<&str>,
        body: &Value,
    ) -> (u16, Value) {
        let address = self.address();
        let (method, body) =
            if body.is_null() { ("GET", String::new()) } else { ("POST", body.to_string()) };
        let key = api_key.map(|key| format!("authorization: Bearer {key}\r\n")).unwrap_or_default();
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{key}\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.parse().unwrap())
    }

    /// Returns the answer to one message. `request` has the other parameters.
    fn answer(&self, message: &str, mut request: Value, api_key: Option<&str>) -> Value {
        request["messages"] = json!([{ "role": "user", "content": message }]);
        let (status, response) = self.request("chat/completions", api_key, &request);
        assert_eq!(status, 200, "{response}");
        response["choices"][0]["message"]["content"].clone()
    }

    fn fingerprint(&self, model: &str, api_key: Option<&str>) -> String {
        let request = json!({ "model": model, "prompt": "sky", "max_tokens": 1 });
        let (_, response) = self.request("completions", api_key, &request);
        response["system_fingerprint"].as_str().unwrap().to_owned()
    }

    /// Sends a signal, asserts that the server exits successfully, and returns its standard error.
    pub(crate) fn stop(self, signal: &str) -> String {
        let sent = Command::new("kill").args([signal, &self.child.id().to_string()]).status();
        assert!(sent.unwrap().success());
        self.exits_with(0)
    }

    /// Waits for the server to exit with this status, and returns its standard error.
    pub(crate) fn exits_with(mut self, status: i32) -> String {
        let mut stderr = String::new();
        self.child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
        assert_eq!(self.child.wait().unwrap().code(), Some(status), "{stderr}");
        stderr
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn ids(answer: &Value, field: &str) -> Vec<u32> {
    serde_json::from_value(answer[field].clone()).unwrap()
}

fn random_gguf() -> Vec<u8> {
    let size = ModelSizeOptions { layers: Some(1), width: Some(64), ..Default::default() };
    let mut decoder = scratch::decoder(size, 0, gguf::BYTE_TOKENIZER_TOKENS, 128).unwrap();
    decoder.inner = 128;
    gguf::random_model("llama", &decoder, WeightFormat::Q8_0, 1).unwrap().finish()
}

#[test]
fn the_prompt_is_an_argument_or_piped_or_absent() {
    let home = Home::with_model();
    let generate = "generate chats-model --temperature 0";
    assert_eq!(home.run(generate, b"sky\r\n").stdout, b"blue\n");
    assert_eq!(home.run(&format!("{generate} -"), b"grass").stdout, b"green\n");
    let with_system = home.values(&format!("{generate} --system Hi"), b"sky", 0);
    assert_eq!(
        with_system[0]["prompt_ids"],
        home.done(&format!("{generate} sky --system Hi"))["prompt_ids"]
    );
    home.refuses(&format!("{generate} --system Hi"), b"", 2, "--system needs a prompt");
    home.refuses(&format!("{generate} -"), &vec![b'a'; (4 << 20) + 1], 2, "the limit is 4 MiB");

    // Without a prompt, the text starts from the BOS token alone.
    assert_eq!(home.done(generate)["prompt_ids"], json!([0]));
    let mut from_null = home.command(&format!("{generate} --output json"));
    let output = from_null.stdin(Stdio::null()).output().unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["prompt_ids"], json!([0]));

    // A script may pass on a pipe that nobody writes to or closes.
    let mut child = home.command(&format!("{generate} sky")).spawn().unwrap();
    let silent = child.stdin.take();
    assert_eq!(child.wait_with_output().unwrap().stdout, b"blue\n");
    drop(silent);
}

/// The expected values come from the last version that generated text without the inference engine.
#[test]
fn seeded_texts_and_model_files_are_those_of_earlier_releases() {
    let home = Home::new();
    home.put("two.txt", "a b c d e f\nu v w x y z\n");
    home.done(&format!("{TINY} --data two.txt --sequence 8 --steps 20"));
    let tokenizer = fs::read(home.0.path().join("two-model/tokenizer.json")).unwrap();
    assert_eq!(
        hex::encode(matrixai_protocol::sha256(&[&tokenizer])),
        "ba80fa6a1ceafcbfcda85fb48a0cd884bd354f33a2b9d7e7595991d27609030f"
    );

    // These 24 tokens fill the context of 8 tokens several times.
    let line = "generate two-model - --temperature 1.5 --max-tokens 24 --seed 1 --output json";
    let printed = String::from_utf8(home.run(line, b"a b").stdout).unwrap();
    let expected = "{\"finish\":\"length\",\"ids\":[228,230,217,127,208,182,113,95,123,31,241,237,\
                    51,107,9,143,20,179,138,101,112,173,208,251],\"prompt_ids\":[0,65,222],\"seed\":1,";
    assert!(printed.starts_with(expected), "{printed}");
    home.refuses("generate two-model --chat", b"a\n", 2, "needs a model with a chat template");
}

#[test]
fn a_chat_remembers_its_turns_until_the_context_is_full() {
    let home = Home::with_model();
    let chat = "generate chats-model --chat --temperature 0 --max-tokens 8";
    assert_eq!(home.run(chat, b"\ngrass\r\n").stdout, b"green\n");
    assert_eq!(home.values(chat, b"", 0), [Value::Null; 0]);

    let answers = home.values(&format!("{chat} sky"), "grass\n".repeat(7).as_bytes(), 0);
    assert_eq!((answers.len(), &answers[0]["text"]), (8, &json!("blue")));
    let prompts: Vec<_> = answers.iter().map(|answer| ids(answer, "prompt_ids")).collect();
    let first_turn = [prompts[0].clone(), ids(&answers[0], "ids")].concat();
    assert!(prompts[1].starts_with(&first_turn), "{prompts:?}");
    assert!(!prompts[7].starts_with(&first_turn), "{prompts:?}");
    assert!(prompts.iter().all(|prompt| prompt.len() + 8 <= CONTEXT), "{prompts:?}");

    // The BOS token and "System: Hi" take 11 tokens, which outlast every turn.
    let answers = home.values(&format!("{chat} --system Hi"), "sky\n".repeat(8).as_bytes(), 0);
    assert_eq!(ids(&answers[7], "prompt_ids")[..11], ids(&answers[0], "prompt_ids")[..11]);

    home.refuses(chat, "sky ".repeat(CONTEXT).as_bytes(), 2, "context length is 96");
    home.refuses(chat, b"sky\n\xff\n", 2, "not UTF-8");
    home.refuses(chat, &vec![b'a'; (4 << 20) + 1], 2, "the limit of 4 MiB");
}

#[test]
fn a_server_with_a_key_offers_a_model_and_its_adapters() {
    let home = Home::with_model();
    home.add_adapter();
    let options = "--model chats-model --adapter other-model --adapter tuned=other-model";
    let server = home.serve(options, Some(API_KEY));
    let names = ["chats-model", "other-model", "tuned"];
    assert_eq!(server.ready["models"], json!(names));
    for wrong in [None, Some("guess")] {
        assert_eq!(server.request("models", wrong, &Value::Null).0, 401);
    }
    let (_, listed) = server.request("models", Some(API_KEY), &Value::Null);
    assert_eq!(listed["data"].as_array().unwrap().len(), names.len());
    for (model, answer) in names.into_iter().zip(["blue", "green", "green"]) {
        let request = json!({ "model": model, "temperature": 0 });
        assert_eq!(server.answer("sky", request, Some(API_KEY)), answer, "{model}");
    }
    let [base, other, tuned] = names.map(|model| server.fingerprint(model, Some(API_KEY)));
    assert!(base != other && other == tuned, "{base} {other} {tuned}");
    assert!(!server.stop("-TERM").contains(API_KEY));
    // A model's fingerprint does not depend on the adapters that are served beside it.
    assert_eq!(home.serve("--model chats-model", None).fingerprint("chats-model", None), base);

    let server = home.serve("--model other-model --name support --context 64", None);
    assert_eq!(server.ready["context"], 64);
    let request = json!({ "model": "support", "temperature": 0 });
    assert_eq!(server.answer("sky", request, None), "green");
    server.stop("-INT");

    let serve = "serve --here --listen 127.0.0.1:0 --model chats-model";
    home.refuses(&format!("{serve} --adapter chats-model=other-model"), b"", 2, "two models");
    home.refuses(&format!("{serve} --adapter base=chats-model"), b"", 2, "not an adapter");
    home.refuses(&format!("{serve} --context 97"), b"", 2, "context length is 96");
}

#[test]
fn serve_and_generate_give_the_same_text_for_a_seed() {
    let home = Home::with_model();
    home.put("random.gguf", random_gguf());
    for (model, name) in [("chats-model", "chats-model"), ("random.gguf", "random")] {
        let server = home.serve(&format!("--model {model}"), None);
        let texts = [1, 3].map(|seed| {
            let options = format!("--temperature 2 --top-p 0.95 --max-tokens 20 --seed {seed}");
            let generated = home.done(&format!("generate {model} sky {options}"));
            let request = json!({
                "model": name, "temperature": 2, "top_p": 0.95, "max_tokens": 20, "seed": seed,
            });
            assert_eq!(server.answer("sky", request, None), generated["text"], "{model}");
            generated["text"].clone()
        });
        assert_ne!(texts[0], texts[1], "{model}");
    }
}

#[test]
fn a_damaged_gguf_file_is_refused() {
    let (home, whole) = (Home::new(), random_gguf());
    // The number of tensors follows the magic number and the version.
    let oversized = [&whole[..8], &u64::MAX.to_le_bytes(), &whole[16..]].concat();
    for bytes in [&whole[..100], &whole[..whole.len() - 100], &oversized] {
        home.put("damaged.gguf", bytes);
        home.refuses("generate damaged.gguf sky", b"", 2, "damaged.gguf");
        let serve = "serve --here --listen 127.0.0.1:0 --model damaged.gguf";
        home.refuses(serve, b"", 2, "damaged.gguf");
    }
}

/// The model does not exist, so each of these refusals precedes its loading.
#[test]
fn an_unusable_address_is_refused_before_the_model_is_loaded() {
    let (home, occupied) = (Home::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let port = occupied.local_addr().unwrap().port();
    let serve = "serve --here --model ./absent --listen";
    home.refuses(&format!("{serve} 127.0.0.1:{port}"), b"", 4, "another address with --listen");
    // Binding this address would fail too, so the key is demanded before that.
    home.refuses(&format!("{serve} 0.0.0.0:{port}"), b"", 2, "needs an API key");
    home.refuses(&format!("{serve} {port}"), b"", 2, "must be a host and a port");
    home.refuses(
        &format!("serve --model ./absent --listen 127.0.0.1:{port}"),
        b"",
        2,
        "--here to serve",
    );
}
