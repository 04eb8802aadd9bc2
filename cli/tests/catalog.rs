//! Models, data sets and applications are sold on a running cluster, for download and by use.
#![allow(clippy::unwrap_used)]

mod metered;
mod publishing;

use crate::{
    harness::{Cluster, minor, person::Person},
    inference::{choices, market},
};
use matrixai_client::{Client, Signer, keys, transfer::Readers};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::sha256;
use serde_json::{Value, json};
use std::fs;
use tokio::runtime::Runtime;

const RENT: &str = "--rent 3 --price 1 --total 4";
/// A program that prints the first five bytes of `census/rows.txt`.
const HEAD: &str = r#"(module
  (import "wasi_snapshot_preview1" "path_open"
    (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "\40\00\00\00\05\00\00\00census/rows.txt")
  (func (export "_start")
    (drop (call $open (i32.const 3) (i32.const 0) (i32.const 8) (i32.const 15) (i32.const 0)
      (i64.const 2) (i64.const 0) (i32.const 0) (i32.const 32)))
    (drop (call $read (i32.load (i32.const 32)) (i32.const 0) (i32.const 1) (i32.const 36)))
    (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 36)))))"#;
const ROWS: &str = "total and the confidential rows";

fn funded(cluster: &Cluster, name: &str) -> Person {
    let person = Person::new(cluster, name);
    person.stdout_of("faucet 100", "");
    person
}

/// Publishes a listing, and returns its reference.
fn publish(seller: &Person, words: &str) -> String {
    let listing = seller.json(&format!("catalog publish {words} --licence MIT"), "");
    listing["reference"].as_str().unwrap().to_owned()
}

/// Returns the options for a sale by use on the last three workers.
fn by_use(cluster: &Cluster) -> String {
    let host = |index: usize| {
        format!("machine==\"{}\"", cluster.workers[cluster.workers.len() - index].text("machine"))
    };
    format!("--by-use --allow-unsandboxed --hosts {}", [1, 2, 3].map(host).join("||"))
}

#[track_caller]
fn assert_fails(person: &Person, words: &str, reason: &str) {
    let ended = person.run(words, "");
    assert!(ended.status != 0 && ended.stderr.contains(reason), "{words}: {ended:?}");
}

/// Returns the sum of the royalties on an account's statement.
fn royalties(person: &Person) -> i128 {
    let statement = person.json("account statement --all", "");
    let lines = statement.as_array().unwrap().iter().filter(|line| line["cause"] == "royalty");
    lines.map(|line| minor(&line["balance_change"]) + minor(&line["held_change"])).sum()
}

/// An account that writes its own commands and bundles with the client library.
struct LibraryUser {
    client: Client,
    signer: Signer,
    runtime: Runtime,
}

impl LibraryUser {
    fn of(cluster: &Cluster, person: &Person) -> Self {
        let (runtime, signer) = (Runtime::new().unwrap(), keys::read(&person.key).unwrap());
        let client = runtime.block_on(Client::builder(cluster.addresses()).connect()).unwrap();
        Self { client: client.with_reader(&signer), signer, runtime }
    }

    fn can_read(&self, contents: &[u8]) -> bool {
        self.runtime.block_on(self.client.download(&sha256(&[contents]))).is_ok()
    }

    /// Submits a changed copy of a job to the machines that the account rents, and returns it once
    /// it has closed.
    fn resubmit<B: prost::Message + Default>(
        &self,
        cluster: &Cluster,
        job: &Value,
        change: impl FnOnce(&mut v1::SubmitArray, &mut B),
    ) -> v1::Job {
        let Self { client, signer, runtime } = self;
        let id = runtime.block_on(async {
            let job = client.job(&hex::decode(job.as_str().unwrap()).unwrap()).await.unwrap();
            let mut command = job.array.unwrap().again.unwrap();
            let mut custody = command.custody.take().unwrap();
            let mut bundle =
                B::decode(&client.download(&custody.bundle).await.unwrap()[..]).unwrap();
            change(&mut command, &mut bundle);
            let readers = Readers::Vault(custody.vault[..].try_into().unwrap());
            custody.bundle =
                client.upload(signer, &bundle.encode_to_vec(), readers).await.unwrap().into();
            command.custody = Some(custody);
            client.submit_one(signer, Kind::SubmitArray(command.into())).await.unwrap()
        });
        cluster.follow(&id, "the job closes", |job| !job.closed.is_empty())
    }
}

