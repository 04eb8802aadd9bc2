//! One round of the sender: it reads the chain, plans, simulates each call and sends a batch.

use crate::{
    chain::{Answer, Chain, WalletState},
    fees::{Fees, SpendingLimits},
    pay_ins::PayIns,
    plan::{AccountId, ChainView, LedgerView, plan},
    report::{Event, Problem, Report, Step, Task},
    wallet::{BATCH_MAX, Wallet},
    withdrawals::Withdrawals,
};
use matrixai_chain::{Address, Block, BlockTag, Call, ChainError};
use matrixai_proto::v1;
use std::collections::BTreeMap;

/// The most calls that one round simulates.
const SIMULATIONS_MAX: usize = 64;
/// The most gas that a call may need. The contract's largest call needs less than half of that.
const GAS_MAX: u64 = 2_000_000;
/// The gas that the wallet must be able to pay for, or else it counts as empty.
const GAS_RESERVE: u128 = 300_000;
/// The first and the longest pause after a failure. Each further failure doubles the pause.
const BACKOFF_S_MIN: u64 = 2;
const BACKOFF_S_MAX: u64 = 300;

/// The news from one coordinator.
#[derive(Debug, Default)]
pub(crate) struct Update {
    pub(crate) view: LedgerView,
    /// The accounts that earlier updates have not listed, and whether all accounts have been listed now.
    pub(crate) accounts: Vec<AccountId>,
    pub(crate) has_all_accounts: bool,
    pub(crate) newcomers: Vec<AccountId>,
}

pub(crate) struct Sender {
    backing: v1::Backing,
    limits: SpendingLimits,
    /// Each coordinator's last replies, or the reason why it has not answered. The rounds use them in turn, so
    /// that no coordinator can hide work.
    views: Vec<Option<Result<LedgerView, String>>>,
    turn: usize,
    has_all_accounts: bool,
    is_verified: bool,
    pay_ins: PayIns,
    withdrawals: Withdrawals,
    wallet: Wallet,
    /// The tasks whose simulation has failed.
    rejected: BTreeMap<Task, Backoff>,
    /// The pause after a transaction has reverted. A revert costs gas and earns nothing, so a sender that loses
    /// races leaves the work to its competitor, and only tries again with single transactions.
    yielding: Backoff,
}

#[derive(Default)]
struct Backoff {
    pause_s: u64,
    until_s: u64,
}

/// The facts that hold for all transactions of a round.
#[derive(Clone, Copy)]
struct Moment {
    now_s: u64,
    head: Block,
    wallet: WalletState,
    priority_wei: u128,
}

impl Backoff {
    fn fail(&mut self, now_s: u64) {
        self.pause_s = (2 * self.pause_s).clamp(BACKOFF_S_MIN, BACKOFF_S_MAX);
        self.until_s = now_s + self.pause_s;
    }
}

impl Sender {
    pub(crate) fn new(
        backing: v1::Backing,
        (contract, token): (Address, Address),
        limits: SpendingLimits,
        coordinators: usize,
    ) -> Self {
        Self {
            pay_ins: PayIns::new(contract, token, backing.sweep_min_tokens, coordinators),
            backing,
            limits,
            views: vec![None; coordinators],
            turn: 0,
            has_all_accounts: false,
            is_verified: false,
            withdrawals: Withdrawals::default(),
            wallet: Wallet::default(),
            rejected: BTreeMap::new(),
            yielding: Backoff::default(),
        }
    }

    pub(crate) fn hear(&mut self, coordinator: usize, update: Result<Update, String>) {
        self.views[coordinator] = Some(update.map(|update| {
            self.pay_ins.watch_accounts(coordinator, &update.accounts);
            self.pay_ins.watch_newcomers(coordinator, &update.newcomers);
            self.has_all_accounts |= update.has_all_accounts;
            update.view
        }));
    }

    /// Runs one round. `now_s` is the time of any monotonic clock.
    pub(crate) fn round(&mut self, chain: &impl Chain, now_s: u64) -> Report {
        let mut report = Report::default();
        if let Err(error) = self.work(chain, now_s, &mut report) {
            // The node that answers after an outage may be another one.
            self.is_verified = false;
            report.problem = Some(Problem::Chain(error));
        }
        report.pending_transactions = self.wallet.pending_count();
        report.watched_addresses = self.pay_ins.watched_count();
        report
    }

