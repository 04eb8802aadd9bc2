//! The metrics that are derived from the replicated state. Every coordinator reports the same
//! values, so they must not be summed across coordinators. Every label value is exported even at 0,
//! so that alerts can rely on it.
//!
//! Computing them scans every job, machine, rental and account in the state, so the result is cached for a
//! multiple of the time that the scan took. A small network is scanned on every scrape, and a large
//! one costs at most a fixed fraction of one core, however often it is scraped.

use matrixai_protocol::{drilling::Kernel, jobs::STATES};
use matrixai_state::{
    Money, State,
    arrays::ArrayRow,
    market::{class::class, listing::quantile},
    money::MAI,
    roots::EpochRow,
};
use matrixai_telemetry::MetricsPage;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The multiple of a scan's duration for which its result is cached.
const CACHE_FACTOR: u32 = 50;
/// The maximum cache lifetime. Without it, a process that was suspended during a scan would keep
/// the result for hours.
const CACHE_TTL_MAX: Duration = Duration::from_secs(60);

const STATUSES: [&str; 10] = [
    "idle",
    "drilling",
    "working",
    "rented",
    "draining",
    "resting",
    "silent",
    "offline",
    "suspended",
    "revoked",
];
const STAGES: [&str; 4] = ["queued", "playing", "judging", "closed"];
const VERDICTS: [&str; 6] =
    ["defender_lost", "challenger_lost", "both_lost", "stored", "undecided", "dropped"];
const UNMEASURED: &str = "unmeasured";
const CLASSES: [&str; 4] = ["laptop", "workstation", "accelerator", UNMEASURED];

/// The cached metrics from the last scan of the replicated state, and their expiry time.
#[derive(Debug, Default)]
pub(super) struct Census {
    sheet: MetricsPage,
    until: Option<Instant>,
}

impl Census {
    /// Returns the metrics of this state, or the cached metrics of a recent one.
    pub(super) fn of(&mut self, state: &State) -> &MetricsPage {
        self.cached(Instant::now, || count(state))
    }

    fn cached(
        &mut self,
        now: impl Fn() -> Instant,
        count: impl FnOnce() -> MetricsPage,
    ) -> &MetricsPage {
        let begun = now();
        if self.until.is_none_or(|until| begun >= until) {
            self.sheet = count();
            let ended = now();
            let took = ended - begun;
            self.until = Some(ended + (took * CACHE_FACTOR).min(CACHE_TTL_MAX));
            self.sheet.add(
                "matrixai_census_seconds",
                "Duration of the last scan of the state that computed the replicated metrics",
                took.as_secs_f64(),
            );
        }
        &self.sheet
    }
}

/// A set of metrics whose help texts all explain how to aggregate them.
#[derive(Default)]
pub(super) struct Replicated(pub(super) MetricsPage);

impl Replicated {
    pub(super) fn one(&mut self, name: &str, help: &str, value: f64) {
        self.0.add(name, &Self::help(help), value);
    }

    pub(super) fn by<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'a str, f64)>,
    ) {
        self.0.add_labelled(name, &Self::help(help), label, values);
    }

    fn help(help: &str) -> String {
        format!("{help}. Identical on every coordinator: use max to aggregate")
    }
}

fn count(state: &State) -> MetricsPage {
    let mut sheet = Replicated::default();
    roots(state, &mut sheet);
    money(state, &mut sheet);
    market(state, &mut sheet);
    machines(state, &mut sheet);
    jobs(state, &mut sheet);
    disputes(state, &mut sheet);
    volumes(state, &mut sheet);
    budgets(state, &mut sheet);
    sheet.0
}

