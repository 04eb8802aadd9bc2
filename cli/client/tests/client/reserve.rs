//! Pay-in addresses and the plans of withdrawals, with the values of `docs/use/money.md`.

use crate::fake::{BUYER, FakeCluster, Market, assert_line, assert_refused, id, wire};
use matrixai_chain::{Address, pay_in_address};
use matrixai_client::{
    Result,
    money::{mai, parse_mai},
    reserve::{AutoWithdrawalSpec, Receiver, WithdrawalAmount, WithdrawalPlan},
    v1::{self, command::Kind},
};
use matrixai_protocol::ids::account_id;
use prost::Message as _;
use std::sync::atomic::{AtomicBool, Ordering};
use tonic::Status;

/// An example of EIP-55.
const WALLET: &str = "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed";
const CONTRACT: Address = Address([0x11; 20]);
const TOKEN: Address = Address([0x22; 20]);

/// Describes a token with six decimals, a fee of 0.5, a daily cap of 1,000 and a delay of a day.
fn genesis() -> v1::Genesis {
    let backing = v1::Backing {
        chain_id: 8_453,
        contract: CONTRACT.to_vec(),
        token: TOKEN.to_vec(),
        symbol: "USDC".to_owned(),
        decimals: 6,
        delay_s: 86_400,
        daily_cap_tokens: 1_000_000_000,
        withdrawal_fee_tokens: 500_000,
        ..Default::default()
    };
    v1::Genesis { backing: Some(backing), ..Default::default() }
}

fn reporting(market: Market, reserve: v1::GetReserveReply) -> Market {
    market.answer("Reserve/GetReserve", move |_: v1::GetReserveRequest| Ok(reserve.clone()))
}

fn listing(market: Market, withdrawals: Vec<v1::Withdrawal>) -> Market {
    let reply = v1::ListWithdrawalsReply { withdrawals, ..Default::default() };
    market.answer("Reserve/ListWithdrawals", move |_: v1::ListWithdrawalsRequest| Ok(reply.clone()))
}

fn backed(balance: &str) -> Market {
    let buyer = v1::Account { id: id(BUYER), balance: wire(balance), ..Default::default() };
    let market = Market::new([]).genesis(&genesis()).account(BUYER, balance);
    // A plan also looks up its receiver, which is not the id of a named account.
    let market = market.answer("Accounts/GetAccount", move |of: v1::GetAccountRequest| {
        let is_buyer = of.account.len() == 32 || of.account == buyer.id;
        is_buyer.then(|| buyer.clone()).ok_or_else(|| Status::not_found("no account"))
    });
    listing(reporting(market, Default::default()), Vec::new())
}

fn without_account(market: Market, status: fn() -> Status) -> Market {
    market.answer("Accounts/GetAccount", move |_: v1::GetAccountRequest| {
        Err::<v1::Account, _>(status())
    })
}

fn plan(cluster: &FakeCluster, amount: &str, address: &str) -> Result<WithdrawalPlan> {
    let (amount, receiver) = (WithdrawalAmount::parse(amount)?, Receiver::parse(address, false)?);
    cluster.run(cluster.client.plan_withdrawal(&cluster.signer, amount, receiver))
}

fn address_of(account: &[u8]) -> Address {
    pay_in_address(CONTRACT, TOKEN, account.try_into().unwrap())
}

#[test]
fn a_delegated_key_gets_the_pay_in_address_of_its_team_and_cannot_withdraw() {
    let market = Market::new([]).genesis(&genesis()).account(BUYER, "100");
    let cluster = reporting(market, Default::default()).delegated_key("5").start();
    let target = cluster.run(cluster.client.own_pay_in_target(&cluster.signer)).unwrap();
    assert_eq!((target.address, target.is_open), (address_of(&id(BUYER)), true));
    assert_refused(
        plan(&cluster, "10", WALLET),
        "beyond_role",
        "a delegated key cannot withdraw: give the account's own key with --key",
    );
    assert_eq!(cluster.commands(), []);
}

