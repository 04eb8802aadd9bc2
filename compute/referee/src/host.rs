//! The resources with which players and referees compute, and the inputs of a player.

use crate::{
    halt::{Computed, Halt, Interruption},
    value::Bytes,
};
use matrixai_answers::text::{TextConstraints, TextProcess};
use matrixai_kernels::{
    Throttle,
    exact::{InstructionSet, PoolScope, ThreadPool},
    gpu::exact::ComputeDevice,
};
use matrixai_protocol::Hash;
use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    fmt,
    path::PathBuf,
    sync::Arc,
};

/// The sizes into which a computation is divided. They are part of the protocol, so only tests use
/// other values than the default.
#[derive(Debug, Clone, Copy)]
pub struct RefereeLimits {
    /// The approximate number of values in a tile of a matrix, or a chunk of an array.
    pub chunk_values: usize,
    /// The largest piece of a file that the referee hashes, in bytes.
    pub piece_bytes: usize,
    /// The most arithmetic operations of a unit that the referee computes.
    pub unit_ops: u64,
}

impl Default for RefereeLimits {
    fn default() -> Self {
        Self { chunk_values: 1 << 22, piece_bytes: 16 << 20, unit_ops: 20_000_000_000_000 }
    }
}

/// Something that a player must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// The file or the piece of a file with this SHA-256.
    File(Hash),
    /// The `StepRecords` of the disputed segment.
    Records,
    /// The total of a step, as little-endian i32.
    Total(u32),
}

/// The source of a player's inputs, which it must have verified.
pub trait Inputs: Send {
    fn get(&self, input: Input) -> Option<Bytes>;
}

impl Inputs for BTreeMap<Hash, Bytes> {
    fn get(&self, input: Input) -> Option<Bytes> {
        let Input::File(hash) = input else { return None };
        Self::get(self, &hash).cloned()
    }
}

/// The means to apply grammars and stop sequences.
#[derive(Debug, Clone)]
pub enum TextRules {
    /// A child process of this executable applies them.
    Process(PathBuf),
    Given(Arc<dyn TextConstraints>),
}

/// The computer on which a player or a referee runs.
pub struct Computer {
    pub limits: RefereeLimits,
    /// The device on which a player repeats whole training steps. Units always run on the CPU.
    pub device: ComputeDevice,
    pub(crate) threads: usize,
    thread_pool: ThreadPool,
    text_rules: TextRules,
    /// The dataset, the model and the tokenizer of the one case that this machine works on.
    loaded: BTreeMap<TypeId, Box<dyn Any + Send>>,
}

impl Computer {
    /// Creates a machine for one case.
    #[must_use]
    pub fn new(threads: usize, text_rules: TextRules) -> Self {
        Self {
            limits: RefereeLimits::default(),
            device: ComputeDevice::Cpu,
            threads,
            thread_pool: ThreadPool::new(InstructionSet::fastest(), threads),
            text_rules,
            loaded: BTreeMap::new(),
        }
    }
}

impl fmt::Debug for Computer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Computer").field("limits", &self.limits).finish_non_exhaustive()
    }
}

/// A machine during one computation.
pub(crate) struct Host<'a> {
    pub(crate) machine: &'a mut Computer,
    pub(crate) throttle: &'a mut dyn Throttle,
}

impl Host<'_> {
    pub(crate) fn scope(&mut self) -> PoolScope<'_> {
        self.machine.thread_pool.scope(self.throttle)
    }

    /// Returns the case's object of this type, which `load` creates the first time.
    pub(crate) fn loaded<T: Any + Send + Sync>(
        &mut self,
        load: impl FnOnce(&Computer) -> Computed<T>,
    ) -> Computed<Arc<T>> {
        let known = self.machine.loaded.get(&TypeId::of::<T>());
        if let Some(known) = known.and_then(|known| known.downcast_ref()) {
            return Ok(Arc::clone(known));
        }
        let loaded = Arc::new(load(self.machine)?);
        self.machine.loaded.insert(TypeId::of::<T>(), Box::new(Arc::clone(&loaded)));
        Ok(loaded)
    }

    pub(crate) fn text_constraints(
        &mut self,
        texts: &Bytes,
        vocabulary: u32,
    ) -> Computed<Arc<dyn TextConstraints>> {
        Ok(match self.machine.text_rules.clone() {
            TextRules::Given(constraints) => constraints,
            TextRules::Process(program) => {
                self.loaded(|_| Ok(TextProcess::new(program, texts.clone(), vocabulary)))?
            }
        })
    }
}

/// Returns the error for a failure that is this computer's, and says nothing about the claim.
pub(crate) fn host_failure(reason: impl fmt::Display) -> Halt {
    Halt::Interrupted(Interruption::Host(reason.to_string()))
}
