//! The state machine behind the log: this program's own, or that of a released version for as long as the cluster goes by its rules.
//!
//! A coordinator with a new program in a cluster that has coordinators with an old one **stands by**: it applies entries through the old
//! version's module, votes, and neither leads nor serves. The first entry that names this program's rules ends that: the module's
//! state is converted before it is applied (`docs/decisions/0008-rules-are-files.md`).

mod module;

pub(crate) use module::{Account, Answer, Line, ModuleError, Owner, Release, RulesModule};

use matrixai_state::{
    Applied, Effect, Money, Movement, Signer, State,
    accounts::AccountRow,
    blocks::hasher::Landmark,
    effect::{Cause, Memo},
    ids::{AccountId, Hash, Key, NodeId},
    rules,
    snapshot::{Loader, SnapshotError},
};

/// A state and what applies entries to it.
#[derive(Debug)]
pub struct StateMachine {
    /// The state; while a former version's rules are in effect, what a coordinator that stands by knows of it.
    state: State,
    /// What applies entries until then.
    former: Option<RulesModule>,
    /// Nothing was applied yet that says by which rules the log begins.
    fresh: bool,
}

/// What an entry came to.
#[derive(Debug)]
pub struct Step {
    /// What it left behind.
    pub applied: Applied,
    /// Other rules are in effect since it: the whole state may be another one.
    pub rules_changed: bool,
    /// Commands that a former version decided, whose results are not kept.
    pub former_commands: u64,
}

/// Why a state cannot be had.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// It is no snapshot of this version.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// A former version's could not be loaded.
    #[error(transparent)]
    Former(#[from] ModuleError),
}

impl From<State> for StateMachine {
    fn from(state: State) -> Self {
        let fresh = state.index() == 0;
        Self { state, former: None, fresh }
    }
}

/// Takes a snapshot's chunks, whichever version wrote them.
#[derive(Debug, Default)]
pub struct Loading {
    today: Loader,
    former: Option<RulesModule>,
    begun: bool,
}

impl Loading {
    /// Takes the next chunk.
    ///
    /// # Errors
    /// When the bytes so far cannot begin a snapshot.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), LoadError> {
        if !std::mem::replace(&mut self.begun, true) {
            self.former = Release::of_snapshot(chunk).map(RulesModule::new).transpose()?;
        }
        match &mut self.former {
            // An empty one would end it.
            Some(_) if chunk.is_empty() => Ok(()),
            Some(module) => Ok(module.load(chunk)?),
            None => Ok(self.today.push(chunk)?),
        }
    }

    /// The state, after the last chunk.
    ///
    /// # Errors
    /// When chunks are missing, or do not have the root that they name.
    pub fn finish(self) -> Result<StateMachine, LoadError> {
        let Some(mut module) = self.former else { return Ok(self.today.finish()?.into()) };
        module.load(&[])?;
        StateMachine::of_former(module)
    }
}

/// Today's form of a module's state, by way of each release between.
fn converted(module: &mut RulesModule) -> Result<State, LoadError> {
    if let Some(mut next) = module.next()? {
        return converted(&mut next);
    }
    let mut loader = Loader::of_former();
    while let Some(chunk) = module.save()? {
        loader.push(&chunk)?;
    }
    Ok(loader.finish()?)
}

impl StateMachine {
    /// The beginning of a log that begins by these rules.
    ///
    /// # Errors
    /// [`LoadError`] for bytes that are no genesis.
    pub fn begun_by(rules: u32, genesis: State) -> Result<Self, LoadError> {
        let Some(release) = Release::of_rules(rules) else { return Ok(genesis.into()) };
        Self::of_former(RulesModule::genesis(release, &genesis.genesis_config().bytes)?)
    }

    fn of_former(mut module: RulesModule) -> Result<Self, LoadError> {
        let state = converted(&mut module)?;
        Ok(Self { state, former: Some(module), fresh: false })
    }

    /// What applies entries by later rules from this one on in a module's place, with its state: another release's, or this program's own.
    fn succeeding(module: &mut RulesModule, by: u32, index: u64) -> Result<Self, LoadError> {
        if let Some(mut next) = module.next()? {
            next.begin(index)?;
            return if by > next.release().last {
                Self::succeeding(&mut next, by, index)
            } else {
                Self::of_former(next)
            };
        }
        let mut state = converted(module)?;
        state.begin_rules(index);
        tracing::info!(index, rules = rules::NEWEST, "the rules of the former version have ended");
        Ok(state.into())
    }

