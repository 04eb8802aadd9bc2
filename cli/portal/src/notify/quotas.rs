//! Daily limits on confirmations and test messages.

use crate::{clock_ms, refusal};
use matrixai_client::Result;
use matrixai_protocol::{Hash, calendar::day_of, sha256};
use std::collections::BTreeMap;

const COUNTERS_MAX: usize = 100_000;

/// Counts the messages that users can cause at will, so that the portal cannot be used to flood somebody.
#[derive(Debug, Default)]
pub(super) struct DailyQuotas {
    day: u32,
    used: BTreeMap<Hash, u32>,
}

impl DailyQuotas {
    pub(super) fn take(&mut self, subject: &[&[u8]], limit: u32, what: &str) -> Result<()> {
        let (day, key) = (day_of(clock_ms()), sha256(&[what.as_bytes(), &sha256(subject)]));
        if day != self.day {
            *self = Self { day, used: BTreeMap::new() };
        }
        let used = self.used.get(&key).copied().unwrap_or(if self.used.len() < COUNTERS_MAX {
            0
        } else {
            limit
        });
        if used >= limit {
            return Err(refusal(
                "busy",
                format!("The portal sends at most {limit} {what} in a day. Try again tomorrow."),
            ));
        }
        self.used.insert(key, used + 1);
        Ok(())
    }
}
