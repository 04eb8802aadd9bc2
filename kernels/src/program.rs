//! Units of a project's own program (docs/decisions/0020-programs-as-units.md): a WebAssembly module with a function
//! `row(key: i64, row: i64) -> i64`, which gives the digest of one row.
//!
//! It has no imports, and each row has a fresh instance: so a row follows from the key and its number alone, and whoever doubts one
//! computes that one. An interpreter runs it, which counts steps and gives every machine the same bits, those of NaNs included. A row
//! that traps, or takes more than twice the steps that it is paid for, has a digest too ([`TRAPPED`]): everybody comes to it.

use matrixai_protocol::drilling::{PAGES_MAX, PROGRAM_BYTES_MAX, STEPS, Workload};
use matrixai_protocol::philox::mix64;
use wasmi::{
    CompilationMode, Config, Engine, Error, FuncType, Linker, Module, ResourceLimiter, Store, TypedFunc,
    TypedResumableCall, ValType,
    errors::{LimiterError, MemoryError},
};

use crate::Compute;
use crate::fast::Team;
use crate::pace::{Pace, Pacer, Stopped};

/// Digest of a row that has none of its own.
const TRAPPED: u64 = u64::MAX;

/// Steps between ticks: about 0.7 ms.
const SLICE_STEPS: u64 = 1_000_000;
/// What a step weighs against an operation of the fast paths.
const OPS_PER_STEP: u64 = 100;
/// Rows that are tried to see what a program's cost.
const TRIED: u64 = 32;
/// Of the dearest of them the cheapest takes so much at least.
const EVEN_PERCENT: u64 = 90;
/// Calls within calls, and bytes of their values: part of what a program comes to, so they are not left to the interpreter's defaults.
const DEPTH_MAX: usize = 1_000;
const STACK_BYTES_MAX: usize = 1_000_000;
const TABLE_MAX: usize = 10_000;
const PAGE_BYTES: usize = 64 << 10;

/// Why bytes are no program for units.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("it has {0} bytes, at most {PROGRAM_BYTES_MAX} are allowed")]
    TooLong(usize),
    #[error("it is no WebAssembly that runs here: {0}")]
    Invalid(Error),
    #[error("it imports {0:?}: a program for units is given nothing")]
    Imports(String),
    #[error("it exports no function `row` that takes two i64, a key and the number of a row, and returns an i64")]
    NoRow,
    #[error("its row {0} traps, wants more than 16 MiB of memory, or takes more than a thousand million steps")]
    Traps(u64),
    #[error(
        "its rows take {least} to {most} steps: a row is worth the same as any other, so they must differ by a tenth at most"
    )]
    Uneven { least: u64, most: u64 },
}

/// `row`, of a key and a number.
type Function = TypedFunc<(u64, u64), u64>;

/// A program that is ready to compute rows.
#[derive(Debug)]
pub struct Program {
    engine: Engine,
    module: Module,
    threads: usize,
}

/// What a row came to.
struct Row {
    digest: u64,
    steps: u64,
    pages: u32,
}

