//! A model that is sold by use is served and fine-tuned on its hosts, and is paid by the token.

use super::{
    LibraryUser, assert_fails, assert_no_results, by_use, funded, publish, rent_a_host, royalties,
};
use crate::{
    harness::{Cluster, minor, person::Person},
    inference::{ask, chat, choices, market, streamed, swap_model, worker_of},
    serving::Server,
};
use matrixai_proto::v1;
use serde_json::{Value, json};

/// The royalty of one token at a price of 1,000 MAI per million, in minor units.
const TOKEN: i128 = 1_000_000;
const TRAIN: &str = "train --data ../counting.jsonl --sync step --batch 4 --seed 5";

pub(super) fn serve(person: &Person, model_and_options: &str) -> Server {
    let line = format!("serve --output json --listen 127.0.0.1:0 --model {model_and_options}");
    Server::start(person.command(env!("CARGO_BIN_EXE_matrixai")).args(line.split(' ')))
}

/// Starts a cluster in which an author sells the model `m` on three of four machines, and returns
/// the author, a customer and the listing.
fn selling() -> (Cluster, Person, Person, String) {
    let cluster = market(&["0.3"; 4], 2);
    let (author, customer) = (funded(&cluster, "author"), funded(&cluster, "customer"));
    let model = publish(
        &author,
        &format!("model ../model.gguf --name m --price 1000 {}", by_use(&cluster)),
    );
    (cluster, author, customer, model)
}

/// Sends a request, and returns the number of its tokens if it is answered.
fn tokens_of_answer(server: &Server) -> Option<i128> {
    let (_, response) = server.request("chat/completions", None, &chat(0));
    response["usage"]["total_tokens"].as_i64().map(i128::from)
}

fn newest_job(cluster: &Cluster, person: &Person) -> v1::Job {
    let id = hex::decode(person.json("job list", "")[0]["job"].as_str().unwrap()).unwrap();
    cluster.follow(&id, "it exists", |_| true)
}

#[test]
fn a_server_pays_exactly_for_its_tokens_until_its_budget_or_the_sale_ends() {
    let (cluster, author, customer, model) = selling();
    let server = serve(&customer, &format!("{model} --budget 50"));
    let tokens: i128 = (0..60).map(|_| tokens_of_answer(&server).unwrap()).sum();
    assert!(tokens > 2_048, "the allowance must be raised more than once");
    let notes = server.stop("-INT");
    assert!(notes.contains(&format!("for {tokens} tokens")), "{notes}");
    assert_eq!([&author, &customer].map(royalties), [tokens * TOKEN, -tokens * TOKEN]);

    let balance = || minor(&customer.json("account show", "")["balance"]);
    let (before, server) = (balance(), serve(&customer, &format!("{model} --budget 1")));
    let answered: i128 = std::iter::from_fn(|| tokens_of_answer(&server)).take(100).sum();
    let notes = server.exits_with(1);
    assert!(notes.contains("the budget is spent") && !notes.contains("replaced"), "{notes}");
    let (paid, cost) = (royalties(&author) / TOKEN - tokens, before - balance());
    assert!(
        500 < answered && answered <= paid + 1 && cost <= 1_000 * TOKEN,
        "{answered} {paid} {cost}"
    );

    let server = serve(&customer, &format!("{model} --budget 50"));
    author.stdout_of("catalog withdraw m", "");
    assert_eq!(tokens_of_answer(&server), None, "a host must not answer without an allowance");
    assert!(server.exits_with(1).contains("withdrawn"));
    cluster.assert_conserved();
}

#[test]
fn a_lying_host_earns_no_royalty_and_a_dead_one_only_for_what_it_delivered() {
    let (mut cluster, author, customer, model) = selling();
    let here = serve(&author, "../model.gguf --here --name m");
    let server = serve(&customer, &format!("{model} --budget 50"));
    let job = newest_job(&cluster, &customer);
    let liar = hex::encode(&job.array.unwrap().members[0].machine);
    swap_model(&cluster, worker_of(&cluster, &liar));
    assert_ne!(ask(&server, 0).0, ask(&here, 0).0);
    let is_settled =
        |job: &v1::Job| job.array.iter().flat_map(|of| &of.royalties).any(|of| of.settled);
    cluster.follow(&job.id, "the liar's job is settled", is_settled);
    assert_eq!(royalties(&author), 0);

    let victim = worker_of(&cluster, &ask(&server, 0).1[0]);
    assert_eq!(streamed(&server, || cluster.workers[victim].kill()), streamed(&here, || ()));
    server.stop("-INT");
    // The answer has 1,500 tokens, and the dead host's headroom of 1,024 is not paid.
    let paid = royalties(&author) / TOKEN;
    assert!((1_500..2_500).contains(&paid), "{paid}");
    cluster.assert_conserved();
}

