//! The thread pool of a training job, and how its threads share work and a throttle.
//!
//! The calling thread also does work, and it alone ticks the throttle. While a tick blocks it, the
//! other threads pause within a few million operations, so a CPU limit on the calling thread
//! applies to each of them.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError, RwLock};

use super::floats::Floats;
use super::helper_threads::{HelperThreads, locked};
use super::int8::Int8Scratch;
use super::lanes::{InstructionSet, LANES};
use super::matrix::MatrixMut;
use super::product::{COLUMNS_MAX, OPS_PER_FETCH, Product, ProductScratch};
use super::tile::TILE_ROWS;
use crate::throttle::{Stopped, Throttle};

const THREADS_MAX: usize = 256;
/// The number of operations between ticks: 0.5 ms at 100 Gop/s, or 2 ms at 25 Gop/s.
const TICK_OPS: usize = 50_000_000;
/// The minimum number of operations that is worth handing to another thread.
const TASK_OPS_MIN: usize = 800_000;
/// The maximum number of result rows in one task. Each task repacks its columns of the right
/// operand.
const ROWS_MAX: usize = 1026;

/// A function applied to one row of each of N matrices.
type RowWork<'a, const N: usize> = &'a (dyn Fn(InstructionSet, usize, [&mut [f32]; N]) + Sync);

/// A thread pool with per-thread scratch buffers. Threads start on first use and end when the pool
/// is dropped.
pub struct ThreadPool {
    instructions: InstructionSet,
    helper_threads: HelperThreads,
    caller_scratch: ThreadScratch,
    helper_scratch: Vec<Mutex<ThreadScratch>>,
}

/// The thread pool, borrowed under a CPU throttle.
pub struct PoolScope<'a> {
    thread_pool: &'a mut ThreadPool,
    throttle: &'a mut dyn Throttle,
    /// The number of operations that the calling thread has done since its last tick.
    ops_since_tick: usize,
}

/// The context of one worker thread within a [`PoolScope`].
pub struct ThreadContext<'a> {
    pub instructions: InstructionSet,
    pub(super) scratch: &'a mut ThreadScratch,
    record_ops: &'a mut dyn FnMut(usize) -> Result<(), Stopped>,
}

#[derive(Default)]
pub(super) struct ThreadScratch {
    pub(super) product: ProductScratch,
    pub(super) int8: Int8Scratch,
    /// The attention weights and their gradients.
    pub(super) scores: [Floats; 2],
    /// The packed operands of attention.
    pub(super) packed: [Floats; 3],
}

impl ThreadPool {
    /// Creates a pool of at most `threads` threads, including the caller's.
    #[must_use]
    pub fn new(instructions: InstructionSet, threads: usize) -> Self {
        let helper_scratch = (1..threads.min(THREADS_MAX)).map(|_| Mutex::default()).collect();
        Self {
            instructions,
            helper_threads: HelperThreads::default(),
            caller_scratch: ThreadScratch::default(),
            helper_scratch,
        }
    }

    pub fn scope<'a>(&'a mut self, throttle: &'a mut dyn Throttle) -> PoolScope<'a> {
        // The first task ticks immediately, so that a series of short scopes can also be cancelled.
        PoolScope { thread_pool: self, throttle, ops_since_tick: TICK_OPS }
    }
}

