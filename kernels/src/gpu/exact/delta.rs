//! The weights and the recurrent states of Gated DeltaNets on the device, and their launches
//! (`cuda/layers/delta.cuh`).

use super::arrays::{DeviceArray, DeviceMatrix, dimension};
use super::launch_list::THREADS;
use super::rows::half_warps;
use super::stream::GpuStream;
use crate::exact::DeltaHead;
use matrixai_protocol::language::DELTA_WIDTH_MAX;

/// The key width for which the recurrence keeps a state in registers.
pub(super) const USUAL_KEY_WIDTH: usize = 128;
const WARP: usize = 32;
/// The number of words that describe a sequence.
const SEQUENCE_WORDS: usize = 5;

/// The value heads of one Gated DeltaNet.
#[derive(Debug)]
pub struct DeviceDeltaNet {
    /// The columns and the constants of each head, with the layout of the kernels' `DeltaHead`.
    heads: DeviceArray<u32>,
    /// The weights of each head's norm and of its convolution.
    weights: DeviceArray,
    count: usize,
    key_width: usize,
    value_width: usize,
    taps: usize,
    epsilon: f32,
    /// The number of columns that the layer's projections must have.
    inputs: usize,
    state_floats: usize,
}

/// Consecutive tokens of one sequence, with the pages of the states that they read and write.
#[derive(Debug, Clone)]
pub struct RecurrentSequence<'a> {
    /// The state before the first token, unless the sequence starts there.
    pub from: Option<&'a [usize]>,
    /// The states to write, each with the number of tokens that precede it. The numbers ascend from at
    /// least 1, and the last counts all tokens. Nothing else in the batch may use these pages.
    pub to: Vec<(usize, &'a [usize])>,
}

/// The lists that describe a batch's recurrent states to the kernels.
#[derive(Debug, Default)]
pub struct DeviceStates {
    /// The sequences, the sequence of each row, and the states.
    lists: DeviceArray<u32>,
    sequences: usize,
    rows: usize,
    /// The number of pages in a state, and the number that the cache must have.
    pages: usize,
    pages_needed: usize,
}

/// The places of one layer's states. The pages of a state are divided into slots, one for each head.
#[derive(Debug, Clone, Copy)]
pub struct StateSlots<'a> {
    /// The cache, with one row for each page.
    pub cache: DeviceMatrix<'a>,
    /// The slot of the layer's first head.
    pub first: usize,
    /// The size of a slot.
    pub floats: usize,
    pub per_page: usize,
}

#[derive(Clone, Copy)]
#[repr(C)]
struct NetArgument<'a> {
    heads: u64,
    weights: DeviceMatrix<'a>,
    /// The key width, the value width and the number of taps.
    sizes: [u32; 3],
    epsilon: f32,
}

#[derive(Clone, Copy)]
#[repr(C)]
struct StatesArgument<'a> {
    /// The addresses of the three lists.
    lists: [u64; 3],
    cache: DeviceMatrix<'a>,
    /// The pages in a state, the first slot, the size of a slot and the slots in a page.
    sizes: [u32; 4],
}

impl DeviceDeltaNet {
    /// Returns the width of the outputs of all heads together.
    #[must_use]
    pub const fn output_width(&self) -> usize {
        self.count * self.value_width
    }

    fn argument(&self) -> NetArgument<'_> {
        NetArgument {
            heads: self.heads.address(),
            weights: self.weights.matrix(self.weights.len() / self.count),
            sizes: [self.key_width, self.value_width, self.taps].map(dimension),
            epsilon: self.epsilon,
        }
    }
}

impl DeviceStates {
    fn argument<'a>(&self, net: &DeviceDeltaNet, slots: StateSlots<'a>) -> StatesArgument<'a> {
        let StateSlots { cache, first, floats, per_page } = slots;
        let has_slots = first + net.count <= self.pages * per_page
            && net.state_floats <= floats
            && per_page * floats <= cache.columns();
        assert!(has_slots && self.pages_needed <= cache.rows(), "the cache has the batch's states");
        let owners = SEQUENCE_WORDS * self.sequences;
        StatesArgument {
            lists: [0, owners, owners + self.rows].map(|at| self.lists.address() + 4 * at as u64),
            cache,
            sizes: [self.pages, first, floats, per_page].map(dimension),
        }
    }
}

