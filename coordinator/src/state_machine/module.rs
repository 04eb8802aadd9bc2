//! Runs the state machine of a released version from its file (`coordinator/rules/`). What it is asked and answers is in
//! `coordinator/rules/src/answer.rs`.

#[path = "../../rules/src/answer.rs"]
mod answer;

pub(crate) use answer::{Account, Answer, Line, Owner};

use flate2::read::GzDecoder;
use matrixai_protocol::vrf;
use matrixai_state::ids::{Hash, Key};
use serde::de::DeserializeOwned;
use std::{fmt, io::Read as _};
use wasmi::{
    Caller, Config, Engine, Extern, Instance, Linker, Memory, Module, Store, TypedFunc, WasmParams, WasmResults,
};

/// The state machine of a released version.
#[derive(Debug)]
pub(crate) struct Release {
    /// The last rules that it applies.
    pub(crate) last: u32,
    /// What its snapshots begin with.
    magic: &'static [u8],
    /// The module, packed.
    file: &'static [u8],
}

/// All of them, oldest first: each takes over the state of the one before it.
const RELEASED: [Release; 3] = [
    Release { last: 2, magic: b"MatrixAI/snapshot/v2\0", file: include_bytes!("../../rules/released/1.wasm.gz") },
    Release { last: 3, magic: b"MatrixAI/snapshot/v3\0", file: include_bytes!("../../rules/released/2.wasm.gz") },
    Release { last: 4, magic: b"MatrixAI/snapshot/v4\0", file: include_bytes!("../../rules/released/3.wasm.gz") },
];

impl Release {
    /// The one that applies entries by these rules; none where this program does.
    pub(crate) fn of_rules(rules: u32) -> Option<&'static Self> {
        RELEASED.iter().find(|release| rules <= release.last)
    }

    /// The one that wrote the snapshot that begins with this chunk; none where this program did, or nobody.
    pub(crate) fn of_snapshot(chunk: &[u8]) -> Option<&'static Self> {
        RELEASED.iter().find(|release| chunk.starts_with(release.magic))
    }
}

/// Why a module gives no answer: it is a mistake of the build, or this machine lacks memory.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the former rules: {0}")]
pub struct ModuleError(String);

impl ModuleError {
    fn of<E: fmt::Display>(what: &str) -> impl Fn(E) -> Self + '_ {
        move |error| Self(format!("{what}: {error}"))
    }
}

/// A call that writes its answer into the module's memory and returns where.
type Call<P = ()> = TypedFunc<P, u32>;

/// A released state machine with its state.
pub(crate) struct RulesModule {
    release: &'static Release,
    store: Store<()>,
    instance: Instance,
    memory: Memory,
    room: Call<u32>,
    len: Call,
    genesis: Call,
    load: Call,
    save: Call,
    apply: Call<u64>,
    root: Call,
    voters: Call,
    owner: Call,
    accounts: Call,
    fault: Call,
}

impl fmt::Debug for RulesModule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RulesModule").finish_non_exhaustive()
    }
}

impl RulesModule {
    /// Without a state.
    pub(crate) fn new(release: &'static Release) -> Result<Self, ModuleError> {
        let mut bytes = Vec::new();
        let unpacked = GzDecoder::new(release.file).read_to_end(&mut bytes);
        unpacked.map_err(|error| ModuleError(format!("unpack their file: {error}")))?;
        let engine = Engine::new(&Config::default());
        let module = Module::new(&engine, &bytes).map_err(ModuleError::of("read their file"))?;
        let mut store = Store::new(&engine, ());
        let mut linker = Linker::new(&engine);
        linker.func_wrap("host", "vrf", verify).map_err(ModuleError::of("give them what they import"))?;
        let instance = linker.instantiate_and_start(&mut store, &module);
        let instance = instance.map_err(ModuleError::of("start them"))?;
        let memory = instance.get_memory(&store, "memory");
        let memory = memory.ok_or_else(|| ModuleError("their file has no memory".to_owned()))?;
        Ok(Self {
            release,
            instance,
            memory,
            room: call(&instance, &store, "room")?,
            len: call(&instance, &store, "len")?,
            genesis: call(&instance, &store, "genesis")?,
            load: call(&instance, &store, "load")?,
            save: call(&instance, &store, "save")?,
            apply: call(&instance, &store, "apply")?,
            root: call(&instance, &store, "root")?,
            voters: call(&instance, &store, "voters")?,
            owner: call(&instance, &store, "owner")?,
            accounts: call(&instance, &store, "accounts")?,
            fault: call(&instance, &store, "fault")?,
            store,
        })
    }

    /// With the state that a genesis begins with.
    pub(crate) fn genesis(release: &'static Release, bytes: &[u8]) -> Result<Self, ModuleError> {
        let mut module = Self::new(release)?;
        module.give(bytes)?;
        if module.run(module.genesis, ())? == 0 {
            Ok(module)
        } else {
            Err(ModuleError("they refuse the genesis".to_owned()))
        }
    }

