//! Scenario syntax for backed networks. All amounts are minor units, and the token has six decimals.
//!
//! ```text
//! genesis backed=1 cap=100MAI withdrawal_fee=1MAI  # four voters, two administrators, tolerance 1
//! admins: propose do=reconcile up_to=3 => done     # `admin` proposes and `admin2` approves
//! pay_in alice 50MAI                               # a sweep and a `poll`
//! chain sweep of=alice amount=50MAI                # the contract emits a finalised event
//! chain request id=w                               # with of=, to= or amount= the terms are forged
//! chain pay id=w                                   # also `void id=w fee=1MAI`, `pause` and `resume`
//! chain propose signers=n1,n2,n3,n5 threshold=3    # also `change`, `cancel` and `remove signer=n4`
//! chain gift amount=1MAI                           # changes the balance without an event; also `seize`
//! restore e1                                       # the coordinators have a new era
//! poll                                             # honest voters report and sign; or `poll n1 n2`
//! idle                                             # no voter has anything to report or to sign
//! part w2 w 1                                      # names the part that follows w by one
//! alice: withdraw_tokens amount=5MAI to=wallet => done as w
//! alice: auto_withdraw to=wallet threshold=5MAI keep=1MAI => done
//! n4: report_chain number=1 of=eve amount=5MAI balance=0 time=+1h era=e1 signer=n1 => done
//! n4: sign_reserve id=w lasts=+10m era=e1 => done  # or pause=0, or signers=n1,n2,n3 nonce=0
//! see reserve halts=none events=1 balance=50MAI surplus=0 wanted=none
//! see withdrawal w status=signing amount=5MAI signatures=4
//! see automatic alice threshold=5MAI
//! ```
//!
//! A network that tolerates a dishonest coordinator verifies proofs of possession, so the new keys of
//! `enrol`, `rotate`, `recover` and `access` must be named `rig1` to `rig9`.

use super::{
    super::{
        TestGenesis,
        chain::{TOKEN_UNIT, TestChain, address},
        key, seed,
    },
    Args, World, duration_ms, named_hash,
};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind, reserve_event::Kind as Event, reserve_signature::Subject},
};
use matrixai_protocol::{
    access::DELEGATED_KEY_DOMAIN,
    ids::{ACCOUNT_KEY_DOMAIN, ENROL_DOMAIN},
};
use matrixai_state::money::MAI;
use std::collections::BTreeMap;

/// Makes a genesis backed if its line asks for that.
pub(super) fn genesis(plain: TestGenesis, args: &Args<'_>) -> TestGenesis {
    if args.get("backed").is_none() {
        return plain;
    }
    let nodes = args.number("nodes", 4);
    let signers = (1..=nodes).map(|node| address(&format!("n{node}")).to_vec()).collect();
    let backing = v1::Backing {
        chain_id: 1_337,
        contract: address("contract").into(),
        token: address("token").into(),
        symbol: "TEST".into(),
        decimals: args.number("decimals", 6) as u32,
        first_block: 100,
        delay_s: 60,
        daily_cap_tokens: tokens(args, "cap", 100 * MAI),
        sweep_fee_tokens: 1,
        sweep_min_tokens: 2,
        withdrawal_fee_tokens: tokens(args, "withdrawal_fee", MAI),
        signers: Some(v1::SignerSet { signers, threshold: 3 }),
        signature_lifetime_s: 600,
        storage_price_max: args.money("storage_price_max", ""),
        guardians: vec![address("guardian").into()],
    };
    let economy = plain.economy.clone().unwrap_or_default();
    TestGenesis {
        nodes,
        test_network: false,
        faucet_daily: 0,
        faucet_total: 0,
        admins: 2,
        admin_threshold: 2,
        economy: Some(v1::Economy { dispute_s: args.number("dispute", 60), ..economy }),
        backing: Some(backing),
        ..plain
    }
}

fn tokens(args: &Args<'_>, name: &str, default: u128) -> u64 {
    (args.amount(name, default) / TOKEN_UNIT).try_into().unwrap()
}