    fn work(&mut self, chain: &impl Chain, now_s: u64, report: &mut Report) -> Answer<()> {
        if !self.is_verified {
            chain.verify()?;
            self.is_verified = true;
        }
        // The wallet is read before the block, so that the block includes all transactions that count as mined.
        let wallet = chain.wallet()?;
        let head = chain.block(BlockTag::Latest)?;
        let finalised = chain.block(BlockTag::Finalized)?.number;
        let moment = Moment { now_s, head, wallet, priority_wei: chain.priority_fee()? };
        report.ether_wei = Some(wallet.ether_wei);
        let price_wei = head.base_fee_wei.saturating_add(moment.priority_wei).max(1);
        if wallet.ether_wei / GAS_RESERVE < price_wei.min(self.limits.gas_price_wei_max) {
            report.note(Problem::OutOfEther);
        }
        self.settle(chain, moment, report)?;
        if self.has_all_accounts {
            self.pay_ins.look_back();
        }
        // Withdrawals go on while the node refuses to serve logs.
        if let Err(error) = self.pay_ins.refresh(chain, head.number, finalised) {
            report.note(Problem::Chain(error));
        }

        // Without a coordinator, the sender cannot know that the cluster still tolerates a dishonest one.
        let count = self.views.len();
        let mut turns = (1..=count).map(|step| (self.turn + step) % count);
        let answered =
            turns.find_map(|turn| Some((turn, self.views[turn].as_ref()?.as_ref().ok()?)));
        let Some((turn, ledger)) = answered else {
            if let Some(Some(Err(error))) = self.views.iter().rfind(|view| view.is_some()) {
                report.note(Problem::Cluster(error.clone()));
            }
            return Ok(());
        };
        self.turn = turn;
        let status = chain.status(head.number)?;
        let withdrawals =
            self.withdrawals.read(chain, &ledger.withdrawals, &status, (head, finalised))?;
        let pay_ins = self.pay_ins.funded().clone();
        let view = ChainView { time_s: head.time_s, status, withdrawals, pay_ins };
        let calls = plan(&self.backing, ledger, &view);
        report.due_calls = calls.len();
        if self.may_send(&calls, moment) {
            self.send_batch(chain, calls, moment, report)?;
        }
        if report.due_calls > 0 && self.wallet.is_stuck(wallet.nonce, now_s, &self.limits) {
            report.note(Problem::Stuck);
        }
        Ok(())
    }

    /// Collects the outcomes of the transactions that have been mined.
    fn settle(&mut self, chain: &impl Chain, moment: Moment, report: &mut Report) -> Answer<()> {
        while let Some(pending) = self.wallet.first_mined(&moment.wallet) {
            for (transaction, task) in pending.versions.iter().rev() {
                let has_succeeded = match chain.has_succeeded(transaction) {
                    Ok(Some(has_succeeded)) => has_succeeded,
                    Err(error @ ChainError::Unreachable(_)) => return Err(error),
                    // A receipt that the node never serves must not stop all later work.
                    Ok(None) | Err(_) => continue,
                };
                if has_succeeded {
                    self.yielding.pause_s /= 2;
                } else if self.yielding.until_s <= moment.now_s {
                    self.yielding.fail(moment.now_s);
                }
                if let Ok(account) = AccountId::try_from(task.subject.as_slice()) {
                    self.pay_ins.read_again(&account);
                }
                let step = Step::Mined { transaction: *transaction, has_succeeded };
                report.events.push(Event { task: task.clone(), step });
                break;
            }
            self.wallet.remove_first();
        }
        self.wallet.adopt(&moment.wallet, moment.now_s, moment.head);
        Ok(())
    }

    fn may_send(&self, calls: &[Call], Moment { now_s, head, wallet, .. }: Moment) -> bool {
        let is_waiting = self.wallet.is_waiting(wallet.nonce, now_s, head, &self.limits);
        match calls.first() {
            // A pause replaces whatever else is pending, at once.
            Some(pause @ Call::Pause { .. }) => {
                !is_waiting || self.wallet.nonce_of(&Task::of(pause)) != Some(wallet.nonce)
            }
            Some(_) => !is_waiting && self.yielding.until_s <= now_s,
            None => false,
        }
    }