    /// Which one it is.
    pub(crate) const fn release(&self) -> &'static Release {
        self.release
    }

    /// The next release's state machine with this one's state, converted; none after the last.
    pub(crate) fn next(&mut self) -> Result<Option<Self>, ModuleError> {
        let Some(next) = Release::of_rules(self.release.last.saturating_add(1)) else { return Ok(None) };
        let mut module = Self::new(next)?;
        let take_over = call::<(), ()>(&module.instance, &module.store, "take_over")?;
        module.run(take_over, ())?;
        while let Some(chunk) = self.save()? {
            module.load(&chunk)?;
        }
        module.load(&[])?;
        Ok(Some(module))
    }

    /// Begins its rules before the entry of an index is applied.
    pub(crate) fn begin(&mut self, index: u64) -> Result<(), ModuleError> {
        let begin = call::<u64, ()>(&self.instance, &self.store, "begin")?;
        self.run(begin, index)
    }

    /// Takes the next chunk of a snapshot; an empty one ends it, and the module checks that its state has the root that it names.
    pub(crate) fn load(&mut self, chunk: &[u8]) -> Result<(), ModuleError> {
        self.give(chunk)?;
        if self.run(self.load, ())? == 0 { Ok(()) } else { Err(ModuleError("the snapshot is damaged".to_owned())) }
    }

    /// The next chunk of a snapshot of the state; none after the last.
    pub(crate) fn save(&mut self) -> Result<Option<Vec<u8>>, ModuleError> {
        Ok(Some(self.answer(self.save, ())?).filter(|chunk| !chunk.is_empty()))
    }

    /// Applies the next entry.
    pub(crate) fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Answer, ModuleError> {
        self.give(entry)?;
        self.read(self.apply, index)
    }

    /// The root of the state.
    pub(crate) fn root(&mut self) -> Result<Hash, ModuleError> {
        let root = self.answer(self.root, ())?;
        root.try_into().map_err(|_| ModuleError("their state has no root".to_owned()))
    }

    /// Numbers of the coordinators that vote.
    pub(crate) fn voters(&mut self) -> Result<Vec<u64>, ModuleError> {
        self.read(self.voters, ())
    }

    /// Whose a key is.
    pub(crate) fn owner(&mut self, key: &Key) -> Result<Owner, ModuleError> {
        self.give(key)?;
        self.read(self.owner, ())
    }

    /// Every account.
    pub(crate) fn accounts(&mut self) -> Result<Vec<Account>, ModuleError> {
        self.read(self.accounts, ())
    }

    /// What must always hold of the state and does not.
    pub(crate) fn fault(&mut self) -> Result<Option<String>, ModuleError> {
        let fault: String = self.read(self.fault, ())?;
        Ok(Some(fault).filter(|fault| !fault.is_empty()))
    }

    fn run<P: WasmParams, R: WasmResults>(&mut self, call: TypedFunc<P, R>, with: P) -> Result<R, ModuleError> {
        call.call(&mut self.store, with).map_err(ModuleError::of("they fail"))
    }

    /// Puts a call's input where the module finds it.
    fn give(&mut self, bytes: &[u8]) -> Result<(), ModuleError> {
        let length = u32::try_from(bytes.len()).map_err(|_| ModuleError("more than 4 GiB are given".to_owned()))?;
        let at = self.run(self.room, length)?;
        let written = self.memory.write(&mut self.store, at as usize, bytes);
        written.map_err(|error| ModuleError(format!("write to their memory: {error}")))
    }

    fn answer<P: WasmParams>(&mut self, call: Call<P>, with: P) -> Result<Vec<u8>, ModuleError> {
        let at = self.run(call, with)? as usize;
        let length = self.run(self.len, ())? as usize;
        let mut bytes = vec![0; length];
        let read = self.memory.read(&self.store, at, &mut bytes);
        read.map_err(|error| ModuleError(format!("read their memory: {error}")))?;
        Ok(bytes)
    }

    fn read<P: WasmParams, T: DeserializeOwned>(&mut self, call: Call<P>, with: P) -> Result<T, ModuleError> {
        let bytes = self.answer(call, with)?;
        postcard::from_bytes(&bytes).map_err(|error| ModuleError(format!("their answer cannot be read: {error}")))
    }
}

/// What a module imports: whether a proof of the beacon is right; then its output is written to the module's memory. All are places there.
fn verify(
    mut caller: Caller<'_, ()>,
    key: u32,
    alpha: u32,
    alpha_bytes: u32,
    proof: u32,
    proof_bytes: u32,
    output: u32,
) -> u32 {
    let Some(memory) = caller.get_export("memory").and_then(Extern::into_memory) else { return 0 };
    let data = memory.data(&caller);
    let bytes = |at: u32, length: u32| data.get(at as usize..)?.get(..length as usize);
    let given = bytes(key, 32).and_then(|key| key.try_into().ok()).zip(bytes(alpha, alpha_bytes));
    let given = given.zip(bytes(proof, proof_bytes));
    let Some(proven) = given.and_then(|((key, alpha), proof)| vrf::verify(key, alpha, proof)) else { return 0 };
    u32::from(memory.write(&mut caller, output as usize, &proven).is_ok())
}

fn call<P: WasmParams, R: WasmResults>(
    instance: &Instance,
    store: &Store<()>,
    name: &str,
) -> Result<TypedFunc<P, R>, ModuleError> {
    instance.get_typed_func(store, name).map_err(|error| ModuleError(format!("their `{name}`: {error}")))
}
