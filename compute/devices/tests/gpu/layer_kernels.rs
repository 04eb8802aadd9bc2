//! The gates that the CPU takes from `libm` have its bits over their whole range, which the small
//! activations of whole models do not reach.

use crate::support::assert_agreement;
use matrixai_kernels::{
    Unthrottled,
    exact::{DeltaColumns, DeltaHead, InstructionSet, Matrix, ThreadPool, logistic},
    gpu::exact::{DeviceArray, DeviceStates, GpuStream, RecurrentSequence, StateSlots},
};

/// Returns numbers of both signs from 2⁻²⁶ to 2⁸, and the neighbours of those at which a function changes its method.
fn arguments(count: u32) -> Vec<f32> {
    let spread = (0..count).map(|n| f32::from_bits((101 << 23) + n * ((34 << 23) / count + 1)));
    let bounds = [0x3900_0000, 0x3eb1_7218, 0x3f85_1592, 0x41a0_0000, 0x42b1_7218, 0x42cf_f1b5];
    let near = bounds.into_iter().flat_map(|bits| bits - 1..=bits + 1).map(f32::from_bits);
    spread.chain(near).chain([0.0, 1e30]).flat_map(|x| [x, -x]).collect()
}

fn download(on: &GpuStream, array: &DeviceArray) -> Vec<f32> {
    let mut values = vec![0.0; array.len()];
    on.download([array.whole(&mut values)]).unwrap();
    values
}

fn bits(values: &[f32]) -> Vec<u32> {
    values.iter().copied().map(f32::to_bits).collect()
}

#[test]
fn the_logistic_function() {
    let gates = arguments(1_000);
    assert_agreement("the logistic function", |device| {
        let Some(gpu) = device.gpu() else {
            return bits(&Vec::from_iter(gates.iter().copied().map(logistic)));
        };
        let on = gpu.stream();
        let (gates, ones) = (on.array(&gates), on.array(&vec![1.0; gates.len()]));
        on.gate_rows(gates.matrix(1), ones.matrix(1));
        bits(&download(&on, &ones))
    });
}

#[test]
fn the_decay_of_a_state() {
    // With a key of 0, a head multiplies its state of 1 by the decay. The rates bring the exponents near 1,
    // where an error in the last bit of the softplus shows, or beyond the bound below which the decay is 0.
    let (inputs, floats) = (arguments(300), 16);
    let head = |(index, x): (usize, &f32)| DeltaHead {
        columns: DeltaColumns { query: 0, key: 0, value: 0, gate: 0, beta: 0, decay: 1 + index },
        key_width: 1,
        taps: vec![1.0; 3],
        // The divisor is close to the softplus.
        rate: [-3.0, -0.7, -41.0][index % 3] / x.max(logistic(*x)).max(1e-30),
        bias: 0.0,
        norm: vec![1.0],
        epsilon: 1e-6,
    };
    let heads = Vec::from_iter(inputs.iter().enumerate().map(head));
    let (x, page) = ([&[0.0], &inputs[..]].concat(), floats * heads.len());
    assert_agreement("decays", |device| {
        let mut states = vec![1.0; page];
        if let Some(gpu) = device.gpu() {
            let (on, mut lists) = (gpu.stream(), DeviceStates::default());
            on.load_states(
                [RecurrentSequence { from: Some(&[0]), to: vec![(1, &[1])] }],
                1,
                &mut lists,
            );
            let (cache, x, out) =
                (on.array(&states.repeat(2)), on.array(&x), on.zeros(heads.len()));
            let slots =
                StateSlots { cache: cache.matrix(page), first: 0, floats, per_page: heads.len() };
            let (net, mut features) = (on.delta_net(&heads), DeviceArray::default());
            on.run_delta_net(&net, (&lists, slots), x.row(), &mut features, out.row());
            states = download(&on, &cache).split_off(page);
        } else {
            let mut thread_pool = ThreadPool::new(InstructionSet::fastest(), 1);
            let tasks = heads.iter().zip(states.chunks_mut(floats));
            let done = thread_pool.scope(&mut Unthrottled).each(tasks, |thread, (head, state)| {
                head.forward(thread, Matrix::new(&x, x.len()), state, None)
            });
            done.unwrap();
        }
        let decays = Vec::from_iter(states.into_iter().step_by(floats));
        assert!(decays.contains(&0.0) && decays.iter().any(|decay| (0.1..0.9).contains(decay)));
        bits(&decays)
    });
}