#[track_caller]
fn assert_no_results(job: &v1::Job, reason: &str) {
    assert!(
        job.array.as_ref().unwrap().done == 0 && job.reason.contains(reason),
        "{}: {}",
        job.state,
        job.reason
    );
}

/// Rents the last worker, so that it keeps the account's cache between jobs.
fn rent_a_host(cluster: &Cluster, person: &Person) {
    let query = format!("machine==\"{}\"", cluster.workers.last().unwrap().text("machine"));
    person.stdout_of("order place --price 1 --total 2 --for 1h --where", &query);
}

#[test]
fn a_fine_tune_is_sold_by_use_and_its_weights_stay_private() {
    let cluster = market(&["0.3"; 4], 4);
    let (author, customer) = (funded(&cluster, "author"), funded(&cluster, "customer"));
    let train =
        "train --model ../model.gguf --data ../counting.jsonl --steps 2 --batch 2 --sync step";
    author.stdout_of(&format!("{train} --learning-rate 0.05 --machines 2 --out tuned"), "");
    let model = publish(
        &author,
        &format!("model tuned --name tuned --price 1000 --with-verdict {}", by_use(&cluster)),
    );
    assert_eq!(customer.json("catalog show", &model)["verdict"]["result"], "accepted");

    let infer = |model: &str| format!("infer --model {model} --input ../requests.jsonl");
    assert_fails(
        &customer,
        &format!("{} --out paid --budget 0.1", infer(&model)),
        "with the royalty",
    );
    let keys = format!("model = '{model}'\ninput = '../requests.jsonl'\nout = 'paid'");
    customer.write("batch.toml", &format!("[inference]\n{keys}"));
    customer.stdout_of("job submit batch.toml", "");
    let result = customer.json("infer --out paid", "");
    author.stdout_of(&infer("tuned --here"), "--out=here");
    assert!(choices(&cluster, "customer/paid") == choices(&cluster, "author/here"));
    assert!(result["market"]["equal"].as_u64() > Some(0), "{result}");
    let tokens =
        result["prompt_tokens"].as_i64().unwrap() + result["completion_tokens"].as_i64().unwrap();
    let royalty = i128::from(tokens) * 1_000_000;
    assert_eq!((royalties(&author), royalties(&customer)), (royalty, -royalty), "{result}");
    assert_eq!(minor(&result["market"]["royalty"]), royalty + royalty / 100);
    assert_eq!(customer.json("proof verify paid", "")["holds"], true);

    let (seller, buyer) =
        (LibraryUser::of(&cluster, &author), LibraryUser::of(&cluster, &customer));
    for file in ["tuned/adapter_model.safetensors", "../model.gguf"] {
        let weights = fs::read(author.directory.join(file)).unwrap();
        assert!(seller.can_read(&weights) && !buyer.can_read(&weights), "{file}");
    }
    let (staged, here) = (infer(&model) + " --out x --stages 2", infer(&model) + " --out x --here");
    let others = [
        "catalog download",
        "serve --own-machines --listen 127.0.0.1:0 --model",
        "train --data ../counting.jsonl --model",
    ];
    for words in others.map(|words| format!("{words} {model}")).into_iter().chain([staged, here]) {
        assert_fails(&customer, &words, "sold by use");
    }

    rent_a_host(&cluster, &customer);
    hosts_refuse_changed_batches(&cluster, &buyer, &result["market"]["jobs"][0]);
    let forged = publish_with_another_models_verdict(&cluster, (&author, &seller), (train, &model));
    assert_fails(
        &customer,
        &(infer(&forged) + " --out forged --own-machines"),
        "not those of its training job",
    );
    assert_eq!(royalties(&author), 2 * royalty, "only the unchanged copy was paid for");
    cluster.assert_conserved();
}

