//! What the ledger says of this machine's money. A worker knows nothing of that by itself: it asks a coordinator when it is scraped, as
//! anybody may, and decides nothing by the answer.

use matrixai_proto::v1::{self, accounts_client::AccountsClient, market_client::MarketClient};
use matrixai_telemetry::MetricsPage;
use std::time::{Duration, Instant};
use tonic::{Status, transport::Channel};

/// Least time between two inquiries, however often it is scraped.
const ASK_EVERY: Duration = Duration::from_secs(5);
/// A scrape waits for so long, and then shows what was known before.
const ASK_WAIT: Duration = Duration::from_secs(2);
/// Lines of a statement that are asked for at once, and most such pages in one inquiry; older lines go uncounted.
const PAGE_LINES: u32 = 200;
const PAGES_MAX: usize = 25;
/// Causes of the lines by which machines earn.
const EARNED: [&str; 5] = ["pay_rent", "pay_training", "pay_verification", "reward", "subsidy"];

/// The last answer.
#[derive(Debug, Default)]
pub(super) struct Earnings {
    asked: Option<Instant>,
    machine: v1::ExplainMachineReply,
    owner: v1::Account,
    /// The newest line of the statement that was seen, and what the lines since the first inquiry have paid, MAI.
    seen: Option<u64>,
    paid: f64,
}

impl Earnings {
    pub(super) async fn refresh(&mut self, channel: &Channel, machine: [u8; 20]) {
        if self.asked.is_some_and(|at| at.elapsed() < ASK_EVERY) {
            return;
        }
        self.asked = Some(Instant::now());
        let asked = tokio::time::timeout(ASK_WAIT, self.ask(channel, machine)).await;
        if let Err(status) = asked.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
            tracing::debug!(status = status.message(), "the metrics of earnings stay as they were");
        }
    }

    async fn ask(&mut self, channel: &Channel, machine: [u8; 20]) -> Result<(), Status> {
        let request = v1::ExplainMachineRequest { machine: machine.to_vec() };
        self.machine = MarketClient::new(channel.clone()).explain_machine(request).await?.into_inner();
        let account = self.machine.machine.as_ref().map(|machine| machine.owner.clone()).unwrap_or_default();
        let mut accounts = AccountsClient::new(channel.clone());
        self.owner = accounts.get_account(v1::GetAccountRequest { account }).await?.into_inner();
        let payee = if self.owner.payout.is_empty() { &self.owner.id } else { &self.owner.payout };
        let (mut before, mut newest, mut paid) = (0, self.seen.unwrap_or(0), 0.0);
        for _ in 0..PAGES_MAX {
            let request = v1::GetStatementRequest { account: payee.clone(), before, limit: PAGE_LINES };
            let lines = accounts.get_statement(request).await?.into_inner().movements;
            newest = newest.max(lines.first().map_or(0, |line| line.sequence));
            let is_new = |line: &&v1::Movement| self.seen.is_some_and(|seen| line.sequence > seen);
            let earned = lines.iter().filter(is_new).filter(|line| EARNED.contains(&line.cause.as_str()));
            paid += earned.map(|line| mai(&line.balance_change).max(0.0)).sum::<f64>();
            let Some(last) = lines.get(PAGE_LINES as usize - 1).filter(is_new) else { break };
            before = last.sequence;
        }
        // Together and last: an inquiry may be given up at any await, and no line is to count twice.
        (self.seen, self.paid) = (Some(newest), self.paid + paid);
        Ok(())
    }

    pub(super) fn write(&self, sheet: &mut MetricsPage) {
        let rent = self.machine.agreement.as_ref();
        let of_rent = |amount: fn(&v1::Agreement) -> &str| rent.map_or(0.0, |rent| mai(amount(rent)));
        let power = self.machine.machine.as_ref().map_or(f64::NAN, |machine| machine.power_micro_ut as f64 / 1e6);
        for (name, help, value) in [
            ("matrixai_worker_rent_earned_mai", "Earned under the rent that runs now", of_rent(|rent| &rent.earned)),
            (
                "matrixai_worker_rent_mai_per_hour",
                "Price of that rent, 0 without one",
                of_rent(|rent| &rent.price_per_hour),
            ),
            ("matrixai_worker_power_ut_per_day", "Effective power of this machine by the ledger", power),
            (
                "matrixai_worker_owner_paid_mai_total",
                "Paid for all machines of its owner since the first scrape",
                self.paid,
            ),
            ("matrixai_worker_owner_locked_mai", "Earned by those machines and not paid yet", mai(&self.owner.locked)),
            ("matrixai_worker_owner_balance_mai", "Free money of its owner", mai(&self.owner.balance)),
        ] {
            sheet.add(name, help, value);
        }
    }
}

/// Minor units of the wire as MAI; NaN for what is not known yet.
fn mai(units: &str) -> f64 {
    units.parse().map_or(f64::NAN, |units: f64| units / 1e9)
}