#[test]
fn a_coordinator_cannot_substitute_another_contract() {
    let mut forged = genesis();
    forged.backing.as_mut().unwrap().contract = vec![0x33; 20];
    let reply = v1::GetGenesisReply { genesis: forged.encode_to_vec(), ..Default::default() };
    let market =
        backed("0").answer("Cluster/GetGenesis", move |_: v1::GetGenesisRequest| Ok(reply.clone()));
    let cluster = market.start();
    let target = cluster.run(cluster.client.own_pay_in_target(&cluster.signer));
    assert_eq!(target.unwrap_err().name(), "tampered");
}

#[test]
fn a_newcomer_gets_an_address_only_if_its_key_can_open_the_account() {
    let newcomer = || without_account(backed("0"), || Status::not_found("no account"));
    let target = |market: Market| {
        let cluster = market.start();
        let target = cluster.run(cluster.client.own_pay_in_target(&cluster.signer))?;
        let account = account_id(&cluster.client.cluster_id(), &cluster.signer.public_key());
        assert_eq!(target.address, address_of(&account));
        assert!(matches!(cluster.commands()[..], [Kind::CreateAccount(_)]));
        Result::Ok(target.is_open)
    };
    let refusal = |market| -> String {
        target(market).map_err(|error: matrixai_client::Error| error.name().to_owned()).unwrap_err()
    };
    assert!(target(newcomer()).unwrap());
    assert!(!target(newcomer().refusing(334, "unfunded_budget", "")).unwrap());
    assert_eq!(refusal(newcomer().refusing(350, "network_closed", "")), "network_closed");
    // After another failure, the key may still be a delegated one, whose derived account nobody can open.
    assert_eq!(refusal(without_account(backed("0"), || Status::internal("broken"))), "internal");
}

#[test]
fn an_account_that_another_command_has_just_opened_gets_its_address() {
    let was_read = AtomicBool::new(false);
    let market = backed("0").answer("Accounts/GetAccount", move |_: v1::GetAccountRequest| {
        match was_read.swap(true, Ordering::Relaxed) {
            true => Ok(v1::Account { id: id(BUYER), ..Default::default() }),
            false => Err(Status::not_found("no account")),
        }
    });
    let cluster = market.refusing(24, "account_exists", "").start();
    let target = cluster.run(cluster.client.own_pay_in_target(&cluster.signer)).unwrap();
    assert_eq!((target.address, target.is_open), (address_of(&id(BUYER)), true));
}

#[test]
fn a_plan_warns_of_open_withdrawals_to_the_same_receiver() {
    let part = |receiver: Vec<u8>| {
        let terms =
            v1::WithdrawalTerms { receiver, amount_tokens: 20_000_000, ..Default::default() };
        v1::Withdrawal { terms: Some(terms), ..Default::default() }
    };
    let wallet = hex::decode(&WALLET[2..]).unwrap();
    let open = vec![part(wallet.clone()), part(vec![0x44; 20]), part(wallet)];
    assert_line(
        &plan(&listing(backed("100"), open).start(), "40", WALLET).unwrap().summary(),
        "Your account is already withdrawing 40 MAI to this address. This is an additional \
         withdrawal.",
    );
}

#[test]
fn a_mistyped_account_has_no_pay_in_address() {
    let cluster = backed("0").start();
    let target = cluster.run(cluster.client.pay_in_target(&id("nobody")));
    assert_eq!(target.unwrap_err().name(), "not_found");
}

#[test]
fn a_test_network_points_to_its_faucet() {
    let genesis = v1::Genesis { test_network: true, ..Default::default() };
    assert_refused(
        plan(&Market::new([]).genesis(&genesis).start(), "10", WALLET),
        "not_backed",
        "no token backs this network's money, so nothing can be paid in or withdrawn: `matrixai \
         faucet` gives test money",
    );
}

