//! A party's moves. A player repeats the work once for its first list. For each later round it
//! returns to the selected step, from the outputs that it could keep or else by computing them again.

use crate::{
    claims,
    direct::{Direct, FlippedBit, Leaf},
    evidence::{self, Evidence},
    host::{Computer, Host, Inputs},
    splice::Splice,
    trace::{Computed, Halt, Interruption, MISSING, Step, Supply, Trace},
    value::{Bytes, Value},
};
use matrixai_encryption::HashMask;
use matrixai_kernels::Throttle;
use matrixai_proto::v1::DisputeCase;
use matrixai_protocol::{Hash, sha256};
use std::{collections::BTreeMap, fmt};

/// The memory for the outputs of one group's steps, in bytes.
const KEPT_BYTES_MAX: usize = 1 << 30;
const NO_SUCH_STEP: &str = "the dispute names a step that this computation does not have";

/// One party to a dispute.
pub struct Player {
    case: DisputeCase,
    inputs: Box<dyn Inputs>,
    machine: Computer,
    /// The size in bytes up to which outputs are kept for the next round.
    pub kept_bytes_max: usize,
    /// A deliberate error, with which tests play a liar.
    pub fault: Option<FlippedBit>,
    /// The mask that the caller has removed from an encrypted job's case. The first move discloses it.
    pub mask: HashMask,
    witnesses: BTreeMap<Hash, Bytes>,
    /// The group that each round so far has listed.
    levels: Vec<Level>,
}

/// A party's move in one round.
#[derive(Debug)]
pub struct Move {
    /// The artifact to store.
    pub evidence: Vec<u8>,
    /// In the first round, whether the player finds the claim true.
    pub holds: Option<bool>,
}

/// The results of a group that a player keeps.
#[derive(Debug, Default)]
struct Level {
    /// The hashes of each step's outputs, or `None` for a step that has failed.
    outputs: Vec<Option<Vec<Value>>>,
    /// The outputs that are in memory, by step and position.
    kept: BTreeMap<(usize, usize), Value>,
    /// The values that the group has read.
    read: BTreeMap<Hash, Bytes>,
    /// Whether `kept` has every output that the selected step can need.
    is_prepared: bool,
}

/// One computation of a player, which follows a path and then records its move.
struct Walk<'a> {
    direct: Direct<'a>,
    target: &'a [u32],
    levels: &'a mut Vec<Level>,
    kept_bytes_left: usize,
    evidence: Evidence,
}

impl Player {
    #[must_use]
    pub fn new(case: DisputeCase, inputs: Box<dyn Inputs>, machine: Computer) -> Self {
        let (witnesses, levels) = Default::default();
        Self {
            case,
            inputs,
            machine,
            kept_bytes_max: KEPT_BYTES_MAX,
            fault: None,
            mask: HashMask::default(),
            witnesses,
            levels,
        }
    }

    /// Returns the move for the round that follows those that have selected the steps in `path`.
    ///
    /// # Errors
    /// Fails if an input is missing, or the computation is cancelled or fails on this machine. The
    /// call can then be repeated.
    pub fn play(
        &mut self,
        path: &[u32],
        throttle: &mut dyn Throttle,
    ) -> Result<Move, Interruption> {
        if self.case.version > claims::GAME_VERSION {
            return Err(Interruption::Host(claims::UNKNOWN_VERSION.to_owned()));
        }
        // A player that has restarted first needs the lists of the earlier rounds.
        for round in self.levels.len()..path.len() {
            self.record(&path[..round], throttle)?;
        }
        let (mut evidence, holds) = self.record(path, throttle)?;
        if path.is_empty() {
            evidence.disclosure = self.mask.disclosure().into();
        }
        Ok(Move { evidence: evidence.encode(), holds })
    }

