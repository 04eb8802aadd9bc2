//! The procedures of the runbook for the operators and the guardians of a backed network.

use super::{
    empty_wallet, failure, mai,
    network::{Backed, text},
};
use crate::harness::{Process, until};
use serde_json::{Value, json};
use std::{fs, os::unix::fs::PermissionsExt as _, process::Stdio};

const ANN: &str = "ann.key";
const OPERATOR: &str = "operator.key";

/// Returns the options of a subcommand that sends a transaction.
fn paid(backed: &Backed) -> String {
    format!("--chain-url {} --wallet deployer.wallet", backed.chain.url)
}

fn ledger(backed: &Backed) -> Value {
    backed.run(OPERATOR, "reserve status")
}

/// Reads the contract without the cluster.
fn contract(backed: &Backed) -> Value {
    let line =
        format!("reserve status --chain-url {} --contract {}", backed.chain.url, backed.contract);
    backed.run(OPERATOR, &line)["chain"].take()
}

/// Approves an action with the guardian's key, submits it, and returns the approval's file.
fn guardian_decides(backed: &Backed, action: &str) -> String {
    let state = contract(backed);
    let (chain_id, nonce) = (&state["chain_id"], &state["guardian_nonce"]);
    let (address, file) = (&backed.contract, format!("approval-{nonce}.json"));
    let line = format!(
        "reserve approve {action} --guardian guardian.wallet --contract {address} \
         --chain-id {chain_id} --nonce {nonce} --out {file}"
    );
    backed.run(OPERATOR, &line);
    backed.run(OPERATOR, &format!("reserve submit {file} {}", paid(backed)));
    file
}

/// Pays in without a transaction sender.
fn ann_sweeps_her_own_pay_in(backed: &Backed) {
    let address = text(&backed.run(ANN, "account pay-in")["address"]);
    let sweep = format!("reserve sweep {}", paid(backed));
    assert_eq!(failure(backed, ANN, &sweep)["error"]["code"], "nothing_to_sweep");
    backed.chain.transfer(&address, "100.1");
    let penniless = sweep.replace("deployer.wallet", "guardian.wallet");
    assert_eq!(failure(backed, ANN, &penniless)["error"]["code"], "no_ether");
    assert_eq!(backed.run(ANN, &sweep)["amount"], "100");
    until("the sweep is credited", || backed.balance(ANN) == mai("100"));
}

fn a_request_is_stopped_while_the_cluster_is_down(backed: &mut Backed, receiver: &str) {
    backed.run(ANN, &format!("account withdraw 30 {receiver}"));
    until("the withdrawal is requested", || contract(backed)["requests"][0]["amount"] == "30");
    backed.cluster.coordinators.iter_mut().for_each(Process::kill);

    let pause = format!("reserve pause --data coordinator-1/data {}", paid(backed));
    let with_key = format!(
        "reserve pause --node-key coordinator-2/data/node.key --contract {} {}",
        backed.contract,
        paid(backed)
    );
    assert_eq!(backed.run(OPERATOR, &with_key)["result"], "paused");
    assert_eq!(backed.run(OPERATOR, &pause)["result"], "already_paused");
    let id = text(&contract(backed)["requests"][0]["id"]);
    let used = guardian_decides(backed, &format!("cancel {id}"));
    let again = failure(backed, OPERATOR, &format!("reserve submit {used} {}", paid(backed)));
    assert_eq!(again["error"]["code"], "bad_approval");
    assert_eq!(contract(backed)["requests"], json!([]));

    backed.cluster.coordinators.iter_mut().for_each(Process::restart);
    until("the cancelled withdrawal is refunded", || {
        let shown = backed.cluster.attempt(&["account", "show", "--key", ANN]);
        shown.is_ok_and(|account| account["balance"] == "100")
    });
    assert_eq!(ledger(backed)["halts"], json!(["paused"]));
    guardian_decides(backed, "resume");
    until("the pause has ended", || ledger(backed)["halts"] == json!([]));
}

fn the_signers_follow_a_replacement(backed: &mut Backed) {
    let old = ledger(backed)["reporters"][3]["signer"].clone();
    let first = backed.cluster.addresses().remove(0);
    backed.cluster.start_coordinator(&["--join", &first]);
    let new = &backed.cluster.coordinators[4];
    let node = format!("{}@{}@{}", new.text("node_key"), new.text("grpc"), new.text("web"));
    backed.cluster.decide(&["cluster", "replace", "4", &node]);
    let lacks_old =
        |signers: &Value| signers["addresses"].as_array().is_some_and(|all| !all.contains(&old));
    until("the last proposal is finalised", || lacks_old(&ledger(backed)["proposed_signers"]));
    backed.cluster.coordinators.remove(3);

    // The coordinators propose the same signers again, because their members are unchanged.
    guardian_decides(backed, "cancel-signers");
    until("the change is proposed again", || lacks_old(&contract(backed)["proposed_signers"]));
    assert!(!lacks_old(&contract(backed)["signers"]));
    backed.chain.control("advance 600");
    until("the signers have changed", || lacks_old(&ledger(backed)["signers"]));
}

