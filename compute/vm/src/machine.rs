//! Runs a module from instantiation to its end, in slices between which the caller may cancel.

use sha2::{Digest, Sha256};
use wasmi::errors::{ErrorKind, InstantiationError};
use wasmi::{AsContextMut, Error, Store, TrapCode, TypedResumableCall};

use crate::call::Process;
use crate::ending::{Ending, Interrupted, TrapKind};
use crate::failure::Halt;
use crate::files::Files;
use crate::fuel::{self, Meter};
use crate::host::{Host, charge_interpreter, linker, refuel};
use crate::limits::Limits;
use crate::module::Module;

/// The amount of memory that is hashed between two checks for cancellation.
const HASH_CHUNK_BYTES: usize = 1 << 20;

/// The inputs that, together with the module, determine an execution.
#[derive(Debug, Clone)]
pub struct Invocation {
    /// The command line, starting with the program's name.
    pub args: Vec<String>,
    /// The environment variables, which the guest sees in this order.
    pub env: Vec<(String, String)>,
    /// The seed of the guest's random numbers.
    pub seed: [u8; 32],
    pub stdin: Vec<u8>,
    /// The initial contents of the working directory.
    pub files: Files,
    pub limits: Limits,
}

/// The result of running a module, which is identical on every host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Execution {
    pub ending: Ending,
    /// The fuel used. It equals the limit if the program ran out of fuel.
    pub fuel: u64,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
    /// The final contents of the working directory, including the remaining input files.
    pub files: Files,
    /// The SHA-256 hash of the final linear memory, which is empty if the program never started.
    pub memory_hash: [u8; 32],
}

/// Runs a module on the calling thread.
///
/// `proceed` is called after every few milliseconds of work, although a single copy or allocation
/// is never divided. It may sleep to throttle the guest, and returns false to cancel the execution.
///
/// # Errors
/// Returns [`Interrupted`] if `proceed` cancels the execution or the host runs out of memory.
pub fn run(
    module: &Module,
    invocation: Invocation,
    proceed: &mut dyn FnMut() -> bool,
) -> Result<Execution, Interrupted> {
    run_in_slices(module, invocation, fuel::SLICE, proceed)
}

fn run_in_slices(
    module: &Module,
    invocation: Invocation,
    slice: u64,
    proceed: &mut dyn FnMut() -> bool,
) -> Result<Execution, Interrupted> {
    let compiled = module.compiled.as_ref().ok_or(Interrupted::HostOutOfMemory)?;
    let Invocation { args, env, seed, stdin, files, limits } = invocation;
    let environment = env.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let process = Process { args, environment, stdin, ..Process::new(seed, files, limits) };
    let host = Host::new(process, Meter::new(limits.fuel, slice, proceed));
    let mut store = Store::new(compiled.engine(), host);
    store.limiter(|host| host);

    let outcome = admit(store.data_mut(), module).and_then(|()| execute(&mut store, compiled));
    let ending = match store.data().halt.or(outcome.err()) {
        None => Ending::Exit(0),
        Some(Halt::Ended(ending)) => ending,
        Some(Halt::Interrupted(interrupted)) => return Err(interrupted),
    };
    let memory_hash = hash_memory(&mut store)?;
    let Host { process: Process { stdout, stderr, fs, .. }, meter, .. } = store.into_data();
    Ok(Execution { ending, fuel: meter.used(), stdout, stderr, files: fs.to_files(), memory_hash })
}

/// Charges for compilation and for the initial memory, which must fit beside the input files.
fn admit(host: &mut Host<'_>, module: &Module) -> Result<(), Halt> {
    host.meter.charge(fuel::CODE_BYTE * module.code_bytes)?;
    if !host.process.has_room_for(module.initial_memory_bytes) {
        return Err(Ending::Trap(TrapKind::MemoryLimit).into());
    }
    host.meter.charge_bytes(module.initial_memory_bytes)
}

