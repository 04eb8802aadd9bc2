//! Decodes the command and the actions about retirement and budgets from their wire forms.

use crate::{
    command::records::{ProvenRecord, Recall},
    ids::Hash,
    money::Money,
    outcome::{Detail, Refusal},
    rows::{budgets::Budgets, records::RetirementPolicy},
};
use matrixai_proto::{convert::bytes, v1};

/// The greatest number of hashes in an audit path.
const PATH_MAX: usize = 64;
/// The smallest limit on the whole state, in bytes.
const TOTAL_BYTES_MIN: u64 = 64 << 10;

pub(super) fn recall(c: v1::Recall) -> Result<Recall, Refusal> {
    let proven = |of: v1::ProvenRecord| {
        Ok(ProvenRecord {
            record_path: path(&of.record_path)?,
            tile_path: path(&of.tile_path)?,
            position: of.position,
            tile_records: of.tile_records.into(),
            record: of.record,
        })
    };
    let records = c.records.into_iter().map(proven).collect::<Result<_, Refusal>>()?;
    Ok(Recall { id: bytes("id", &c.id)?, end: c.end, records })
}

fn path(hashes: &[Vec<u8>]) -> Result<Vec<Hash>, Refusal> {
    if hashes.len() > PATH_MAX {
        return Err(Refusal::BadProof);
    }
    hashes.iter().map(|hash| Ok(bytes("path", hash)?)).collect()
}

pub(super) fn retirement(c: v1::RetirementPolicy) -> Result<RetirementPolicy, Refusal> {
    let (v1::RetirementPolicy { after_s, count_max, bytes_max }, max) = (c, RetirementPolicy::MAX);
    if after_s > max.after_s || count_max > max.count_max || bytes_max > max.bytes_max {
        return Err(Refusal::BadLimits(Detail::new(
            "at most 1,000,000 closed jobs of at most 1 GiB can stay, for at most 30 days",
        )));
    }
    Ok(RetirementPolicy { after_s, count_max, bytes_max })
}

pub(super) fn budgets(c: &v1::Budgets, funded_balance: Money) -> Result<Budgets, Refusal> {
    if c.total_state_bytes < TOTAL_BYTES_MIN {
        return Err(Refusal::BadLimits(Detail::new(
            "the limit on the whole state must be at least 64 KiB",
        )));
    }
    Ok(Budgets {
        total_state_bytes: c.total_state_bytes,
        account_state_bytes: c.account_state_bytes,
        daily_log_bytes: c.daily_log_bytes,
        unfunded_state_bytes: c.unfunded_state_bytes,
        unfunded_daily_log_bytes: c.unfunded_daily_log_bytes,
        funded_balance,
    })
}
