//! Computes steps without recording anything, which is how a player gets the outputs of any step.

use crate::{
    host::{Host, Inputs},
    trace::{Computed, MISSING, Step, Supply, Trace, Unit},
    value::{Bytes, Value},
};
use matrixai_protocol::Hash;
use std::{collections::BTreeMap, fmt::Arguments};

/// One bit that a player changes in the outputs of one step, to test that it then loses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlippedBit {
    /// The position of the step in its group, preceded by those of the groups around it.
    pub path: Vec<u32>,
    /// The position of the bit in the concatenated outputs, modulo their length.
    pub bit: u64,
}

/// A step that the referee decides by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaf {
    /// The position of the step, as in [`FlippedBit::path`].
    pub path: Vec<u32>,
    pub name: String,
    /// The size of a unit's inputs in bytes, and an estimate of its operations. Both are 0 for a splice.
    pub input_bytes: usize,
    pub ops: u64,
}

/// The state of a player during one computation.
pub(crate) struct Direct<'a> {
    pub(crate) host: Host<'a>,
    pub(crate) inputs: &'a dyn Inputs,
    /// The witnesses so far, some of which take a pass over a large file.
    pub(crate) witnesses: &'a mut BTreeMap<Hash, Bytes>,
    pub(crate) fault: Option<&'a FlippedBit>,
    /// The path of the next step.
    pub(crate) path: Vec<u32>,
    /// If present, collects all units and splices, and disables shortcuts.
    pub(crate) leaves: Option<Vec<Leaf>>,
}

impl Direct<'_> {
    /// Moves on to the next step of the current group.
    pub(crate) fn advance(&mut self) {
        self.path.last_mut().into_iter().for_each(|index| *index += 1);
    }

    fn compute(&mut self, name: Arguments<'_>, step: Step<'_>) -> Computed<Vec<Value>> {
        let contains_fault = self.fault.is_some_and(|fault| fault.path.starts_with(&self.path));
        let (input_bytes, ops) = match &step {
            Step::Unit(unit) => (unit.inputs.iter().map(Value::len).sum(), unit.ops),
            Step::Group(..) | Step::Splice(_) => (0, 0),
        };
        let outputs = match step {
            Step::Group(_, Some(shortcut)) if !contains_fault && self.leaves.is_none() => {
                return self.run(&shortcut);
            }
            Step::Group(run, _) => {
                self.path.push(0);
                let outputs = run(self);
                self.path.pop();
                return outputs;
            }
            Step::Unit(unit) => self.run(&unit)?,
            Step::Splice(splice) => splice.run()?,
        };
        self.leaves.iter_mut().for_each(|leaves| {
            leaves.push(Leaf { path: self.path.clone(), name: name.to_string(), input_bytes, ops })
        });
        Ok(match self.fault {
            Some(fault) if fault.path == self.path => flipped(outputs, fault.bit),
            _ => outputs,
        })
    }

    fn run(&mut self, unit: &Unit<'_>) -> Computed<Vec<Value>> {
        self.host.throttle.tick()?;
        let inputs: Option<Vec<Bytes>> = unit.inputs.iter().map(|of| of.bytes().cloned()).collect();
        let outputs = (unit.run)(&mut self.host, &inputs.ok_or(MISSING)?)?;
        Ok(outputs.into_iter().map(Value::from).collect())
    }
}

impl Trace for Direct<'_> {
    fn step(&mut self, name: Arguments<'_>, step: Step<'_>) -> Computed<Vec<Value>> {
        let outputs = self.compute(name, step);
        self.advance();
        outputs
    }

    fn read(&mut self, value: &Value) -> Computed<Bytes> {
        value.bytes().cloned().ok_or(MISSING)
    }

    fn witness(
        &mut self,
        name: &Hash,
        supply: &Supply<'_, Vec<u8>>,
        is_valid: &dyn Fn(&[u8]) -> bool,
    ) -> Computed<Bytes> {
        if let Some(known) = self.witnesses.get(name) {
            return Ok(known.clone());
        }
        // A damaged disk must not make a player post anything.
        let witness = Bytes::from(supply(self.inputs).filter(|of| is_valid(of)).ok_or(MISSING)?);
        self.witnesses.insert(*name, witness.clone());
        Ok(witness)
    }

    fn given(
        &mut self,
        names: &[(Hash, usize)],
        supply: &Supply<'_, Vec<Bytes>>,
    ) -> Computed<Vec<Value>> {
        let contents = supply(self.inputs).filter(|all| all.len() == names.len()).ok_or(MISSING)?;
        let value = |(&(hash, length), bytes)| Value::named(hash, length, Some(bytes));
        Ok(names.iter().zip(contents).map(value).collect())
    }
}

fn flipped(mut outputs: Vec<Value>, bit: u64) -> Vec<Value> {
    let bits = 8 * outputs.iter().map(Value::len).sum::<usize>();
    let mut byte = bit.checked_rem(bits as u64).unwrap_or(0) as usize / 8;
    for output in &mut outputs {
        if let Some(bytes) = output.bytes().filter(|_| byte < output.len()) {
            let mut bytes = bytes.bytes().to_vec();
            bytes[byte] ^= 1 << (bit % 8);
            *output = bytes.into();
            break;
        }
        byte -= output.len();
    }
    outputs
}
