//! [`State::apply`], the only way to change the state. It is a total function of the log.
//!
//! Applying an entry first advances the ledger time to the entry's timestamp (never backwards),
//! then fires the timers that are due, retires what has ended (`records.rs`), and then applies the
//! envelopes (`envelopes.rs`). Each command is checked separately, in this order: whether this kind
//! of key may sign it, whether it is well formed, and its handler's own preconditions. A refused
//! command changes nothing.

use crate::command::encryption::KeyCommand;
use crate::storage;
use crate::{
    access::{self, attribution, lookups::KeyStatus, permissions},
    accounts,
    admin::{self, oversight, rights::Right},
    agreements, arrays, beacon, blocks, budgets, catalog,
    command::{
        Command, HoldFunds, PostHold, VoidHold, catalog::CatalogCommand, disputes::DisputeCommand,
        pools::PoolCommand,
    },
    context::Context,
    decode, disputes, drilling,
    effect::{Applied, Memo},
    envelopes, expiry,
    genesis::{Genesis, GenesisError},
    ids::AccountId,
    jobs,
    ledger::{self, two_phase::NewHold},
    machines, market,
    nodes::{self, tolerance::check_possession},
    outcome::{Outcome, Refusal},
    plants::{InjectedBug, is_injected},
    pools,
    records::{self, append, recall, retire},
    reserve, roots,
    rows::access::OWN_KEY,
    rows::{
        accounts::{AccountRole, AccountRow, KeyOwner},
        admin::Policy,
        budgets::Budgets,
        disputes::Player,
        nodes::NodeRow,
        time::Beacon,
    },
    rules, scheduling,
    state::State,
    steps, verdicts,
};
use matrixai_protocol::{
    access::DELEGATED_KEY_DOMAIN,
    ids::{ACCOUNT_KEY_DOMAIN, ENROL_DOMAIN},
};
use std::sync::Arc;

impl State {
    /// Creates the initial state of every replica from an encoded genesis.
    ///
    /// # Errors
    /// Fails if the genesis is invalid.
    pub fn genesis(bytes: &[u8]) -> Result<Self, GenesisError> {
        let mut state = Self::empty(Genesis::read(bytes)?);
        let genesis = Arc::clone(&state.genesis);
        state.head.set_time(genesis.created_ms);
        state.head.switch_rules(rules::FIRST, 0);
        state.beats.set(Beacon::genesis(genesis.r0));
        state.administration.init_policy(Policy::genesis(&genesis));
        state.budgets.set_limits(Budgets::of_new_network(genesis.test_network));
        blocks::policy::set(&mut state, genesis.economy.blocks);
        if let Some(backing) = &genesis.backing {
            state.reserve.init(backing.first_block, backing.signers.clone());
        }
        for (id, _) in AccountId::SYSTEM {
            state.accounts.open(AccountRow::new(id, None, AccountRole::System, genesis.created_ms));
        }
        for node in &genesis.nodes {
            state.nodes.add_from_genesis(NodeRow::of_genesis(node));
            state.accounts.register_key(node.key, KeyOwner::Node(node.id));
        }
        let admins = genesis.admin_keys.iter().map(|key| (key, AccountRole::Admin));
        for (key, role) in
            admins.chain(genesis.economy.issuer.iter().map(|key| (key, AccountRole::User)))
        {
            let id = AccountId::of_key(&state.cluster_id, key);
            let place =
                state.accounts.open(AccountRow::new(id, Some(*key), role, genesis.created_ms));
            state.accounts.register_key(*key, KeyOwner::Account(id, place));
            if role == AccountRole::Admin {
                state.administration.appoint(id, role);
            }
        }
        budgets::recount::adopt(&mut state);
        Ok(state)
    }