    /// The state: while this coordinator stands by, what it knows of it.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Applies the next entry and returns its landmark, if it is one, also under a former version's rules.
    ///
    /// A module reports no landmarks, so its state is converted after every entry that can be one. The converted state has the module's root
    /// as long as no stored row has changed since that release. This is slow, so landmarks before the entry `from` are not looked for.
    ///
    /// # Errors
    /// When the module's state cannot be converted.
    pub(crate) fn apply_with_landmark(
        &mut self,
        index: u64,
        entry: &[u8],
        from: u64,
    ) -> Result<Option<Landmark>, LoadError> {
        let (before, _) = self.state.beacon();
        let mut applied = self.apply(index, entry).applied;
        if let Some(module) = &mut self.former {
            let (after, _) = self.state.beacon();
            applied.effects.extend((before.saturating_add(1)..=after).map(|number| Effect::Beat { number, shared: 0 }));
            if index < from || index > from && !self.state.may_be_landmark(&applied) {
                return Ok(None);
            }
            self.state = converted(module)?;
        }
        Ok(self.state.landmark(&applied))
    }

    /// The root of the state, by the rules in effect.
    pub fn root(&mut self) -> Hash {
        self.ask(RulesModule::root, State::root)
    }

    /// The coordinators that vote.
    pub(crate) fn voters(&mut self) -> Vec<NodeId> {
        let now = |state: &State| state.voters().map(|row| row.id).collect();
        self.ask(|module| Ok(module.voters()?.into_iter().map(NodeId).collect()), now)
    }

    /// Whose a key is.
    pub(crate) fn owner(&mut self, key: &Key) -> Owner {
        self.ask(|module| module.owner(key), |state| owner(state, key))
    }

    /// Every account with its money.
    pub(crate) fn accounts(&mut self) -> Vec<Account> {
        let account = |row: &AccountRow| (row.id.0, row.balance.units(), row.held.units());
        self.ask(RulesModule::accounts, |state| state.accounts().map(account).collect())
    }

    /// What must always hold of the state and does not.
    pub(crate) fn fault(&mut self) -> Option<String> {
        self.ask(RulesModule::fault, |state| state.check_invariants().err())
    }

    /// Asks whichever state machine has the state.
    fn ask<T>(
        &mut self,
        former: impl FnOnce(&mut RulesModule) -> Result<T, ModuleError>,
        today: impl FnOnce(&State) -> T,
    ) -> T {
        match &mut self.former {
            Some(module) => former(module).unwrap_or_else(|error| panic!("the state cannot be looked at: {error}")),
            None => today(&self.state),
        }
    }

    /// Applies the next entry.
    ///
    /// # Panics
    /// When the state of a former version cannot be carried on or converted: to go on would be to part ways with the others.
    pub fn apply(&mut self, index: u64, entry: &[u8]) -> Step {
        let unable = |error: LoadError| -> Self { panic!("entry {index} cannot be applied: {error}") };
        let mut rules_changed = false;
        if let Some(by) = rules::switch::of_entry(entry) {
            if std::mem::take(&mut self.fresh) && by < rules::FIRST {
                *self = Self::begun_by(by, self.state.clone()).unwrap_or_else(unable);
                rules_changed = true;
            }
            if let Some(mut module) = self.former.take_if(|module| by > module.release().last) {
                *self = Self::succeeding(&mut module, by, index).unwrap_or_else(unable);
                rules_changed = true;
            }
        }
        let Some(module) = &mut self.former else {
            return Step { applied: self.state.apply(index, entry), rules_changed, former_commands: 0 };
        };
        let answer =
            module.apply(index, entry).unwrap_or_else(|error| panic!("entry {index} cannot be applied: {error}"));
        let money = |units| Money::minor(units).unwrap_or(Money::MAX);
        self.state.follow(index, answer.now_ms, answer.beacon, (money(answer.minted), money(answer.burned)));
        let former_commands = answer.commands;
        Step { applied: applied(answer), rules_changed, former_commands }
    }
}

/// Whose a key is.
pub(crate) fn owner(state: &State, key: &Key) -> Owner {
    match state.key_role(key) {
        Some(Signer::Account(account)) => Owner::Account(account.0),
        Some(Signer::Machine(machine, _)) => Owner::Machine(machine.0),
        Some(Signer::Node(node)) => Owner::Node(node.0),
        None => state.account_of_key(key).map_or(Owner::Nobody, |account| Owner::Retired(account.0)),
    }
}

/// What a former version's entry left behind, for those who keep it: callers and machines were told by a coordinator of that version.
fn applied(answer: Answer) -> Applied {
    let closed = answer.closings.iter().map(|(epoch, index)| Effect::RootDue { epoch: *epoch, index: *index });
    Applied {
        now_ms: answer.now_ms,
        effects: closed.collect(),
        movements: answer.movements.into_iter().filter_map(movement).collect(),
        ..Applied::default()
    }
}

/// A line of a statement as this program has it. Causes and references are only ever added, so all are known.
fn movement(line: Line) -> Option<Movement> {
    Some(Movement {
        sequence: line.sequence,
        account: AccountId(line.account),
        counterparty: line.counterparty.map(AccountId),
        cause: Cause::named(&line.cause)?,
        balance_change: line.balance_change,
        held_change: line.held_change,
        balance: Money::minor(line.balance)?,
        held: Money::minor(line.held)?,
        reference: postcard::from_bytes(&line.reference).ok()?,
        memo: line.memo.as_deref().filter(|memo| !memo.is_empty()).map(Memo::from),
    })
}
