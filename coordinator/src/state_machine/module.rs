//! Runs an earlier release's state machine from its WebAssembly module (`coordinator/rules/`). The
//! module's interface types are in `coordinator/rules/src/answer.rs`.

#[path = "../../rules/src/answer.rs"]
mod answer;

pub(crate) use answer::{Account, Answer, Line, Owner};

use flate2::read::GzDecoder;
use matrixai_protocol::vrf;
use matrixai_state::ids::{Hash, Key};
use serde::de::DeserializeOwned;
use std::{fmt, io::Read as _};
use wasmi::{
    Caller, Config, Engine, Extern, Instance, Linker, Memory, Module, Store, TypedFunc, WasmParams,
    WasmResults,
};

/// The state machine of an earlier release.
#[derive(Debug)]
pub(crate) struct Release {
    /// The newest version of the state machine's rules that the earlier release can apply.
    pub(crate) last: u32,
    /// The magic bytes at the start of the release's snapshots.
    magic: &'static [u8],
    /// The gzip-compressed WebAssembly module.
    file: &'static [u8],
}

/// All earlier releases, oldest first. Each can migrate the state of its predecessor.
const RELEASED: [Release; 5] = [
    Release {
        last: 2,
        magic: b"MatrixAI/snapshot/v2\0",
        file: include_bytes!("../../rules/released/1.wasm.gz"),
    },
    Release {
        last: 3,
        magic: b"MatrixAI/snapshot/v3\0",
        file: include_bytes!("../../rules/released/2.wasm.gz"),
    },
    Release {
        last: 4,
        magic: b"MatrixAI/snapshot/v4\0",
        file: include_bytes!("../../rules/released/3.wasm.gz"),
    },
    Release {
        last: 5,
        magic: b"MatrixAI/snapshot/v5\0",
        file: include_bytes!("../../rules/released/5.wasm.gz"),
    },
    Release {
        last: 6,
        magic: b"MatrixAI/snapshot/v6\0",
        file: include_bytes!("../../rules/released/6.wasm.gz"),
    },
];

impl Release {
    /// Returns the release that applies this rules version, or `None` if the current code does.
    pub(crate) fn of_rules(rules: u32) -> Option<&'static Self> {
        RELEASED.iter().find(|release| rules <= release.last)
    }

    /// Whether this is the last release before the current one.
    pub(crate) fn is_previous(&self) -> bool {
        Self::of_rules(self.last.saturating_add(1)).is_none()
    }

    /// Returns the release that wrote the snapshot starting with `chunk`, or `None` if no earlier
    /// release did.
    pub(crate) fn of_snapshot(chunk: &[u8]) -> Option<&'static Self> {
        RELEASED.iter().find(|release| chunk.starts_with(release.magic))
    }
}

/// A failure of an earlier release's module.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ModuleError {
    /// The module has found a snapshot invalid.
    #[error("the snapshot is damaged")]
    DamagedSnapshot,
    /// A call has trapped. A module cannot report a failed allocation in any other way.
    #[error(
        "the module of the earlier rules has aborted ({0}), probably because the state does not \
         fit into its 4 GiB of memory or into this machine's. Run the previous release again, and \
         upgrade offline with `matrixai cluster snapshot convert` (see \"Special cases\" in the \
         upgrade guide)"
    )]
    Trapped(String),
    /// Any other failure, which indicates a build error or a lack of memory.
    #[error("the module of the earlier rules failed: {0}")]
    Failed(String),
}

impl ModuleError {
    fn of<E: fmt::Display>(what: &str) -> impl Fn(E) -> Self + '_ {
        move |error| Self::Failed(format!("{what}: {error}"))
    }
}

/// An exported function that writes its result into the module's memory and returns the address.
type Call<P = ()> = TypedFunc<P, u32>;

/// A running instance of an earlier release's state machine, with its state.
pub(crate) struct RulesModule {
    release: &'static Release,
    store: Store<()>,
    instance: Instance,
    memory: Memory,
    allocate: Call<u32>,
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
    membership: Call,
    /// The last result of `membership`.
    known_membership: Vec<u8>,
}