fn roots(state: &State, sheet: &mut Replicated) {
    // This metric is aggregated with min, so that any coordinator that sees a disagreement is
    // visible.
    let help = "1 if all attestations of the recent epochs agree on the state root and the log \
                hash, else 0. Replicated: use min to aggregate";
    sheet.0.add("matrixai_roots_equal", help, state.epochs().all(is_agreed).into());
    sheet.one(
        "matrixai_closed_epochs",
        "Number of epochs that have closed",
        state.closed_epochs() as f64,
    );
    let attested = state.epochs().rev().find(|row| row.root().is_some()).map_or(0, |row| row.epoch);
    sheet.one(
        "matrixai_attested_epoch",
        "Newest epoch whose state root a majority of coordinators has attested",
        attested as f64,
    );
    sheet.one("matrixai_voters", "Number of voting coordinators", state.voters().count() as f64);
    sheet.one(
        "matrixai_rules_version",
        "Version of the protocol rules in effect",
        state.rules_version().into(),
    );
    sheet.one(
        "matrixai_ledger_time_seconds",
        "Ledger time, in seconds since the Unix epoch",
        state.now_ms() as f64 / 1e3,
    );
}

fn is_agreed(row: &EpochRow) -> bool {
    let segments: Vec<_> =
        row.attested.iter().filter_map(|attestation| attestation.segment).collect();
    row.attested.windows(2).all(|two| two[0].root == two[1].root)
        && segments.windows(2).all(|two| two[0] == two[1])
}

fn money(state: &State, sheet: &mut Replicated) {
    let (mut accounts, mut free, mut held) = (0_u64, 0_u128, 0_u128);
    for row in state.accounts() {
        accounts += 1;
        free = free.saturating_add(row.balance.units());
        held = held.saturating_add(row.held.units());
    }
    let (minted, burned) = (state.minted().units(), state.burned().units());
    sheet.one(
        "matrixai_accounts",
        "Number of accounts, including system accounts",
        accounts as f64,
    );
    for (name, help, units) in [
        ("matrixai_minted_mai", "Total MAI ever minted", minted),
        ("matrixai_burned_mai", "Total MAI ever burned", burned),
        ("matrixai_free_mai", "Sum of all accounts' available balances, in MAI", free),
        ("matrixai_held_mai", "MAI on hold for jobs, orders, deposits and disputes", held),
    ] {
        sheet.one(name, help, mai(units));
    }
    let conserved = minted.checked_sub(burned) == free.checked_add(held);
    let help = "1 if all balances and holds sum to exactly minted minus burned, else 0. \
                Replicated: use min to aggregate";
    sheet.0.add("matrixai_money_conserved", help, conserved.into());
}

fn market(state: &State, sheet: &mut Replicated) {
    let mut prices: BTreeMap<&str, Vec<Money>> = CLASSES.map(|class| (class, Vec::new())).into();
    // The offers arrive cheapest first, so each list is sorted.
    for offer in state.available_offers() {
        let class = state.power(offer.machine).and_then(class).unwrap_or(UNMEASURED);
        prices.entry(class).or_default().push(offer.price_per_hour);
    }
    let open = prices.iter().map(|(class, prices)| (*class, prices.len() as f64));
    sheet.by("matrixai_offers", "Number of available offers, by machine class", "class", open);
    for (name, help, percent) in [
        (
            "matrixai_offer_least_mai_per_hour",
            "Hourly price of the cheapest available offer, by machine class; NaN if there is none",
            0,
        ),
        (
            "matrixai_offer_median_mai_per_hour",
            "Median hourly price of the available offers, by machine class; NaN if there is none",
            50,
        ),
    ] {
        let price = |prices: &[Money]| {
            quantile(prices, percent).map_or(f64::NAN, |price| mai(price.units()))
        };
        sheet.by(name, help, "class", prices.iter().map(|(class, prices)| (*class, price(prices))));
    }
    sheet.one(
        "matrixai_orders_waiting",
        "Number of orders that are waiting for machines",
        state.orders().count() as f64,
    );
    let rentals = state.agreements().filter(|row| row.closed.is_none()).count();
    sheet.one("matrixai_rents_running", "Number of open rental agreements", rentals as f64);
    sheet.one(
        "matrixai_trades_total",
        "Total number of times that a machine was matched with an order",
        state.trade_count() as f64,
    );
}

