//! What a machine owes for blocks. None of it has a deadline in ledger time: beats end it, and then it is withdrawn.

use super::{Assignment, BlockTask, Task};
use crate::{
    ids::MachineId,
    rows::{blocks::BlockStage, machines::MachineRow},
    state::State,
};

pub(super) fn owed(state: &State, machine: &MachineRow) -> impl Iterator<Item = Assignment> {
    let assignment = |(key, task)| Assignment { key, deadline_ms: 0, task: Task::Block(task) };
    [own_unit(state, machine.id), ticket(state, machine.id), write(state, machine)]
        .into_iter()
        .flatten()
        .map(assignment)
}

fn own_unit(state: &State, machine: MachineId) -> Option<(String, BlockTask)> {
    let (number, size) = state.own_unit(machine)?;
    Some((format!("own/{number}/{size}"), BlockTask::OwnUnit { number, size }))
}

fn ticket(state: &State, machine: MachineId) -> Option<(String, BlockTask)> {
    let row = state.open_block().filter(|row| row.stage == BlockStage::Tickets)?;
    let (block, alpha, total_weight) = (row.header.number, row.header.alpha, row.total_weight);
    let weight = state.ticket_weight(machine)?;
    Some((format!("ticket/{block}"), BlockTask::Ticket { block, alpha, weight, total_weight }))
}

fn write(state: &State, machine: &MachineRow) -> Option<(String, BlockTask)> {
    let row = state.open_block().filter(|row| row.stage == BlockStage::Writing)?;
    let owes = row.is_writer(&machine.key) && row.statement_of(&machine.key).is_none();
    owes.then(|| (format!("write/{}", row.header.number), BlockTask::Write(Box::new(row.header))))
}