fn signer_set(args: &Args<'_>) -> v1::SignerSet {
    let signers = args.required("signers").split(',').map(|name| address(name).into()).collect();
    v1::SignerSet { signers, threshold: args.number("threshold", 3) as u32 }
}

fn era(world: &World, args: &Args<'_>) -> Vec<u8> {
    args.get("era").map_or(world.chain.era, named_hash).into()
}

fn time_s(world: &World, args: &Args<'_>, name: &str, default: &str) -> u64 {
    world.now_ms.wrapping_add_signed(duration_ms(args.get(name).unwrap_or(default))) / 1_000
}

fn open_withdrawals(world: &World) -> Vec<v1::Withdrawal> {
    world.state.withdrawals_reply(None, 0, 0).unwrap_or_default().withdrawals
}

fn open_withdrawal(world: &World, name: &str) -> Option<v1::Withdrawal> {
    let prefix = world.named(name);
    let is_named = |of: &v1::Withdrawal| of.terms.as_ref().unwrap().id.starts_with(&prefix);
    open_withdrawals(world).into_iter().find(is_named)
}

/// Returns the terms of a withdrawal on the chain or in the ledger, or made-up ones for an unknown name.
fn terms(world: &World, name: &str) -> v1::WithdrawalTerms {
    let known = world.chain.request(&world.named(name));
    known.or_else(|| open_withdrawal(world, name)?.terms).unwrap_or_else(|| v1::WithdrawalTerms {
        id: [&world.named(name)[..], &[0; 12]].concat(),
        account: world.account("nobody").0.into(),
        receiver: address("wallet").into(),
        amount_tokens: 0,
    })
}

fn sweep(world: &World, args: &Args<'_>) -> Event {
    let account = world.account(args.get("of").unwrap_or("eve")).0.into();
    Event::Swept(v1::TokensSwept { account, amount_tokens: tokens(args, "amount", MAI) })
}

/// Runs a line of this syntax that has no signer, and returns whether the line is one.
pub(super) fn step(world: &mut World, line: &str, place: &str) -> bool {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words[..] {
        ["chain", verb, ..] => change_chain(world, verb, &Args::new(line, place)),
        ["pay_in", name, amount] => {
            let args = format!("of={name} amount={amount}");
            change_chain(world, "sweep", &Args::new(&args, place));
            world.poll_all();
        }
        ["poll"] => _ = world.poll_all(),
        ["poll", ref voters @ ..] => {
            let voters: Vec<u64> = voters.iter().map(|name| super::super::node(name).0).collect();
            world.poll(&voters);
        }
        ["idle"] => assert_eq!(world.poll_all(), 0, "{place}"),
        ["restore", era] => world.chain.era = named_hash(era),
        ["part", name, first, after] => {
            let wanted =
                open_withdrawal(world, first).unwrap().sequence + after.parse::<u64>().unwrap();
            let found = open_withdrawals(world).into_iter().find(|of| of.sequence == wanted);
            let id = found.unwrap().terms.unwrap().id;
            world.names.insert(name.to_owned(), *id.first_chunk().unwrap());
        }
        ["admins:", ..] => {
            let proposal = line.strip_prefix("admins").unwrap();
            if proposal.ends_with("=> done") {
                super::step(world, &format!("admin{proposal} as proposed"), place);
                super::step(world, "admin2: approve proposal=proposed => done", place);
            } else {
                super::step(world, &format!("admin{proposal}"), place);
            }
        }
        _ => return false,
    }
    true
}