fn hosts_refuse_changed_batches(cluster: &Cluster, buyer: &LibraryUser, job: &Value) {
    let changed = |change: fn(&mut v1::SubmitArray, &mut v1::InferenceBundle)| {
        buyer.resubmit(cluster, job, change)
    };
    let unchecked = changed(|job, _| job.verification.as_mut().unwrap().share_e6 = 0);
    assert_eq!(unchecked.closed, "completed");
    // The host now has the model in its cache and in its memory.
    assert_no_results(&changed(|job, _| job.listings = None), "no coordinator could provide");
    assert_no_results(
        &changed(|_, of| of.model.as_mut().unwrap().adapter = None),
        "differs from its listing",
    );
    assert_no_results(
        &changed(|job, _| job.listings.as_mut().unwrap().tokens_max -= 1),
        "more tokens",
    );
    assert_no_results(&changed(|_, bundle| bundle.parts[0].tokens_max -= 1), "more tokens");
}

/// Lists an adapter that was trained locally, and names the training job of the listing `genuine`.
fn publish_with_another_models_verdict(
    cluster: &Cluster,
    (author, seller): (&Person, &LibraryUser),
    (train, genuine): (&str, &str),
) -> String {
    author.stdout_of(train, "--here");
    let plain = publish(
        author,
        &format!("model counting-model --name plain --price 1 {}", by_use(cluster)),
    );
    let LibraryUser { client, signer, runtime } = seller;
    let terms = |name| runtime.block_on(client.find_listing(name, &[])).unwrap().terms;
    let forged = v1::PublishListing {
        name: "forged".to_owned(),
        training: terms(genuine).training,
        ..terms(&plain)
    };
    runtime.block_on(client.submit_one(signer, Kind::PublishListing(forged.into()))).unwrap();
    plain.replace("plain", "forged")
}

#[test]
fn an_application_reads_a_data_set_that_its_buyer_cannot() {
    let cluster = market(&["0.3"; 4], 2);
    let [author, curator, customer] =
        ["author", "curator", "customer"].map(|name| funded(&cluster, name));
    let (module, sale) = (wat::parse_str(HEAD).unwrap(), by_use(&cluster));
    fs::write(author.directory.join("head.wasm"), &module).unwrap();
    curator.write("data/rows.txt", ROWS);
    let application =
        publish(&author, &format!("application head.wasm --name head --price 0.1 {sale}"));
    let data = publish(
        &curator,
        &format!("data data --name census --price 0.2 {sale} --application {application}"),
    );

    let run = format!("run --wasm {application} --input {data}");
    let job = customer.json(&format!("{run} {RENT} --tasks 3"), "");
    assert!(
        job["results"][2]["stdout"] == "total" && job["verification"]["equal"].as_u64() > Some(0),
        "{job}"
    );
    assert_eq!(
        [&author, &curator, &customer].map(royalties),
        [300_000_000, 600_000_000, -900_000_000]
    );
    assert_fails(
        &customer,
        &format!("proof make receipt --job {}", job["job"].as_str().unwrap()),
        "sold by use",
    );

    assert_fails(&customer, &format!("{run} {RENT} --keep census/rows.txt"), "no such file");
    assert_fails(&customer, &format!("{run} --budget 0.3"), "must exceed the royalties");
    assert_fails(
        &customer,
        &format!("run --input {data} -- cat census/rows.txt"),
        "applications that it names",
    );
    let buyer = LibraryUser::of(&cluster, &customer);
    assert!(!buyer.can_read(ROWS.as_bytes()) && !buyer.can_read(&module));

    // The host reads the data set for this very job, but not for a file of the buyer's bundle.
    rent_a_host(&cluster, &customer);
    let copying = buyer.resubmit(&cluster, &job["job"], |_, bundle: &mut v1::Bundle| {
        let (pack, bytes) = (bundle.files.get_or_insert_default(), ROWS.len() as u32);
        pack.files.push(v1::PackedFile {
            path: "copy".to_owned(),
            bytes: bytes.into(),
            executable: false,
        });
        pack.parts.push(v1::PackPart { sha256: sha256(&[ROWS.as_bytes()]).into(), bytes });
        bundle.outputs.push("copy".to_owned());
    });
    assert_no_results(&copying, "no coordinator could provide");

    // These workers run renters' programs outside containers, so they are no hosts by default.
    let strict = sale.replace("--allow-unsandboxed", "");
    let strict = publish(&author, &format!("model ../model.gguf --name strict --price 1 {strict}"));
    assert_fails(
        &customer,
        &format!("infer --model {strict} --input ../requests.jsonl --out x"),
        "is a host",
    );
    cluster.assert_conserved();
}