/// Every method returns `Stopped` soon after a tick does, and then leaves its output partly
/// written.
impl PoolScope<'_> {
    /// Runs `work` on every item, in any order and on any thread.
    pub fn each<T: Send>(
        &mut self,
        items: impl ExactSizeIterator<Item = T> + Send,
        work: impl Fn(&mut ThreadContext<'_>, T) -> Result<(), Stopped> + Sync,
    ) -> Result<(), Stopped> {
        let (count, items) = (items.len(), Mutex::new(items));
        self.run_parallel(count, &|context| loop {
            // The lock on the queue of work items is held only while the next item is taken.
            let item = locked(&items).next();
            let Some(item) = item else { return Ok(()) };
            work(context, item)?;
        })
    }

    /// Runs `work` on every row of several matrices of equal height, passing the row's index.
    /// `weight` is the cost per element of the first matrix, in matrix product operations.
    pub fn rows<const N: usize>(
        &mut self,
        mut matrices: [MatrixMut<'_>; N],
        weight: usize,
        work: RowWork<'_, N>,
    ) -> Result<(), Stopped> {
        let (rows, row_ops) = (matrices[0].rows(), weight * matrices[0].columns());
        let height = TASK_OPS_MIN.div_ceil(row_ops);
        let bands = (0..rows)
            .step_by(height)
            .map(|top| (top, matrices.each_mut().map(|rest| rest.take_rows(height))));
        self.each(bands, |context, (top, mut band)| {
            for row in 0..band[0].rows() {
                work(
                    context.instructions,
                    top + row,
                    band.each_mut().map(|matrix| matrix.row(row)),
                );
            }
            context.record_ops(band[0].rows() * row_ops)
        })
    }

    /// Computes a matrix product in parallel, with each rectangle of the result on one thread.
    pub fn multiply(
        &mut self,
        product: Product<'_>,
        mut out: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        product.check(&out);
        let ops = (2 * out.rows() + OPS_PER_FETCH) * out.columns() * product.left.columns();
        let threads = self.threads().min(ops / TASK_OPS_MIN).max(1);
        let (tiles, panels) = (out.rows().div_ceil(TILE_ROWS), out.columns().div_ceil(LANES));
        let (mut down, mut across) =
            (out.rows().div_ceil(ROWS_MAX), out.columns().div_ceil(COLUMNS_MAX));
        // Make at least one task per thread. Split by columns if rows are few or each task keeps
        // four panels, and by rows otherwise.
        if across.next_multiple_of(threads) * 4 <= panels || tiles < threads {
            across = across.next_multiple_of(threads).min(panels);
        } else {
            down = down.max(threads.div_ceil(across)).min(tiles);
        }
        let mut parts = Vec::with_capacity(down * across);
        for i in 0..down {
            let [top, bottom] = [i, i + 1].map(|i| tiles * i / down * TILE_ROWS);
            let mut band = out.take_rows(bottom - top);
            for j in 0..across {
                let [first, end] = [j, j + 1].map(|j| panels * j / across * LANES);
                parts.push(((top, first), band.take_columns(end - first)));
            }
        }
        self.each(parts.into_iter(), |context, (corner, part)| {
            product.compute_part(
                context.instructions,
                corner,
                part,
                &mut context.scratch.product,
                context.record_ops,
            )
        })
    }

    /// Ticks the throttle, for work that a GPU does.
    pub fn tick(&mut self) -> Result<(), Stopped> {
        self.throttle.tick()
    }

    #[must_use]
    pub const fn instructions(&self) -> InstructionSet {
        self.thread_pool.instructions
    }

    /// Returns the number of threads that may work at present.
    #[must_use]
    pub fn threads(&self) -> usize {
        self.throttle.threads().clamp(1, self.thread_pool.helper_scratch.len() + 1)
    }

    /// Runs `work` on up to `wanted` threads, including the calling one.
    fn run_parallel(
        &mut self,
        wanted: usize,
        work: &(dyn Fn(&mut ThreadContext<'_>) -> Result<(), Stopped> + Sync),
    ) -> Result<(), Stopped> {
        let threads = self.threads().min(wanted);
        let ThreadPool {
            instructions,
            helper_threads: ref mut pool,
            ref mut caller_scratch,
            ref helper_scratch,
        } = *self.thread_pool;
        let (ticking, stopped) = (RwLock::new(()), AtomicBool::new(false));
        let slowness = if instructions.has_fma() { 1 } else { 32 };
        let mut lead = |ops: usize| {
            self.ops_since_tick += slowness * ops;
            if self.ops_since_tick < TICK_OPS {
                return Ok(());
            }
            self.ops_since_tick = 0;
            let _closed = ticking.write().unwrap_or_else(PoisonError::into_inner);
            self.throttle.tick().inspect_err(|_| stopped.store(true, Ordering::Release))
        };
        // A tick that is due comes first, since the helper threads may take all the work and leave
        // this thread nothing to count.
        lead(0)?;
        if threads <= 1 {
            return work(&mut ThreadContext {
                instructions,
                scratch: caller_scratch,
                record_ops: &mut lead,
            });
        }
        let help = |number: usize| {
            let mut follow = |_| {
                drop(ticking.read().unwrap_or_else(PoisonError::into_inner));
                if stopped.load(Ordering::Acquire) { Err(Stopped) } else { Ok(()) }
            };
            // A helper thread stops only after the calling thread has stopped, and the calling
            // thread reports the error.
            work(&mut ThreadContext {
                instructions,
                scratch: &mut locked(&helper_scratch[number]),
                record_ops: &mut follow,
            })
            .ok();
        };
        pool.run(threads - 1, &help, |offer| {
            work(&mut ThreadContext {
                instructions,
                scratch: caller_scratch,
                record_ops: &mut lead,
            })?;
            while !offer.try_finish() {
                lead(TICK_OPS)?;
            }
            Ok(())
        })
    }
}

impl ThreadContext<'_> {
    /// Records `ops` operations as done. The thread may block here to respect the throttle.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation.
    pub fn record_ops(&mut self, ops: usize) -> Result<(), Stopped> {
        (self.record_ops)(ops)
    }
}

impl fmt::Debug for ThreadPool {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "ThreadPool of {} with {:?}",
            self.helper_scratch.len() + 1,
            self.instructions
        )
    }
}