impl fmt::Debug for RulesModule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RulesModule").finish_non_exhaustive()
    }
}

impl RulesModule {
    /// Instantiates an earlier release's state machine from its WebAssembly module, without loading
    /// a state.
    pub(crate) fn new(release: &'static Release) -> Result<Self, ModuleError> {
        let mut bytes = Vec::new();
        let unpacked = GzDecoder::new(release.file).read_to_end(&mut bytes);
        unpacked.map_err(|error| ModuleError::Failed(format!("decompress the module: {error}")))?;
        let engine = Engine::new(&Config::default());
        let module = Module::new(&engine, &bytes).map_err(ModuleError::of("parse the module"))?;
        let mut store = Store::new(&engine, ());
        let instance = host_functions(&engine)?.instantiate_and_start(&mut store, &module);
        let instance = instance.map_err(ModuleError::of("instantiate the module"))?;
        let memory = instance.get_memory(&store, "memory");
        let memory =
            memory.ok_or_else(|| ModuleError::Failed("the module exports no memory".to_owned()))?;
        Ok(Self {
            release,
            instance,
            memory,
            allocate: call(&instance, &store, "room")?,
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
            // Modules before rules version 6 can report only their voters.
            membership: call(&instance, &store, "membership")
                .or_else(|_| call(&instance, &store, "voters"))?,
            known_membership: Vec::new(),
            store,
        })
    }

    /// Instantiates an earlier release's WebAssembly state machine with the initial state that a
    /// cluster's genesis defines.
    pub(crate) fn genesis(release: &'static Release, bytes: &[u8]) -> Result<Self, ModuleError> {
        let mut module = Self::new(release)?;
        module.write_input(bytes)?;
        if module.run(module.genesis, ())? == 0 {
            Ok(module)
        } else {
            Err(ModuleError::Failed("the module rejected the genesis".to_owned()))
        }
    }