    fn send_batch(
        &mut self,
        chain: &impl Chain,
        mut calls: Vec<Call>,
        moment: Moment,
        report: &mut Report,
    ) -> Answer<()> {
        let Moment { now_s, head, wallet, priority_wei } = moment;
        self.rejected.retain(|_, backoff| now_s < backoff.until_s + BACKOFF_S_MAX);
        calls
            .retain(|call| self.rejected.get(&Task::of(call)).is_none_or(|of| of.until_s <= now_s));
        // A task keeps its place, so that it is not done twice if the replaced transaction is mined after all.
        calls.sort_by_cached_key(|call| self.wallet.nonce_of(&Task::of(call)).unwrap_or(u64::MAX));
        let batch_size = if self.yielding.pause_s > 0 { 1 } else { BATCH_MAX as u64 };
        let (mut nonce, mut ether_wei) = (wallet.nonce, wallet.ether_wei);
        for call in calls.iter().take(SIMULATIONS_MAX) {
            if nonce - wallet.nonce == batch_size {
                break;
            }
            let Some(gas) = self.simulate(chain, call, now_s, report)? else { continue };
            let limit_wei = self.limits.gas_price_wei(gas, self.fee_tokens(call));
            let Some(market) = Fees::of_market(head.base_fee_wei, priority_wei, limit_wei) else {
                report.note(Problem::GasTooExpensive);
                continue;
            };
            let fees = self.wallet.fees(nonce, market, limit_wei);
            // The state may change before the call is mined, and unused gas costs nothing.
            let gas_limit = gas + gas / 3;
            let Some(left) = ether_wei.checked_sub(fees.max_wei.saturating_mul(gas_limit.into()))
            else {
                report.note(Problem::OutOfEther);
                break;
            };
            let transaction = match chain.send(call, nonce, gas_limit, fees) {
                Ok(transaction) => transaction,
                Err(error) => return self.handle_refusal(error, nonce, fees, now_s, report),
            };
            let task = Task::of(call);
            let replaces =
                self.wallet.sent(nonce, (transaction, task.clone()), fees, (now_s, head));
            let step = Step::Sent { transaction, nonce, fees, replaces };
            report.events.push(Event { task, step });
            (nonce, ether_wei) = (nonce.saturating_add(1), left);
        }
        Ok(())
    }

    /// Returns the gas that a call needs, or `None` if the call would fail.
    fn simulate(
        &mut self,
        chain: &impl Chain,
        call: &Call,
        now_s: u64,
        report: &mut Report,
    ) -> Answer<Option<u64>> {
        let task = Task::of(call);
        let reason = match chain.simulate(call) {
            Ok(gas @ ..=GAS_MAX) => {
                self.rejected.remove(&task);
                return Ok(Some(gas));
            }
            Ok(gas) => format!("it needs {gas} gas, and the limit is {GAS_MAX}"),
            Err(error @ (ChainError::Reverted(_) | ChainError::Refused { .. })) => {
                error.to_string()
            }
            Err(error) => return Err(error),
        };
        if let Call::Sweep { account } = call {
            self.pay_ins.read_again(account);
        }
        self.rejected.entry(task.clone()).or_default().fail(now_s);
        report.events.push(Event { task, step: Step::Rejected(reason) });
        Ok(None)
    }

    /// Interprets a node's refusal of a transaction. Only its text tells the reasons apart.
    fn handle_refusal(
        &mut self,
        error: ChainError,
        nonce: u64,
        fees: Fees,
        now_s: u64,
        report: &mut Report,
    ) -> Answer<()> {
        let ChainError::Refused { message, .. } = &error else { return Err(error) };
        let message = message.to_lowercase();
        let mentions = |words: &[&str]| words.iter().any(|word| message.contains(word));
        if mentions(&["underpriced", "replace"]) {
            self.wallet.underpriced(nonce, fees, now_s);
        } else if mentions(&["funds", "balance"]) {
            report.note(Problem::OutOfEther);
        } else if !mentions(&["nonce"]) {
            // A nonce is refused if a block has used it since this round began, which is no failure.
            return Err(error);
        }
        Ok(())
    }

    /// Returns what the contract pays for a call, unless it is one that never earns anything.
    const fn fee_tokens(&self, call: &Call) -> Option<u64> {
        match call {
            Call::Sweep { .. } => Some(self.backing.sweep_fee_tokens),
            Call::Request { .. } | Call::Pay { .. } => Some(self.backing.withdrawal_fee_tokens / 2),
            _ => None,
        }
    }
}
