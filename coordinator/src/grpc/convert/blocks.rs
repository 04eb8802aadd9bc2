//! Converts blocks and the machines' election weights to protobuf messages.

use matrixai_proto::v1;
use matrixai_protocol::lottery::Contender;
use matrixai_state::{
    State,
    blocks::{BlockRow, BlockVote, WeightRow},
    ids::MachineId,
};
use std::cmp::Reverse;

pub(crate) fn block(state: &State, row: &BlockRow) -> v1::Block {
    let seat = |seat: &Contender| v1::BlockSeat {
        machine: MachineId::of_key(state.cluster_id(), &seat.key).0.to_vec(),
        weight: seat.weight,
        verdict: match row.statement_of(&seat.key) {
            None => "silent",
            Some(_) if row.findings.is_none() => "answered",
            Some(_) if row.correct_statements().any(|statement| statement.key == seat.key) => {
                "right"
            }
            Some(_) => "wrong",
        }
        .to_owned(),
    };
    let attestation = |vote: &BlockVote| {
        let [log, root, secret] =
            [vote.findings.log, vote.findings.root, vote.findings.secret].map(Vec::from);
        let message = v1::AttestBlock {
            block: row.header.number,
            log,
            root,
            secret,
            signature: vote.signature.clone(),
        };
        Some(v1::BlockAttestation { key: state.node(vote.node)?.key.to_vec(), said: Some(message) })
    };
    let majority = row.votes.iter().filter(|vote| Some(vote.findings) == row.findings);
    v1::Block {
        header: Some((&row.header).into()),
        stage: row.stage.as_str().to_owned(),
        ended_ms: row.ended_ms,
        reward: row.reward.to_string(),
        total_weight: row.total_weight,
        seats: row
            .seats
            .iter()
            .flatten()
            .filter(|seat| row.is_writer(&seat.key))
            .map(seat)
            .collect(),
        statements: row.statements.iter().map(Into::into).collect(),
        attestations: majority.filter_map(attestation).collect(),
    }
}

/// Returns the election weight of one machine, or of the machines with the highest weights.
pub(crate) fn weights(
    state: &State,
    only: Option<MachineId>,
    limit: usize,
) -> v1::ListWeightsReply {
    let never = WeightRow::default();
    let mut rows: Vec<(MachineId, &WeightRow)> = match only {
        Some(machine) => vec![(machine, state.weight(machine).unwrap_or(&never))],
        None => state.weights().collect(),
    };
    rows.sort_unstable_by_key(|(machine, row)| (Reverse(row.weight), *machine));
    let wire = |(machine, row): (MachineId, &WeightRow)| v1::MachineWeight {
        machine: machine.0.to_vec(),
        weight: row.weight,
        expected_daily: state.expected_daily(row.weight).to_string(),
        seats: row.seats,
        earned: row.earned.checked_add(state.unsettled(row)).unwrap_or(row.earned).to_string(),
        deposit: row.deposit.to_string(),
        unsettled: state.unsettled(row).to_string(),
    };
    v1::ListWeightsReply {
        machines: rows.into_iter().take(limit).map(wire).collect(),
        total_weight: state.total_weight(),
    }
}
