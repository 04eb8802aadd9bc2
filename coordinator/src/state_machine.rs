//! The state machine behind the log: this release's own, or an earlier release's for as long as the
//! cluster runs that release's rules.
//!
//! During a rolling upgrade, an upgraded coordinator is **on standby**: it applies entries through
//! the earlier release's WebAssembly module and votes, but neither leads nor serves clients. The
//! first entry that names this release's rules ends the standby, and the module's state is
//! converted before that entry is applied (`docs/decisions/0008-rules-are-files.md`).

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

/// A state, together with the rules that apply entries to it.
#[derive(Debug)]
pub struct StateMachine {
    /// The state. While earlier rules are in effect, this is only the partial mirror that a standby
    /// coordinator keeps: its membership, time, beacon and money supply are current, and its other
    /// rows are those of the last conversion.
    state: State,
    /// The earlier release's module, which applies entries while its rules are in effect.
    former: Option<RulesModule>,
    /// Whether no entry has yet revealed the rules under which the log starts.
    fresh: bool,
}

/// The result of applying one entry.
#[derive(Debug)]
pub struct ApplyResult {
    /// The entry's outcomes, effects, events and movements.
    pub applied: Applied,
    /// Whether the entry changed the rules in effect, which may have replaced the whole state.
    pub rules_changed: bool,
    /// The number of commands that an earlier release's module decided. Their results are not kept.
    pub former_commands: u64,
}

/// The reason that a state cannot be loaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The data is not a valid snapshot of this release.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// An earlier release's state could not be loaded.
    #[error(transparent)]
    Former(#[from] ModuleError),
    /// An offline conversion was given a snapshot of another release than the previous one.
    #[error(
        "only a snapshot of the previous release can be converted: upgrade an older cluster one \
         coordinator at a time, and restore a current snapshot with `cluster snapshot restore`"
    )]
    NotPrevious,
}

impl LoadError {
    /// Whether the data is at fault, and not the program that has tried to load it.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::Snapshot(_) | Self::Former(ModuleError::DamagedSnapshot))
    }
}

impl From<State> for StateMachine {
    fn from(state: State) -> Self {
        let fresh = state.index() == 0;
        Self { state, former: None, fresh }
    }
}

/// A loader that rebuilds the state from a snapshot's chunks, whichever release wrote the snapshot.
#[derive(Debug, Default)]
pub struct StateLoader {
    current: Loader,
    former: Option<RulesModule>,
    begun: bool,
    is_converting: bool,
}

impl StateLoader {
    /// Creates a loader that reads a snapshot of the previous release without its module, whose memory
    /// is limited. The earlier rules end after the snapshot's last entry.
    pub(crate) fn converting() -> Self {
        Self { current: Loader::of_former(), is_converting: true, ..Self::default() }
    }

    /// Loads the next chunk.
    ///
    /// # Errors
    /// Fails if the data so far is not the start of a valid snapshot.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), LoadError> {
        if !std::mem::replace(&mut self.begun, true) {
            let release = Release::of_snapshot(chunk);
            if !self.is_converting {
                self.former = release.map(RulesModule::new).transpose()?;
            } else if !release.is_some_and(Release::is_previous) {
                return Err(LoadError::NotPrevious);
            }
        }
        match &mut self.former {
            // An empty chunk is skipped, because the module would take it as the end of the
            // snapshot.
            Some(_) if chunk.is_empty() => Ok(()),
            Some(module) => Ok(module.load(chunk)?),
            None => Ok(self.current.push(chunk)?),
        }
    }

    /// Returns the state machine after the last chunk.
    ///
    /// # Errors
    /// Fails if chunks are missing or the state does not match its recorded root.
    pub fn finish(self) -> Result<StateMachine, LoadError> {
        if self.is_converting {
            let recorded_root = self.current.header().map(|header| header.root);
            let mut state = self.current.finish()?;
            // The loader leaves this check out, because it holds only while no stored row has changed
            // its format since the previous release. The conversion's tests fail once one has.
            if recorded_root != Some(state.root()) {
                return Err(SnapshotError::Root.into());
            }
            state.begin_rules(state.index().saturating_add(1));
            return Ok(state.into());
        }
        let Some(mut module) = self.former else { return Ok(self.current.finish()?.into()) };
        module.load(&[])?;
        StateMachine::from_module(module)
    }
}