    /// Applies the log entry at `index`. `entry` is an encoded `LogEntry`, or empty for a new
    /// leader's no-op entry. This never fails: every replica skips an undecodable entry in the same
    /// way.
    ///
    /// # Panics
    /// Panics if the index is not greater than the last applied index, because entries are applied
    /// once and in order. Also panics if this build does not support the rules version in effect,
    /// because continuing would make the replica diverge.
    pub fn apply(&mut self, index: u64, entry: &[u8]) -> Applied {
        assert!(index > self.head.index(), "entry {index} comes after entry {}", self.head.index());
        if let Some(reason) = self.unsupported_rules(rules::NEWEST) {
            panic!("entry {index} cannot be applied: {reason}");
        }
        self.head.begin_entry(index);
        let entry_bytes = entry.len();
        let read =
            if entry.is_empty() { None } else { decode::entry(entry, self.head.rules_version()) };
        let Some(entry) = read else {
            return Applied { now_ms: self.head.now_ms(), ..Applied::default() };
        };
        let latest_ms = if is_injected(InjectedBug::TimeRunsBack) { 0 } else { self.head.now_ms() };
        self.head.set_time(latest_ms.max(entry.now_ms));
        let mut ctx = Context::new(index, self.head.now_ms());
        expiry::run(self, &mut ctx, entry.envelopes.len());
        market::matching::try_match(self, &mut ctx);
        scheduling::run(self, &mut ctx);
        retire::run(self, &mut ctx, entry_bytes);
        records::machines::sweep(self, &mut ctx);
        budgets::review_unfunded(self);
        let results = envelopes::apply_all(self, &mut ctx, &entry.envelopes);
        reserve::automatic::run(self, &mut ctx);
        append::commit(self, ctx.now_ms);
        Applied {
            now_ms: ctx.now_ms,
            results,
            effects: ctx.effects.into_iter().collect(),
            events: ctx.events,
            movements: ctx.movements,
            tiles: ctx.tiles,
        }
    }

    /// Applies a command of a project. `owner` is the owner of the signing key. A member's command that its role
    /// allows is handled as the account's.
    pub(crate) fn apply_command(
        &mut self,
        ctx: &mut Context,
        (owner, project): (Option<KeyOwner>, &str),
        command: Command,
    ) -> Result<Outcome, Refusal> {
        let (account, place, member) = match owner {
            Some(KeyOwner::Account(account, place)) => (account, place, OWN_KEY),
            Some(KeyOwner::Delegate(account, member)) => {
                // An earlier command of the envelope may have revoked the key.
                let KeyStatus::Valid(row) = self.key_status(member, &ctx.key) else {
                    return Err(Refusal::KeyRevoked);
                };
                permissions::check(self, row, &command)?;
                (account, self.accounts.find(&account).ok_or(Refusal::UnknownAccount)?, member)
            }
            Some(KeyOwner::Machine(_) | KeyOwner::Node(_) | KeyOwner::Retired(_)) | None => {
                return self.apply_within_budgets(ctx, owner, command);
            }
        };
        if self.is_suspended(account) && !permissions::survives_suspension(&command) {
            return Err(Refusal::AccountSuspended);
        }
        ctx.actor = attribution::actor(self, account, member, project);
        let outcome =
            self.apply_within_budgets(ctx, Some(KeyOwner::Account(account, place)), command);
        ctx.actor = None;
        outcome
    }

    fn apply_within_budgets(
        &mut self,
        ctx: &mut Context,
        owner: Option<KeyOwner>,
        command: Command,
    ) -> Result<Outcome, Refusal> {
        let cost = budgets::lasting_cost(self, (owner, &ctx.key), &command);
        if let Some((account, bytes)) = cost {
            budgets::check(self, ctx.now_ms, account, bytes)?;
        }
        let amended = recall::amended_job(self, &command);
        let outcome = self.dispatch(ctx, owner, command)?;
        if matches!(outcome, Outcome::Done { .. }) {
            cost.into_iter().for_each(|(of, bytes)| budgets::charge(self, ctx.now_ms, of, bytes));
            amended.into_iter().for_each(|job| recall::amend(self, ctx, job));
        }
        Ok(outcome)
    }

