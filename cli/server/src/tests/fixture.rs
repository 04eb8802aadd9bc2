//! Tiny random models, a server that runs them, and a client.

use crate::{
    batch_store::BatchStore,
    error::ApiResult,
    generation::frontend::{Frontend, PreparedGeneration},
    http::server::serve,
    request::{chat::ChatRequest, fields::Fields},
    settings::{ServedAdapter, ServedModel, ServerSettings},
};
use actix_web::{dev::ServerHandle, rt::System};
use matrixai_inference::{Encoder, EngineLimits, InferenceEngine, Model};
use matrixai_kernels::exact::{InstructionSet, ThreadPool, WeightFormat};
use matrixai_model::{
    WeightFile,
    encoder::{EncoderConfig, EncoderFeatures, Pooling},
    gguf,
};
use matrixai_protocol::philox::Draw;
use matrixai_texts::{
    encoder::EncoderTokenizer,
    records,
    scratch::{self, ModelSizeOptions},
    stories,
    tokenizer::{ModelTextFiles, ModelTokenizer, TEMPLATE, TOKENIZER},
};
use serde_json::{Map, Value, json};
use std::{
    net::{SocketAddr, TcpListener},
    sync::{LazyLock, mpsc},
    thread,
    time::Duration,
};
use ureq::http::{HeaderMap, Request};

pub(super) const CHAT: &str = "/v1/chat/completions";
pub(super) const COMPLETIONS: &str = "/v1/completions";
pub(super) const EMBEDDINGS: &str = "/v1/embeddings";
pub(super) const DECODER: &str = "test/decoder";
pub(super) const ENCODER: &str = "test/encoder";
pub(super) const KEY: &str = "secret";
pub(super) const CONTEXT: usize = 8192;
pub(super) const ENCODER_WIDTH: usize = 16;
/// The model has more tokens than the tokenizer, like models that pad their embedding matrix.
pub(super) const VOCABULARY: u32 = 320;

/// The time after which a test stops waiting for something that must happen.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

pub(super) static TOKENIZER_FILES: LazyLock<ModelTextFiles> = LazyLock::new(|| {
    scratch::tokenizer(&records::split_prose(&stories::generate(2000)), Some(300)).unwrap().0
});

pub(super) struct TestServer {
    pub(super) address: SocketAddr,
    handle: ServerHandle,
}

pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) text: String,
}

impl TestServer {
    pub(super) fn start(queue_max: usize) -> Self {
        Self::with(local_models(), settings(queue_max))
    }

    pub(super) fn with(models: Vec<ServedModel>, settings: ServerSettings) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, handle) = mpsc::channel();
        thread::spawn(move || {
            System::new().block_on(async {
                let server = serve(listener, models, settings).unwrap();
                sender.send(server.handle()).unwrap();
                server.await
            })
        });
        Self { address, handle: handle.recv().unwrap() }
    }

    /// Sends a request with exactly these headers.
    pub(super) fn send(&self, route: (&str, &str), headers: &[(&str, &str)], body: &str) -> Reply {
        let mut request =
            Request::builder().method(route.0).uri(format!("http://{}{}", self.address, route.1));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
        let agent = config.build().new_agent();
        let response = match route.0 {
            "GET" | "DELETE" | "OPTIONS" => agent.run(request.body(()).unwrap()),
            _ => agent.run(request.body(body).unwrap()),
        };
        let (head, mut body) = response.unwrap().into_parts();
        let text = body.read_to_string().unwrap();
        Reply { status: head.status.as_u16(), headers: head.headers, text }
    }

    pub(super) fn call(&self, method: &str, path: &str, body: &str) -> Reply {
        self.send((method, path), &[("authorization", &format!("Bearer {KEY}"))], body)
    }

    pub(super) fn get(&self, path: &str) -> Value {
        self.call("GET", path, "").success()
    }

    pub(super) fn post(&self, path: &str, body: &Value) -> Value {
        self.call("POST", path, &body.to_string()).success()
    }

    /// Sends a form with these fields to `/v1/files`.
    pub(super) fn send_form(&self, fields: &[(&str, &str)]) -> Reply {
        let part = |(name, value): &(&str, &str)| {
            let file = if *name == "file" { "; filename=\"input.jsonl\"" } else { "" };
            format!("--b\r\nContent-Disposition: form-data; name={name:?}{file}\r\n\r\n{value}\r\n")
        };
        let body = fields.iter().map(part).collect::<String>() + "--b--\r\n";
        let key = ("authorization", &*format!("Bearer {KEY}"));
        let headers = [key, ("content-type", "multipart/form-data; boundary=b")];
        self.send(("POST", "/v1/files"), &headers, &body)
    }

    /// Uploads the input of a batch, and returns the file's id.
    pub(super) fn upload(&self, content: &str) -> String {
        let file = self.send_form(&[("purpose", "batch"), ("file", content)]).success();
        file["id"].as_str().unwrap().to_owned()
    }

    /// Sends a request with streaming, and returns the chunks before `[DONE]`.
    pub(super) fn stream(&self, path: &str, body: &Value) -> Vec<Value> {
        let options = json!({ "stream": true, "stream_options": { "include_usage": true } });
        let reply = self.call("POST", path, &with(body, options).to_string());
        assert_eq!(reply.headers["content-type"], "text/event-stream", "{}", reply.text);
        assert_eq!(reply.headers["x-accel-buffering"], "no");
        let events = reply.text.strip_suffix("data: [DONE]\n\n").unwrap().split_terminator("\n\n");
        let events = events.filter(|event| !event.starts_with(':'));
        events.map(|event| event.strip_prefix("data: ").unwrap().parse().unwrap()).collect()
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        // The command is sent at once, and the future only waits for its completion.
        drop(self.handle.stop(false));
    }
}