#[test]
fn a_plan_states_the_fee_and_the_waiting_time() {
    let cluster = backed("100").start();
    let plan = plan(&cluster, "40", WALLET).unwrap();
    assert_eq!(
        plan.summary(),
        format!(
            "40 MAI leave your account, including a fee of 0.5 MAI.\n\
             {WALLET} receives 39.5 USDC on Base (chain 8453).\n\
             The payment takes at least 1d.\n\
             A withdrawal cannot be cancelled."
        )
    );
    let receiver = hex::decode(&WALLET[2..]).unwrap();
    let command = Kind::WithdrawTokens(v1::WithdrawTokens { amount: wire("40"), receiver });
    assert_eq!((plan.command(), cluster.commands()), (command, vec![]));
}

#[test]
fn an_amount_above_the_cap_pays_one_fee_and_waits_one_day_for_each_part() {
    let cluster = backed("100000").start();
    for (amount, parts, fee, days) in [
        ("1000", 1, "0.5", 1),
        ("1000.000001", 2, "1", 2),
        ("2500", 3, "1.5", 3),
        ("64000", 64, "32", 64),
    ] {
        let plan = plan(&cluster, amount, WALLET).unwrap();
        assert_eq!((plan.parts, &*mai(plan.fee), plan.wait_s()), (parts, fee, days * 86_400));
    }
    assert_line(
        &plan(&cluster, "2500", WALLET).unwrap().summary(),
        "The amount exceeds the daily cap, so it is paid in 3 parts, one on each day. The first \
         takes at least 1d, and the last at least 3d.",
    );
    assert_refused(
        plan(&cluster, "64000.000001", WALLET),
        "bad_withdrawal",
        "one withdrawal takes at most 64000 MAI, which is the daily cap of 64 days",
    );
}

#[test]
fn amounts_are_whole_units_above_the_fee_and_leave_the_minimum_balance() {
    let genesis = v1::Genesis { minimum_balance: wire("1"), ..genesis() };
    let cluster = backed("12.345678912").genesis(&genesis).start();
    assert_eq!(mai(plan(&cluster, "all", WALLET).unwrap().amount), "11.345678");
    assert_eq!(plan(&cluster, "0.500001", WALLET).unwrap().received(), 1_000);
    for (amount, name, text) in [
        (
            "12",
            "insufficient_funds",
            "the account can withdraw at most 11.345678912 MAI, because it must keep 1 MAI",
        ),
        (
            "2.0000005",
            "bad_withdrawal",
            "USDC has 6 decimals, so 2.0000005 MAI cannot be withdrawn: the next smaller amount \
             is 2 MAI",
        ),
        (
            "0.5",
            "bad_withdrawal",
            "the amount of 0.5 MAI does not exceed the withdrawal fee of 0.5 MAI",
        ),
    ] {
        assert_refused(plan(&cluster, amount, WALLET), name, text);
    }
    assert_refused(
        plan(&backed("0").start(), "all", WALLET),
        "bad_withdrawal",
        "the account has nothing to withdraw",
    );
    assert!(WithdrawalAmount::parse("max").unwrap_err().message().ends_with("the word `all`"));
}

#[test]
fn a_receiver_needs_a_valid_checksum_and_must_be_able_to_use_the_tokens() {
    let (lower, mistyped) = (WALLET.to_lowercase(), WALLET.replace("605", "606"));
    assert_eq!(Receiver::parse(&lower, true).unwrap(), Receiver::parse(WALLET, false).unwrap());
    for (text, allows_no_checksum) in
        [(&*lower, false), (&mistyped, true), (&WALLET[..41], true), (&WALLET[2..], true)]
    {
        assert_eq!(Receiver::parse(text, allows_no_checksum).unwrap_err().name(), "bad_address");
    }
    let cluster = backed("100").start();
    for address in [Address::ZERO, CONTRACT, TOKEN, address_of(&id(BUYER))] {
        assert_eq!(plan(&cluster, "10", &address.to_string()).unwrap_err().name(), "bad_receiver");
    }
}

