//! The rules of backed networks that scenarios cannot show: the genesis, real restores, a recovery, and
//! the limits of large queues.
#![allow(clippy::unwrap_used)]

use crate::common::{
    EnvelopeOptions, World,
    chain::{TOKEN_UNIT, address},
    key,
    language::{self, command_of, run_lines},
};
use matrixai_proto::v1::{self, reserve_event::Kind as Event};
use matrixai_state::{
    Money, Outcome, State,
    ids::{AccountId, NodeId},
    money::MAI,
    reserve::{self, Backing, Halt},
};
use proptest::prelude::*;
use prost::Message;

const FUNDED: &str = "genesis backed=1
    pay_in alice 100MAI
    alice: create_account => done";

fn backed_genesis() -> v1::Genesis {
    v1::Genesis::decode(&language::world_of(FUNDED).genesis[..]).unwrap()
}

/// Applies one envelope for each of these signers in a single log entry, and checks that all succeed.
fn submit_all(world: &mut World, signers: impl Iterator<Item = String>, texts: &[&str]) {
    let envelope = |signer: String| {
        let commands = texts.iter().map(|text| command_of(world, &signer, text, text)).collect();
        world.envelope(&signer, commands, &EnvelopeOptions::default())
    };
    let envelopes = signers.map(envelope).collect();
    let outcomes = world.apply(envelopes).results.iter().flat_map(|of| of.outcomes.iter());
    outcomes.for_each(|outcome| assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}"));
}

/// Returns a world with the accounts `u0`, `u1` and so on, which skips the checks after each entry.
fn crowd(accounts: usize, each_mai: u128) -> (World, impl Iterator<Item = String> + Clone) {
    let mut world = language::world_of(FUNDED);
    world.is_fast = true;
    let names = (0..accounts).map(|number| format!("u{number}"));
    for name in names.clone() {
        let amount_tokens = (each_mai * MAI / TOKEN_UNIT) as u64;
        let account = world.account(&name).0.into();
        world.chain.emit(Event::Swept(v1::TokensSwept { account, amount_tokens }));
    }
    world.poll_all();
    submit_all(&mut world, names.clone(), &["create_account"]);
    (world, names)
}

#[test]
fn a_pay_in_does_not_let_a_stranger_read_a_closed_network() {
    let mut world = language::world_of(FUNDED);
    let may_read = |world: &World| world.state.is_admitted_without_key(world.account("carol"));
    run_lines(&mut world, "admins: propose do=close => done\npay_in carol 9MAI");
    assert!(world.state.account(world.account("carol")).is_some() && !may_read(&world));
    run_lines(&mut world, "admins: propose do=admit of=carol => done");
    assert!(may_read(&world));
}