    /// Returns all units and splices, at which a [`FlippedBit`] can be placed.
    ///
    /// # Errors
    /// Fails like [`Player::play`].
    pub fn leaves(&mut self, throttle: &mut dyn Throttle) -> Result<Vec<Leaf>, Interruption> {
        let Self { case, inputs, machine, witnesses, .. } = self;
        let (limits, host, leaves) = (machine.limits, Host { machine, throttle }, Some(Vec::new()));
        let mut direct =
            Direct { host, inputs: &**inputs, witnesses, fault: None, path: vec![0], leaves };
        match claims::holds(&mut direct, case, limits) {
            Err(Halt::Interrupted(interruption)) => Err(interruption),
            _ => Ok(direct.leaves.unwrap_or_default()),
        }
    }

    fn record(
        &mut self,
        target: &[u32],
        throttle: &mut dyn Throttle,
    ) -> Result<(Evidence, Option<bool>), Interruption> {
        let Self { case, inputs, machine, witnesses, levels, fault, kept_bytes_max, .. } = self;
        levels.truncate(target.len());
        levels.push(Level::default());
        let (limits, host, fault) = (machine.limits, Host { machine, throttle }, fault.as_ref());
        let direct =
            Direct { host, inputs: &**inputs, witnesses, fault, path: vec![0], leaves: None };
        let (kept_bytes_left, evidence) = (*kept_bytes_max, Evidence::default());
        let mut walk = Walk { direct, target, levels, kept_bytes_left, evidence };
        let (ended, evidence) = (claims::holds(&mut walk, case, limits), walk.evidence);
        let interruption = match ended {
            Err(Halt::Finished) => return Ok((evidence, None)),
            Err(Halt::Interrupted(interruption)) => interruption,
            ended if target.is_empty() => return Ok((evidence, Some(ended.unwrap_or(false)))),
            Ok(_) | Err(Halt::Failed) => Interruption::Host(NO_SUCH_STEP.to_owned()),
        };
        // An interrupted walk may have dropped outputs that the next one would take for kept.
        levels.truncate(levels.iter().take_while(|level| level.is_prepared).count());
        Err(interruption)
    }
}

impl fmt::Debug for Player {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Player").field("rounds", &self.levels.len()).finish_non_exhaustive()
    }
}

impl Level {
    /// Frees the outputs of the steps before `index` that the claim's code no longer refers to.
    fn sweep(&mut self, index: usize) {
        let unused = self.kept.range(..(index, 0)).filter(|(_, value)| !value.is_shared());
        for key in unused.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.kept.remove(&key);
        }
    }
}

