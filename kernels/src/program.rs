//! Runs work units defined by a project's own program (docs/decisions/0020-programs-as-units.md): a
//! WebAssembly module with a function `row(key: i64, row: i64) -> i64` that returns the digest of
//! one row.
//!
//! The module has no imports and each row gets a fresh instance, so a row depends only on the key
//! and its number and can be verified on its own. An interpreter runs the module, counting steps
//! and giving bit-identical results on every machine, including for NaNs. A row that traps, or
//! takes more than twice the steps that it is paid for, gets the digest [`TRAPPED`], on which all
//! machines agree.

use matrixai_protocol::drilling::{PAGES_MAX, PROGRAM_BYTES_MAX, STEPS, Workload};
use matrixai_protocol::philox::mix64;
use wasmi::{
    CompilationMode, Config, Engine, Error, FuncType, Linker, Module, ResourceLimiter, Store,
    TypedFunc, TypedResumableCall, ValType,
    errors::{LimiterError, MemoryError},
};

use crate::Compute;
use crate::fast::ThreadGroup;
use crate::throttle::{Stopped, Throttle, ThrottleTicker};

/// The digest that is recorded for an output row if the WebAssembly program traps or exceeds its
/// limits.
const TRAPPED: u64 = u64::MAX;

/// The number of interpreter steps between ticks, which takes about 0.7 ms.
const SLICE_STEPS: u64 = 1_000_000;
/// The cost of an interpreter step, in operations of the SIMD implementations.
const OPS_PER_STEP: u64 = 100;
/// The number of rows that are sampled to measure a program's cost.
const SAMPLED_ROWS: u64 = 32;
/// The cheapest sampled row must cost at least this percentage of the most expensive one.
const EVEN_PERCENT: u64 = 90;
/// The limits on call depth and stack size. They affect a program's result, so they are not left to
/// the interpreter's defaults.
const DEPTH_MAX: usize = 1_000;
const STACK_BYTES_MAX: usize = 1_000_000;
const TABLE_MAX: usize = 10_000;
const PAGE_BYTES: usize = 64 << 10;

/// The reason why a file is not a valid WebAssembly benchmark (drilling) program.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("it has {0} bytes, at most {PROGRAM_BYTES_MAX} are allowed")]
    TooLong(usize),
    #[error("it is not a supported WebAssembly module: {0}")]
    Invalid(Error),
    #[error("it imports {0:?}, but a drilling program may not have imports")]
    Imports(String),
    #[error(
        "it exports no function `row` that takes two i64, a key and the number of a row, and \
         returns an i64"
    )]
    NoRow,
    #[error(
        "its row {0} traps, needs more than 16 MiB of memory, or takes more than a billion steps"
    )]
    Traps(u64),
    #[error(
        "its rows take {least} to {most} steps: all rows earn the same credit, so their costs may \
         differ by at most 10%"
    )]
    Uneven { least: u64, most: u64 },
}

/// The exported `row` function, which takes a key and a row number.
type Function = TypedFunc<(u64, u64), u64>;

/// A compiled WebAssembly program that defines benchmark (drilling) work units.
#[derive(Debug)]
pub struct Program {
    engine: Engine,
    module: Module,
    threads: usize,
}

/// The digest and resource use of one call of the WebAssembly program's `row` function.
struct Row {
    digest: u64,
    steps: u64,
    pages: u32,
}

impl Program {
    /// Compiles a module whose rows will be computed on `threads` threads, including the caller's.
    ///
    /// # Errors
    /// Returns the reason why the module is not a valid drilling program.
    pub fn new(bytes: &[u8], threads: usize) -> Result<Self, ProgramError> {
        if bytes.len() as u64 > PROGRAM_BYTES_MAX {
            return Err(ProgramError::TooLong(bytes.len()));
        }
        let mut config = Config::default();
        config.consume_fuel(true).compilation_mode(CompilationMode::Eager).allow_start_fn(false);
        config.set_max_recursion_depth(DEPTH_MAX).set_max_stack_height(STACK_BYTES_MAX);
        config.wasm_multi_memory(false).ignore_custom_sections(true);
        let engine = Engine::new(&config);
        let module = Module::new(&engine, bytes).map_err(ProgramError::Invalid)?;
        if let Some(import) = module.imports().next() {
            return Err(ProgramError::Imports(format!("{}.{}", import.module(), import.name())));
        }
        let of_row = |function: &FuncType| {
            function.params() == [ValType::I64, ValType::I64]
                && function.results() == [ValType::I64]
        };
        if !module.get_export("row").is_some_and(|export| export.func().is_some_and(of_row)) {
            return Err(ProgramError::NoRow);
        }
        Ok(Self { engine, module, threads })
    }