#[test]
fn operators_pause_cancel_resume_and_change_the_signers() {
    // The delay passes only when the test advances the chain's clock.
    let Some(mut backed) = Backed::start(&["--delay", "10m"], &[]) else { return };
    let receiver = empty_wallet(&backed, "ann.wallet");
    let mode = fs::metadata(backed.cluster.home.path().join("ann.wallet")).unwrap().permissions();
    assert_eq!((mode.mode() & 0o777, &empty_wallet(&backed, "ann.wallet")), (0o600, &receiver));
    ann_sweeps_her_own_pay_in(&backed);
    backed.start_sender();
    a_request_is_stopped_while_the_cluster_is_down(&mut backed, &receiver);
    the_signers_follow_a_replacement(&mut backed);

    let pause = format!("reserve pause --data coordinator-4/data {}", paid(&backed));
    assert_eq!(failure(&backed, OPERATOR, &pause)["error"]["code"], "not_signer");
    // Without the first coordinator, a payment needs the signature of the new one.
    let first = text(&ledger(&backed)["reporters"][0]["signer"]);
    guardian_decides(&backed, &format!("remove-signer {first}"));
    backed.run(ANN, &format!("account withdraw 10 {receiver}"));
    until("the withdrawal is requested", || contract(&backed)["requests"][0]["amount"] == "10");
    backed.chain.control("advance 600");
    until("the withdrawal is paid", || backed.chain.balance(&receiver) == mai("9.8"));
    backed.assert_solvent();
}

/// Destroys the data of all coordinators, and restores it from the backup `monday`.
fn restore_the_backup(backed: &mut Backed) {
    let home = backed.cluster.home.path().to_owned();
    for number in 1..=4 {
        let key = home.join(format!("coordinator-{number}/data/node.key"));
        fs::copy(key, home.join(format!("{number}.key"))).unwrap();
    }
    backed.cluster.coordinators.iter_mut().for_each(Process::lose_disk);
    for number in 1..=4 {
        let options = format!("--member {number}.key --data coordinator-{number}/data");
        backed.run(OPERATOR, &format!("cluster restore monday --lose-later-entries {options}"));
    }
}

fn start_the_restored_coordinators(backed: &mut Backed) {
    // A backup lacks the ports that a coordinator has chosen, so they are named.
    for coordinator in &mut backed.cluster.coordinators {
        coordinator.succeed(&["--config", "../coordinator.toml"]);
    }
}

#[test]
fn a_restore_pays_nothing_twice_and_its_gap_is_funded() {
    let Some(mut backed) = Backed::start(&[], &["--signature-lifetime", "12s"]) else { return };
    let receiver = empty_wallet(&backed, "ann.wallet");
    backed.start_sender();
    backed.pay_in(ANN, "100.1");
    let bob = text(&backed.run("bob.key", "account new")["account"]);
    backed.run(OPERATOR, "cluster backup monday --data coordinator-1/data");

    // The restored ledger will lack the transfer, so Bob has no money for his withdrawal there.
    backed.run(ANN, &format!("account transfer {bob} 30"));
    backed.run("bob.key", &format!("account withdraw 30 {receiver} --wait"));
    backed.run(ANN, &format!("account withdraw 20 {receiver} --wait"));
    assert_eq!(backed.chain.balance(&receiver), mai("49.6"));
    restore_the_backup(&mut backed);
    backed.chain.control("finality stop");
    start_the_restored_coordinators(&mut backed);
    assert_eq!(failure(&backed, OPERATOR, "reserve reconcile")["error"]["code"], "restoring");
    backed.chain.control("finality resume");

    for (options, gap) in [("--wait", "30"), ("--spare-accounts", "50")] {
        let planned = backed.run(OPERATOR, &format!("reserve reconcile --dry-run {options}"));
        assert_eq!((&planned["result"], &planned["gap"]), (&json!("planned"), &json!(gap)));
        assert_eq!(planned["proposal"], Value::Null);
    }
    let proposed = backed.run(OPERATOR, "reserve reconcile --wait");
    assert_eq!((&proposed["result"], &proposed["gap"]), (&json!("open"), &json!("30")));
    assert_eq!(proposed["unexplained"].as_array().unwrap().len(), 2);
    assert_eq!(backed.run(OPERATOR, "reserve reconcile")["proposal"], proposed["proposal"]);
    backed.run("second.key", &format!("admin approve {}", text(&proposed["proposal"])));
    let short = failure(&backed, OPERATOR, "reserve reconcile");
    assert_eq!(
        (&short["error"]["code"], &short["gap"]),
        (&json!("reserve_shortfall"), &json!("30"))
    );
    let withdraw = format!("account withdraw 80 {receiver}");
    assert_eq!(failure(&backed, ANN, &withdraw)["error"]["code"], "reserve_halted");

    backed.chain.transfer(&backed.contract, "30");
    until("the gap is funded", || ledger(&backed)["halts"] == json!([]));
    assert_eq!(backed.run(OPERATOR, "reserve reconcile")["gap"], "0");
    backed.run(ANN, &format!("{withdraw} --wait"));
    let balances = [&receiver, &backed.contract].map(|address| backed.chain.balance(address));
    assert_eq!((balances, backed.balance(ANN)), ([mai("129.4"), 0], 0));
}