fn change_chain(world: &mut World, verb: &str, args: &Args<'_>) {
    let named = || terms(world, args.required("id"));
    let due_s = world.now_ms / 1_000 + 60;
    let event = match verb {
        "sweep" => sweep(world, args),
        "request" => {
            let known = named();
            let terms = v1::WithdrawalTerms {
                account: args.get("of").map_or(known.account, |of| world.account(of).0.into()),
                receiver: args.get("to").map_or(known.receiver, |to| address(to).into()),
                amount_tokens: tokens(args, "amount", u128::from(known.amount_tokens) * TOKEN_UNIT),
                id: known.id,
            };
            let era = era(world, args);
            Event::Requested(v1::WithdrawalRequested { terms: Some(terms), era, due_s })
        }
        "pay" => Event::Paid(v1::WithdrawalPaid { id: named().id }),
        "void" => Event::Voided(v1::WithdrawalVoided {
            id: named().id,
            fee_tokens: tokens(args, "fee", 0),
        }),
        "propose" => {
            Event::SignersProposed(v1::SignersProposed { signers: Some(signer_set(args)), due_s })
        }
        "change" => Event::SignersChanged(signer_set(args)),
        "cancel" => Event::SignersCancelled(v1::SignersCancelled {}),
        "remove" => Event::SignerRemoved(v1::SignerRemoved {
            signer: address(args.required("signer")).into(),
        }),
        "pause" | "resume" => Event::PauseChanged(v1::PauseChanged { paused: verb == "pause" }),
        "gift" => return world.chain.balance_tokens += tokens(args, "amount", 0),
        "seize" => return world.chain.balance_tokens -= tokens(args, "amount", 0),
        other => panic!("{}: the chain cannot {other:?}", args.location),
    };
    world.chain.emit(event);
}

/// Builds a command of a backed network, or returns `None` if `verb` is not one.
pub(super) fn command(world: &World, signer: &str, verb: &str, args: &Args<'_>) -> Option<Kind> {
    let receiver = |name| address(name).to_vec();
    Some(match verb {
        "withdraw_tokens" => Kind::WithdrawTokens(v1::WithdrawTokens {
            amount: args.money("amount", "0"),
            receiver: receiver(args.get("to").unwrap_or("wallet")),
        }),
        "auto_withdraw" => Kind::SetAutoWithdrawal(v1::SetAutoWithdrawal {
            receiver: args.get("to").map(receiver).unwrap_or_default(),
            threshold: args.money("threshold", ""),
            keep: args.money("keep", ""),
        }),
        "report_chain" => {
            let numbers = args.get("number").into_iter().flat_map(|all| all.split(','));
            let event =
                |number: &str| TestChain::event(number.parse().unwrap(), sweep(world, args));
            let seen = world.chain.observation(world.now_ms);
            let observation = v1::ChainObservation {
                block_time_s: time_s(world, args, "time", "+0s"),
                balance_tokens: tokens(args, "balance", 0),
                ..seen
            };
            Kind::ReportChain(v1::ReportChain {
                era: era(world, args),
                signer: receiver(args.get("signer").unwrap_or(signer)),
                events: numbers.map(event).collect(),
                observation: args.get("balance").map(|_| observation),
            })
        }
        "sign_reserve" => {
            let subject = match (args.get("id"), args.get("signers")) {
                (Some(name), _) => Subject::Withdrawal(terms(world, name).id),
                (None, Some(_)) => Subject::SignerChange(v1::SignerChange {
                    nonce: args.number("nonce", 0),
                    signers: Some(signer_set(args)),
                }),
                (None, None) => Subject::Pause(args.number("pause", 0)),
            };
            let signature = v1::ReserveSignature {
                subject: Some(subject),
                expires_s: time_s(world, args, "lasts", "+10m"),
                signature: vec![9; args.number("bytes", 65) as usize],
            };
            let signatures = vec![signature; args.number("count", 1) as usize];
            Kind::SignReserve(v1::SignReserve { era: era(world, args), signatures })
        }
        _ => return None,
    })
}

/// Builds the action `reconcile`, or returns `None` for another verb.
pub(super) fn action(world: &World, verb: &str, args: &Args<'_>) -> Option<v1::admin_action::Kind> {
    (verb == "reconcile").then(|| {
        v1::admin_action::Kind::ReconcileReserve(v1::ReconcileReserve {
            up_to_event: args.number("up_to", world.state.reserve_cursor().0),
            spares_accounts: args.get("spare").is_some(),
        })
    })
}

