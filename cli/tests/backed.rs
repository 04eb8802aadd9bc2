//! Backed networks on a real execution client: tokens enter, pay for work and leave again.
#![allow(clippy::unwrap_used)]

mod chain;
mod economy;
mod network;
mod operating;

use crate::{
    harness::{minor, until},
    inference::random_model,
};
use network::{Backed, text};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::Stdio,
};

const TRAIN: &str = "train --model model.gguf --data data.jsonl --steps 3 --batch 4 --seed 5 \
                     --sync step --machines 2 --out adapter --yes";
const WITHDRAWAL_FEE: &str = "0.000002";

fn mai(amount: &str) -> i128 {
    minor(&amount.into())
}

/// Returns the address of a new wallet, which has neither ether nor tokens.
fn empty_wallet(backed: &Backed, name: &str) -> String {
    text(&backed.cluster.run(&["reserve", "wallet", name])["address"])
}

/// Runs a subcommand that must fail, and returns its JSON output.
fn failure(backed: &Backed, key: &str, line: &str) -> Value {
    let args = Vec::from_iter(line.split(' ').chain(["--key", key]));
    let output = backed.cluster.command(&args).output().unwrap();
    assert!(!output.status.success(), "{line}");
    String::from_utf8(output.stdout).unwrap().lines().last().unwrap().parse().unwrap()
}

/// The buyer has only a new key, and the network opens no account without its minimum balance.
fn a_newcomer_pays_in(backed: &Backed) {
    assert_eq!(failure(backed, "buyer.key", "account new")["error"]["code"], "account_unfunded");
    let mut command =
        backed.cluster.command(&["account", "pay-in", "--wait", "--key", "buyer.key"]);
    let mut waiting = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut printed = BufReader::new(waiting.stdout.take().unwrap())
        .lines()
        .map(|line| line.unwrap().parse::<Value>().unwrap());
    let target = printed.next().unwrap();
    assert_eq!(
        (&target["open"], text(&target["token"])),
        (&json!(false), backed.chain.token.clone())
    );
    // An amount below the minimum waits for the next one, and both pay one fee.
    backed.chain.transfer(&text(&target["address"]), "0.4");
    backed.chain.transfer(&text(&target["address"]), "99.6");
    until("the wait has ended", || backed.run("buyer.key", "account pay-in")["open"] == true);
    let credited = printed.next().unwrap();
    assert!(waiting.wait().unwrap().success());
    assert_eq!((&credited["credited"], &credited["open"]), (&json!("99.9"), &json!(true)));
}

fn a_delegated_key_sees_the_address_and_cannot_withdraw(backed: &Backed) {
    backed.run("buyer.key", "access add ci --role admin --out ci.key");
    let address = |key| backed.run(key, "account pay-in")["address"].clone();
    assert_eq!(address("ci.key"), address("buyer.key"));
    let line = format!("account withdraw 5 {} --dry-run", empty_wallet(backed, "ci.wallet"));
    assert_eq!(failure(backed, "ci.key", &line)["error"]["code"], "beyond_role");
}

/// Returns the key of the provider that has earned the most, once all earnings are unlocked.
fn the_buyer_pays_for_a_verified_fine_tune(backed: &mut Backed) -> String {
    backed.cluster.add_workers(&["0.4"; 3]);
    // At the usual prices, the pay for such a small job would not cover a withdrawal's fee.
    let offers = backed.cluster.run(&["offer", "list"]);
    for (index, worker) in backed.cluster.workers.iter().enumerate() {
        let mut offers = offers.as_array().unwrap().iter();
        let offer = offers.find(|of| of["machine"] == worker.text("machine")).unwrap();
        let line = format!("offer amend {} --price 100", text(&offer["offer"]));
        backed.run(&format!("trainer-{}.key", index + 1), &line);
    }
    let home = backed.cluster.home.path();
    fs::write(home.join("model.gguf"), random_model(1)).unwrap();
    fs::write(home.join("data.jsonl"), "{\"text\": \"one two three four five\"}\n".repeat(50))
        .unwrap();
    backed.run("buyer.key", TRAIN);
    backed.run("buyer.key", "proof verify adapter --all");
    let providers = [1, 2, 3].map(|number| format!("trainer-{number}.key"));
    until("the buyer's job has closed and the earnings are unlocked", || {
        providers.iter().map(String::as_str).chain(["buyer.key"]).all(|key| {
            let account = backed.run(key, "account show");
            account["locked"] == "0" && account["held"] == "0"
        })
    });
    providers.into_iter().max_by_key(|key| backed.balance(key)).unwrap()
}