    /// Measures the cost of a row in thousands of steps and in 64 KiB pages, by computing a sample
    /// of rows. `seed` selects the sample and must be unpredictable, or a program could be
    /// expensive only for the sampled rows.
    ///
    /// # Errors
    /// Returns `Traps` if a sampled row fails, and `Uneven` if the rows' costs differ too much.
    pub fn measure(&self, seed: u64) -> Result<(u32, u32), ProgramError> {
        let (mut least, mut most, mut pages) = (u64::MAX, 0, 0);
        for number in 0..SAMPLED_ROWS {
            // An unthrottled computation is never cancelled, so a missing row means a trap.
            let limits = Limits { pages: PAGES_MAX, steps: STEPS << 20 };
            let row = self.attempt(
                (mix64(seed ^ number), number),
                limits,
                &mut ThrottleTicker::fast(&mut crate::Unthrottled),
            );
            let row = row.ok().flatten().ok_or(ProgramError::Traps(number))?;
            (least, most, pages) =
                (least.min(row.steps), most.max(row.steps), pages.max(row.pages));
        }
        if least * 100 < most * EVEN_PERCENT {
            return Err(ProgramError::Uneven { least, most });
        }
        Ok((most.div_ceil(STEPS) as u32, pages))
    }

    /// Computes the digest of one row of a work unit. Returns `None` if the row is out of range.
    ///
    /// # Errors
    /// Returns `Stopped` as soon as a tick does.
    pub fn row(
        &self,
        workload: &Workload,
        seed: &[u8; 32],
        row: u64,
        throttle: &mut dyn Throttle,
    ) -> Result<Option<u64>, Stopped> {
        if row >= workload.rows() {
            return Ok(None);
        }
        self.digest(
            (key(workload, seed), row),
            Limits::of(workload),
            &mut ThrottleTicker::fast(throttle),
        )
        .map(Some)
    }

    fn digest(
        &self,
        inputs: (u64, u64),
        limits: Limits,
        ticker: &mut ThrottleTicker<'_>,
    ) -> Result<u64, Stopped> {
        Ok(self.attempt(inputs, limits, ticker)?.map_or(TRAPPED, |row| row.digest))
    }

    /// Creates a fresh WebAssembly instance and returns its `row` function.
    fn function(&self, store: &mut Store<MemoryLimiter>) -> Result<Function, Error> {
        store.limiter(|memory| memory);
        store.set_fuel(u64::MAX)?;
        Linker::new(&self.engine)
            .instantiate_and_start(&mut *store, &self.module)?
            .get_typed_func(store, "row")
    }

    /// Computes one row, returning `None` if it traps. If the host runs out of memory, the result
    /// is `Stopped` rather than a trap.
    fn attempt(
        &self,
        inputs: (u64, u64),
        limits: Limits,
        ticker: &mut ThrottleTicker<'_>,
    ) -> Result<Option<Row>, Stopped> {
        let memory = MemoryLimiter {
            limit: limits.pages as usize * PAGE_BYTES,
            peak: 0,
            host_out_of_memory: false,
        };
        let store = &mut Store::new(&self.engine, memory);
        let row = self.steps(store, inputs, limits, ticker)?;
        if store.data().host_out_of_memory { Err(Stopped) } else { Ok(row) }
    }

    fn steps(
        &self,
        store: &mut Store<MemoryLimiter>,
        inputs: (u64, u64),
        limits: Limits,
        ticker: &mut ThrottleTicker<'_>,
    ) -> Result<Option<Row>, Stopped> {
        let Ok(function) = self.function(store) else { return Ok(None) };
        let mut steps = u64::MAX - store.get_fuel().unwrap_or(0);
        let mut given = SLICE_STEPS;
        let mut call =
            store.set_fuel(given).and_then(|()| function.call_resumable(&mut *store, inputs));
        loop {
            let used = given.saturating_sub(store.get_fuel().unwrap_or(0));
            steps = steps.saturating_add(used);
            match call {
                Ok(TypedResumableCall::Finished(digest)) if steps <= limits.steps => {
                    ticker.record_ops(used * OPS_PER_STEP)?;
                    let pages = store.data().peak.div_ceil(PAGE_BYTES) as u32;
                    return Ok(Some(Row { digest, steps, pages }));
                }
                Ok(TypedResumableCall::OutOfFuel(rest)) if steps <= limits.steps => {
                    ticker.record_ops(SLICE_STEPS * OPS_PER_STEP)?;
                    given = SLICE_STEPS.max(rest.required_fuel());
                    call = store.set_fuel(given).and_then(|()| rest.resume(&mut *store));
                }
                Ok(_) | Err(_) => return Ok(None),
            }
        }
    }
}