    /// Returns the release that this module belongs to.
    pub(crate) const fn release(&self) -> &'static Release {
        self.release
    }

    /// Migrates this state into the next release's module. Returns `None` if this is the last
    /// earlier release.
    pub(crate) fn next(&mut self) -> Result<Option<Self>, ModuleError> {
        let Some(next) = Release::of_rules(self.release.last.saturating_add(1)) else {
            return Ok(None);
        };
        let mut module = Self::new(next)?;
        let take_over = call::<(), ()>(&module.instance, &module.store, "take_over")?;
        module.run(take_over, ())?;
        while let Some(chunk) = self.save()? {
            module.load(&chunk)?;
        }
        module.load(&[])?;
        Ok(Some(module))
    }

    /// Activates the rules of this WebAssembly state machine before the log entry `index` is
    /// applied.
    pub(crate) fn begin(&mut self, index: u64) -> Result<(), ModuleError> {
        let begin = call::<u64, ()>(&self.instance, &self.store, "begin")?;
        self.run(begin, index)
    }

    /// Loads the next chunk of a snapshot. An empty chunk ends the snapshot, and the module then
    /// verifies its state root.
    pub(crate) fn load(&mut self, chunk: &[u8]) -> Result<(), ModuleError> {
        self.write_input(chunk)?;
        if self.run(self.load, ())? == 0 { Ok(()) } else { Err(ModuleError::DamagedSnapshot) }
    }

    /// Returns the next chunk of a snapshot of the state, or `None` after the last.
    pub(crate) fn save(&mut self) -> Result<Option<Vec<u8>>, ModuleError> {
        Ok(Some(self.call_for_bytes(self.save, ())?).filter(|chunk| !chunk.is_empty()))
    }

    /// Applies the next entry.
    pub(crate) fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Answer, ModuleError> {
        self.write_input(entry)?;
        self.read(self.apply, index)
    }

    /// Returns the state root.
    pub(crate) fn root(&mut self) -> Result<Hash, ModuleError> {
        let root = self.call_for_bytes(self.root, ())?;
        root.try_into().map_err(|_| {
            ModuleError::Failed("the module returned an invalid state root".to_owned())
        })
    }

    /// Returns the node ids of the voting coordinators.
    pub(crate) fn voters(&mut self) -> Result<Vec<u64>, ModuleError> {
        self.read(self.voters, ())
    }

    /// Returns whether the coordinators, the tolerance or the provable voters have changed since
    /// the last call.
    pub(crate) fn take_membership_change(&mut self) -> Result<bool, ModuleError> {
        let membership = self.call_for_bytes(self.membership, ())?;
        let has_changed = membership != self.known_membership;
        self.known_membership = membership;
        Ok(has_changed)
    }

    /// Returns the account, machine or node that owns a key.
    pub(crate) fn owner(&mut self, key: &Key) -> Result<Owner, ModuleError> {
        self.write_input(key)?;
        self.read(self.owner, ())
    }

    /// Returns every account with its balance and held amount.
    pub(crate) fn accounts(&mut self) -> Result<Vec<Account>, ModuleError> {
        self.read(self.accounts, ())
    }

    /// Returns the first violated state invariant, if any.
    pub(crate) fn fault(&mut self) -> Result<Option<String>, ModuleError> {
        let fault: String = self.read(self.fault, ())?;
        Ok(Some(fault).filter(|fault| !fault.is_empty()))
    }

    /// Returns the error of an allocation that exceeds the module's memory.
    #[cfg(test)]
    pub(crate) fn exhaust_memory(&mut self) -> ModuleError {
        self.run(self.allocate, u32::MAX).expect_err("the module cannot allocate 4 GiB")
    }

    fn run<P: WasmParams, R: WasmResults>(
        &mut self,
        call: TypedFunc<P, R>,
        params: P,
    ) -> Result<R, ModuleError> {
        call.call(&mut self.store, params).map_err(|error| ModuleError::Trapped(error.to_string()))
    }

    /// Copies a call's input into the module's memory.
    fn write_input(&mut self, bytes: &[u8]) -> Result<(), ModuleError> {
        let length = u32::try_from(bytes.len())
            .map_err(|_| ModuleError::Failed("the input exceeds 4 GiB".to_owned()))?;
        let at = self.run(self.allocate, length)?;
        let written = self.memory.write(&mut self.store, at as usize, bytes);
        written
            .map_err(|error| ModuleError::Failed(format!("write to the module's memory: {error}")))
    }

    fn call_for_bytes<P: WasmParams>(
        &mut self,
        call: Call<P>,
        params: P,
    ) -> Result<Vec<u8>, ModuleError> {
        let at = self.run(call, params)? as usize;
        let length = self.run(self.len, ())? as usize;
        let mut bytes = vec![0; length];
        let read = self.memory.read(&self.store, at, &mut bytes);
        read.map_err(|error| ModuleError::Failed(format!("read the module's memory: {error}")))?;
        Ok(bytes)
    }

    fn read<P: WasmParams, T: DeserializeOwned>(
        &mut self,
        call: Call<P>,
        params: P,
    ) -> Result<T, ModuleError> {
        let bytes = self.call_for_bytes(call, params)?;
        postcard::from_bytes(&bytes)
            .map_err(|error| ModuleError::Failed(format!("decode the module's result: {error}")))
    }
}

/// Returns a linker with the functions that modules may import.
fn host_functions(engine: &Engine) -> Result<Linker<()>, ModuleError> {
    let mut linker = Linker::new(engine);
    linker
        .func_wrap("host", "vrf", verify)
        .and_then(|linker| linker.func_wrap("host", "threshold_vrf", verify_threshold))
        .map_err(ModuleError::of("link the module's imports"))?;
    Ok(linker)
}

/// The host function that modules import to verify a beacon VRF proof. On success it writes the
/// output into the module's memory. All arguments are offsets or lengths in that memory.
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
    let Some(proven) = given.and_then(|((key, alpha), proof)| vrf::verify(key, alpha, proof))
    else {
        return 0;
    };
    u32::from(memory.write(&mut caller, output as usize, &proven).is_ok())
}

