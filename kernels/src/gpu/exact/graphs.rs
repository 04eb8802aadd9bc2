//! CUDA graphs, which start a sequence of launches with one call of the driver.
//!
//! A graph is a chain of kernel nodes. It is built explicitly instead of by stream capture, because
//! only then are the nodes known whose arguments must be replaced before a replay.
#![allow(unsafe_code)]

use std::ptr;

use crate::cuda::sys::{self, CUgraph, CUgraphExec, CUgraphNode, CUstream};

use super::launch_list::LaunchList;
use crate::gpu::DriverError;

/// The number of sequences that a stream remembers. A decoding step has two, and they depend on
/// the batch's adapters and on the kernels that its number of rows selects.
const SEQUENCES_MAX: usize = 12;
/// The length below which a sequence is not worth a graph.
const LAUNCHES_MIN: usize = 3;

/// The sequences that a stream has launched, with the least recently used one first.
#[derive(Debug, Default)]
pub(super) struct GraphCache {
    sequences: Vec<Sequence>,
}

#[derive(Debug)]
struct Sequence {
    /// The latest launches, whose arguments the graph has too.
    launches: LaunchList,
    replay: Replay,
}

#[derive(Debug)]
enum Replay {
    /// The sequence has occurred once. Instantiating a graph takes longer than launching its kernels.
    Untried,
    Graph(Graph),
    /// The driver lacks the calls for graphs, or has refused one of them for this sequence.
    Refused,
}

#[derive(Debug)]
struct Graph {
    /// The graph from which `executable` was instantiated, and which owns the nodes.
    template: CUgraph,
    executable: CUgraphExec,
    nodes: Vec<CUgraphNode>,
}

// SAFETY: any thread may use a graph's handles, as long as only one does at a time.
unsafe impl Send for Graph {}

impl GraphCache {
    /// Starts a sequence of launches, as a graph if the same kernels have been launched before.
    /// The list's contents are arbitrary afterwards.
    pub(super) fn launch(
        &mut self,
        list: &mut LaunchList,
        on: CUstream,
    ) -> Result<(), DriverError> {
        if list.len() < LAUNCHES_MIN {
            return list.launch_each(on);
        }
        let known = self.sequences.iter().position(|one| one.launches.has_kernels_of(list));
        let Some(index) = known else {
            if self.sequences.len() == SEQUENCES_MAX {
                self.sequences.remove(0);
            }
            self.sequences.push(Sequence { launches: list.clone(), replay: Replay::Untried });
            return list.launch_each(on);
        };
        let Sequence { mut launches, replay } = self.sequences.remove(index);
        let graph = match replay {
            Replay::Untried => Graph::new(list).ok(),
            Replay::Graph(graph) => graph.update(&launches, list).ok().map(|()| graph),
            Replay::Refused => None,
        };
        // A graph whose launch is refused has started nothing. If the device itself has failed, the
        // direct launches report that.
        let (replay, result) = match graph.filter(|graph| graph.launch(on).is_ok()) {
            Some(graph) => (Replay::Graph(graph), Ok(())),
            None => (Replay::Refused, list.launch_each(on)),
        };
        std::mem::swap(&mut launches, list);
        self.sequences.push(Sequence { launches, replay });
        result
    }
}

impl Graph {
    fn new(list: &LaunchList) -> Result<Self, DriverError> {
        let (mut template, mut executable) = (ptr::null_mut(), ptr::null_mut());
        // SAFETY: the driver writes one handle.
        DriverError::check(unsafe { sys::cuGraphCreate(&raw mut template, 0) })?;
        let mut graph = Self { template, executable, nodes: Vec::with_capacity(list.len()) };
        for index in 0..list.len() {
            let (mut node, count) = (ptr::null_mut(), index.min(1));
            let previous = graph.nodes.last().map_or(ptr::null(), ptr::from_ref);
            // SAFETY: `previous` points to `count` nodes of this graph.
            DriverError::check(list.with_parameters(index, |parameters| unsafe {
                sys::cuGraphAddKernelNode(&raw mut node, template, previous, count, parameters)
            }))?;
            graph.nodes.push(node);
        }
        // SAFETY: the graph exists, and the driver writes one handle.
        DriverError::check(unsafe {
            sys::cuGraphInstantiateWithFlags(&raw mut executable, template, 0)
        })?;
        graph.executable = executable;
        Ok(graph)
    }

    /// Replaces the launches `old` with `new`. Replays that are already queued are not affected.
    fn update(&self, old: &LaunchList, new: &LaunchList) -> Result<(), DriverError> {
        (0..new.len()).filter(|index| new.differs_at(*index, old)).try_for_each(|index| {
            // SAFETY: the node belongs to the graph's template, and keeps its kernel.
            DriverError::check(new.with_parameters(index, |parameters| unsafe {
                sys::cuGraphExecKernelNodeSetParams(self.executable, self.nodes[index], parameters)
            }))
        })
    }

    fn launch(&self, on: CUstream) -> Result<(), DriverError> {
        // SAFETY: the graph has been instantiated, and its kernels reach only device memory.
        DriverError::check(unsafe { sys::cuGraphLaunch(self.executable, on) })
    }
}

impl Drop for Graph {
    fn drop(&mut self) {
        // SAFETY: the handles are not used again, and the driver completes queued replays first.
        unsafe {
            if !self.executable.is_null() {
                sys::cuGraphExecDestroy(self.executable);
            }
            sys::cuGraphDestroy(self.template);
        }
    }
}
