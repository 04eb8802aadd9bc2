//! Sums usage from the records of past days, the state's sums and the work in progress.

use super::accounts::known_account;
use crate::records::{Lookup, Reader, RecordError};
use matrixai_proto::v1;
use matrixai_protocol::calendar::DAY_MS;
use matrixai_state::{
    State,
    accounting::{UsageKey, UsageTotals, usage_id},
    ids::AccountId,
    records,
};
use std::collections::BTreeMap;
use tonic::Status;

const DAYS_MAX: u32 = 3_660;
const GROUPS_MAX: usize = 50_000;
/// The columns by which usage can be grouped.
const COLUMNS: [&str; 5] = ["day", "account", "member", "project", "machine"];

/// A validated request, and its sums so far.
#[derive(Debug)]
pub(crate) struct Report {
    request: v1::GetUsageRequest,
    account: Option<AccountId>,
    machine_owner: Option<AccountId>,
    /// Whether the usage is grouped by each of [`COLUMNS`].
    by: [bool; 5],
    groups: BTreeMap<UsageKey, UsageTotals>,
}

impl Report {
    /// Validates a request.
    pub(crate) fn of(state: &State, request: v1::GetUsageRequest) -> Result<Self, Status> {
        if request.last_day.checked_sub(request.first_day).is_none_or(|days| days >= DAYS_MAX) {
            return Err(Status::invalid_argument(
                "a report covers 1 to 3,660 days, and cannot end before it begins",
            ));
        }
        if request.by.iter().any(|column| !COLUMNS.contains(&column.as_str())) {
            return Err(Status::invalid_argument(format!(
                "usage can be grouped by {}",
                COLUMNS.join(", ")
            )));
        }
        let named = |id: &[u8]| (!id.is_empty()).then(|| known_account(state, id)).transpose();
        Ok(Self {
            account: named(&request.account)?,
            machine_owner: named(&request.machine_owner)?,
            by: COLUMNS.map(|column| request.by.iter().any(|by| by == column)),
            groups: BTreeMap::new(),
            request,
        })
    }

    /// Computes the report.
    ///
    /// # Errors
    /// Returns UNAVAILABLE while records are missing, because a report that is too low would look right.
    pub(crate) fn run(mut self, reader: &Reader<'_>) -> Result<v1::GetUsageReply, Status> {
        let (state, days) = (reader.view(), self.request.first_day..=self.request.last_day);
        reader.check_complete_since(u64::from(*days.start()) * DAY_MS)?;
        let (first, last) =
            self.account.map_or((AccountId([0; 20]), AccountId([0xff; 20])), |id| (id, id));
        for day in days {
            for found in
                reader.find(Lookup::Usage, &(usage_id(day, first)..=usage_id(day, last)), None)
            {
                let rows = records::usage(&reader.record(found?.1)?).map_err(RecordError::from)?;
                rows.iter().try_for_each(|(key, totals)| self.add(state, key, totals))?;
            }
        }
        state.recent_usage().try_for_each(|(key, totals)| self.add(state, key, totals))?;
        state
            .usage_in_progress()
            .iter()
            .try_for_each(|(key, totals)| self.add(state, key, totals))?;
        let mut total = UsageTotals::default();
        self.groups.values().for_each(|totals| total.add(totals));
        let groups =
            self.groups.into_iter().filter(|(_, totals)| *totals != UsageTotals::default());
        let rows = groups.map(|(key, totals)| v1::UsageRow {
            account: if self.by[1] { key.account.0.into() } else { Vec::new() },
            member: key.member,
            project: key.project,
            machine: key.machine.map(|id| id.0.into()).unwrap_or_default(),
            day: key.day,
            ..amounts(&totals)
        });
        Ok(v1::GetUsageReply {
            rows: rows.collect(),
            total: Some(amounts(&total)),
            recorded_since_ms: state.usage_since_ms(),
            now_ms: state.now_ms(),
        })
    }

    fn add(&mut self, state: &State, key: &UsageKey, totals: &UsageTotals) -> Result<(), Status> {
        let v1::GetUsageRequest { first_day, last_day, member, project, .. } = &self.request;
        let owner = || Some(state.machine(key.machine?)?.owner);
        let is_wanted = (*first_day..=*last_day).contains(&key.day)
            && self.account.is_none_or(|account| account == key.account)
            && member.as_ref().is_none_or(|member| *member == key.member)
            && project.as_ref().is_none_or(|project| *project == key.project)
            && self.machine_owner.is_none_or(|wanted| owner() == Some(wanted));
        if !is_wanted {
            return Ok(());
        }
        let [by_day, by_account, by_member, by_project, by_machine] = self.by;
        let text =
            |is_kept: bool, text: &String| if is_kept { text.clone() } else { String::new() };
        let group = UsageKey {
            day: if by_day { key.day } else { 0 },
            account: if by_account { key.account } else { AccountId([0; 20]) },
            member: text(by_member, &key.member),
            project: text(by_project, &key.project),
            machine: key.machine.filter(|_| by_machine),
        };
        self.groups.entry(group).or_default().add(totals);
        if self.groups.len() > GROUPS_MAX {
            return Err(Status::out_of_range(
                "the report has more than 50,000 rows: choose fewer columns or days",
            ));
        }
        Ok(())
    }
}

fn amounts(totals: &UsageTotals) -> v1::UsageRow {
    let thousands = |amount: u128| u64::try_from(amount.div_ceil(1_000)).unwrap_or(u64::MAX);
    v1::UsageRow {
        jobs: totals.jobs,
        core_ms: thousands(totals.core_us),
        gpu_ms: thousands(totals.gpu_us),
        cpu_ms: thousands(totals.cpu_us),
        storage_mib_s: thousands(totals.storage_mib_ms),
        cost: totals.cost.to_string(),
        ..v1::UsageRow::default()
    }
}