impl Compute for Program {
    fn name(&self) -> &'static str {
        "interpreter"
    }

    fn rows(
        &self,
        workload: &Workload,
        seed: &[u8; 32],
        throttle: &mut dyn Throttle,
    ) -> Result<Vec<u64>, Stopped> {
        let (key, limits) = (key(workload, seed), Limits::of(workload));
        let mut rows = vec![0; workload.rows() as usize];
        let one =
            |_: &mut (), (number, digest): (u64, &mut u64), ticker: &mut ThrottleTicker<'_>| {
                *digest = self.digest((key, number), limits, ticker)?;
                Ok(())
            };
        ThreadGroup::new(self.threads, throttle).each((0..).zip(&mut rows), || (), one)?;
        Ok(rows)
    }
}

/// The memory and step limits for one call of the WebAssembly program's `row` function.
#[derive(Debug, Clone, Copy)]
struct Limits {
    pages: u32,
    steps: u64,
}

impl Limits {
    fn of(workload: &Workload) -> Self {
        let (steps, pages) = workload.steps_and_pages();
        Self { pages, steps: 2 * STEPS * u64::from(steps) }
    }
}

/// Returns the key from a benchmark work unit's header as one number, from which the unit's rows
/// are computed.
fn key(workload: &Workload, seed: &[u8; 32]) -> u64 {
    let [low, high] = Workload::key(&workload.header(seed));
    u64::from(low) | u64::from(high) << 32
}

/// Tracks a WebAssembly instance's memory limit and peak memory use, in bytes.
#[derive(Debug)]
struct MemoryLimiter {
    limit: usize,
    peak: usize,
    /// Whether the host ran out of memory.
    host_out_of_memory: bool,
}

impl ResourceLimiter for MemoryLimiter {
    fn memory_growing(
        &mut self,
        _: usize,
        wanted: usize,
        _: Option<usize>,
    ) -> Result<bool, LimiterError> {
        let fits = wanted <= self.limit;
        if fits {
            self.peak = self.peak.max(wanted);
        }
        Ok(fits)
    }

    fn memory_grow_failed(&mut self, error: &MemoryError) -> Result<(), LimiterError> {
        self.host_out_of_memory |= matches!(error, MemoryError::OutOfSystemMemory);
        Ok(())
    }

    fn table_growing(
        &mut self,
        _: usize,
        wanted: usize,
        _: Option<usize>,
    ) -> Result<bool, LimiterError> {
        Ok(wanted <= TABLE_MAX)
    }

    fn instances(&self) -> usize {
        1
    }

    fn tables(&self) -> usize {
        1
    }

