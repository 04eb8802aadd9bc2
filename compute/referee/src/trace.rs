//! The interface through which a claim's code describes its steps to a player or to the referee.

pub(crate) use crate::halt::{Computed, Halt, Interruption, MISSING};
use crate::{
    chain::Chain,
    host::{Host, Input, Inputs},
    splice::Splice,
    value::{Bytes, Value, ranges},
};
use matrixai_protocol::Hash;
use std::{fmt::Arguments, ops::Range};

/// Turns an invalid input into [`Halt::Failed`].
pub(crate) trait OrFailed<T> {
    fn or_failed(self) -> Computed<T>;
}

impl<T> OrFailed<T> for Option<T> {
    fn or_failed(self) -> Computed<T> {
        self.ok_or(Halt::Failed)
    }
}

impl<T, E> OrFailed<T> for Result<T, E> {
    fn or_failed(self) -> Computed<T> {
        self.map_err(|_| Halt::Failed)
    }
}

pub(crate) fn require(condition: bool) -> Computed<()> {
    condition.then_some(()).or_failed()
}

/// Converts the outputs of a step to an array.
pub(crate) fn exactly<const N: usize>(values: Vec<Value>) -> Computed<[Value; N]> {
    values.try_into().or_failed()
}

pub(crate) type UnitFn<'a> = dyn Fn(&mut Host<'_>, &[Bytes]) -> Computed<Vec<Vec<u8>>> + 'a;
pub(crate) type GroupFn<'a> = dyn Fn(&mut Tracer<'_>) -> Computed<Vec<Value>> + 'a;
/// A function with which a player derives something from its inputs.
pub(crate) type Supply<'a, T> = dyn Fn(&dyn Inputs) -> Option<T> + 'a;

/// A pure function of its inputs, and of anything that the claim's code has derived from the case
/// and from the values that it has read.
pub(crate) struct Unit<'a> {
    pub(crate) inputs: &'a [Value],
    /// An estimate of the arithmetic operations, or 0 if the size of the inputs bounds them.
    pub(crate) ops: u64,
    pub(crate) run: &'a UnitFn<'a>,
}

