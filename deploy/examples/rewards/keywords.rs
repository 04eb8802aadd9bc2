//! A reward in Rust, which is the fraction of an example's `keywords` that a completion mentions. A row
//! of the data looks like `{"prompt": "Describe a harbour.", "keywords": ["ship", "sea"]}`.
//!
//! ```text
//! rustup target add wasm32-wasip1
//! cargo new keywords && cp keywords.rs keywords/src/main.rs && cd keywords
//! cargo add serde_json && cargo build --release --target wasm32-wasip1
//! matrixai train --model MODEL --data prompts.jsonl --reward target/wasm32-wasip1/release/keywords.wasm
//! ```

use serde_json::Value;
use std::{
    error::Error,
    io::{self, Write as _},
};

fn main() -> Result<(), Box<dyn Error>> {
    let input: Value = serde_json::from_reader(io::stdin().lock())?;
    let keywords = lowercase(&input["example"]["keywords"]);
    if keywords.is_empty() {
        // The training counts the failure, shows this message and skips the prompt.
        return Err("the example has no keywords".into());
    }
    for completion in lowercase(&input["completions"]) {
        let mentioned = keywords.iter().filter(|keyword| completion.contains(*keyword)).count();
        writeln!(io::stdout(), "{}", mentioned as f64 / keywords.len() as f64)?;
    }
    Ok(())
}

fn lowercase(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_lowercase).collect()
}