    fn memories(&self) -> usize {
        1
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::Unthrottled;
    use matrixai_protocol::{drilling::digest, sha256};

    fn text(text: &str) -> Vec<u8> {
        wat::parse_str(text).unwrap()
    }

    /// Builds a WebAssembly module whose `row` function has this body.
    fn body(body: &str) -> Vec<u8> {
        text(&format!(
            r#"(module (memory 1) (func (export "row") (param i64 i64) (result i64) {body}))"#
        ))
    }

    fn refused(bytes: &[u8]) -> String {
        let measured = Program::new(bytes, 1).and_then(|program| program.measure(1));
        measured.unwrap_err().to_string()
    }

    /// Computes one generation of the Game of Life, cell by cell.
    fn generation(board: &[u64; 64]) -> [u64; 64] {
        let cell = |y: usize, x: usize| board[y % 64] >> (x % 64) & 1;
        let lives = |y: usize, x: usize| {
            let around = [(63, 63), (63, 0), (63, 1), (0, 63), (0, 1), (1, 63), (1, 0), (1, 1)];
            let neighbours: u64 =
                around.iter().map(|(down, right)| cell(y + down, x + right)).sum();
            neighbours == 3 || neighbours == 2 && cell(y, x) == 1
        };
        std::array::from_fn(|y| (0..64).fold(0, |line, x| line | u64::from(lives(y, x)) << x))
    }

    /// A Rust reference for the row function of `deploy/examples/life.wat`.
    fn life(key: u64, row: u64) -> u64 {
        const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut digest = key ^ row.wrapping_mul(GOLDEN);
        let mut board = std::array::from_fn(|_| {
            digest = mix64(digest.wrapping_add(GOLDEN));
            digest
        });
        (0..1_000).for_each(|_| board = generation(&board));
        board.iter().fold(digest, |digest, line| mix64(digest.wrapping_add(*line)))
    }

    #[test]
    fn the_example_plays_the_game_of_life() {
        let bytes = text(include_str!("../../deploy/examples/life.wat"));
        let program = Program::new(&bytes, 2).unwrap();
        let (steps, pages) = program.measure(1).unwrap();
        assert_eq!((steps, pages), (8_879, 1));
        let (hash, seed) = (sha256(&[&bytes]), [5; 32]);
        let workload = Workload::of_program(&hash, 3, steps, pages).unwrap();
        let rows = program.rows(&workload, &seed, &mut Unthrottled).unwrap();
        assert_eq!(rows, [0, 1, 2].map(|row| life(key(&workload, &seed), row)));
        let alone = (0..4).map(|row| program.row(&workload, &seed, row, &mut Unthrottled).unwrap());
        assert_eq!(alone.collect::<Vec<_>>(), [Some(rows[0]), Some(rows[1]), Some(rows[2]), None]);
        assert_eq!(
            program.run(&workload, &seed, &mut Unthrottled).unwrap(),
            digest(&workload.header(&seed), &rows)
        );
    }

    #[test]
    fn a_row_that_exceeds_its_limits_gets_the_trap_digest() {
        let endless = Program::new(&body("(loop (br 0)) (unreachable)"), 2).unwrap();
        let greedy = body("(drop (memory.grow (i32.const 2))) (i64.extend_i32_u (memory.size))");
        let greedy = Program::new(&greedy, 1).unwrap();
        let workload = |pages| Workload::of_program(&[1; 32], 2, 3_000, pages).unwrap();
        let rows = |program: &Program, pages| {
            program.rows(&workload(pages), &[0; 32], &mut Unthrottled).unwrap()
        };
        assert_eq!(rows(&endless, 1), [TRAPPED; 2]);
        // Growing memory beyond the limit fails as the standard specifies, and a module whose
        // initial memory exceeds it does not start.
        assert_eq!([0, 1, 2, 3].map(|pages| rows(&greedy, pages)[0]), [TRAPPED, 1, 1, 3]);
        assert_eq!(greedy.measure(1).unwrap().1, 3);
    }

    #[test]
    fn a_program_can_be_cancelled() {
        struct Never;
        impl Throttle for Never {
            fn tick(&mut self) -> Result<(), Stopped> {
                Err(Stopped)
            }
        }
        let endless = Program::new(&body("(loop (br 0)) (unreachable)"), 1).unwrap();
        let workload = Workload::of_program(&[1; 32], 2, 1 << 20, 1).unwrap();
        assert_eq!(endless.rows(&workload, &[0; 32], &mut Never), Err(Stopped));
    }

    #[test]
    fn nans_are_canonical() {
        // Without canonical NaNs, the sign of 0/0 would differ between CPUs.
        let nan = body("(i64.reinterpret_f64 (f64.div (f64.const 0) (f64.const 0)))");
        let workload = Workload::of_program(&[1; 32], 1, 1, 1).unwrap();
        let rows =
            Program::new(&nan, 1).unwrap().rows(&workload, &[0; 32], &mut Unthrottled).unwrap();
        assert_eq!(rows, [0x7ff8_0000_0000_0000]);
    }

    #[test]
    fn invalid_programs_are_rejected_with_a_reason() {
        let assert_rejected = |bytes: &[u8], part: &str| {
            let text = refused(bytes);
            assert!(text.contains(part), "{text}");
        };
        assert_rejected(b"\x7fELF", "not a supported WebAssembly");
        assert_rejected(&vec![0; 70_000], "70000 bytes, at most 65536");
        assert_rejected(
            &text(r#"(module (import "wasi" "clock" (func)))"#),
            "imports \"wasi.clock\"",
        );
        assert_rejected(
            &text(r#"(module (func (export "row") (param i64) (result i64) (local.get 0)))"#),
            "no function `row`",
        );
        assert_rejected(&text(r#"(module (func $f) (start $f))"#), "not a supported WebAssembly");
        assert_rejected(&body("unreachable"), "row 0 traps");
        let uneven = "(local i64) (local.set 2 (i64.mul (local.get 1) (i64.const 99)))
            (loop (local.set 2 (i64.sub (local.get 2) (i64.const 1))) (br_if 0 (i64.gt_s \
                      (local.get 2) (i64.const 0))))
            (local.get 2)";
        assert_rejected(&body(uneven), "steps: all rows earn the same credit");
    }
}