#[test]
fn a_buyer_trains_and_runs_its_own_adapter_on_a_listed_fine_tune() {
    let cluster = market(&["0.3"; 4], 4);
    let (author, customer) = (funded(&cluster, "author"), funded(&cluster, "customer"));
    for options in [
        "--here --layers 2 --width 32 --heads 2 --sequence 128 --steps 4 --out base",
        "--model base --learning-rate 0.05 --steps 2 --machines 2 --out tuned",
    ] {
        author.stdout_of(&format!("{TRAIN} {options}"), "");
    }
    author.stdout_of("train --adapter tuned --merge --out merged", "");
    let sale = format!("--price 1000 {}", by_use(&cluster));
    let model = publish(
        &author,
        &format!("model tuned --name open --with-verdict --allow-training {sale}"),
    );
    let closed = publish(&author, &format!("model tuned --name closed {sale}"));

    let train = format!("{TRAIN} --steps 12 --learning-rate 0.05 --out own --model");
    assert_fails(&customer, &format!("{train} {closed}"), "does not allow training");
    for option in ["--merge", "--method full", "--stages 2", "--machines 2", "--detach", "--here"] {
        assert_fails(&customer, &format!("{train} {model} {option}"), "sold by use");
    }
    let plan = customer.json(&format!("{train} {model} --plan"), "");
    let (paid, here) =
        (customer.json(&train, &model), author.json(&format!("{train} merged --here"), ""));
    for field in ["root", "losses", "held_back_loss"] {
        assert!(!here[field].is_null() && paid[field] == here[field], "{paid}");
    }
    assert_eq!(paid["royalty"], plan["royalty_limit"]);
    assert!(paid["billed_tokens"].as_i64() > paid["tokens"].as_i64(), "validation is billed too");
    assert_eq!(json!(royalties(&author) / TOKEN), paid["billed_tokens"]);
    let checked = &customer.json("job show", paid["jobs"][0].as_str().unwrap())["verification"];
    assert!(
        checked["equal"].as_u64() > Some(0) && checked["equal"] == checked["checks"],
        "{checked}"
    );

    customer.write("more.toml", "name = 'more'\n[language]\nadapter = 'own'\ndata = '../counting.jsonl'\nsync = 'step'\nbatch = 4\nseed = 5\nsteps = 2");
    let continued = author.json(&format!("{TRAIN} --steps 2 --here --adapter own"), "");
    assert_eq!(customer.json("job submit more.toml --wait", "")["root"], continued["root"]);

    let infer = "infer --model own --input ../requests.jsonl --out answers";
    let batch = customer.json(infer, "");
    author.stdout_of(infer, "--here");
    assert!(choices(&cluster, "customer/answers") == choices(&cluster, "author/answers"));
    assert_eq!(customer.json("proof verify answers", "")["holds"], true);
    let server = serve(&customer, "own --name m --budget 5");
    assert_eq!(ask(&server, 0).0, ask(&serve(&author, "own --name m --here"), 0).0);
    server.stop("-INT");
    for words in ["train --merge --adapter own", "generate own one"] {
        assert_fails(&customer, words, "sold by use");
    }
    hosts_refuse_other_adapters(&cluster, &customer, &batch["market"]["jobs"][0], &closed);
    cluster.assert_conserved();
}

fn hosts_refuse_other_adapters(cluster: &Cluster, customer: &Person, job: &Value, closed: &str) {
    rent_a_host(cluster, customer);
    let buyer = LibraryUser::of(cluster, customer);
    let closed =
        hex::decode(customer.json("catalog show", closed)["id"].as_str().unwrap()).unwrap();
    let forbidden = buyer.resubmit(cluster, job, |job, _: &mut v1::InferenceBundle| {
        job.listings.as_mut().unwrap().listings = vec![closed];
    });
    assert_no_results(&forbidden, "differs from its listing");
    // The buyer's adapter is read in the job's name, so it cannot be a file of the seller.
    let borrowed = buyer.resubmit(cluster, job, |_, bundle: &mut v1::InferenceBundle| {
        let model = bundle.model.as_mut().unwrap();
        model.adapter = model.merged_adapter.clone();
    });
    assert_no_results(&borrowed, "no coordinator could provide");
}