fn machines(state: &State, sheet: &mut Replicated) {
    let mut statuses = zeros(STATUSES);
    let mut speeds = zeros(Kernel::BUILT_IN.map(Kernel::as_str));
    for row in state.machines() {
        *statuses.entry(row.status()).or_default() += 1.0;
        let Some(power) = state.power(row.id).filter(|_| row.available()) else { continue };
        for (kernel, speed) in &power.speeds {
            *speeds.entry(kernel.as_str()).or_default() += speed.median() as f64;
        }
    }
    sheet.by("matrixai_machines", "Number of machines, by status", "status", statuses);
    sheet.by(
        "matrixai_speed_ops_per_second",
        "Combined measured speed of all available machines, by benchmark kernel",
        "kernel",
        speeds,
    );
}

fn jobs(state: &State, sheet: &mut Replicated) {
    let mut states = zeros(STATES);
    let retired = state.retired_totals();
    let (mut waiting, mut running, mut failed) = (0.0, 0.0, retired.failed_tasks as f64);
    let mut done = retired.done_tasks.saturating_sub(retired.failed_tasks) as f64;
    add_retired(&mut states, &retired.jobs);
    for row in state.newest_jobs() {
        *states.entry(row.state.as_str()).or_default() += 1.0;
    }
    for row in state.newest_job_ids().filter_map(|id| state.array(id)) {
        *states.entry(row.state.as_str()).or_default() += 1.0;
        let leased = state.array_leased(row);
        waiting += remaining_tasks(row).saturating_sub(leased) as f64;
        running += leased as f64;
        done += row.done.saturating_sub(row.failed) as f64;
        failed += row.failed as f64;
    }
    sheet.by("matrixai_jobs", "Number of jobs, by state", "state", states);
    let tasks =
        [("waiting", waiting), ("running", running), ("succeeded", done), ("failed", failed)];
    sheet.by(
        "matrixai_tasks",
        "Number of tasks of all array jobs, by state; a task counts as running once it is leased \
         to a machine",
        "state",
        tasks,
    );
}

fn disputes(state: &State, sheet: &mut Replicated) {
    let (mut stages, mut verdicts) = (zeros(STAGES), zeros(VERDICTS));
    let retired = state.retired_totals();
    add_retired(&mut verdicts, &retired.verdicts);
    stages.insert("closed", retired.verdicts.values().sum::<u64>() as f64);
    let disputes = || state.disputes().filter(|row| !state.is_recalled(row.job));
    for row in disputes() {
        *stages.entry(row.stage.as_str()).or_default() += 1.0;
        if let Some(verdict) = row.verdict {
            *verdicts.entry(verdict.as_str()).or_default() += 1.0;
        }
    }
    sheet.by("matrixai_disputes", "Number of disputes, by stage", "stage", stages);
    sheet.by(
        "matrixai_dispute_verdicts",
        "Number of decided disputes, by verdict",
        "verdict",
        verdicts,
    );
    let parties = disputes().flat_map(|row| &row.parties);
    let convicted = parties.filter(|party| party.is_convicted && party.machine().is_some()).count();
    let help = "Number of times that the referee has proven a machine wrong";
    sheet.one(
        "matrixai_dispute_convictions",
        help,
        (convicted as u64 + retired.convictions) as f64,
    );
    let help = "Number of machines whose pay is in escrow, because they did not move in a dispute";
    sheet.one("matrixai_dispute_escrows", help, state.escrows().count() as f64);
    let help = "1 if too few coordinators can store evidence, which stops the clocks of disputes";
    sheet.one("matrixai_disputes_stalled", help, state.are_disputes_stalled().into());
}

