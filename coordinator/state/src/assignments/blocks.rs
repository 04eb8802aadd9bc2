//! A machine's assignments for blocks. They have no deadline in ledger time, because they are
//! withdrawn when a beacon round ends the block's stage.

use super::{Assignment, BlockTask, Task};
use crate::{
    ids::MachineId,
    rows::{blocks::BlockStage, machines::MachineRow},
    state::State,
};

pub(super) fn assignments(state: &State, machine: &MachineRow) -> impl Iterator<Item = Assignment> {
    let assignment =
        |(key, task)| Assignment { encryption: None, key, deadline_ms: 0, task: Task::Block(task) };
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
    let must_write = row.is_writer(&machine.key) && row.statement_of(&machine.key).is_none();
    must_write
        .then(|| (format!("write/{}", row.header.number), BlockTask::Write(Box::new(row.header))))
}