#[test]
fn a_pause_and_other_withdrawals_delay_a_withdrawal_and_other_halts_refuse_it() {
    let plan_with = |halts: &[&str], withdrawing: &str| {
        let halts = halts.iter().map(|halt| (*halt).to_owned()).collect();
        let reserve =
            v1::GetReserveReply { halts, withdrawing: wire(withdrawing), ..Default::default() };
        plan(&reporting(backed("100"), reserve).start(), "100", WALLET)
    };
    assert!(plan_with(&["paused"], "0").unwrap().summary().contains("contract is paused"));
    for halt in ["no_tolerance", "restoring", "unexplained_withdrawal", "shortfall"] {
        assert_eq!(plan_with(&["paused", halt], "0").unwrap_err().name(), "reserve_halted");
    }
    // 900 and 100 MAI still fit into one day's cap.
    assert_eq!(plan_with(&[], "900").unwrap().competing, 0);
    assert_line(
        &plan_with(&[], "901").unwrap().summary(),
        "Open withdrawals of 901 MAI share the daily cap with it, and may delay it by days.",
    );
}

#[test]
fn automatic_withdrawals_need_a_threshold_above_the_fee() {
    let cluster = backed("0").start();
    let plan = |threshold| {
        let spec = AutoWithdrawalSpec {
            receiver: Receiver::parse(WALLET, false).unwrap(),
            threshold: parse_mai(threshold).unwrap(),
            keep: parse_mai("5").unwrap(),
        };
        cluster.run(cluster.client.plan_auto_withdrawal(&cluster.signer, spec))
    };
    let (rule, summary) = plan("50").unwrap();
    assert_eq!((rule.threshold, rule.keep), (wire("50"), wire("5")));
    assert!(summary.starts_with("Whenever your account can spend at least 55 MAI, all but 5 MAI"));
    assert!(!plan("5").unwrap().1.contains("a tenth"));
    assert!(plan("4.9").unwrap().1.contains("a tenth"));
    assert_eq!(plan("0.5").unwrap_err().name(), "bad_withdrawal");
}

#[test]
fn a_plan_names_the_cap_if_earlier_payments_may_have_used_it() {
    let names_cap = |paid_out: &str| {
        let reserve = v1::GetReserveReply { paid_out: wire(paid_out), ..Default::default() };
        let plan = plan(&reporting(backed("150"), reserve).start(), "150", WALLET).unwrap();
        plan.summary().contains("renews at midnight UTC")
    };
    assert_eq!([names_cap("850"), names_cap("882")], [false, true]);
}

#[test]
fn an_account_id_is_refused_as_a_receiver() {
    let bare = Receiver::parse(&hex::encode(id(BUYER)), true).unwrap_err();
    let address = Address::from_slice(&id(BUYER)).unwrap().to_string();
    let prefixed = plan(&backed("100").start(), "10", &address).unwrap_err();
    assert_eq!((bare.name(), prefixed.name()), ("bad_address", "bad_receiver"));
    for error in [bare, prefixed] {
        assert!(error.hint().unwrap().contains("`account transfer`"));
    }
}

#[test]
fn a_replaced_key_is_not_told_to_open_an_account() {
    let market = without_account(backed("0"), || {
        Status::not_found("no account has this key, which has been used before and cannot open one")
    });
    assert_refused(
        plan(&market.start(), "10", WALLET),
        "unknown_signer",
        "this key has been replaced or revoked: give the account's current key with --key",
    );
}

#[test]
fn open_withdrawals_are_fetched_page_by_page() {
    let market = backed("0").answer("Reserve/ListWithdrawals", |of: v1::ListWithdrawalsRequest| {
        let sequence = of.after_sequence + 1;
        let withdrawals = vec![v1::Withdrawal { sequence, ..Default::default() }];
        Ok(v1::ListWithdrawalsReply { withdrawals, more: sequence < 3, ..Default::default() })
    });
    let cluster = market.start();
    let listed = cluster.run(cluster.client.withdrawals(&[])).unwrap().withdrawals;
    assert_eq!(Vec::from_iter(listed.iter().map(|part| part.sequence)), [1, 2, 3]);
}