impl Reply {
    pub(super) fn success(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.text);
        self.text.parse().unwrap()
    }

    /// Checks that the reply is an error in OpenAI's shape, and returns the error object.
    pub(super) fn error(&self, status: u16, code: &str) -> Value {
        let error = self.text.parse::<Value>().unwrap()["error"].take();
        assert_eq!((self.status, error["code"].as_str()), (status, Some(code)), "{}", self.text);
        assert!(error["message"].is_string() && error["type"].is_string());
        assert!(error.get("param").is_some());
        error
    }
}

pub(super) fn settings(queue_max: usize) -> ServerSettings {
    ServerSettings {
        api_key: Some(KEY.to_owned()),
        queue_max,
        allowed_hosts: Vec::new(),
        allowed_origins: vec!["app://notes.example".to_owned()],
        batch_sequences_max: 7,
        batch_store: BatchStore::default(),
    }
}

pub(super) fn local_models() -> Vec<ServedModel> {
    let decoder = ServedModel::Decoder {
        name: DECODER.to_owned(),
        engine: engine(),
        tokenizer: tokenizer(),
        default_adapter: None,
        adapters: vec![ServedAdapter { name: "base".to_owned(), id: None, hash: [3; 32] }],
        fingerprint: Box::new(|| Ok([1; 32])),
    };
    let (config, texts) = encoder_parts();
    let encoder = ServedModel::Encoder {
        name: ENCODER.to_owned(),
        encoder: Encoder::load(&config, &[encoder_weights()]).unwrap(),
        thread_pool: ThreadPool::new(InstructionSet::fastest(), 1),
        tokenizer: EncoderTokenizer::new(&texts).unwrap(),
        fingerprint: Box::new(|| Ok([2; 32])),
    };
    vec![decoder, encoder]
}

/// Returns a JSON object with further or replaced fields.
pub(super) fn with(base: &Value, more: Value) -> Value {
    let mut all = base.as_object().unwrap().clone();
    all.extend(more.as_object().unwrap().clone());
    all.into()
}

/// Returns a seeded chat request with further fields.
pub(super) fn chat(more: Value) -> Value {
    let messages = json!([{ "role": "user", "content": "Who is Mia?" }]);
    with(&json!({ "model": DECODER, "messages": messages, "seed": 1, "max_tokens": 24 }), more)
}