impl GpuStream {
    /// Copies the heads of a layer to the device. They must have the same sizes and the same epsilon.
    #[must_use]
    pub fn delta_net(&self, heads: &[DeltaHead]) -> DeviceDeltaNet {
        let sizes =
            |head: &DeltaHead| (head.key_width, head.value_width(), head.taps.len(), head.epsilon);
        let (key_width, value_width, tap_floats, epsilon) = sizes(&heads[0]);
        assert!(heads.iter().all(|head| sizes(head) == sizes(&heads[0])), "the heads agree");
        assert!(key_width <= DELTA_WIDTH_MAX as usize, "a column fits in shared memory");
        let (mut words, mut weights, mut inputs) = (Vec::new(), Vec::new(), 0);
        for head in heads {
            let columns = head.input_columns();
            inputs = columns.iter().fold(inputs, |most, columns| most.max(columns.end));
            words.extend(columns.map(|columns| dimension(columns.start)));
            words.extend([head.rate, head.bias].map(f32::to_bits));
            weights.extend(head.norm.iter().chain(&head.taps));
        }
        DeviceDeltaNet {
            heads: self.array(&words),
            weights: self.array(&weights),
            count: heads.len(),
            key_width,
            value_width,
            taps: tap_floats / (2 * key_width + value_width),
            epsilon,
            inputs,
            state_floats: heads[0].state_floats(),
        }
    }

    /// Replaces the lists of a batch's states, each of which has this many pages.
    pub fn load_states<'a>(
        &self,
        sequences: impl IntoIterator<Item = RecurrentSequence<'a>>,
        pages: usize,
        states: &mut DeviceStates,
    ) {
        let [mut bounds, mut owners, mut list] = [const { Vec::new() }; 3];
        let mut pages_needed = 0;
        for (index, RecurrentSequence { from, to }) in sequences.into_iter().enumerate() {
            let ascends = to[0].0 > 0 && to.is_sorted_by_key(|(tokens, _)| *tokens);
            assert!(ascends, "the states of a sequence are in order");
            let ((rows, last), first) = (to[to.len() - 1], list.len() / (1 + pages));
            bounds.extend([owners.len(), rows, from.is_none().into(), first, first + 1 + to.len()]);
            owners.resize(owners.len() + rows, index);
            // A new sequence reads no state, so any pages can stand for its first.
            for (tokens, own) in [(0, from.unwrap_or(last))].into_iter().chain(to) {
                assert_eq!(own.len(), pages, "a state has all its pages");
                pages_needed = own.iter().fold(pages_needed, |most, page| most.max(page + 1));
                list.push(tokens);
                list.extend_from_slice(own);
            }
        }
        (states.sequences, states.rows) = (bounds.len() / SEQUENCE_WORDS, owners.len());
        (states.pages, states.pages_needed) = (pages, pages_needed);
        let words = Vec::from_iter([bounds, owners, list].into_iter().flatten().map(dimension));
        self.upload(&words, &mut states.lists);
    }

    /// Runs a Gated DeltaNet on the projections `x` with the bits of [`DeltaHead::forward`], and writes
    /// the states that the batch asks for. `features` is a scratch array.
    pub fn run_delta_net(
        &self,
        net: &DeviceDeltaNet,
        (states, slots): (&DeviceStates, StateSlots<'_>),
        x: DeviceMatrix<'_>,
        features: &mut DeviceArray,
        out: DeviceMatrix<'_>,
    ) {
        let has_rows = [x.rows(), out.rows()] == [states.rows; 2];
        let has_columns = net.inputs <= x.columns() && out.columns() == net.output_width();
        assert!(has_rows && has_columns, "the shapes agree");
        let (weights, lists) = (net.argument(), states.argument(net, slots));
        let items = x.rows() * net.count;
        let features = self.shaped(features, items, 2 * net.key_width + net.value_width + 2);
        let grid = half_warps(3 * items);
        self.launch("exact_delta_features", grid, &[&weights, &lists, &x, &features]);
        let (kernel, warps) = if net.key_width == USUAL_KEY_WIDTH {
            // The registers of a block leave no room for a second one, so blocks take more columns
            // once every multiprocessor has one.
            let all = states.sequences * net.count * net.value_width.div_ceil(WARP);
            let multiprocessors = self.device.device.multiprocessors.max(1) as usize;
            let warps = all.div_ceil(multiprocessors).next_power_of_two();
            ("exact_delta_recurrence", warps.min(THREADS / WARP))
        } else {
            ("exact_delta_recurrence_general", 1)
        };
        let grid = [net.value_width.div_ceil(warps * WARP), net.count, states.sequences];
        self.launch(kernel, grid, &[&weights, &lists, &features, &dimension(warps * WARP), &out]);
        self.launch("exact_delta_output", half_warps(items), &[&weights, &x, &out]);
    }
}
