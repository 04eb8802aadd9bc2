//! Validates and compiles a module. Every host accepts exactly the same modules.

use std::fmt;

use wasmi::errors::ErrorKind;
use wasmi::{CompilationMode, Config, CustomFuelCosts, Engine, ExternType, FuncType};
use wasmparser::{Parser, Payload};

use crate::fuel;
use crate::imports::Import;
use crate::instrument::{instrument, operator_costs};
use crate::limits::{
    CALL_DEPTH_MAX, LOCALS_MAX, MODULE_BYTES_MAX, PARAMETERS_MAX, RESULTS_MAX, STACK_BYTES_MAX,
    TABLE_ELEMENTS_MAX, TABLES_MAX,
};

const PAGE_BYTES: u64 = 64 << 10;
/// The length to which an error shortens a text that can contain names from the module.
const QUOTE_CHARACTERS_MAX: usize = 200;

/// A compiled WASI preview 1 command, which can be run many times and from several threads.
#[derive(Clone)]
pub struct Module {
    /// The code, or `None` if the host ran out of memory while compiling it. `run` reports that as
    /// an interruption, so that a [`ModuleError`] never depends on the host.
    pub(crate) compiled: Option<wasmi::Module>,
    pub(crate) code_bytes: u64,
    pub(crate) initial_memory_bytes: u64,
}

/// The reason why a file cannot run in the virtual machine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ModuleError {
    #[error(
        "the module has {0} bytes, but at most {MODULE_BYTES_MAX} are allowed: strip its debug \
         information, or move its data into input files"
    )]
    TooLarge(u64),
    #[error(
        "the file is not a WebAssembly module: compile the program with `clang \
         --target=wasm32-wasi` or `cargo build --target wasm32-wasip1`"
    )]
    NotWasm,
    #[error(
        "the file is a WebAssembly component, but only WASI preview 1 modules are supported: \
         compile the program for the target wasm32-wasip1"
    )]
    Component,
    #[error(
        "the module is invalid or uses an unsupported feature ({0}): compile it without SIMD, \
         threads, exceptions and 64-bit memory"
    )]
    Invalid(String),
    #[error("the module has more than {limit} {resource}: reduce their number")]
    Limit { resource: &'static str, limit: usize },
    #[error("the module has a start section: export its entry point as `_start` instead")]
    StartSection,
    #[error(
        "the module exports no function `_start` without parameters and results: build it as a \
         program with a `main` function, not as a library"
    )]
    NoStart,
    #[error("the module does not export its linear memory: export it with the name `memory`")]
    NoMemory,
    #[error(
        "the module imports `{0}`, which the virtual machine does not provide: use only the \
         functions of WASI preview 1 and matrixai.h, and link everything else statically"
    )]
    UnknownImport(String),
    #[error(
        "the module imports `{0}` with the wrong type: use the declaration in wasi/api.h or \
         matrixai.h"
    )]
    ImportType(String),
}

impl Module {
    /// Validates and compiles a module in the binary format.
    ///
    /// # Errors
    /// Returns the reason why the module cannot run, which is the same on every host.
    pub fn new(wasm: &[u8]) -> Result<Self, ModuleError> {
        if !wasm.starts_with(b"\0asm") {
            return Err(ModuleError::NotWasm);
        }
        if wasm.len() as u64 > MODULE_BYTES_MAX {
            return Err(ModuleError::TooLarge(wasm.len() as u64));
        }
        // These two bytes are the layer, which is 0 for a core module.
        if wasm.get(6..8) == Some(&[1, 0]) {
            return Err(ModuleError::Component);
        }
        let code_bytes = check_sections(wasm)?;
        let engine = engine();
        wasmi::Module::validate(&engine, wasm).map_err(invalid)?;
        match wasmi::Module::new(&engine, instrument(wasm).map_err(invalid)?) {
            Ok(compiled) => {
                let initial_memory_bytes = check_interface(&compiled)?;
                Ok(Self { compiled: Some(compiled), code_bytes, initial_memory_bytes })
            }
            // wasmi does not export the type of translation errors, so only the text identifies
            // one.
            Err(error)
                if matches!(error.kind(), ErrorKind::Translation(_))
                    && error.to_string().contains("out of system memory") =>
            {
                Ok(Self { compiled: None, code_bytes, initial_memory_bytes: 0 })
            }
            Err(error) => Err(invalid(error)),
        }
    }
}