impl Program {
    /// Reads a module; its rows are computed on `threads` threads, 1 being the caller's alone.
    ///
    /// # Errors
    /// Says what it is that keeps it from being a program for units.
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
            function.params() == [ValType::I64, ValType::I64] && function.results() == [ValType::I64]
        };
        if !module.get_export("row").is_some_and(|export| export.func().is_some_and(of_row)) {
            return Err(ProgramError::NoRow);
        }
        Ok(Self { engine, module, threads })
    }

    /// What its rows cost: thousands of steps, and pages of 64 KiB. Tries some of them, which takes as long as they do; `chance` says
    /// which, and nobody else may know it before, or a program could be dear for those alone.
    ///
    /// # Errors
    /// `Traps` and `Uneven`.
    pub fn measure(&self, chance: u64) -> Result<(u32, u32), ProgramError> {
        let (mut least, mut most, mut pages) = (u64::MAX, 0, 0);
        for number in 0..TRIED {
            // Without anybody who says stop nothing stops it.
            let limits = Limits { pages: PAGES_MAX, steps: STEPS << 20 };
            let row = self.attempt((mix64(chance ^ number), number), limits, &mut Pacer::fast(&mut crate::Unpaced));
            let row = row.ok().flatten().ok_or(ProgramError::Traps(number))?;
            (least, most, pages) = (least.min(row.steps), most.max(row.steps), pages.max(row.pages));
        }
        if least * 100 < most * EVEN_PERCENT {
            return Err(ProgramError::Uneven { least, most });
        }
        Ok((most.div_ceil(STEPS) as u32, pages))
    }

    /// The digest of one row of a unit of this program; none where there is no such row.
    ///
    /// # Errors
    /// `Stopped` as soon as a tick says so.
    pub fn row(
        &self,
        workload: &Workload,
        seed: &[u8; 32],
        row: u64,
        pace: &mut dyn Pace,
    ) -> Result<Option<u64>, Stopped> {
        if row >= workload.rows() {
            return Ok(None);
        }
        self.digest((key(workload, seed), row), Limits::of(workload), &mut Pacer::fast(pace)).map(Some)
    }

    fn digest(&self, inputs: (u64, u64), limits: Limits, pacer: &mut Pacer<'_>) -> Result<u64, Stopped> {
        Ok(self.attempt(inputs, limits, pacer)?.map_or(TRAPPED, |row| row.digest))
    }

    /// The function of a fresh instance.
    fn function(&self, store: &mut Store<Memory>) -> Result<Function, Error> {
        store.limiter(|memory| memory);
        store.set_fuel(u64::MAX)?;
        Linker::new(&self.engine).instantiate_and_start(&mut *store, &self.module)?.get_typed_func(store, "row")
    }

    /// One row; none where it traps. A machine that has no memory for it has no result.
    fn attempt(&self, inputs: (u64, u64), limits: Limits, pacer: &mut Pacer<'_>) -> Result<Option<Row>, Stopped> {
        let memory = Memory { most: limits.pages as usize * PAGE_BYTES, taken: 0, starved: false };
        let store = &mut Store::new(&self.engine, memory);
        let row = self.steps(store, inputs, limits, pacer)?;
        if store.data().starved { Err(Stopped) } else { Ok(row) }
    }

    fn steps(
        &self,
        store: &mut Store<Memory>,
        inputs: (u64, u64),
        limits: Limits,
        pacer: &mut Pacer<'_>,
    ) -> Result<Option<Row>, Stopped> {
        let Ok(function) = self.function(store) else { return Ok(None) };
        let mut steps = u64::MAX - store.get_fuel().unwrap_or(0);
        let mut given = SLICE_STEPS;
        let mut call = store.set_fuel(given).and_then(|()| function.call_resumable(&mut *store, inputs));
        loop {
            let used = given.saturating_sub(store.get_fuel().unwrap_or(0));
            steps = steps.saturating_add(used);
            match call {
                Ok(TypedResumableCall::Finished(digest)) if steps <= limits.steps => {
                    pacer.work(used * OPS_PER_STEP)?;
                    let pages = store.data().taken.div_ceil(PAGE_BYTES) as u32;
                    return Ok(Some(Row { digest, steps, pages }));
                }
                Ok(TypedResumableCall::OutOfFuel(rest)) if steps <= limits.steps => {
                    pacer.work(SLICE_STEPS * OPS_PER_STEP)?;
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

    fn rows(&self, workload: &Workload, seed: &[u8; 32], pace: &mut dyn Pace) -> Result<Vec<u64>, Stopped> {
        let (key, limits) = (key(workload, seed), Limits::of(workload));
        let mut rows = vec![0; workload.rows() as usize];
        let one = |_: &mut (), (number, digest): (u64, &mut u64), pacer: &mut Pacer<'_>| {
            *digest = self.digest((key, number), limits, pacer)?;
            Ok(())
        };
        Team::new(self.threads, pace).each((0..).zip(&mut rows), || (), one)?;
        Ok(rows)
    }
}

/// What a row may take.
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

/// What a unit's rows are computed from: its header's key, as one number.
fn key(workload: &Workload, seed: &[u8; 32]) -> u64 {
    let [low, high] = Workload::key(&workload.header(seed));
    u64::from(low) | u64::from(high) << 32
}

/// Memory of an instance, in bytes: what it may have, and the most that it had.
#[derive(Debug)]
struct Memory {
    most: usize,
    taken: usize,
    /// The system had none left.
    starved: bool,
}

impl ResourceLimiter for Memory {
    fn memory_growing(&mut self, _: usize, wanted: usize, _: Option<usize>) -> Result<bool, LimiterError> {
        let fits = wanted <= self.most;
        if fits {
            self.taken = self.taken.max(wanted);
        }
        Ok(fits)
    }

    fn memory_grow_failed(&mut self, error: &MemoryError) -> Result<(), LimiterError> {
        self.starved |= matches!(error, MemoryError::OutOfSystemMemory);
        Ok(())
    }

    fn table_growing(&mut self, _: usize, wanted: usize, _: Option<usize>) -> Result<bool, LimiterError> {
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
    #![set_memory_limit(clippy::unwrap_used)]
    use super::*;
    use crate::Unpaced;
    use matrixai_protocol::{drilling::digest, sha256};

    fn text(text: &str) -> Vec<u8> {
        wat::parse_str(text).unwrap()
    }

    /// A module whose function has this body.
    fn body(body: &str) -> Vec<u8> {
        text(&format!(r#"(module (memory 1) (func (export "row") (param i64 i64) (result i64) {body}))"#))
    }

    fn refused(bytes: &[u8]) -> String {
        let measured = Program::new(bytes, 1).and_then(|program| program.measure(1));
        measured.unwrap_err().to_string()
    }

    /// A generation of the Game of Life, cell by cell.
    fn generation(board: &[u64; 64]) -> [u64; 64] {
        let cell = |y: usize, x: usize| board[y % 64] >> (x % 64) & 1;
        let lives = |y: usize, x: usize| {
            let around = [(63, 63), (63, 0), (63, 1), (0, 63), (0, 1), (1, 63), (1, 0), (1, 1)];
            let neighbours: u64 = around.iter().map(|(down, right)| cell(y + down, x + right)).sum();
            neighbours == 3 || neighbours == 2 && cell(y, x) == 1
        };
        std::array::from_fn(|y| (0..64).fold(0, |line, x| line | u64::from(lives(y, x)) << x))
    }

    /// What `deploy/examples/life.wat` says of itself.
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
        let rows = program.rows(&workload, &seed, &mut Unpaced).unwrap();
        assert_eq!(rows, [0, 1, 2].map(|row| life(key(&workload, &seed), row)));
        let alone = (0..4).map(|row| program.row(&workload, &seed, row, &mut Unpaced).unwrap());
        assert_eq!(alone.collect::<Vec<_>>(), [Some(rows[0]), Some(rows[1]), Some(rows[2]), None]);
        assert_eq!(program.run(&workload, &seed, &mut Unpaced).unwrap(), digest(&workload.header(&seed), &rows));
    }

    #[test]
    fn what_takes_more_than_it_is_paid_for_has_a_digest_too() {
        let endless = Program::new(&body("(loop (br 0)) (unreachable)"), 2).unwrap();
        let greedy = body("(drop (memory.grow (i32.const 2))) (i64.extend_i32_u (memory.size))");
        let greedy = Program::new(&greedy, 1).unwrap();
        let workload = |pages| Workload::of_program(&[1; 32], 2, 3_000, pages).unwrap();
        let rows = |program: &Program, pages| program.rows(&workload(pages), &[0; 32], &mut Unpaced).unwrap();
        assert_eq!(rows(&endless, 1), [TRAPPED; 2]);
        // Memory that is not there is refused as the standard says, and a module that needs more at once does not begin.
        assert_eq!([0, 1, 2, 3].map(|pages| rows(&greedy, pages)[0]), [TRAPPED, 1, 1, 3]);
        assert_eq!(greedy.measure(1).unwrap().1, 3);
    }

    #[test]
    fn it_stops_when_it_is_told_to() {
        struct Never;
        impl Pace for Never {
            fn tick(&mut self) -> Result<(), Stopped> {
                Err(Stopped)
            }
        }
        let endless = Program::new(&body("(loop (br 0)) (unreachable)"), 1).unwrap();
        let workload = Workload::of_program(&[1; 32], 2, 1 << 20, 1).unwrap();
        assert_eq!(endless.rows(&workload, &[0; 32], &mut Never), Err(Stopped));
    }

    #[test]
    fn no_number_is_nobodys() {
        // 0/0 has another sign on other processors.
        let nan = body("(i64.reinterpret_f64 (f64.div (f64.const 0) (f64.const 0)))");
        let workload = Workload::of_program(&[1; 32], 1, 1, 1).unwrap();
        let rows = Program::new(&nan, 1).unwrap().rows(&workload, &[0; 32], &mut Unpaced).unwrap();
        assert_eq!(rows, [0x7ff8_0000_0000_0000]);
    }

    #[test]
    fn what_is_no_program_is_told_why() {
        let says = |bytes: &[u8], part: &str| {
            let text = refused(bytes);
            assert!(text.contains(part), "{text}");
        };
        says(b"\x7fELF", "no WebAssembly");
        says(&vec![0; 70_000], "70000 bytes, at most 65536");
        says(&text(r#"(module (import "wasi" "clock" (func)))"#), "imports \"wasi.clock\"");
        says(&text(r#"(module (func (export "row") (param i64) (result i64) (local.get 0)))"#), "no function `row`");
        says(&text(r#"(module (func $f) (start $f))"#), "no WebAssembly");
        says(&body("unreachable"), "row 0 traps");
        let uneven = "(local i64) (local.set 2 (i64.mul (local.get 1) (i64.const 99)))
            (loop (local.set 2 (i64.sub (local.get 2) (i64.const 1))) (br_if 0 (i64.gt_s (local.get 2) (i64.const 0))))
            (local.get 2)";
        says(&body(uneven), "steps: a row is worth the same");
    }
}
