//! The switch from rules under which nothing retired.

use super::{OWN_MACHINE, cancel_many, submit_many};
use crate::common::language::{self, run_lines};
use matrixai_state::budgets::Budgets;

#[test]
fn closed_jobs_retire_in_bounded_steps() {
    const JOBS: usize = 4_000;
    let mut world = language::world_of(OWN_MACHINE);
    let jobs = submit_many(&mut world, JOBS + 1);
    cancel_many(&mut world, &jobs[1..]);
    world.now_ms += 2 * 86_400_000;
    world.convert();
    assert_eq!(world.state.budgets(), Budgets::GLOBAL_ONLY);
    // Two accounts, a machine and the open job are charged, with the envelopes that are kept for them.
    assert!(world.state.used_state_bytes().0 < 32 << 10);
    let mut steps = Vec::new();
    while world.state.newest_job_ids().count() > 1 {
        let before = world.records.all.len();
        world.tick();
        steps.push(world.records.all.len() - before);
    }
    // An entry retires 8,192 rows, and each of these jobs has three rows and costs four to examine.
    assert_eq!(steps, [1_171, 1_171, 1_171, 487]);
    assert_eq!(world.records.compared, JOBS);
    let open: Vec<_> = world.state.open_arrays_of(world.account("alice")).map(|of| of.id).collect();
    assert_eq!(open, jobs[..1]);
    world.records.assert_forgotten(&world.state);
}

#[test]
fn pins_rentals_and_charges_are_rebuilt() {
    let mut world = language::world_of(
        "genesis fee_bp=0 dispute=600
         alice: create_account ; enrol machine=m1 => done ; done
         dave: create_account ; enrol machine=m2 => done ; done
         bob: create_account ; faucet amount=50MAI ; create_volume name=v => done ; done ; done as v
         n1: online machine=m1 ; online machine=m2 => done ; done
         measure m1 m2
         m1: capacity cores=1 programs=renters containers=none => done
         m2: capacity cores=1 programs=renters containers=none => done
         alice: offer machine=m1 price=1MAI max=7200 by_second=1 => done
         bob: array rent=1 tasks=1 output=o => done as source
         agreement lost
         at +360s
         dave: offer machine=m2 price=1MAI max=7200 by_second=1 => done
         alice: revoke machine=m1 => done
         agreement replacement
         at +360s
         answer m2
         see array source state=completed
         bob: array held=1 files_of=source => done as reader
         bob: array after=reader vault=w bundle=b => done as dependent
         bob: share job=dependent with=alice ; cancel job=dependent => done ; done",
    );
    world.convert();
    run_lines(
        &mut world,
        "admin: propose do=retirement after=0 => done
         bob: delete_volume volume=v => done
         wait 30m
         see where source=state lost=state replacement=state dependent=records
         n1: recall job=dependent => done
         bob: unshare job=dependent with=alice ; cancel job=reader => done ; done
         wait 30m
         see where source=records lost=records replacement=records reader=records",
    );
    let view = world.view();
    let paid: u128 = view.agreements().map(|row| row.paid.units()).sum();
    assert!(view.agreements().all(|row| !row.paid.is_zero()));
    run_lines(&mut world, &format!("see record source cost={paid}"));
    world.records.clone().drain(world.state.clone());
}
