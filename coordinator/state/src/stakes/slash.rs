//! Slashing: a machine that is proven to have cheated loses its whole deposit.

use crate::{
    context::Context,
    ids::{DisputeId, MachineId, UnitId},
    ledger::stakes as ledger,
    money::Money,
    rows::time::Timer,
    state::State,
};

/// A result that the coordinators recomputed and found wrong, or a refusal to let them do so. A lost
/// connection, a delay or a lost vote is never fraud.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fraud {
    /// The machine's result for a benchmark work unit differs from the kernel's correct output.
    Drilling(UnitId),
    /// The referee has found the machine wrong in this dispute.
    Dispute(DisputeId),
    /// The machine has let the final deadline of this dispute pass, although it could have played.
    Unfinished(DisputeId),
}

/// Burns a machine's whole deposit and returns the amount. A machine without a deposit loses
/// nothing, so a second report of the same fraud has no further effect. The deposit is burned
/// rather than paid to anyone, so that nobody profits from having a competitor convicted.
///
/// This function does not suspend the machine (`machines::suspend`). Call it before suspending,
/// while the deposit still exists.
pub(crate) fn slash(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    fraud: Fraud,
) -> Money {
    let Some(row) = state.stakes.rows.remove(&machine) else { return Money::ZERO };
    if let Some(due_ms) = row.returns_ms {
        state.timers.cancel(due_ms, Timer::Stake(machine));
    }
    ledger::burn(state, ctx, row.owner, machine, row.locked);
    let reason = match fraud {
        Fraud::Dispute(dispute) => format!("it lost dispute {dispute}"),
        Fraud::Unfinished(dispute) => format!("it did not finish dispute {dispute} in 30 days"),
        Fraud::Drilling(unit) => format!("its digest for unit {unit} is wrong"),
    };
    ctx.event(
        "stake.slashed",
        machine,
        format!("The deposit of machine {machine} is burned: {reason}."),
    );
    row.locked
}
