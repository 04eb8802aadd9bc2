//! The known-answer tests of the kernels in `cuda/layers.cu`, whose digests `known_answers` holds.
//!
//! No kernel takes its indices from another's results. A fault therefore gives a wrong digest, and never
//! an access outside an array.

use matrixai_protocol::language::Experts;

use super::arrays::{DeviceArray, DeviceMatrix};
use super::attention::DeviceBatch;
use super::delta::{DeviceDeltaNet, DeviceStates, RecurrentSequence, StateSlots, USUAL_KEY_WIDTH};
use super::gates::UnarrangedHeads;
use super::routing::DeviceRoutes;
use super::stream::GpuStream;
use crate::exact::{DeltaColumns, DeltaHead};

const EXPERTS: Experts = Experts { count: 5, active: 2, normalises: true };
/// The experts and the sorted rows of the routes of three tokens.
const ROUTED_EXPERTS: [u32; 6] = [1, 4, 0, 1, 1, 3];
const ROUTED_PLACES: [u32; 6] = [1, 5, 0, 2, 3, 4];
/// The number of tokens that pass the Gated DeltaNets, and the width of their values.
const DELTA_ROWS: usize = 3;
const VALUE_WIDTH: usize = 3;

/// The inputs that all tests share, and the array that each test overwrites with its results.
#[derive(Clone, Copy)]
pub(super) struct SharedOperands<'a> {
    pub(super) on: &'a GpuStream,
    pub(super) inputs: &'a DeviceArray,
    pub(super) work: &'a DeviceArray,
}

#[derive(Debug)]
pub(super) struct LayerOperands {
    /// The routes that are chosen, those that are sorted, and those that are only read.
    routes: [DeviceRoutes; 3],
    /// One layer for each kernel of the recurrence, with a cache of two pages.
    nets: [(DeviceDeltaNet, DeviceArray); 2],
    states: DeviceStates,
    features: DeviceArray,
}

impl<'a> SharedOperands<'a> {
    fn input(self, at: usize, rows: usize, columns: usize) -> DeviceMatrix<'a> {
        self.inputs.slice(at..at + rows * columns, columns)
    }

    fn output(self, at: usize, rows: usize, columns: usize) -> DeviceMatrix<'a> {
        self.work.slice(at..at + rows * columns, columns)
    }

    /// Adds a hash of an array to the work array's last word, and clears the array for the next test.
    fn consume<T>(self, array: &DeviceArray<T>) {
        self.on.digest(array, self.output(self.work.len() - 1, 1, 1).as_words());
        self.on.fill(array, 0);
    }
}

impl LayerOperands {
    /// Takes all weights from `values`.
    pub(super) fn new(on: &GpuStream, values: &[f32]) -> Self {
        let routes = [(); 3].map(|()| {
            let mut routes = DeviceRoutes::default();
            on.fit_routes(&mut routes, ROUTED_EXPERTS.len() / 2, EXPERTS);
            on.upload(&ROUTED_EXPERTS, &mut routes.experts);
            on.upload(&ROUTED_PLACES, &mut routes.places);
            on.upload(&values[..ROUTED_PLACES.len()], &mut routes.shares);
            routes
        });
        let nets = [5, USUAL_KEY_WIDTH].map(|key_width| {
            let head = DeltaHead {
                columns: DeltaColumns { query: 9, key: 0, value: 1, gate: 4, beta: 7, decay: 8 },
                key_width,
                taps: values[..2 * (2 * key_width + VALUE_WIDTH)].to_vec(),
                rate: -0.3,
                bias: 0.2,
                norm: values[..VALUE_WIDTH].to_vec(),
                epsilon: 1e-5,
            };
            let cache = on.zeros(2 * head.state_floats());
            (on.delta_net(&[head]), cache)
        });
        let mut states = DeviceStates::default();
        let sequence = RecurrentSequence { from: Some(&[0]), to: vec![(DELTA_ROWS, &[1])] };
        on.load_states([sequence], 1, &mut states);
        Self { routes, nets, states, features: DeviceArray::default() }
    }

    pub(super) fn mix_experts(&mut self, of: SharedOperands<'_>) {
        let (on, [chosen, sorted, fixed]) = (of.on, &mut self.routes);
        // A lone token's places and segments are written with its routes.
        on.choose_experts(of.input(0, 1, 5), (EXPERTS, Some(of.input(20, 1, 5))), chosen);
        [&chosen.experts, &chosen.places, &chosen.segments]
            .into_iter()
            .for_each(|list| of.consume(list));
        of.consume(&chosen.shares);
        let lists = [&sorted.places, &sorted.sources, &sorted.segments];
        lists.into_iter().for_each(|list| on.fill(list, u32::MAX));
        on.sort_routes(sorted);
        lists.into_iter().for_each(|list| of.consume(list));
        let inputs = [of.input(0, 6, 14), of.input(100, 5, 14)];
        on.clamped_swiglu(fixed, inputs, [2.5, 1.7], of.output(0, 6, 7));
        on.sum_experts(fixed, (inputs[0], Some(inputs[1])), of.output(100, 3, 14));
    }

    pub(super) fn run_delta_nets(&mut self, of: SharedOperands<'_>) {
        for (index, (net, cache)) in self.nets.iter().enumerate() {
            let floats = cache.len() / 2;
            let slots = StateSlots { cache: cache.matrix(floats), first: 0, floats, per_page: 1 };
            of.on.copy(of.input(0, 1, floats), slots.cache.row_range(0..1));
            let x = of.input(3_000, DELTA_ROWS, 9 + USUAL_KEY_WIDTH);
            let out = of.output(50 * index, DELTA_ROWS, VALUE_WIDTH);
            of.on.run_delta_net(net, (&self.states, slots), x, &mut self.features, out);
            of.consume(&self.features);
            of.consume(cache);
        }
    }
}

/// Runs each gate on a part of the work array. The batch must have fewer than 20 rows and positions.
pub(super) fn apply_gates(of: SharedOperands<'_>, batch: &DeviceBatch) {
    let (on, rows) = (of.on, batch.rows());
    let out = |index: usize| of.output(120 * index, rows, 6);
    on.soft_cap(1.5, out(0));
    on.gate_rows(of.input(0, rows, 1), out(1));
    on.scale_queries(batch, (of.input(20, 1, 5), 4), out(2));
    on.gate_heads(of.input(100, rows, 12), 3, out(3));
    let [queries, keys, values] =
        [(400, 4), (500, 2), (600, 2)].map(|(at, columns)| of.input(at, rows, columns));
    on.arrange(&UnarrangedHeads { queries, has_gates: true, keys, values, width: 1 }, out(4));
}