/// A pay-in and its sweep vanish in a reorganisation, and a later pay-in reuses the event's number.
fn a_reorganised_pay_in_is_never_credited(backed: &Backed) {
    let (address, before) =
        (text(&backed.run("buyer.key", "account pay-in")["address"]), backed.balance("buyer.key"));
    let pending = || backed.run("buyer.key", "account show")["pending_pay_in"].clone();
    backed.chain.control("finality stop");
    backed.chain.transfer(&address, "700");
    until("the sweep is pending", || pending()["swept"] == "699.9");
    backed.chain.control("reorganise");
    backed.chain.control("finality resume");
    backed.pay_in("buyer.key", "2");
    assert_eq!(backed.balance("buyer.key"), before + mai("1.9"));
}

fn a_blocked_receiver_costs_only_the_fee(backed: &Backed) {
    let (blocked, before) = (empty_wallet(backed, "blocked.wallet"), backed.balance("buyer.key"));
    backed.chain.control(&format!("block {blocked}"));
    let voided = failure(backed, "buyer.key", &format!("account withdraw 5 {blocked} --wait"));
    assert_eq!(voided["error"]["code"], "withdrawal_voided", "{voided}");
    assert_eq!(minor(&voided["refunded"]), mai("5") - mai(WITHDRAWAL_FEE));
    assert_eq!(backed.balance("buyer.key"), before - mai(WITHDRAWAL_FEE));
    assert_eq!(backed.chain.balance(&blocked), 0);
}

/// Returns the amount that has left the account.
fn a_balance_is_withdrawn_automatically(backed: &Backed) -> i128 {
    let (wallet, before) = (empty_wallet(backed, "buyer.wallet"), backed.balance("buyer.key"));
    backed.run("buyer.key", &format!("account auto-withdraw {wallet} --threshold 10 --keep 50"));
    until("the automatic withdrawal is paid", || backed.chain.balance(&wallet) > 0);
    let withdrawn = before - backed.balance("buyer.key");
    assert_eq!(withdrawn, (before - mai("50")) / 1_000 * 1_000);
    assert_eq!(backed.chain.balance(&wallet), withdrawn - mai(WITHDRAWAL_FEE));
    backed.run("buyer.key", "account auto-withdraw --off");
    assert_eq!(backed.run("buyer.key", "account withdrawals")["automatic"], Value::Null);
    withdrawn
}

#[test]
fn tokens_pay_for_a_fine_tune_and_its_provider_withdraws_them() {
    let options = (["--withdrawal-fee", WITHDRAWAL_FEE], ["--minimum-balance", "0.5"]);
    let Some(mut backed) = Backed::start(&options.0, &options.1) else { return };
    backed.start_sender();
    a_newcomer_pays_in(&backed);
    assert_eq!(failure(&backed, "buyer.key", "faucet")["error"]["code"], "no_faucet");
    a_delegated_key_sees_the_address_and_cannot_withdraw(&backed);
    backed.cluster.decide(&["admin", "minimum", "0"]);
    let provider = the_buyer_pays_for_a_verified_fine_tune(&mut backed);

    let (earned, wallet) = (backed.balance(&provider), empty_wallet(&backed, "provider.wallet"));
    let plan = backed.run(&provider, &format!("account withdraw all {wallet} --dry-run"));
    assert_eq!((backed.balance(&provider), &plan["fee"]), (earned, &json!(WITHDRAWAL_FEE)));
    let paid = backed.run(&provider, &format!("account withdraw all {wallet} --wait"));
    // The token has three decimals fewer than MAI.
    let withdrawn = earned / 1_000 * 1_000;
    assert_eq!((minor(&paid["amount"]), backed.balance(&provider)), (withdrawn, earned % 1_000));
    assert_eq!(backed.chain.balance(&wallet), withdrawn - mai(WITHDRAWAL_FEE));
    assert_eq!(backed.chain.balance(&backed.contract), mai("99.9") - withdrawn);

    a_reorganised_pay_in_is_never_credited(&backed);
    a_blocked_receiver_costs_only_the_fee(&backed);
    economy::rewards_are_funded_and_set_explicitly(&backed);
    let automatic = a_balance_is_withdrawn_automatically(&backed);

    let remaining = mai("99.9") + mai("1.9") - withdrawn - mai(WITHDRAWAL_FEE) - automatic;
    assert_eq!(backed.chain.balance(&backed.contract), remaining);
    backed.assert_solvent();
    assert_eq!(backed.cluster.run(&["reserve", "status"])["surplus"], "0");
    backed.cluster.run(&["audit", "--from", "genesis", "--chain-url", &backed.chain.url]);
}