pub(crate) enum Step<'a> {
    Unit(Unit<'a>),
    /// Further steps, and a faster way for players to get the same outputs.
    Group(&'a GroupFn<'a>, Option<Unit<'a>>),
    Splice(Splice<'a>),
}

/// The role in which a claim's code runs.
pub(crate) trait Trace {
    /// Returns the outputs of the next step. Its name is public, and must reveal no data.
    fn step(&mut self, name: Arguments<'_>, step: Step<'_>) -> Computed<Vec<Value>>;

    /// Returns the contents of a value on which the following steps depend. They become part of the
    /// round's evidence, so the value should be small.
    fn read(&mut self, value: &Value) -> Computed<Bytes>;

    /// Returns bytes that either party may supply, because `is_valid` accepts only one meaning.
    fn witness(
        &mut self,
        name: &Hash,
        supply: &Supply<'_, Vec<u8>>,
        is_valid: &dyn Fn(&[u8]) -> bool,
    ) -> Computed<Bytes>;

    /// Returns the inputs with these hashes and lengths.
    fn given(
        &mut self,
        names: &[(Hash, usize)],
        supply: &Supply<'_, Vec<Bytes>>,
    ) -> Computed<Vec<Value>>;
}

pub(crate) type Tracer<'a> = dyn Trace + 'a;

impl Tracer<'_> {
    pub(crate) fn unit(
        &mut self,
        name: Arguments<'_>,
        (inputs, ops): (&[Value], u64),
        run: &UnitFn<'_>,
    ) -> Computed<Vec<Value>> {
        self.step(name, Step::Unit(Unit { inputs, ops, run }))
    }

    /// Works like [`Tracer::unit`], for a cheap function with one output.
    pub(crate) fn map(
        &mut self,
        name: Arguments<'_>,
        inputs: &[&Value],
        run: &dyn Fn(&[Bytes]) -> Computed<Vec<u8>>,
    ) -> Computed<Value> {
        let inputs: Vec<Value> = inputs.iter().copied().cloned().collect();
        let outputs = self.unit(name, (&inputs, 0), &|_, bytes| Ok(vec![run(bytes)?]))?;
        exactly(outputs).map(|[output]| output)
    }

    pub(crate) fn group(&mut self, name: Arguments<'_>, run: &GroupFn<'_>) -> Computed<Vec<Value>> {
        self.step(name, Step::Group(run, None))
    }

    /// Returns the file with this hash. Its last chaining state proves its length.
    pub(crate) fn open(&mut self, hash: &[u8]) -> Computed<Value> {
        let hash = Hash::try_from(hash).or_failed()?;
        let supply = |inputs: &dyn Inputs| {
            let mut chain = Chain::new();
            chain.absorb(inputs.get(Input::File(hash))?.bytes());
            Some(chain.encode())
        };
        let is_valid = |state: &[u8]| Chain::decode(state).is_some_and(|of| of.digest() == hash);
        let chain = Chain::decode(self.witness(&hash, &supply, &is_valid)?.bytes()).or_failed()?;
        self.sized(hash, chain.length() as usize)
    }

    /// Returns the file with this hash, whose length every machine has verified.
    pub(crate) fn sized(&mut self, hash: Hash, length: usize) -> Computed<Value> {
        let supply = |inputs: &dyn Inputs| Some(vec![inputs.get(Input::File(hash))?]);
        exactly(self.given(&[(hash, length)], &supply)?).map(|[value]| value)
    }

    /// Returns ranges of a value, which must be ascending and disjoint.
    pub(crate) fn cut(
        &mut self,
        name: &str,
        whole: &Value,
        ranges: &[Range<usize>],
    ) -> Computed<Vec<Value>> {
        let filled: Vec<_> = ranges.iter().filter(|range| !range.is_empty()).cloned().collect();
        require(filled.is_sorted_by(|a, b| a.end <= b.start))?;
        require(filled.last().is_none_or(|last| last.end <= whole.len()))?;
        let parts = match &filled[..] {
            [] => Vec::new(),
            [only] if only.len() == whole.len() => vec![whole.clone()],
            _ => self.step(
                format_args!("the parts of {name}"),
                Step::Splice(Splice::Cut(whole, &filled)),
            )?,
        };
        let mut parts = parts.into_iter();
        let part = |range: &Range<usize>| {
            if range.is_empty() { Some(Value::zeros(0)) } else { parts.next() }
        };
        ranges.iter().map(part).collect::<Option<_>>().or_failed()
    }

    /// Cuts a value into parts of `bytes`, of which the last may be shorter.
    pub(crate) fn chunks(
        &mut self,
        name: &str,
        whole: &Value,
        bytes: usize,
    ) -> Computed<Vec<Value>> {
        self.cut(name, whole, &ranges(whole.len(), bytes))
    }

    pub(crate) fn join(&mut self, name: &str, parts: &[Value]) -> Computed<Value> {
        let filled: Vec<Value> = parts.iter().filter(|part| part.len() > 0).cloned().collect();
        match &filled[..] {
            [] => Ok(Value::zeros(0)),
            [only] => Ok(only.clone()),
            _ => {
                let step = Step::Splice(Splice::Join(&filled));
                exactly(self.step(format_args!("the assembly of {name}"), step)?)
                    .map(|[whole]| whole)
            }
        }
    }

    /// Returns zeros in any number, which the referee need not hash itself.
    pub(crate) fn zeros(&mut self, length: usize) -> Computed<Value> {
        const PART_BYTES: usize = 1 << 24;
        // Most arrays are shorter than a part, and clearing one takes longer than many whole steps.
        let mut parts = match length / PART_BYTES {
            0 => Vec::new(),
            count => vec![Value::zeros(PART_BYTES); count],
        };
        parts.push(Value::zeros(length % PART_BYTES));
        self.join("an array of zeros", &parts)
    }
}
