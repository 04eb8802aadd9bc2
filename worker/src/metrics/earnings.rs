//! Metrics of this machine's earnings according to the ledger. The worker fetches them from a
//! coordinator's public API when it is scraped, and bases no decision on them.

use matrixai_proto::membership::MemberChannel;
use matrixai_proto::v1::{self, accounts_client::AccountsClient, market_client::MarketClient};
use matrixai_telemetry::MetricsPage;
use std::time::{Duration, Instant};
use tonic::Status;

/// The minimum time between two queries, however often the endpoint is scraped.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout for fetching earnings from a coordinator, after which a metrics scrape returns the
/// previous values.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of statement entries per page, and the maximum number of pages per query. Older
/// entries are not counted.
const PAGE_LINES: u32 = 200;
const PAGES_MAX: usize = 25;
/// The causes of the entries in an account statement that count as the machine's earnings.
const EARNED: [&str; 5] = ["pay_rent", "pay_training", "pay_verification", "reward", "subsidy"];

/// The most recently fetched earnings data.
#[derive(Debug, Default)]
pub(super) struct Earnings {
    queried_at: Option<Instant>,
    machine: v1::ExplainMachineReply,
    owner: v1::Account,
    /// The sequence number of the newest statement entry seen, and the total MAI paid since the
    /// first query.
    seen: Option<u64>,
    paid: f64,
}

impl Earnings {
    pub(super) async fn refresh(&mut self, channel: &MemberChannel, machine: [u8; 20]) {
        if self.queried_at.is_some_and(|at| at.elapsed() < QUERY_INTERVAL) {
            return;
        }
        self.queried_at = Some(Instant::now());
        let result = tokio::time::timeout(QUERY_TIMEOUT, self.query(channel, machine)).await;
        if let Err(status) = result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
        {
            tracing::debug!(
                status = status.message(),
                "failed to refresh the earnings metrics; keeping the previous values"
            );
        }
    }

    async fn query(&mut self, channel: &MemberChannel, machine: [u8; 20]) -> Result<(), Status> {
        let request = v1::ExplainMachineRequest { machine: machine.to_vec() };
        self.machine =
            MarketClient::new(channel.clone()).explain_machine(request).await?.into_inner();
        let account =
            self.machine.machine.as_ref().map(|machine| machine.owner.clone()).unwrap_or_default();
        let mut accounts = AccountsClient::new(channel.clone());
        self.owner = accounts.get_account(v1::GetAccountRequest { account }).await?.into_inner();
        let payee = if self.owner.payout.is_empty() { &self.owner.id } else { &self.owner.payout };
        let (mut before, mut newest, mut paid) = (0, self.seen.unwrap_or(0), 0.0);
        for _ in 0..PAGES_MAX {
            let request =
                v1::GetStatementRequest { account: payee.clone(), before, limit: PAGE_LINES };
            let lines = accounts.get_statement(request).await?.into_inner().movements;
            newest = newest.max(lines.first().map_or(0, |line| line.sequence));
            let is_new = |line: &&v1::Movement| self.seen.is_some_and(|seen| line.sequence > seen);
            let earned =
                lines.iter().filter(is_new).filter(|line| EARNED.contains(&line.cause.as_str()));
            paid += earned.map(|line| mai(&line.balance_change).max(0.0)).sum::<f64>();
            let Some(last) = lines.get(PAGE_LINES as usize - 1).filter(is_new) else { break };
            before = last.sequence;
        }
        // Update both values together at the end, because the query may be cancelled at any await
        // and no entry may be counted twice.
        (self.seen, self.paid) = (Some(newest), self.paid + paid);
        Ok(())
    }

    pub(super) fn write(&self, sheet: &mut MetricsPage) {
        let rental = self.machine.agreement.as_ref();
        let rental_amount =
            |amount: fn(&v1::Agreement) -> &str| rental.map_or(0.0, |rental| mai(amount(rental)));
        let power = self
            .machine
            .machine
            .as_ref()
            .map_or(f64::NAN, |machine| machine.power_micro_ut as f64 / 1e6);
        for (name, help, value) in [
            (
                "matrixai_worker_rent_earned_mai",
                "MAI earned under the current rental",
                rental_amount(|rental| &rental.earned),
            ),
            (
                "matrixai_worker_rent_mai_per_hour",
                "Hourly price of the current rental, or 0 if the machine is not rented",
                rental_amount(|rental| &rental.price_per_hour),
            ),
            (
                "matrixai_worker_power_ut_per_day",
                "Effective power of this machine according to the ledger",
                power,
            ),
            (
                "matrixai_worker_owner_paid_mai_total",
                "MAI paid for all of the owner's machines since the first scrape",
                self.paid,
            ),
            (
                "matrixai_worker_owner_locked_mai",
                "MAI earned by the owner's machines and not yet paid out",
                mai(&self.owner.locked),
            ),
            (
                "matrixai_worker_owner_balance_mai",
                "Available balance of the machine's owner",
                mai(&self.owner.balance),
            ),
        ] {
            sheet.add(name, help, value);
        }
    }
}

/// Converts an amount in minor units to MAI. Returns NaN if the amount is not known yet.
fn mai(units: &str) -> f64 {
    units.parse().map_or(f64::NAN, |units: f64| units / 1e9)
}