impl fmt::Debug for PoolScope<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "PoolScope of a {:?}", self.thread_pool)
    }
}

impl fmt::Debug for ThreadContext<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "ThreadContext with {:?}", self.instructions)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::Barrier;
    use std::sync::atomic::AtomicUsize;
    use std::thread;

    use super::*;
    use crate::throttle::Unthrottled;

    struct TestThrottle<F>(usize, F);

    impl<F: FnMut() -> Result<(), Stopped>> Throttle for TestThrottle<F> {
        fn tick(&mut self) -> Result<(), Stopped> {
            self.1()
        }

        fn threads(&self) -> usize {
            self.0
        }
    }

    #[test]
    fn threads_are_reused_and_limited_by_the_throttle() {
        let mut thread_pool = ThreadPool::new(InstructionSet::fastest(), 4);
        for allowed in [2, 4, 1, 3] {
            let (seen, all_there) = (Mutex::new(HashSet::new()), Barrier::new(allowed));
            for _ in 0..10 {
                let done =
                    thread_pool.scope(&mut TestThrottle(allowed, || Ok(()))).each(0..12, |_, _| {
                        locked(&seen).insert(thread::current().id());
                        all_there.wait();
                        Ok(())
                    });
                assert_eq!(done, Ok(()));
            }
            assert_eq!(locked(&seen).len(), allowed);
        }
    }

    #[test]
    fn a_helper_pauses_during_a_tick_and_ends_on_cancellation() {
        let (slices, both_there, caller) =
            (AtomicUsize::new(0), Barrier::new(2), thread::current().id());
        let (mut at_tick, mut begun) = (0, false);
        let mut throttle = TestThrottle(2, || {
            if !std::mem::replace(&mut begun, true) {
                return Ok(());
            }
            at_tick = slices.load(Ordering::SeqCst);
            (0..100).for_each(|_| thread::yield_now());
            Err(Stopped)
        });
        // The calling thread has nothing to do, so it ticks while it waits. Only a cancellation
        // ends the helper thread.
        let done = ThreadPool::new(InstructionSet::fastest(), 2).scope(&mut throttle).each(
            0..2,
            |context, _| {
                both_there.wait();
                while thread::current().id() != caller {
                    slices.fetch_add(1, Ordering::SeqCst);
                    context.record_ops(1)?;
                }
                Ok(())
            },
        );
        assert!(done == Err(Stopped) && slices.into_inner() <= at_tick + 1);
    }

    #[test]
    #[should_panic = "a thread of the pool panicked"]
    fn a_helpers_panic_reaches_the_caller() {
        let (both_there, caller) = (Barrier::new(2), thread::current().id());
        let work = |_: &mut ThreadContext<'_>, _| {
            both_there.wait();
            assert_eq!(thread::current().id(), caller);
            Ok(())
        };
        ThreadPool::new(InstructionSet::fastest(), 2).scope(&mut Unthrottled).each(0..2, work).ok();
    }
}