impl Walk<'_> {
    fn depth(&self) -> usize {
        self.direct.path.len() - 1
    }

    fn is_listing(&self) -> bool {
        self.depth() == self.target.len()
    }

    /// Computes a step of the group that this round lists.
    fn list(
        &mut self,
        index: usize,
        name: fmt::Arguments<'_>,
        step: Step<'_>,
    ) -> Computed<Vec<Value>> {
        let is_view = matches!(step, Step::Splice(Splice::Cut(..)));
        let outputs = match self.direct.step(name, step) {
            Err(Halt::Failed) => None,
            outputs => Some(outputs?),
        };
        self.evidence.steps.push(evidence::entry(outputs.as_deref()));
        let level = &mut self.levels[self.target.len()];
        level
            .outputs
            .push(outputs.as_ref().map(|all| all.iter().map(|of| of.holding(None)).collect()));
        let bytes = outputs.iter().flatten().filter(|_| !is_view).map(Value::len).sum();
        // Only a prefix of the steps is kept, so that a step is never computed without its inputs.
        self.kept_bytes_left = self.kept_bytes_left.saturating_sub(bytes);
        if self.kept_bytes_left > 0 {
            let copies =
                outputs.iter().flatten().map(|value| value.holding(value.bytes().cloned()));
            level.kept.extend((0..).map(|position| (index, position)).zip(copies));
        }
        outputs.ok_or(Halt::Failed)
    }

    /// Returns the outputs of a step that precedes the selected one.
    fn recall(
        &mut self,
        index: usize,
        name: fmt::Arguments<'_>,
        step: Step<'_>,
    ) -> Computed<Vec<Value>> {
        let depth = self.depth();
        let level = &mut self.levels[depth];
        let Some(hashes) = level.outputs.get(index).ok_or(MISSING)?.clone() else {
            self.direct.advance();
            return Err(Halt::Failed);
        };
        if level.is_prepared || hashes.is_empty() || level.kept.contains_key(&(index, 0)) {
            self.direct.advance();
        } else {
            level.sweep(index);
            let outputs = self.direct.step(name, step)?;
            let named =
                hashes.iter().zip(outputs).map(|(of, value)| of.holding(value.bytes().cloned()));
            level.kept.extend((0..).map(|position| (index, position)).zip(named));
        }
        let value = |(position, hash)| level.kept.get(&(index, position)).cloned().unwrap_or(hash);
        Ok(hashes.into_iter().enumerate().map(value).collect())
    }

    /// Continues the walk inside the selected step.
    fn enter(&mut self, index: usize, name: fmt::Arguments<'_>, step: Step<'_>) -> Computed<()> {
        let depth = self.depth();
        let level = &mut self.levels[depth];
        if !std::mem::replace(&mut level.is_prepared, true) {
            level.kept.split_off(&(index, 0));
            level.sweep(index);
        }
        match step {
            Step::Unit(unit) => {
                unit.inputs.iter().try_for_each(|value| self.attach(value).map(drop))
            }
            Step::Group(run, _) => {
                self.direct.path.push(0);
                match run(self) {
                    Ok(_) | Err(Halt::Failed) => Ok(()),
                    Err(halt) => Err(halt),
                }
            }
            Step::Splice(splice) => {
                let outputs = self.direct.step(name, step)?;
                let pieces = splice.pieces(self.direct.host.machine.limits.piece_bytes);
                if let Some(index) = self.target.get(depth + 1) {
                    let piece =
                        splice.contents(&outputs, pieces.get(*index as usize).ok_or(MISSING)?)?;
                    self.evidence.values.insert(sha256(&[piece.bytes()]), piece);
                } else {
                    let tick = &mut || Ok(self.direct.host.throttle.tick()?);
                    self.evidence.steps = splice.list((&outputs, &pieces), tick)?;
                }
                Ok(())
            }
        }
    }

    fn attach(&mut self, value: &Value) -> Computed<Bytes> {
        let bytes = self.direct.read(value)?;
        self.evidence.values.insert(value.hash(), bytes.clone());
        Ok(bytes)
    }
}

impl Trace for Walk<'_> {
    fn step(&mut self, name: fmt::Arguments<'_>, step: Step<'_>) -> Computed<Vec<Value>> {
        let index = self.direct.path[self.depth()];
        match self.target.get(self.depth()) {
            None => self.list(index as usize, name, step),
            Some(selected) if index < *selected => self.recall(index as usize, name, step),
            Some(_) => self.enter(index as usize, name, step).and(Err(Halt::Finished)),
        }
    }

    fn read(&mut self, value: &Value) -> Computed<Bytes> {
        let depth = self.depth();
        if !self.is_listing() {
            return self.levels[depth].read.get(&value.hash()).cloned().ok_or(MISSING);
        }
        let bytes = self.attach(value)?;
        self.levels[depth].read.insert(value.hash(), bytes.clone());
        Ok(bytes)
    }

    fn witness(
        &mut self,
        name: &Hash,
        supply: &Supply<'_, Vec<u8>>,
        is_valid: &dyn Fn(&[u8]) -> bool,
    ) -> Computed<Bytes> {
        let witness = self.direct.witness(name, supply, is_valid)?;
        if self.is_listing() {
            self.evidence.witnesses.insert(*name, witness.clone());
        }
        Ok(witness)
    }

    fn given(
        &mut self,
        names: &[(Hash, usize)],
        supply: &Supply<'_, Vec<Bytes>>,
    ) -> Computed<Vec<Value>> {
        self.direct.given(names, supply)
    }
}