    /// Dispatches a command to its handler after checking that this kind of key may sign it.
    fn dispatch(
        &mut self,
        ctx: &mut Context,
        owner: Option<KeyOwner>,
        command: Command,
    ) -> Result<Outcome, Refusal> {
        let account = || match owner {
            Some(KeyOwner::Account(account, _)) => Ok(account),
            Some(KeyOwner::Retired(_)) => Err(Refusal::KeyRetired),
            Some(KeyOwner::Machine(_) | KeyOwner::Node(_) | KeyOwner::Delegate(..)) => {
                Err(Refusal::Forbidden)
            }
            None => Err(Refusal::UnknownSigner),
        };
        // Find out whether the signer may participate in the market.
        let row = match owner {
            Some(KeyOwner::Account(_, place)) => self.accounts.at(place),
            Some(
                KeyOwner::Machine(_)
                | KeyOwner::Node(_)
                | KeyOwner::Retired(_)
                | KeyOwner::Delegate(..),
            )
            | None => None,
        };
        let can_participate = admin::rights::has(row, Right::Participate);
        let participant = || {
            account().and_then(|id| if can_participate { Ok(id) } else { Err(Refusal::NotAllowed) })
        };
        let machine = || match owner {
            Some(KeyOwner::Machine(machine)) => Ok(machine),
            Some(
                KeyOwner::Account(..)
                | KeyOwner::Node(_)
                | KeyOwner::Retired(_)
                | KeyOwner::Delegate(..),
            ) => Err(Refusal::Forbidden),
            None => Err(Refusal::UnknownSigner),
        };
        let node = || match owner {
            Some(KeyOwner::Node(node)) => Ok(node),
            Some(
                KeyOwner::Account(..)
                | KeyOwner::Machine(_)
                | KeyOwner::Retired(_)
                | KeyOwner::Delegate(..),
            ) => Err(Refusal::Forbidden),
            None => Err(Refusal::UnknownSigner),
        };
        Ok(match command {
            Command::CreateAccount(c) if owner.is_none() => accounts::create(self, ctx, &c),
            Command::CreateAccount(c) => {
                accounts::keys::add_recovery_key(self, ctx, account()?, &c)
            }
            Command::FaucetDraw(c) => ledger::supply::faucet_draw(self, ctx, account()?, &c),
            Command::Transfer(c) => {
                let (from, places) = (account()?, (None, None));
                ledger::transfer(
                    self,
                    ctx,
                    ledger::Transfer {
                        from,
                        to: c.to,
                        places,
                        amount: c.amount,
                        memo: Memo::of(&c.memo),
                        open: c.open,
                    },
                )
            }
            Command::EnrolMachine(c) => {
                check_possession(
                    self,
                    ctx,
                    (ENROL_DOMAIN, participant()?),
                    &c.machine_key,
                    &c.possession,
                )?;
                machines::enrol(self, ctx, participant()?, &c)
            }
            Command::RevokeMachine(c) => machines::presence::revoke(self, ctx, account()?, &c),
            Command::PublishCampaign(c) => drilling::publish_campaign(self, ctx, account()?, &c),
            Command::CommitUnit(c) => drilling::commit_unit(self, ctx, machine()?, &c),
            Command::RevealUnit(c) => drilling::reveal_unit(self, ctx, machine()?, &c),
            Command::ShowRows(c) => drilling::inquiry::show_rows(self, ctx, machine()?, &c),
            Command::ReportFinding(c) => drilling::inquiry::report(self, ctx, node()?, &c),
            Command::MakeOffer(c) => market::book::make_offer(self, ctx, participant()?, &c),
            Command::WithdrawOffer(c) => market::book::withdraw_offer(self, ctx, account()?, &c),
            Command::SubmitTraining(c) => {
                jobs::submit::submit_training(self, ctx, participant()?, &c)
            }
            Command::CancelJob(c) => oversight::cancel_job(self, ctx, account()?, c.job),
            Command::TaskDone(c) => jobs::rounds::task_done(self, ctx, machine()?, &c),
            Command::RoundReduced(c) => jobs::reduce::round_reduced(self, ctx, machine()?, &c),
            Command::SegmentReplayed(c) => verdicts::segment_replayed(self, ctx, machine()?, &c),
            Command::TraceOpened(c) => verdicts::trace_opened(self, ctx, machine()?, &c),
            Command::TaskFailed(c) if self.arrays.contains(&c.job) => {
                arrays::reports::lease_failed(self, ctx, machine()?, c)
            }
            Command::TaskFailed(c) if self.steps.contains(&c.job) => {
                steps::commands::task_failed(self, ctx, machine()?, &c)
            }
            Command::TaskFailed(c) => jobs::deadlines::task_failed(self, ctx, machine()?, &c),
            Command::Propose(c) => admin::propose(self, ctx, account()?, c),
            Command::Approve(c) => admin::approve(self, ctx, account()?, &c),
            Command::WithdrawProposal(c) => admin::withdraw(self, ctx, account()?, &c),
            Command::Beat(c) => beacon::beats::beat(self, ctx, node()?, &c),
            Command::UpdateBeacon(c) => {
                beacon::keys::update(self, ctx, node()?, *c).map(|()| Outcome::DONE)?
            }
            Command::MachineOnline(c) => machines::presence::online(self, ctx, node()?, &c),
            Command::MeasureNetwork(c) => {
                node().map(|_| machines::qualities::measure_network(self, ctx, &c))?
            }
            Command::MachineLost(c) => machines::presence::lost(self, ctx, node()?, &c),
            Command::AttestRoot(c) => roots::attest(self, ctx, node()?, &c),
            Command::AnnounceRules(c) => nodes::announce_rules(self, ctx, node()?, &c),
            Command::HoldFunds(HoldFunds { to, amount, duration_s, memo }) => {
                let (payer, places) = (account()?, (None, None));
                ledger::two_phase::hold(
                    self,
                    ctx,
                    NewHold { payer, to, places, amount, duration_s, memo: &memo },
                )
            }
            Command::PostHold(PostHold { hold, amount }) => {
                ledger::two_phase::post(self, ctx, account()?, hold, amount)
            }
            Command::VoidHold(VoidHold { hold }) => {
                ledger::two_phase::void(self, ctx, account()?, hold)
            }
            Command::PlaceOrder(c) => market::orders::place(self, ctx, participant()?, c),
            Command::AmendOrder(c) => market::orders::amend(self, ctx, account()?, &c),
            Command::CancelOrder(c) => market::orders::cancel(self, ctx, account()?, &c),
            Command::AmendOffer(c) => market::book::amend_offer(self, ctx, account()?, &c),
            Command::EndAgreement(c) => agreements::ending::end(self, ctx, account()?, &c),
            Command::AgreementStarted(c) => {
                agreements::lifecycle::started(self, ctx, machine()?, &c)
            }
            Command::RenewAgreement(c) => agreements::lifecycle::renew(self, ctx, account()?, &c),
            Command::RotateKey(c) => {
                check_possession(
                    self,
                    ctx,
                    (ACCOUNT_KEY_DOMAIN, account()?),
                    &c.new_key,
                    &c.possession,
                )?;
                accounts::keys::rotate(self, ctx, account()?, &c)
            }
            Command::RecoverAccount(c) => {
                check_possession(
                    self,
                    ctx,
                    (ACCOUNT_KEY_DOMAIN, c.account),
                    &c.new_key,
                    &c.possession,
                )?;
                accounts::keys::recover(self, ctx, &c)
            }
            Command::SetPayout(c) => accounts::keys::set_payout(self, ctx, account()?, &c),
            Command::RestMachine(c) => {
                oversight::pause_machine(self, ctx, account()?, (c.machine, c.paused))?
            }
            Command::AttestMachine(c) => machines::qualities::attest(self, ctx, account()?, &c),
            Command::FundBudget(budget, amount) => {
                ledger::funding::fund(self, ctx, account()?, budget, amount)
            }
            Command::BurnFunds(c) => ledger::supply::burn_own(self, ctx, account()?, &c),
            Command::SubmitArray(c) => arrays::submit::submit(self, ctx, participant()?, *c),
            Command::BlocksDone(c) => arrays::reports::chunks_done(self, ctx, machine()?, &c),
            Command::BlocksReturned(c) => {
                arrays::stealing::chunks_returned(self, ctx, machine()?, &c)
            }
            Command::HoldJob(c) => arrays::holds::hold(self, ctx, account()?, c),
            Command::AppendTasks(c) => arrays::append::append(self, ctx, participant()?, &c),
            Command::LendMachines(c) => arrays::loans::lend(self, participant()?, c)?,
            Command::BorrowMachines(c) => arrays::loans::borrow(self, account()?, c)?,
            Command::DeclareCapacity(c) => {
                arrays::capacity::declare_capacity(self, ctx, machine()?, &c)
            }
            Command::DeclareRoom(c) => {
                arrays::capacity::declare_spare_capacity(self, ctx, machine()?, &c)
            }
            Command::BlockPart(c) => arrays::reports::partial_report(self, ctx, machine()?, &c),
            Command::SaveCheckpoint(c) => arrays::checkpoints::save(self, ctx, machine()?, &c),
            Command::Key(KeyCommand::Grant(job, keys)) => {
                crate::custody::encryption::grant(self, account()?, job, keys)?;
                self.jobs
                    .get(&job)
                    .iter()
                    .flat_map(|row| &row.members)
                    .for_each(|member| ctx.notify_machine(member.machine));
                let last_run = self.schedule(job).and_then(|schedule| schedule.last);
                ctx.schedule_array(last_run.unwrap_or(job));
                Outcome::DONE
            }
            Command::Key(KeyCommand::ConfirmMachine(id)) => {
                arrays::capacity::confirm_machine(self, ctx, account()?, id)?;
                Outcome::DONE
            }
            Command::GrantAccess(c) => {
                let consent = (DELEGATED_KEY_DOMAIN, participant()?);
                for key in &c.keys {
                    check_possession(self, ctx, consent, &key.key, &key.possession)?;
                }
                access::members::grant(self, ctx, participant()?, *c)?
            }
            Command::RevokeAccess(c) => access::members::revoke(self, ctx, account()?, &c)?,
            Command::Reserve(c) => reserve::apply(self, ctx, (account(), node()), c)?,
            Command::Recall(c) => node().and_then(|_| recall::recall(self, ctx, &c))?,
            Command::ShareJob(c) => crate::custody::share(self, account()?, c),
            Command::ReportFetching(c) => agreements::per_second::fetched(self, ctx, machine()?, c),
            Command::Block(_) if owner.is_none() => return Err(Refusal::UnknownSigner),
            Command::Block(c) => blocks::decide(self, ctx, (machine(), node()), *c)?,
            Command::Pool(c) => {
                let signer =
                    if matches!(*c, PoolCommand::Leave(_)) { account() } else { participant() };
                pools::commands::apply(self, ctx, signer?, *c).into()
            }
            Command::Catalog(c) => {
                let signer = if matches!(c, CatalogCommand::Withdraw(_)) {
                    account()
                } else {
                    participant()
                };
                catalog::commands::apply(self, ctx, signer?, c).into()
            }
            Command::Storage(c) => {
                let signer = storage::Roles {
                    account: account(),
                    participant: participant(),
                    machine: machine(),
                    node: node(),
                };
                storage::apply(self, ctx, signer, c).into()
            }
            Command::Step(c) => steps::commands::report(self, ctx, machine()?, *c),
            Command::SampleAnswer(c) => arrays::verifiers::sample(self, ctx, account()?, &c),
            Command::AnswerChecked(c) => arrays::verifiers::checked(self, ctx, machine()?, &c),
            Command::RerunCompared(c) => arrays::verifiers::compared(self, ctx, node()?, &c),
            Command::Dispute(c) => match *c {
                DisputeCommand::Open(c) => disputes::challenges::open(self, ctx, account()?, &c),
                DisputeCommand::Play(c) => {
                    let player =
                        machine().map(Player::Machine).or_else(|_| account().map(Player::Buyer));
                    disputes::hearings::play(self, ctx, player?, &c)
                }
                DisputeCommand::Judge(c) => disputes::hearings::judge(self, ctx, node()?, c),
                DisputeCommand::ReportEvidenceSpace { is_full, refuses_checkpoints } => {
                    disputes::stalls::report(self, ctx, node()?, is_full, refuses_checkpoints)
                }
            }
            .into(),
        })
    }
}