/// Converts a module's state to the current format, migrating it through each intermediate release.
fn convert(module: &mut RulesModule) -> Result<State, LoadError> {
    if let Some(mut next) = module.next()? {
        return convert(&mut next);
    }
    let mut loader = Loader::of_former();
    while let Some(chunk) = module.save()? {
        loader.push(&chunk)?;
    }
    Ok(loader.finish()?)
}

/// Replaces the mirror with the module's converted state if the module's membership has changed.
fn refresh_membership(module: &mut RulesModule, mirror: &mut State) -> Result<(), LoadError> {
    if module.take_membership_change()? {
        *mirror = convert(module)?;
    }
    Ok(())
}

impl StateMachine {
    /// Creates the state machine for a log that starts under the rules version `rules`.
    ///
    /// # Errors
    /// Returns a [`LoadError`] if the genesis is invalid.
    pub fn starting_under(rules: u32, genesis: State) -> Result<Self, LoadError> {
        let Some(release) = Release::of_rules(rules) else { return Ok(genesis.into()) };
        Self::from_module(RulesModule::genesis(release, &genesis.genesis_config().bytes)?)
    }

    fn from_module(mut module: RulesModule) -> Result<Self, LoadError> {
        module.take_membership_change()?;
        let state = convert(&mut module)?;
        Ok(Self { state, former: Some(module), fresh: false })
    }

    /// Migrates a module's state to the state machine for the later rules `by`, which take effect
    /// at entry `index`. That is either a newer release's module or this release's own code.
    fn migrate(module: &mut RulesModule, by: u32, index: u64) -> Result<Self, LoadError> {
        if let Some(mut next) = module.next()? {
            next.begin(index)?;
            return if by > next.release().last {
                Self::migrate(&mut next, by, index)
            } else {
                Self::from_module(next)
            };
        }
        let mut state = convert(module)?;
        state.begin_rules(index);
        tracing::info!(
            index,
            rules = rules::NEWEST,
            "switched from the earlier version's rules to the current rules"
        );
        Ok(state.into())
    }

    /// Returns the state, which is only a partial mirror while this coordinator is on standby.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the complete state under this release's rules. If earlier rules are in effect, they
    /// end after the last applied entry.
    ///
    /// # Errors
    /// Fails if the module's state cannot be converted.
    pub(crate) fn into_current_state(self) -> Result<State, LoadError> {
        let Some(mut module) = self.former else { return Ok(self.state) };
        let next_index = self.state.index().saturating_add(1);
        Ok(Self::migrate(&mut module, rules::NEWEST, next_index)?.state)
    }

