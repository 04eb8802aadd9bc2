//! Compares a head with the formulas in double precision, and across instruction sets.

use super::{DeltaColumns, DeltaHead};
use crate::{
    Unthrottled,
    exact::{InstructionSet, Matrix, MatrixMut, ThreadContext, ThreadPool},
};
use std::sync::Mutex;

const KEYS: usize = 6;
/// Two whole panels and a partial one.
const VALUES: usize = 37;
const CHANNELS: usize = 2 * KEYS + VALUES;
const WIDTH: usize = CHANNELS + VALUES + 2;
const TOKENS: usize = 150;

fn numbers(count: usize, seed: usize) -> Vec<f32> {
    (0..count).map(|i| ((31 * i * i + 17 * i + 101 * seed) % 1009) as f32 / 400.0 - 1.25).collect()
}

fn head() -> DeltaHead {
    let (value, gate, beta) = (2 * KEYS, CHANNELS, CHANNELS + VALUES);
    DeltaHead {
        columns: DeltaColumns { query: 0, key: KEYS, value, gate, beta, decay: beta + 1 },
        key_width: KEYS,
        taps: numbers(4 * CHANNELS, 1),
        rate: -0.3,
        bias: -0.5,
        norm: numbers(VALUES, 2),
        epsilon: 1e-3,
    }
}

fn on_thread<T: Send>(
    simd: InstructionSet,
    work: impl Fn(&mut ThreadContext<'_>) -> T + Sync,
) -> T {
    let result = Mutex::new(None);
    let run = |thread: &mut ThreadContext<'_>, ()| {
        *result.lock().expect("a lock") = Some(work(thread));
        Ok(())
    };
    ThreadPool::new(simd, 1).scope(&mut Unthrottled).each([()].into_iter(), run).expect("a run");
    result.into_inner().expect("a lock").expect("a result")
}

/// Returns the outputs and the inputs' gradient, computed in calls of `length` tokens.
fn passes(simd: InstructionSet, length: usize) -> [Vec<f32>; 2] {
    let (head, x, g) = (head(), numbers(TOKENS * WIDTH, 3), numbers(TOKENS * VALUES, 4));
    on_thread(simd, |thread| {
        let (mut y, mut dx) = (vec![0.0; g.len()], vec![0.0; x.len()]);
        let (mut state, mut starts) = (vec![0.0; head.state_floats()], Vec::new());
        for (x, y) in x.chunks(length * WIDTH).zip(y.chunks_mut(length * VALUES)) {
            starts.push(state.clone());
            let out = Some(MatrixMut::new(y, VALUES));
            head.forward(thread, Matrix::new(x, WIDTH), &mut state, out).expect("a pass");
        }
        state.fill(0.0);
        let parts = x.chunks(length * WIDTH).zip(g.chunks(length * VALUES)).zip(&starts);
        for (((x, g), start), dx) in parts.zip(dx.chunks_mut(length * WIDTH)).rev() {
            let (x, g, dx) =
                (Matrix::new(x, WIDTH), Matrix::new(g, VALUES), MatrixMut::new(dx, WIDTH));
            head.backward(thread, (x, start), (g, &mut state), dx).expect("a pass");
        }
        [y, dx]
    })
}

/// The formulas of the paper in double precision.
fn formula(x: &[f64]) -> Vec<f64> {
    let (head, mut state, mut outputs) = (head(), [[0.0; VALUES]; KEYS], Vec::new());
    let sigmoid = |x: f64| 1.0 / (1.0 + libm::exp(-x));
    let squares = |x: &[f64]| x.iter().map(|x| x * x).sum::<f64>();
    for (token, row) in x.chunks(WIDTH).enumerate() {
        let convolved = |channel: usize| {
            let term = |back: usize| {
                f64::from(head.taps[(3 - back) * CHANNELS + channel])
                    * x[(token - back) * WIDTH + channel]
            };
            let sum: f64 = (0..=token.min(3)).map(term).sum();
            sum * sigmoid(sum)
        };
        let features: Vec<f64> = (0..CHANNELS).map(convolved).collect();
        let unit =
            |part: &[f64]| Vec::from_iter(part.iter().map(|x| x / (squares(part) + 1e-6).sqrt()));
        let (query, key) = (unit(&features[..KEYS]), unit(&features[KEYS..2 * KEYS]));
        let decay = libm::exp(-0.3 * libm::log1p(libm::exp(row[WIDTH - 1] - 0.5)));
        let mut output = [0.0; VALUES];
        for (column, output) in output.iter_mut().enumerate() {
            let recalled: f64 = (0..KEYS).map(|i| decay * state[i][column] * key[i]).sum();
            let delta = sigmoid(row[WIDTH - 2]) * (features[2 * KEYS + column] - recalled);
            for (i, state) in state.iter_mut().enumerate() {
                state[column] = decay * state[column] + key[i] * delta;
                *output += state[column] * query[i] / (KEYS as f64).sqrt();
            }
        }
        let length = (squares(&output) / VALUES as f64 + 1e-3).sqrt();
        let gated = output.iter().zip(&head.norm).zip(&row[CHANNELS..]);
        outputs.extend(
            gated.map(|((y, weight), z)| y / length * f64::from(*weight) * z * sigmoid(*z)),
        );
    }
    outputs
}

#[test]
fn outputs_and_gradients_follow_the_formulas() {
    let [y, dx] = passes(InstructionSet::fastest(), TOKENS);
    let [x, g] = [numbers(TOKENS * WIDTH, 3), numbers(TOKENS * VALUES, 4)]
        .map(|all| Vec::from_iter(all.into_iter().map(f64::from)));
    for (found, wanted) in y.iter().zip(formula(&x)) {
        assert!((f64::from(*found) - wanted).abs() < 1e-5, "{found} is not {wanted}");
    }
    // The indices cover every column, in tokens throughout the sequence.
    for index in (0..WIDTH).map(|column| column * 37 % TOKENS * WIDTH + column) {
        let loss = |step: f64| {
            let mut x = x.clone();
            x[index] += step;
            formula(&x).iter().zip(&g).map(|(y, g)| y * g).sum::<f64>()
        };
        let (found, wanted) = (f64::from(dx[index]), (loss(1e-5) - loss(-1e-5)) / 2e-5);
        assert!(
            (found - wanted).abs() < 1e-4 * (1.0 + wanted.abs()),
            "{index}: {found} is not {wanted}"
        );
    }
}

#[test]
fn no_bit_depends_on_the_instruction_set_or_on_the_calls() {
    let bits =
        |passes: [Vec<f32>; 2]| Vec::from_iter(passes.concat().into_iter().map(f32::to_bits));
    let wanted = bits(passes(InstructionSet::fastest(), TOKENS));
    for simd in InstructionSet::available() {
        for length in [1, 2, 33, TOKENS] {
            assert!(bits(passes(simd, length)) == wanted, "{simd:?} in calls of {length} tokens");
        }
    }
}