/// Closes the network, admits Ann, and starts a transaction sender with a key that can only read.
fn only_members_use_a_closed_network(backed: &mut Backed) {
    backed.cluster.decide(&["admin", "membership", "required"]);
    until("every coordinator refuses strangers", || {
        backed.cluster.addresses().iter().all(|address| {
            let args = ["--cluster", address.as_str(), "reserve", "status", "--key", ANN];
            backed.cluster.attempt(&args).is_err()
        })
    });
    // Ann gets no address, because she could not use the money that she would send there.
    assert_eq!(failure(backed, ANN, "account pay-in")["error"]["code"], "network_closed");
    let send = format!("reserve send --chain-url {} --wallet sender.wallet", backed.chain.url);
    assert_eq!(failure(backed, ANN, &send)["error"]["code"], "network_closed");

    let key = text(&backed.run(ANN, "account key")["key"]);
    backed.cluster.decide(&["admin", "admit", &key]);
    assert_eq!(backed.run(ANN, "account pay-in")["open"], true);
    backed.run(ANN, "access add sender --role read --out reader.key");
    backed.start_sender_with(&["--key", "../reader.key"]);
}

/// The first part is paid. The guardian cancels the other two, which would wait for days.
fn a_withdrawal_above_the_cap_has_three_parts(backed: &Backed, receiver: &str) {
    let withdraw = format!("account withdraw 24 {receiver} --wait");
    let open = || backed.run(ANN, "account withdrawals")["withdrawals"].as_array().unwrap().clone();
    let mut command = backed.cluster.command(&Vec::from_iter(withdraw.split(' ')));
    let waiting = command.args(["--key", ANN]).stdout(Stdio::piped()).spawn().unwrap();
    until("only the later parts are open", || open().len() == 2);
    let queued = open();
    for part in &queued {
        assert_eq!((&part["status"], &part["amount"]), (&json!("queued"), &json!("8")));
    }
    let release_ms = |part: &Value| part["release_ms"].as_u64().unwrap();
    assert_eq!(release_ms(&queued[1]) - release_ms(&queued[0]), 86_400_000);
    assert_eq!((backed.chain.balance(receiver), backed.balance(ANN)), (mai("7.8"), mai("76")));

    let ids = [text(&queued[0]["id"]), text(&queued[1]["id"])].join(" ");
    guardian_decides(backed, &format!("cancel {ids}"));
    let printed = String::from_utf8(waiting.wait_with_output().unwrap().stdout).unwrap();
    let voided: Value = printed.lines().last().unwrap().parse().unwrap();
    assert_eq!(voided["error"]["code"], "withdrawal_voided", "{voided}");
    assert_eq!(
        (&voided["parts"], &voided["fee"], &voided["refunded"]),
        (&json!(3), &json!("0.6"), &json!("16"))
    );
    assert_eq!(backed.balance(ANN), mai("92"));
}

#[test]
fn a_closed_network_splits_a_large_withdrawal_and_spares_its_account_after_a_restore() {
    let options = (["--daily-cap", "10"], ["--signature-lifetime", "12s"]);
    let Some(mut backed) = Backed::start(&options.0, &options.1) else { return };
    let receiver = empty_wallet(&backed, "ann.wallet");
    only_members_use_a_closed_network(&mut backed);
    backed.pay_in(ANN, "100.1");
    backed.run(OPERATOR, "cluster backup monday --data coordinator-1/data");
    a_withdrawal_above_the_cap_has_three_parts(&backed, &receiver);

    restore_the_backup(&mut backed);
    start_the_restored_coordinators(&mut backed);
    let planned = backed.run(OPERATOR, "reserve reconcile --wait --dry-run");
    assert_eq!((&planned["result"], &planned["gap"]), (&json!("planned"), &json!("0")));
    assert_eq!(backed.balance(ANN), mai("92"));
    let proposed = backed.run(OPERATOR, "reserve reconcile --spare-accounts");
    assert_eq!((&proposed["result"], &proposed["gap"]), (&json!("open"), &json!("8")));
    backed.run("second.key", &format!("admin approve {}", text(&proposed["proposal"])));
    assert_eq!(backed.balance(ANN), mai("100"));
    assert_eq!(failure(&backed, OPERATOR, "reserve reconcile")["gap"], "8");

    backed.chain.transfer(&backed.contract, "8");
    until("the gap is funded", || ledger(&backed)["halts"] == json!([]));
    assert_eq!(backed.chain.balance(&backed.contract), mai("100"));

    // The retired key cannot read the confirmation of its own replacement.
    let address = backed.run(ANN, "account pay-in")["address"].clone();
    backed.run(ANN, "account rotate next.key --yes");
    assert_eq!(backed.run("next.key", "account pay-in")["address"], address);
    assert_eq!(failure(&backed, ANN, "account pay-in")["error"]["code"], "key_retired");
}