/// The host function with which modules from rules version 7 on verify the shares of a beacon round.
/// It follows the conventions of [`verify`].
fn verify_threshold(mut caller: Caller<'_, ()>, request: u32, bytes: u32, output: u32) -> u32 {
    let Some(memory) = caller.get_export("memory").and_then(Extern::into_memory) else { return 0 };
    let request =
        memory.data(&caller).get(request as usize..).and_then(|of| of.get(..bytes as usize));
    let Some(proven) = request.and_then(vrf::threshold::verify_encoded) else { return 0 };
    u32::from(memory.write(&mut caller, output as usize, &proven).is_ok())
}

fn call<P: WasmParams, R: WasmResults>(
    instance: &Instance,
    store: &Store<()>,
    name: &str,
) -> Result<TypedFunc<P, R>, ModuleError> {
    instance
        .get_typed_func(store, name)
        .map_err(|error| ModuleError::Failed(format!("find the module's export `{name}`: {error}")))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_protocol::vrf::{dkg::Parameters, threshold};

    /// The sections of a module with one page of memory. It imports `threshold_vrf` as
    /// `coordinator/rules/threshold.rs.txt` does, and its export `run` passes its arguments on to it.
    const CALLER: [&[u8]; 7] = [
        b"\0asm\x01\0\0\0",
        b"\x01\x08\x01\x60\x03\x7f\x7f\x7f\x01\x7f",
        b"\x02\x16\x01\x04host\x0dthreshold_vrf\x00\x00",
        b"\x03\x02\x01\x00",
        b"\x05\x03\x01\x00\x01",
        b"\x07\x10\x02\x06memory\x02\x00\x03run\x00\x01",
        b"\x0a\x0c\x01\x0a\x00\x20\x00\x20\x01\x20\x02\x10\x00\x0b",
    ];

    /// Returns the request for a round of a key with two holders, and the round's output.
    fn round() -> (Vec<u8>, [u8; vrf::OUTPUT_BYTES]) {
        let (seeds, alpha) = ([[1_u8; 32], [2; 32]], [7_u8; 32]);
        let parameters =
            Parameters { id: [3; 32], holders: seeds.iter().map(vrf::public_key).collect() };
        let dealt = [0_usize, 1].map(|dealer| parameters.deal(dealer, &seeds[dealer]));
        let dealings: Vec<(usize, &[u8])> = dealt.iter().map(Vec::as_slice).enumerate().collect();
        let key = parameters.public_key(&dealings).unwrap();
        let shares = [0_u8, 1].map(|holder| {
            let position = usize::from(holder);
            let secret = parameters.key_share((position, &seeds[position]), &dealings).unwrap();
            let proof = secret.prove(&alpha);
            threshold::Share { holder, key: key.verification_keys[position], proof }
        });
        // Preserved modules depend on this encoding, so the test spells it out.
        let mut request = [key.group_key, alpha].concat();
        request.push(2);
        for share in &shares {
            request.push(share.holder);
            request.extend(share.key);
            request.extend(share.proof);
        }
        (request, threshold::verify(&key.group_key, 2, &alpha, &shares).unwrap())
    }

    #[test]
    fn a_module_verifies_a_threshold_round_through_its_host() {
        let (engine, bytes) = (Engine::new(&Config::default()), CALLER.concat());
        let module = Module::new(&engine, &bytes).unwrap();
        let mut store = Store::new(&engine, ());
        let linker = host_functions(&engine).unwrap();
        let instance = linker.instantiate_and_start(&mut store, &module).unwrap();
        let memory = instance.get_memory(&store, "memory").unwrap();
        let run = call::<(u32, u32, u32), u32>(&instance, &store, "run").unwrap();

        let (request, expected) = round();
        let length = u32::try_from(request.len()).unwrap();
        memory.write(&mut store, 100, &request).unwrap();
        // These calls have a truncated request, a request beyond the memory, and an output beyond it.
        for arguments in [(100, length - 1, 0), (u32::MAX, length, 0), (100, length, 65_535)] {
            assert_eq!(run.call(&mut store, arguments).unwrap(), 0, "{arguments:?}");
        }
        assert_eq!(run.call(&mut store, (100, length, 0)).unwrap(), 1);
        let mut output = [0; vrf::OUTPUT_BYTES];
        memory.read(&store, 0, &mut output).unwrap();
        assert_eq!(output, expected);
    }
}