impl fmt::Debug for Module {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a module with {} bytes of code", self.code_bytes)
    }
}

fn engine() -> Engine {
    let mut config = Config::default();
    // Lazy compilation would charge only the first execution of a module for its functions.
    config.consume_fuel(true).compilation_mode(CompilationMode::Eager);
    config.operator_cost(operator_costs()).fuel_cost(CustomFuelCosts {
        bytes_copied_per_fuel: fuel::BYTES_PER_UNIT,
        fuel_per_bytes_translated: 0,
        fuel_per_bytes_validated: 0,
    });
    config.set_max_recursion_depth(CALL_DEPTH_MAX).set_max_stack_height(STACK_BYTES_MAX);
    config.set_max_cached_stacks(0).wasm_multi_memory(false);
    Engine::new(&config)
}

/// Checks the limits that must hold before compilation, and returns the size of the code section.
fn check_sections(wasm: &[u8]) -> Result<u64, ModuleError> {
    let check = |count: usize, limit, resource| {
        if count > limit { Err(ModuleError::Limit { resource, limit }) } else { Ok(()) }
    };
    let (mut code_bytes, mut locals) = (0, 0);
    for payload in Parser::new(0).parse_all(wasm) {
        match payload.map_err(invalid)? {
            Payload::TypeSection(types) => {
                for signature in types.into_iter_err_on_gc_types() {
                    let signature = signature.map_err(invalid)?;
                    check(signature.params().len(), PARAMETERS_MAX, "parameters in a function")?;
                    check(signature.results().len(), RESULTS_MAX, "results in a function")?;
                }
            }
            Payload::TableSection(tables) => {
                check(tables.count() as usize, TABLES_MAX, "tables")?;
                for table in tables {
                    let elements = table.map_err(invalid)?.ty.initial as usize;
                    check(elements, TABLE_ELEMENTS_MAX, "elements in a table")?;
                }
            }
            // The interpreter cannot pause a start function, so it could not be cancelled.
            Payload::StartSection { .. } => return Err(ModuleError::StartSection),
            Payload::CodeSectionStart { range, .. } => code_bytes = range.len() as u64,
            Payload::CodeSectionEntry(body) => {
                for group in body.get_locals_reader().map_err(invalid)? {
                    locals += group.map_err(invalid)?.0 as usize;
                    check(locals, LOCALS_MAX, "local variables")?;
                }
            }
            _ => {}
        }
    }
    Ok(code_bytes)
}

/// Checks the imports and exports, and returns the initial size of the linear memory.
fn check_interface(module: &wasmi::Module) -> Result<u64, ModuleError> {
    for import in module.imports() {
        let name = || quote(format_args!("{}.{}", import.module(), import.name()));
        let provided = Import::find(import.module(), import.name())
            .ok_or_else(|| ModuleError::UnknownImport(name()))?;
        if import.ty().func() != Some(&provided.signature()) {
            return Err(ModuleError::ImportType(name()));
        }
    }
    let start = module.get_export("_start");
    if start.as_ref().and_then(ExternType::func) != Some(&FuncType::new([], [])) {
        return Err(ModuleError::NoStart);
    }
    match module.get_export("memory") {
        Some(ExternType::Memory(memory)) => Ok(memory.minimum() * PAGE_BYTES),
        _ => Err(ModuleError::NoMemory),
    }
}

fn invalid(error: impl fmt::Display) -> ModuleError {
    ModuleError::Invalid(quote(error))
}

/// Shortens an untrusted text and removes its control characters.
fn quote(text: impl fmt::Display) -> String {
    let text = text.to_string();
    text.chars().filter(|character| !character.is_control()).take(QUOTE_CHARACTERS_MAX).collect()
}
