//! The properties of random command sequences in a backed network whose voter `n4` lies.

use super::{TestEvent, apply_step, submission};
use crate::common::{
    World, campaign_size,
    chain::TOKEN_UNIT,
    language::{self, run_lines},
};
use matrixai_proto::v1::{self, reserve_event::Kind as Event};
use proptest::{collection::vec, prelude::*, sample::Index, sample::select};

const USER_TEMPLATES: &[&str] = &[
    "withdraw_tokens amount=P",
    "withdraw_tokens amount=5MAI",
    "withdraw_tokens amount=30MAI",
    "auto_withdraw to=wallet threshold=P keep=P",
    "auto_withdraw",
    "transfer to=A amount=P",
    "burn amount=1MAI",
];

const LIAR_TEMPLATES: &[&str] = &[
    "report_chain number=N of=A amount=5MAI",
    "report_chain number=4,5,6,7,8,9 of=A balance=0",
    "report_chain balance=1000MAI time=+24h",
    "report_chain era=R",
    "sign_reserve id=X",
    "sign_reserve pause=N lasts=+1s",
    "sign_reserve signers=n4,n5,n6 nonce=N",
];

const CHAIN_LINES: &[&str] = &[
    "chain sweep of=alice amount=40MAI",
    "chain sweep of=dave amount=3MAI",
    "chain gift amount=1MAI",
    "poll n1",
    "poll n2 n3",
    "poll n1 n2 n3",
    "poll n1 n2 n3",
];

#[derive(Debug, Clone)]
enum ReserveEvent {
    Submit(TestEvent),
    Line(&'static str),
    /// The contract takes an open withdrawal one step further, or voids it.
    Advance(Index, bool),
}

fn event() -> impl Strategy<Value = ReserveEvent> {
    prop_oneof![
        4 => submission(&["alice", "bob"], USER_TEMPLATES).prop_map(ReserveEvent::Submit),
        2 => submission(&["n4"], LIAR_TEMPLATES).prop_map(ReserveEvent::Submit),
        4 => select(CHAIN_LINES).prop_map(ReserveEvent::Line),
        4 => (any::<Index>(), prop::bool::weighted(0.25)).prop_map(|(at, voids)| ReserveEvent::Advance(at, voids)),
    ]
}

fn advance(world: &mut World, at: Index, voids: bool) {
    let open = world.state.withdrawals_reply(None, 0, 0).unwrap().withdrawals;
    let Some(terms) = open.get(at.index(open.len().max(1))).and_then(|of| of.terms.clone()) else {
        return;
    };
    let is_closed = world.chain.events.iter().any(|event| match &event.kind {
        Some(Event::Paid(of)) => of.id == terms.id,
        Some(Event::Voided(of)) => of.id == terms.id,
        _ => false,
    });
    let (id, is_requested) = (terms.id.clone(), world.chain.request(&terms.id).is_some());
    world.chain.emit(match (is_closed, is_requested, voids) {
        (true, _, _) => return,
        (_, _, true) => {
            let fee_tokens = if is_requested { 1_000_000 } else { 0 };
            Event::Voided(v1::WithdrawalVoided { id, fee_tokens })
        }
        (_, true, false) => Event::Paid(v1::WithdrawalPaid { id }),
        (_, false, false) => {
            let (terms, era) = (Some(terms), vec![0; 32]);
            Event::Requested(v1::WithdrawalRequested { terms, era, due_s: 0 })
        }
    });
}

proptest! {
    #![proptest_config(ProptestConfig { cases: campaign_size(12, 1_000) as u32, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_reserve_covers_all_money_exactly(events in vec(event(), 10..60)) {
        let mut world = language::world_of(
            "genesis backed=1 cap=20MAI
             pay_in alice 200MAI
             pay_in bob 200MAI
             alice: create_account => done
             bob: create_account => done",
        );
        let mut surplus = 0;
        for event in events {
            match event {
                ReserveEvent::Submit(TestEvent::Submit(step)) => {
                    apply_step(&mut world, &step);
                    let burned = world.last.movements.iter().filter(|of| of.cause.as_str() == "burn");
                    surplus += burned.map(|of| of.balance_change.unsigned_abs()).sum::<u128>();
                }
                ReserveEvent::Submit(other) => unreachable!("{other:?} is not generated"),
                ReserveEvent::Line(line) => {
                    surplus += if line.contains("gift") { matrixai_state::money::MAI } else { 0 };
                    run_lines(&mut world, line);
                }
                ReserveEvent::Advance(at, voids) => advance(&mut world, at, voids),
            }
            prop_assert_eq!(world.state.reserve_halts(), []);
        }
        world.poll(&[1, 2, 3]);
        let solvency = world.state.solvency().unwrap();
        prop_assert_eq!(world.state.reserve_cursor().0, world.chain.events.len() as u64);
        prop_assert_eq!(solvency.balance.units(), u128::from(world.chain.balance_tokens) * TOKEN_UNIT);
        prop_assert_eq!(solvency.surplus.units(), surplus);
        world.finish();
    }
}