#[test]
fn all_three_kinds_are_sold_for_download_and_used_by_reference() {
    let mut cluster = market(&["0.3"; 2], 2);
    let (author, customer) = (funded(&cluster, "author"), funded(&cluster, "customer"));
    customer.add_worker(&mut cluster, "");
    author.stdout_of("train --data ../counting.jsonl --layers 1 --width 32 --heads 2 --steps 4 --sync step --out small", "");
    fs::write(author.directory.join("program.wasm"), wat::parse_str(HEAD).unwrap()).unwrap();
    let large = "0123456789".repeat(1_700_000);
    let files = [("rows.txt", ROWS), ("more/empty", ""), ("more/large", &large)];
    files.iter().for_each(|(name, text)| author.write(&format!("data/{name}"), text));
    author.write("data/.env", "a secret");
    let model = publish(&author, "model small --name counter --price 2 --with-verdict");
    let data = publish(&author, "data data --name census --price 3");
    let application = publish(&author, "application program.wasm --name head --price 0");
    assert_fails(
        &author,
        "catalog publish data data --name census --price 1 --licence MIT",
        "another name",
    );
    let names = |options| {
        let listed = customer.json("catalog list", options);
        listed.as_array().unwrap().iter().map(|of| of["name"].clone()).collect::<Value>()
    };
    assert_eq!(
        (names(""), names("--kind=model")),
        (json!(["census", "counter", "head"]), json!(["counter"]))
    );

    customer
        .write("job.toml", &format!("name = 'head'\nwasm = '{application}'\ninputs = ['{data}']"));
    assert_fails(&customer, "job submit job.toml", "you have not bought it");
    assert!(!LibraryUser::of(&cluster, &customer).can_read(ROWS.as_bytes()));
    customer.stdout_of("catalog buy", &format!("{:.8}/census", author.account));
    assert!(customer.stdout_of("job submit job.toml --wait", "").contains("total"));

    author.stdout_of("catalog withdraw census", "");
    assert_eq!(names(""), json!(["counter", "head"]));
    customer.stdout_of("catalog download", &data);
    assert_fails(&customer, &format!("catalog download {data}"), "already exists");
    let saved = |name: &str| fs::read_to_string(customer.directory.join("census").join(name)).ok();
    assert!(
        files.iter().all(|(name, text)| saved(name).as_deref() == Some(text))
            && saved(".env").is_none()
    );

    customer.stdout_of("catalog download", &model);
    assert!(
        author.directory.join("small/proof").exists()
            && !customer.directory.join("counter/proof").exists()
    );
    customer.write("prompts.txt", "one two\n");
    let infer = "infer --input prompts.txt --max-tokens 4 --own-machines --out answers --model";
    assert_eq!(customer.json(infer, &model)["answered"], 1);
    let tuned = customer
        .json("train --data ../counting.jsonl --steps 2 --sync step --out tuned --model", &model);
    assert!(customer.directory.join("tuned/adapter_model.safetensors").exists(), "{tuned}");
    let server = metered::serve(&customer, &format!("{model} --own-machines"));
    let request = json!({ "model": "counter", "prompt": "one", "max_tokens": 2 });
    assert_eq!(server.request("completions", None, &request).0, 200);
    server.stop("-INT");
    assert_eq!([&author, &customer].map(royalties), [5_000_000_000, -5_000_000_000]);
    cluster.assert_conserved();
}
