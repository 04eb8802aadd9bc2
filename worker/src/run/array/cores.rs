//! Allocates CPU cores to tasks. Each task gets its own cores, from one NUMA node if that has
//! enough free. A pinned task is restricted to them.

use std::{
    cmp::Reverse,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The pool of cores that tasks may use.
#[derive(Debug, Clone)]
pub(super) struct CorePool {
    permits: Arc<Semaphore>,
    all: u32,
    /// The numbers of the free cores, by NUMA node.
    free: Arc<Mutex<Vec<Vec<u32>>>>,
}

/// The cores allocated to a launcher. They are released when this is dropped.
#[derive(Debug)]
pub(super) struct CoreAllocation {
    pool: CorePool,
    /// The allocated cores as (NUMA node, core) pairs.
    numbers: Vec<(usize, u32)>,
    /// The permit is dropped last, so that the next holder finds the cores back in the free list.
    _permit: OwnedSemaphorePermit,
}

impl CorePool {
    /// Creates a pool of `all` cores from those of the NUMA `nodes`, which are oversubscribed if they
    /// are fewer.
    pub(super) fn with_nodes(all: u32, nodes: &[Vec<u32>]) -> Self {
        let numbers = nodes
            .iter()
            .enumerate()
            .flat_map(|(node, cores)| cores.iter().map(move |core| (node, *core)));
        let mut free = vec![Vec::new(); nodes.len()];
        for (node, core) in numbers.cycle().take(all as usize) {
            free[node].push(core);
        }
        free.iter_mut().for_each(|cores| lowest_last(cores));
        Self {
            permits: Arc::new(Semaphore::new(all as usize)),
            all,
            free: Arc::new(Mutex::new(free)),
        }
    }

    pub(super) const fn count(&self) -> u32 {
        self.all
    }

    /// Returns the number of CPU cores that are not allocated and that no task is waiting for.
    pub(super) fn free_count(&self) -> u32 {
        u32::try_from(self.permits.available_permits()).unwrap_or(u32::MAX)
    }

    /// Waits until `wanted` cores are free, or all of them if the pool is smaller, and allocates
    /// them.
    pub(super) async fn allocate(&self, wanted: u32) -> CoreAllocation {
        let wanted = wanted.min(self.all);
        let permit = Arc::clone(&self.permits)
            .acquire_many_owned(wanted)
            .await
            .expect("the semaphore is never closed");
        let numbers = pick(&mut self.free(), wanted as usize);
        CoreAllocation { pool: self.clone(), numbers, _permit: permit }
    }

    fn free(&self) -> MutexGuard<'_, Vec<Vec<u32>>> {
        self.free.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes free cores from the fullest NUMA node that has enough, so that other nodes stay whole. If
/// no node has enough, starts with the emptiest.
fn pick(free: &mut [Vec<u32>], wanted: usize) -> Vec<(usize, u32)> {
    let mut nodes: Vec<usize> = (0..free.len()).collect();
    nodes.sort_by_key(|node| {
        let available = free[*node].len();
        if available >= wanted { (0, available) } else { (1, usize::MAX - available) }
    });
    let mut taken = Vec::with_capacity(wanted);
    for node in nodes {
        while taken.len() < wanted
            && let Some(core) = free[node].pop()
        {
            taken.push((node, core));
        }
    }
    taken
}

impl CoreAllocation {
    /// Returns the numbers by which the operating system knows the allocated cores.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u32> {
        self.numbers.iter().map(|(_, core)| *core)
    }
}

impl Drop for CoreAllocation {
    fn drop(&mut self) {
        let mut free = self.pool.free();
        for (node, core) in self.numbers.drain(..) {
            free[node].push(core);
            lowest_last(&mut free[node]);
        }
    }
}

/// Sorts cores in descending order, because they are popped from the end.
fn lowest_last(cores: &mut [u32]) {
    cores.sort_unstable_by_key(|core| Reverse(*core));
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    fn numbers(own: &CoreAllocation) -> Vec<u32> {
        own.numbers().collect()
    }

    #[tokio::test]
    async fn a_task_has_cores_of_one_node_where_it_can() {
        let cores = CorePool::with_nodes(8, &[vec![0, 1, 2, 3], vec![4, 5, 6, 7]]);
        let three = cores.allocate(3).await;
        assert_eq!(numbers(&three), [0, 1, 2]);
        // The one core left on that node goes to a task that needs only one.
        let (four, one) = (cores.allocate(4).await, cores.allocate(1).await);
        assert_eq!((numbers(&four), numbers(&one)), (vec![4, 5, 6, 7], vec![3]));
        assert!(cores.allocate(1).now_or_never().is_none(), "none is free");
        drop((three, four));
        let five = cores.allocate(5).await;
        assert_eq!(numbers(&five), [4, 5, 6, 7, 0]);
        drop((one, five));
        assert_eq!(numbers(&cores.allocate(99).await).len(), 8);
    }

    #[tokio::test]
    async fn more_cores_than_there_are_share_them() {
        let cores = CorePool::with_nodes(5, &[vec![0, 1]]);
        let mut all = numbers(&cores.allocate(5).await);
        all.sort_unstable();
        assert_eq!(all, [0, 0, 0, 1, 1]);
    }
}