fn volumes(state: &State, sheet: &mut Replicated) {
    let (count, bytes) = state
        .volumes()
        .fold((0.0, 0.0), |(count, bytes), row| (count + 1.0, bytes + row.bytes as f64));
    sheet.one("matrixai_volumes", "Number of volumes", count);
    sheet.one("matrixai_volume_bytes", "Total size of the files in all volumes", bytes);
    let lost = state.newest_job_ids().flat_map(|job| state.unsaved_volumes(job)).count();
    sheet.one(
        "matrixai_volume_saves_lost",
        "Number of times that a job left its machine without the final save of a volume",
        (lost as u64 + state.retired_totals().lost_saves) as f64,
    );
}

fn budgets(state: &State, sheet: &mut Replicated) {
    let (budgets, (all, unfunded)) = (state.budgets(), state.used_state_bytes());
    sheet.by(
        "matrixai_state_used_bytes",
        "Bytes of state that count against the budget of all accounts, and of the unfunded ones",
        "accounts",
        [("all", all as f64), ("unfunded", unfunded as f64)],
    );
    sheet.by(
        "matrixai_state_budget_bytes",
        "Bytes of state that all accounts, and the unfunded ones, may use; 0 means no limit",
        "accounts",
        [
            ("all", budgets.total_state_bytes as f64),
            ("unfunded", budgets.unfunded_state_bytes as f64),
        ],
    );
    let help = "Number of sealed tiles of records, each of which has up to 256";
    sheet.one("matrixai_record_tiles", help, state.sealed_tiles() as f64);
}

fn add_retired(counts: &mut BTreeMap<&'static str, f64>, retired: &BTreeMap<String, u64>) {
    for (label, count) in counts {
        *count += retired.get(*label).copied().unwrap_or(0) as f64;
    }
}

/// Returns the number of an array job's tasks that still have to run.
fn remaining_tasks(row: &ArrayRow) -> u64 {
    if row.state.is_live() { row.spec.tasks.saturating_sub(row.done) } else { 0 }
}

fn zeros<const N: usize>(labels: [&'static str; N]) -> BTreeMap<&'static str, f64> {
    labels.map(|label| (label, 0.0)).into()
}

/// Converts an amount of money from minor units to whole units of the currency (MAI).
pub(super) fn mai(units: u128) -> f64 {
    units as f64 / MAI as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_state::{ids::NodeId, roots::EpochAttestation};
    use std::cell::Cell;

    #[test]
    fn a_scan_is_cached_for_fifty_times_its_duration_and_at_most_a_minute() {
        let (mut census, clock) = (Census::default(), Cell::new(Instant::now()));
        let mut counts_after = |pause_ms: u64, takes_ms: u64| {
            clock.set(clock.get() + Duration::from_millis(pause_ms));
            let mut counted = false;
            let count = || {
                counted = true;
                clock.set(clock.get() + Duration::from_millis(takes_ms));
                MetricsPage::default()
            };
            census.cached(|| clock.get(), count);
            counted
        };
        assert!(counts_after(0, 100));
        assert!(!counts_after(4_999, 100));
        assert!(counts_after(1, 10_000));
        assert!(!counts_after(59_999, 1));
        assert!(counts_after(1, 1));
    }

    #[test]
    fn one_other_root_or_log_is_a_disagreement_and_a_missing_log_is_none() {
        let agreed = |attestation: &[(u8, Option<u8>)]| {
            let attested =
                attestation.iter().zip(1..).map(|((root, segment), node)| EpochAttestation {
                    node: NodeId(node),
                    root: [*root; 32],
                    segment: segment.map(|byte| [byte; 32]),
                });
            is_agreed(&EpochRow {
                epoch: 1,
                index: 9,
                voters: Vec::new(),
                attested: attested.collect(),
            })
        };
        assert!(agreed(&[]));
        assert!(agreed(&[(1, Some(5)), (1, None), (1, Some(5))]));
        assert!(!agreed(&[(1, Some(5)), (1, Some(5)), (2, Some(5))]));
        assert!(!agreed(&[(1, Some(5)), (1, None), (1, Some(6))]));
    }
}