#[test]
fn each_mistake_in_a_backed_genesis_is_named() {
    type Change<T> = (&'static str, fn(&mut T));
    let of_network: [Change<v1::Genesis>; 7] = [
        ("test_network must be false", |g| g.test_network = true),
        ("faucet_total must be 0", |g| g.faucet_total = "1".into()),
        ("tolerates must be at least 1", |g| g.tolerates = 0),
        ("economy.dispute_s must be above 0", |g| g.economy = None),
        ("economy.issuer must be empty", |g| {
            g.economy.as_mut().unwrap().issuer = key("bank").into()
        }),
        ("economy.emission must be 0", |g| {
            let economy = g.economy.as_mut().unwrap();
            (economy.emission, economy.halving_epochs) = ("1".into(), 1);
        }),
        ("backing.signers.threshold", |g| g.backing.as_mut().unwrap().signers = None),
    ];
    let of_backing: [Change<v1::Backing>; 17] = [
        ("backing.chain_id", |b| b.chain_id = 0),
        ("backing.contract must have 20 bytes", |b| b.contract.truncate(19)),
        ("backing.token must have 20 bytes", |b| b.token = vec![0; 20]),
        ("backing.token must differ", |b| b.token = b.contract.clone()),
        ("backing.symbol", |b| b.symbol.clear()),
        ("backing.symbol must have no control", |b| b.symbol = "A\n".into()),
        ("backing.decimals", |b| b.decimals = 18),
        ("backing.delay_s", |b| b.delay_s = 0),
        ("backing.signature_lifetime_s", |b| b.signature_lifetime_s = 3),
        ("backing.signature_lifetime_s", |b| b.signature_lifetime_s = 604_801),
        ("backing.daily_cap_tokens", |b| b.daily_cap_tokens = b.withdrawal_fee_tokens),
        ("backing.sweep_min_tokens", |b| b.sweep_min_tokens = b.sweep_fee_tokens),
        ("backing.storage_price_max", |b| b.storage_price_max = "1.5".into()),
        ("backing.signers must be distinct", |b| b.signers.as_mut().unwrap().signers.reverse()),
        ("backing.signers.threshold", |b| b.signers.as_mut().unwrap().threshold = 2),
        ("backing.signers.threshold", |b| b.signers.as_mut().unwrap().threshold = 5),
        ("backing.guardians must not include", |b| b.guardians.push(address("n1").into())),
    ];
    let valid = backed_genesis();
    let check = |wanted: &str, change: &dyn Fn(&mut v1::Genesis)| {
        let mut genesis = valid.clone();
        change(&mut genesis);
        let error = State::genesis(&genesis.encode_to_vec()).expect_err(wanted).to_string();
        assert!(error.contains(wanted), "{error:?} does not say {wanted:?}");
    };
    of_network.into_iter().for_each(|(wanted, change)| check(wanted, &change));
    for (wanted, change) in of_backing {
        check(wanted, &|genesis| change(genesis.backing.as_mut().unwrap()));
    }
    let backing = Backing::read(&valid.backing.unwrap()).unwrap();
    assert_eq!(Backing::read(&backing.to_wire()), Ok(backing));
}

proptest! {
    #[test]
    fn the_parts_of_a_withdrawal_add_up_and_fit_the_contract(
        cap in prop_oneof![2..50_u64, Just(u64::MAX)],
        fee in 0..25_u64,
        caps in 0..66_u128,
        rest in 0..50_u128,
    ) {
        static VALID: std::sync::LazyLock<Backing> =
            std::sync::LazyLock::new(|| Backing::read(&backed_genesis().backing.unwrap()).unwrap());
        let backing = Backing { daily_cap_tokens: cap, withdrawal_fee_tokens: fee, ..VALID.clone() };
        let tokens = caps * u128::from(cap) + rest;
        let fewest = tokens.div_ceil(cap.into());
        let is_possible = (1..=64).contains(&fewest) && tokens >= fewest * u128::from(fee + 1);
        let parts = backing.split(backing.money(tokens));
        prop_assert_eq!(parts.is_ok(), is_possible);
        if let Ok(parts) = parts {
            prop_assert_eq!(parts.iter().map(|part| u128::from(*part)).sum::<u128>(), tokens);
            prop_assert_eq!(parts.len() as u128, fewest);
            prop_assert!(parts.iter().all(|part| fee < *part && *part <= cap));
        }
    }
}

#[test]
fn one_backup_can_be_restored_twice() {
    let mut backup = language::world_of(FUNDED);
    let mut ids = Vec::new();
    for round in 1..=2 {
        // Both restores have the same era, because that is the hash of the backup.
        let mut world = backup.fork();
        run_lines(
            &mut world,
            "restore e1\npoll\nalice: withdraw_tokens amount=10MAI => reserve_halted",
        );
        run_lines(&mut world, "at +901s\npoll");
        if round == 2 {
            run_lines(&mut world, "admins: propose do=reconcile => done");
        }
        run_lines(
            &mut world,
            "alice: withdraw_tokens amount=10MAI => done as w
             poll
             chain request id=w
             chain pay id=w
             poll
             see reserve halts=none surplus=0 open=0",
        );
        run_lines(&mut world, &format!("see account alice balance={}MAI", 100 - 10 * round));
        let hash = |hash, event| reserve::hash_events(&hash, event);
        assert_eq!(
            world.state.reserve_events_hash(),
            world.chain.events.iter().fold([0; 32], hash)
        );
        ids.push(world.named("w"));
        world.finish();
        (backup.chain, backup.now_ms) = (world.chain, world.now_ms);
    }
    assert_ne!(ids[0], ids[1]);
}

#[test]
fn a_lost_withdrawal_and_its_repetition_have_different_ids() {
    let backup = language::world_of(FUNDED);
    let ids = ["at +1s", "at +2s"].map(|time| {
        let mut world = backup.fork();
        run_lines(&mut world, &format!("{time}\nalice: withdraw_tokens amount=10MAI => done as w"));
        world.named("w")
    });
    assert_ne!(ids[0], ids[1]);
}

#[test]
fn no_money_enters_or_leaves_while_the_cluster_tolerates_nobody() {
    let mut world = language::world_of(FUNDED);
    run_lines(&mut world, "alice: withdraw_tokens amount=10MAI => done as w\npoll");
    // This is what `cluster recover` does. No log entry does it, so the replicas cannot follow.
    world.is_fast = true;
    world.state.exclude(NodeId(4));
    run_lines(
        &mut world,
        "restore e1
         chain sweep of=alice amount=5MAI
         poll
         at +1h
         poll
         see reserve halts=no_tolerance,restoring events=1 wanted=none
         see withdrawal w signatures=0
         alice: withdraw_tokens amount=10MAI => reserve_halted
         admins: propose do=add_node key=n5 port=5 => done
         n5: announce version=7 => done
         admins: propose do=promote node=5 => done
         poll
         see reserve events=1 wanted=n1,n2,n3,n5/3 signatures=0
         admins: propose do=tolerate of=1 => done
         see account alice balance=95MAI
         poll
         see reserve halts=none signatures=3
         see withdrawal w signatures=3",
    );
    world.state.check_invariants().unwrap();
}

#[test]
fn a_higher_tolerance_raises_the_quorum_and_the_threshold() {
    let world = language::world_of(
        "genesis backed=1 nodes=7
         poll
         chain sweep of=alice amount=5MAI
         poll n1 n2 n3
         admins: propose do=tolerate of=2 => done
         poll n4
         see reserve events=0 wanted=n1,n2,n3,n4,n5,n6,n7/5
         poll n5
         see reserve events=1",
    );
    world.finish();
}

#[test]
fn a_pay_in_beyond_the_maximum_supply_blocks_no_later_event() {
    let mut world =
        language::world_of("genesis backed=1 decimals=0\nalice: create_account => done");
    let account = world.account("alice");
    for amount_tokens in [u64::MAX, 7] {
        let account = account.0.into();
        world.chain.emit(Event::Swept(v1::TokensSwept { account, amount_tokens }));
    }
    world.poll_all();
    run_lines(
        &mut world,
        "events reserve.uncredited reserve.paid_in\nsee account alice balance=7MAI",
    );
    assert_eq!(world.state.solvency().unwrap().balance, Money::MAX);
    assert_eq!(world.state.reserve_halts(), []);
}

#[test]
fn a_full_queue_refuses_withdrawals_and_is_signed_from_its_front() {
    let accounts = reserve::OPEN_MAX as usize / reserve::OPEN_PER_ACCOUNT_MAX;
    let (mut world, names) = crowd(accounts, 256);
    submit_all(&mut world, names, &["withdraw_tokens amount=2MAI"; reserve::OPEN_PER_ACCOUNT_MAX]);
    run_lines(&mut world, "alice: withdraw_tokens amount=2MAI => too_many_withdrawals");
    assert_eq!(world.poll(&[1]), reserve::SIGNED_MAX / reserve::SIGNATURES_PER_COMMAND_MAX);
    let page = |account: Option<AccountId>, after, limit| {
        let reply = world.state.withdrawals_reply(account, after, limit).unwrap();
        let signed = reply.withdrawals.iter().filter(|of| !of.signatures.is_empty()).count();
        (reply.withdrawals.len(), signed, reply.more)
    };
    assert_eq!(page(None, 0, u32::MAX), (1_000, 1_000, true));
    assert_eq!(page(None, 1_000, 0), (1_000, 24, true));
    assert_eq!(page(Some(world.account("u0")), 100, 28), (28, 28, false));
    assert_eq!(page(None, u64::MAX, 0), (0, 0, false));
    let first = world.state.withdrawals_reply(None, 0, 1).unwrap().withdrawals.remove(0);
    world
        .chain
        .emit(Event::Voided(v1::WithdrawalVoided { id: first.terms.unwrap().id, fee_tokens: 0 }));
    run_lines(&mut world, "poll n1 n2 n3");
    run_lines(&mut world, "alice: withdraw_tokens amount=2MAI => done");
}

#[test]
fn each_entry_does_bounded_work_for_automatic_withdrawals() {
    let (mut world, names) = crowd(160, 5);
    submit_all(&mut world, names.clone(), &["auto_withdraw to=wallet threshold=10MAI"]);
    // A credit other than a transfer is noticed in its own entry, wherever the rotation stands.
    run_lines(&mut world, "pay_in u7 5MAI\nsee reserve open=1");
    submit_all(&mut world, names.skip(10), &["auto_withdraw to=wallet threshold=5MAI"]);
    (0..10).for_each(|_| world.tick());
    run_lines(
        &mut world,
        "n1: report_chain => done
         n2: report_chain => done
         n3: report_chain => done
         see reserve open=65 timer=0s
         tick
         tick
         see reserve open=151",
    );
    world.state.check_invariants().unwrap();
}

#[test]
fn one_proposal_reconciles_a_bounded_number_of_withdrawals() {
    let (mut world, _) = crowd(1, 5_000);
    for number in 0..=reserve::RECONCILED_MAX {
        let terms = v1::WithdrawalTerms {
            id: language::named_hash(&number.to_string()).into(),
            account: world.account("u0").0.into(),
            receiver: address("wallet").into(),
            amount_tokens: 2_000_000,
        };
        let request = v1::WithdrawalRequested { terms: Some(terms), era: vec![0; 32], due_s: 0 };
        world.chain.emit(Event::Requested(request));
    }
    run_lines(&mut world, "poll\nadmins: propose do=reconcile => done");
    assert_eq!(world.state.open_withdrawals(), (1_025, 1));
    assert!(world.state.reserve_halts().contains(&Halt::UnexplainedWithdrawal));
    run_lines(&mut world, "admins: propose do=reconcile => done\nsee reserve halts=none surplus=0");
    world.state.check_invariants().unwrap();
}

/// Checks the hashes of all tables of the reserve.
#[test]
fn reserve_rows_keep_their_bytes() {
    let world = language::world_of(
        "genesis backed=1
         pay_in alice 500MAI
         alice: create_account ; withdraw_tokens amount=150MAI => done ; done as w
         alice: withdraw_tokens amount=5MAI => done
         admins: propose do=close => done
         pay_in bob 5MAI
         chain request id=w
         chain remove signer=n4
         chain propose signers=n7,n8,n9
         admins: propose do=add_node key=n5 port=5 => done
         n5: announce version=7 => done
         admins: propose do=promote node=5 => done
         poll
         chain request id=stolen of=alice amount=5MAI
         poll n1 n2
         alice: auto_withdraw to=wallet threshold=5MAI keep=1MAI => done
         chain sweep of=alice amount=5MAI
         poll n3",
    );
    let is_of_reserve = |name: &str| {
        ["reserve", "withdrawal", "automatic", "unadmitted"].iter().any(|word| name.contains(word))
    };
    let tables = world.state.part_hashes().into_iter().filter(|(name, _)| is_of_reserve(name));
    let now: String =
        tables.map(|(name, hash)| format!("{name} {}\n", hex::encode(hash))).collect();
    assert_eq!(now.lines().count(), 16, "a table is empty:\n{now}");
    crate::format::check("reserve_rows", include_str!("golden/reserve_rows.txt"), &now);
}