fn execute(store: &mut Store<Host<'_>>, module: &wasmi::Module) -> Result<(), Halt> {
    let instance =
        linker(module.engine()).instantiate_and_start(&mut *store, module).map_err(classify)?;
    store.data_mut().memory = instance.get_memory(&*store, "memory");
    let start = instance.get_typed_func::<(), ()>(&*store, "_start").map_err(classify)?;
    refuel(store.as_context_mut(), 0)?;
    let mut call = start.call_resumable(&mut *store, ());
    loop {
        charge_interpreter(store.as_context_mut())?;
        match call.map_err(classify)? {
            TypedResumableCall::OutOfFuel(paused) => {
                refuel(store.as_context_mut(), paused.required_fuel())?;
                call = paused.resume(&mut *store);
            }
            // A host function that stops the guest leaves its reason in `Host::halt`.
            TypedResumableCall::Finished(()) | TypedResumableCall::HostTrap(_) => return Ok(()),
        }
    }
}

fn classify(error: Error) -> Halt {
    let kind = match error.as_trap_code() {
        Some(TrapCode::OutOfSystemMemory) => return Interrupted::HostOutOfMemory.into(),
        Some(TrapCode::UnreachableCodeReached) => TrapKind::Unreachable,
        Some(TrapCode::MemoryOutOfBounds) => TrapKind::MemoryOutOfBounds,
        Some(TrapCode::TableOutOfBounds) => TrapKind::TableOutOfBounds,
        Some(TrapCode::IndirectCallToNull) => TrapKind::NullFunction,
        Some(TrapCode::BadSignature) => TrapKind::SignatureMismatch,
        Some(TrapCode::IntegerDivisionByZero) => TrapKind::DivisionByZero,
        Some(TrapCode::IntegerOverflow) => TrapKind::IntegerOverflow,
        Some(TrapCode::BadConversionToInteger) => TrapKind::InvalidConversion,
        Some(TrapCode::StackOverflow) => TrapKind::StackOverflow,
        _ => match error.kind() {
            ErrorKind::Instantiation(InstantiationError::ElementSegmentDoesNotFit { .. }) => {
                TrapKind::TableOutOfBounds
            }
            _ => TrapKind::Other,
        },
    };
    Ending::Trap(kind).into()
}

fn hash_memory(store: &mut Store<Host<'_>>) -> Result<[u8; 32], Interrupted> {
    let mut hasher = Sha256::new();
    if let Some(memory) = store.data().memory {
        let (bytes, host) = memory.data_and_store_mut(store);
        for chunk in bytes.chunks(HASH_CHUNK_BYTES) {
            hasher.update(chunk);
            host.meter.record_work(chunk.len() as u64)?;
        }
    }
    Ok(hasher.finalize().into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_slice_length_affects_neither_results_nor_fuel() {
        let wasm = wat::parse_str(include_str!("../tests/programs/mixed.wat")).unwrap();
        let module = Module::new(&wasm).unwrap();
        let run = |fuel, slice| {
            let limits = Limits { fuel, memory_bytes: 3 << 16, output_bytes: 1 << 16 };
            let (args, env, stdin, files) = Default::default();
            let invocation = Invocation { args, env, seed: [1; 32], stdin, files, limits };
            run_in_slices(&module, invocation, slice, &mut || true).unwrap()
        };
        let whole = run(u64::MAX, u64::MAX);
        assert_eq!(whole.ending, Ending::Exit(0));
        assert_eq!(run(whole.fuel, u64::MAX), whole);
        for slice in 1..200 {
            assert_eq!(run(u64::MAX, slice), whole);
        }
        for fuel in (0..whole.fuel).rev().step_by(997) {
            let expected = run(fuel, u64::MAX);
            assert_eq!((expected.ending, expected.fuel), (Ending::OutOfFuel, fuel));
            for slice in [1, 37, 1000] {
                assert_eq!(run(fuel, slice), expected);
            }
        }
    }
}
