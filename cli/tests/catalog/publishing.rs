//! The catalog refuses contents that no buyer could use, and hosts that do not exist.

use super::{HEAD, assert_fails, funded, publish};
use crate::inference::market;
use serde_json::json;
use std::fs;

#[test]
fn only_usable_contents_are_published() {
    let cluster = market(&["0.3"], 2);
    let seller = funded(&cluster, "seller");
    let path = |name: &str| seller.directory.join(name);
    let train = "train --here --data ../counting.jsonl --steps 1";
    seller.stdout_of(&format!("{train} --layers 1 --width 32 --out whole"), "");
    seller.stdout_of(&format!("{train} --model whole --out adapter"), "");
    seller.write("sizes.csv", "size,kind\n1,a\n");
    for (copy, original, damaged) in [
        ("cut", "whole", "model.safetensors"),
        ("untokenized", "whole", "tokenizer.json"),
        ("cut-adapter", "adapter", "adapter_model.safetensors"),
        ("public-adapter", "adapter", ""),
    ] {
        fs::create_dir(path(copy)).unwrap();
        for file in fs::read_dir(path(original)).unwrap().map(Result::unwrap) {
            let mut bytes = fs::read(file.path()).unwrap();
            if file.file_name() == damaged {
                bytes.truncate(bytes.len() / 2);
            } else if file.file_name() == "adapter_config.json" {
                let mut config: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
                config["base_model_name_or_path"] = json!("some/model");
                bytes = config.to_string().into_bytes();
            }
            fs::write(path(copy).join(file.file_name()), bytes).unwrap();
        }
    }
    fs::create_dir(path("nothing")).unwrap();
    for (name, text) in [
        ("empty.jsonl", ""),
        ("blank.json", "\u{feff}[]\r\n"),
        ("hollow/a.txt", ""),
        ("hollow/.hidden", "a secret"),
        ("licensed/LICENSE", "MIT"),
        ("fake.gguf", "not a model"),
        ("fake.safetensors", "not a model"),
        ("fake.wasm", "not a module"),
        ("cut.parquet", "PAR1 and no footer"),
        ("pointer.bin", "version https://git-lfs.github.com/spec/v1\n"),
        ("script.py", "print(1)\n"),
    ] {
        seller.write(name, text);
    }
    for (contents, reason) in [
        ("model sizes.csv", "is not a model"),
        ("model empty.jsonl", "is not a model"),
        ("model nothing", "is not a model"),
        ("model licensed", "is not a model"),
        ("model fake.gguf", "fake.gguf"),
        ("model fake.safetensors", "a model for tables"),
        ("model cut", "its length is not what its header says"),
        ("model untokenized", "tokenizer"),
        ("model adapter", "base model is a local path"),
        ("model cut-adapter", "adapter_model.safetensors"),
        ("data empty.jsonl", "is empty"),
        ("data blank.json", "is empty"),
        ("data nothing", "no files to publish"),
        ("data hollow", "only empty files"),
        ("data cut.parquet", "not a complete Parquet file"),
        ("data pointer.bin", "Git LFS pointer"),
        ("application empty.jsonl", "is empty"),
        ("application hollow", "only empty files"),
        ("application fake.wasm", "not a WASI module"),
        ("application sizes.csv", "is not a program"),
    ] {
        let words = format!("catalog publish {contents} --name one --price 1 --licence MIT");
        assert_fails(&seller, &words, reason);
    }
    assert_eq!(seller.json("catalog list", ""), json!([]));
    let usable = [
        "model whole",
        "model ../model.gguf",
        "model public-adapter",
        "data sizes.csv",
        "application script.py",
    ];
    for (number, contents) in usable.iter().enumerate() {
        publish(&seller, &format!("{contents} --name n{number} --price 1"));
    }
}

#[test]
fn hosts_must_exist_and_are_counted() {
    let cluster = market(&["0.3"; 2], 2);
    let seller = funded(&cluster, "seller");
    fs::write(seller.directory.join("head.wasm"), wat::parse_str(HEAD).unwrap()).unwrap();
    seller.stdout_of("pool create north --price 1", "");
    let sale = |name: &str| {
        format!(
            "catalog publish application head.wasm --name {name} --price 1 --licence MIT --by-use"
        )
    };
    let (unknown, machine) = ("0".repeat(40), cluster.workers[0].text("machine"));
    for (hosts, reason) in [
        (format!(r#"machine=="{machine}"||pool=="nrth""#), r#"there is no pool "nrth""#),
        (format!(r#"machine=="{machine}"&&owner!="{unknown}""#), "there is no account"),
        (format!(r#"machine=="{unknown}""#), "there is no machine"),
        (format!(r#"owner=="{unknown:.10}""#), "no account begins with"),
        (r#"pool=="north""#.to_owned(), "names no enrolled machine"),
        (format!(r#"owner=="{}""#, seller.account), "names no enrolled machine"),
    ] {
        assert_fails(&seller, &format!("{} --hosts {hosts}", sale("one")), reason);
    }

    let machines = seller.json("market list", "");
    let owners = machines.as_array().unwrap().iter().map(|of| of["owner"].as_str().unwrap());
    let short: Vec<String> = owners.clone().map(|id| id[..10].to_uppercase()).collect();
    let hosts = format!("--hosts=owner in {short:?}");
    let listing = seller.json(&format!("{} --allow-unsandboxed", sale("one")), &hosts);
    assert!(owners.clone().all(|id| listing["hosts"].as_str().unwrap().contains(id)), "{listing}");
    assert_eq!(
        [&listing["matching_hosts"]["machines"], &listing["matching_hosts"]["owners"]],
        [2, 2]
    );
    // These workers run renters' programs outside containers.
    let strict = seller.run(&sale("two"), &hosts);
    assert!(strict.stderr.contains("now 0 machines of 0 owners"), "{strict:?}");
    assert!(strict.stderr.contains("It excludes 2 machines"), "{strict:?}");
}