pub(super) fn completion(more: Value) -> Value {
    with(&json!({ "model": DECODER, "prompt": "Once upon a time", "seed": 1 }), more)
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn tokenizer() -> ModelTokenizer {
    ModelTokenizer::new(&TOKENIZER_FILES).unwrap()
}

/// Returns the tokenizer's files with a template, and with further special tokens from the id 300 on.
pub(super) fn files_with(template: &str, special_tokens: &[&str]) -> ModelTextFiles {
    let mut files = TOKENIZER_FILES.clone();
    let mut json: Value = files[TOKENIZER].parse().unwrap();
    for (id, text) in (300..).zip(special_tokens) {
        let token = with(&json["added_tokens"][0], json!({ "id": id, "content": text }));
        json["added_tokens"].as_array_mut().unwrap().push(token);
    }
    files.insert(TOKENIZER.to_owned(), json.to_string());
    files.insert(TEMPLATE.to_owned(), template.to_owned());
    files
}

pub(super) fn frontend(tokenizer: ModelTokenizer) -> Frontend {
    Frontend::new(tokenizer, VOCABULARY, CONTEXT)
}

/// Prepares a chat request without HTTP.
pub(super) fn prepare(frontend: &Frontend, body: &Value) -> ApiResult<PreparedGeneration> {
    frontend.prepare_chat(ChatRequest::read(Fields::parse(body.to_string().as_bytes())?, 0)?, None)
}

pub(super) fn decoder_weights() -> WeightFile {
    let size =
        ModelSizeOptions { layers: Some(1), width: Some(32), heads: Some(2), inner: Some(32) };
    let decoder = scratch::decoder(size, 0, VOCABULARY, CONTEXT as u32).unwrap();
    let writer = gguf::random_model("llama", &decoder, WeightFormat::F32, 1).unwrap();
    WeightFile::from(writer.finish())
}

pub(super) fn engine() -> InferenceEngine {
    let file = decoder_weights();
    let model = Model::load(&gguf::decoder(&file).unwrap(), &[file]).unwrap();
    let limits = EngineLimits {
        context: CONTEXT,
        kv_cache_bytes: 64 << 20,
        batch_sequences: 8,
        batch_tokens: 64,
        reuses_prefixes: true,
    };
    InferenceEngine::new(model, ThreadPool::new(InstructionSet::fastest(), 1), limits).unwrap()
}

/// Returns the configuration and the tokenizer's files of the encoder.
pub(super) fn encoder_parts() -> (EncoderConfig, ModelTextFiles) {
    let config = EncoderConfig {
        vocabulary: 5,
        positions: 16,
        token_types: 1,
        width: ENCODER_WIDTH as u32,
        layers: 1,
        heads: 1,
        inner: ENCODER_WIDTH as u32,
        norm_epsilon_e12: 1,
        sequence_max: 16,
        pooling: Pooling::Mean,
        normalises: true,
        features: EncoderFeatures::BERT,
    };
    let word_piece = json!({
        "pre_tokenizer": { "type": "BertPreTokenizer" },
        "post_processor": { "type": "BertProcessing", "cls": ["[CLS]", 1], "sep": ["[SEP]", 2] },
        "model": {
            "type": "WordPiece",
            "unk_token": "[UNK]",
            "continuing_subword_prefix": "##",
            "max_input_chars_per_word": 100,
            "vocab": { "[UNK]": 0, "[CLS]": 1, "[SEP]": 2, "cat": 3, "dog": 4 },
        },
    });
    (config, ModelTextFiles::from([(TOKENIZER.to_owned(), word_piece.to_string())]))
}

/// Returns a safetensors file with the random weights of the encoder.
pub(super) fn encoder_weights() -> WeightFile {
    encoder_weights_with(Vec::new())
}

/// Works like [`encoder_weights`], with further tensors of these shapes.
pub(super) fn encoder_weights_with(mut shapes: Vec<(String, Vec<usize>)>) -> WeightFile {
    for (table, rows) in [("word", 5), ("position", 16), ("token_type", 1)] {
        shapes.push((format!("embeddings.{table}_embeddings.weight"), vec![rows, ENCODER_WIDTH]));
    }
    let parts = "attention.self.query attention.self.key attention.self.value \
                 attention.output.dense attention.output.LayerNorm intermediate.dense \
                 output.dense output.LayerNorm";
    let layer = parts.split(' ').map(|part| format!("encoder.layer.0.{part}"));
    for part in layer.chain(["embeddings.LayerNorm".to_owned()]) {
        let rank = if part.ends_with("LayerNorm") { 1 } else { 2 };
        shapes.push((format!("{part}.weight"), vec![ENCODER_WIDTH; rank]));
        shapes.push((format!("{part}.bias"), vec![ENCODER_WIDTH]));
    }
    let (mut header, mut data, mut draw) = (Map::new(), Vec::new(), Draw::new(&[0; 32], 0));
    for (name, shape) in shapes {
        let start = data.len();
        for _ in 0..shape.iter().product::<usize>() {
            data.extend((draw.below(1000) as f32 / 1000.0 - 0.5).to_le_bytes());
        }
        let offsets = [start, data.len()];
        header.insert(name, json!({ "dtype": "F32", "shape": shape, "data_offsets": offsets }));
    }
    let header = Value::from(header).to_string();
    WeightFile::from([&(header.len() as u64).to_le_bytes(), header.as_bytes(), &data].concat())
}
