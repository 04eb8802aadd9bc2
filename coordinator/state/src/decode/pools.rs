//! Decodes the commands for computing pools from their wire forms.

use super::values::{money, optional_money, query};
use crate::{
    command::pools::{CreatePool, JoinPool, PoolCommand, UpdatePool},
    ids::MachineId,
    market::{attributes, query::Query},
    outcome::Refusal,
    rows::pools::{MemberLimits, POOL_NAME_BYTES_MAX},
};
use matrixai_proto::{convert::bytes, v1};

pub(super) fn create(c: v1::CreatePool) -> Result<PoolCommand, Refusal> {
    Ok(PoolCommand::Create(CreatePool {
        name: name(c.name)?,
        price_per_hour: money("price_per_hour", &c.price_per_hour)?,
        fee_bp: c.fee_bp,
        admission: admission(&c.admission)?,
        duration_max_s: c.duration_max_s,
    }))
}

pub(super) fn update(c: v1::UpdatePool) -> Result<PoolCommand, Refusal> {
    Ok(PoolCommand::Update(UpdatePool {
        name: name(c.name)?,
        price_per_hour: optional_money("price_per_hour", &c.price_per_hour)?,
        fee_bp: c.fee_bp,
        admission: c.admission.as_deref().map(admission).transpose()?,
    }))
}

pub(super) fn join(c: v1::JoinPool) -> Result<PoolCommand, Refusal> {
    let (name, machine) = (name(c.name)?, MachineId(bytes("machine", &c.machine)?));
    let limits =
        MemberLimits { price_min: money("price_min", &c.price_min)?, fee_max_bp: c.fee_max_bp };
    Ok(PoolCommand::Join(JoinPool { name, machine, limits }))
}

pub(super) fn leave(c: &v1::LeavePool) -> Result<PoolCommand, Refusal> {
    Ok(PoolCommand::Leave(MachineId(bytes("machine", &c.machine)?)))
}

/// Validates a name, which can then appear in queries, URLs and events without escaping.
fn name(text: String) -> Result<String, Refusal> {
    let is_valid = text.len() <= POOL_NAME_BYTES_MAX
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    if is_valid { Ok(text) } else { Err(Refusal::BadPoolName) }
}

fn admission(text: &str) -> Result<Query, Refusal> {
    let admission = query(text)?;
    attributes::check_unoffered(&admission).map_err(Refusal::BadQuery)?;
    Ok(admission)
}