/// Gives a command of a backed network real proofs of possession for the keys `rig1` to `rig9`.
pub(super) fn with_consent(world: &World, signer: &str, mut command: Kind) -> Kind {
    let prove = |domain: &[u8], new_key: &[u8], possession: &mut Vec<u8>| {
        let mut names = (1..=9).map(|number| format!("rig{number}"));
        if let Some(name) = names.find(|name| key(name) == new_key) {
            let message = [domain, world.state.cluster_id(), &world.account(signer).0].concat();
            *possession = Signer::from_seed(seed(&name)).unwrap().sign_raw(&message).into();
        }
    };
    match &mut command {
        _ if !world.state.is_backed() => {}
        Kind::EnrolMachine(c) => prove(ENROL_DOMAIN, &c.machine_key, &mut c.possession),
        Kind::RotateKey(c) => prove(ACCOUNT_KEY_DOMAIN, &c.new_key, &mut c.possession),
        Kind::RecoverAccount(c) => prove(ACCOUNT_KEY_DOMAIN, &c.new_key, &mut c.possession),
        Kind::GrantAccess(c) => c
            .keys
            .iter_mut()
            .for_each(|of| prove(DELEGATED_KEY_DOMAIN, &of.key, &mut of.possession)),
        _ => {}
    }
    command
}

/// Returns the fields of the reserve, of a withdrawal or of automatic withdrawals that `see` can check.
pub(super) fn fields(world: &World, kind: &str, name: &str) -> BTreeMap<&'static str, String> {
    let or_none = |text: String| if text.is_empty() { "none".to_owned() } else { text };
    if kind == "automatic" {
        let reply = world.state.withdrawals_reply(Some(world.account(name)), 0, 0).unwrap();
        let threshold = reply.automatic.map(|of| of.threshold).unwrap_or_default();
        let open = reply.withdrawals.len().to_string();
        return BTreeMap::from([("threshold", or_none(threshold)), ("open", open)]);
    }
    if kind == "withdrawal" {
        let Some(row) = open_withdrawal(world, name) else {
            return BTreeMap::from([("status", "closed".to_owned())]);
        };
        let expires_s = row.signatures.iter().map(|of| of.expires_s).min().unwrap_or(0);
        return BTreeMap::from([
            ("status", row.status),
            ("amount", (u128::from(row.terms.unwrap().amount_tokens) * TOKEN_UNIT).to_string()),
            ("signatures", row.signatures.len().to_string()),
            ("valid", format!("{}s", expires_s.saturating_sub(world.now_ms / 1_000))),
            ("held", or_none(row.held)),
            ("paid", u8::from(row.paid).to_string()),
        ]);
    }
    let reply = world.state.reserve_reply().unwrap();
    let names = |set: Option<v1::SignerSet>| {
        let name = |signer: &Vec<u8>| format!("n{}", signer[0]);
        let text = set.map(|of| {
            format!(
                "{}/{}",
                of.signers.iter().map(name).collect::<Vec<_>>().join(","),
                of.threshold
            )
        });
        or_none(text.unwrap_or_default())
    };
    let due_s = world.state.next_due_ms().map(|due_ms| due_ms.saturating_sub(world.now_ms) / 1_000);
    BTreeMap::from([
        ("halts", or_none(reply.halts.join(","))),
        ("events", reply.event_count.to_string()),
        ("balance", reply.balance),
        ("supply", reply.supply),
        ("withdrawing", reply.withdrawing),
        ("surplus", reply.surplus),
        ("shortfall", reply.shortfall),
        ("paid_in", reply.paid_in),
        ("paid_out", reply.paid_out),
        ("signers", names(reply.signers)),
        ("proposed", names(reply.proposed_signers.and_then(|of| of.signers))),
        ("wanted", names(reply.wanted_signers.and_then(|of| of.signers))),
        ("signatures", reply.signatures.len().to_string()),
        ("open", world.state.open_withdrawals().0.to_string()),
        ("differ", u8::from(world.state.reserve_reports_differ()).to_string()),
        ("timer", or_none(due_s.map(|due_s| format!("{due_s}s")).unwrap_or_default())),
    ])
}