    /// Applies the next entry and returns its landmark (the state that block hashing needs), if it
    /// has one, even under earlier rules.
    ///
    /// A module reports no landmarks, so its state is converted after every entry that could be
    /// one. The converted state has the module's root as long as no stored row format has changed
    /// since that release. Conversion is slow, so entries before `from` are skipped.
    ///
    /// # Errors
    /// Fails if the module's state cannot be converted.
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
            applied.effects.extend(
                (before.saturating_add(1)..=after).map(|number| Effect::Beat { number, shared: 0 }),
            );
            if index < from || index > from && !self.state.may_be_landmark(&applied) {
                return Ok(None);
            }
            self.state = convert(module)?;
        }
        Ok(self.state.landmark(&applied))
    }

    /// Returns the chunks of the snapshot that the earlier release would write.
    #[cfg(test)]
    pub(crate) fn former_chunks(&mut self) -> Vec<Vec<u8>> {
        let module = self.former.as_mut().expect("earlier rules are in effect");
        std::iter::from_fn(|| module.save().expect("the module saves its state")).collect()
    }

    /// Returns the state root under the rules in effect.
    pub fn root(&mut self) -> Hash {
        self.query(RulesModule::root, State::root)
    }

    /// Returns the coordinators that vote.
    pub(crate) fn voters(&mut self) -> Vec<NodeId> {
        let now = |state: &State| state.voters().map(|row| row.id).collect();
        self.query(|module| Ok(module.voters()?.into_iter().map(NodeId).collect()), now)
    }

    /// Returns the account, machine or node that owns a key.
    pub(crate) fn owner(&mut self, key: &Key) -> Owner {
        self.query(|module| module.owner(key), |state| owner(state, key))
    }

    /// Returns every account with its balance and held amount.
    pub(crate) fn accounts(&mut self) -> Vec<Account> {
        let account = |row: &AccountRow| (row.id.0, row.balance.units(), row.held.units());
        self.query(RulesModule::accounts, |state| state.accounts().map(account).collect())
    }

    /// Returns the first violated state invariant, if any.
    pub(crate) fn violated_invariant(&mut self) -> Option<String> {
        self.query(RulesModule::fault, |state| state.check_invariants().err())
    }

    /// Runs a query against the earlier release's module if it is active, and otherwise against the
    /// native state.
    fn query<T>(
        &mut self,
        former: impl FnOnce(&mut RulesModule) -> Result<T, ModuleError>,
        current: impl FnOnce(&State) -> T,
    ) -> T {
        match &mut self.former {
            Some(module) => {
                former(module).unwrap_or_else(|error| panic!("cannot query the state: {error}"))
            }
            None => current(&self.state),
        }
    }

    /// Applies the next entry.
    ///
    /// # Panics
    /// Panics if an earlier release's state cannot be advanced or converted, because continuing
    /// would diverge from the other coordinators.
    pub fn apply(&mut self, index: u64, entry: &[u8]) -> ApplyResult {
        let abort =
            |error: LoadError| -> Self { panic!("entry {index} cannot be applied: {error}") };
        let mut rules_changed = false;
        if let Some(by) = rules::switch::of_entry(entry) {
            if std::mem::take(&mut self.fresh) && by < rules::FIRST {
                *self = Self::starting_under(by, self.state.clone()).unwrap_or_else(abort);
                rules_changed = true;
            }
            if let Some(mut module) = self.former.take_if(|module| by > module.release().last) {
                *self = Self::migrate(&mut module, by, index).unwrap_or_else(abort);
                rules_changed = true;
            }
        }
        let Some(module) = &mut self.former else {
            return ApplyResult {
                applied: self.state.apply(index, entry),
                rules_changed,
                former_commands: 0,
            };
        };
        let answer = module
            .apply(index, entry)
            .unwrap_or_else(|error| panic!("entry {index} cannot be applied: {error}"));
        // Consensus takes its peers from the mirror, and a certified log accepts a change of its
        // members or tolerance only if the mirror asks for it. Such changes are rare enough for a
        // full conversion.
        if let Err(error) = refresh_membership(module, &mut self.state) {
            panic!("entry {index} cannot be applied: {error}");
        }
        let money = |units| Money::minor(units).unwrap_or(Money::MAX);
        self.state.follow(
            index,
            answer.now_ms,
            answer.beacon,
            (money(answer.minted), money(answer.burned)),
        );
        let former_commands = answer.commands;
        ApplyResult { applied: applied(answer), rules_changed, former_commands }
    }
}

/// Returns the account, machine or node that owns a key.
pub(crate) fn owner(state: &State, key: &Key) -> Owner {
    match state.key_role(key) {
        Some(Signer::Account(account) | Signer::Delegate(account, _)) => Owner::Account(account.0),
        Some(Signer::Machine(machine, _)) => Owner::Machine(machine.0),
        Some(Signer::Node(node)) => Owner::Node(node.0),
        None => {
            state.account_of_key(key).map_or(Owner::Nobody, |account| Owner::Retired(account.0))
        }
    }
}

/// Converts the result of an entry applied by an earlier release, keeping only what is persisted. A
/// coordinator of that release has already answered callers and workers.
fn applied(answer: Answer) -> Applied {
    let closed = answer
        .closings
        .iter()
        .map(|(epoch, index)| Effect::RootDue { epoch: *epoch, index: *index });
    Applied {
        now_ms: answer.now_ms,
        effects: closed.collect(),
        movements: answer.movements.into_iter().filter_map(movement).collect(),
        ..Applied::default()
    }
}

/// Converts a movement from an earlier release's format. Causes and references are append-only, so
/// all of them are known.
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
