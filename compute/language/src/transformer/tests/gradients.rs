//! Tests the reference implementation: every gradient against finite differences in f64, and the
//! scalar functions against known answers.
#![allow(clippy::disallowed_methods, reason = "no other machine reproduces the values of a test")]

use super::support::{digest, noise, scaled_kind};
use crate::transformer::reference::{
    attention::*, functions::*, layers::*, model::*, optimiser::*, sums::BLOCK,
};
use matrixai_protocol::language::{AttentionKind, Family};

fn to_f64(x: &[f32]) -> Vec<f64> {
    x.iter().map(|&x| f64::from(x)).collect()
}

/// Asserts that `gradient` is the derivative of Σ g · f(x) for every element of x, up to f32
/// rounding.
fn compare(name: &str, x: &[f32], g: &[f32], gradient: &[f32], f: impl Fn(&[f64]) -> Vec<f64>) {
    const STEP: f64 = 1e-4;
    assert_eq!(x.len(), gradient.len(), "{name}");
    let value = |x: &[f64]| -> f64 { f(x).iter().zip(to_f64(g)).map(|(y, g)| y * g).sum() };
    let mut moved = to_f64(x);
    let slopes: Vec<f64> = (0..x.len())
        .map(|i| {
            let here = moved[i];
            moved[i] = here + STEP;
            let above = value(&moved);
            moved[i] = here - STEP;
            let below = value(&moved);
            moved[i] = here;
            (above - below) / (2.0 * STEP)
        })
        .collect();
    let largest = slopes.iter().fold(0.0, |top: f64, x| top.max(x.abs()));
    let error =
        slopes.iter().zip(to_f64(gradient)).fold(0.0, |top: f64, (a, b)| top.max((a - b).abs()))
            / largest;
    assert!(error < 2e-6, "{name}: off by {error:e} of the largest slope");
}

// The functions below are straightforward f64 versions of the operators.

/// Computes x·W + b, with W stored as inputs × outputs.
fn linear(x: &[f64], w: &[f64], b: &[f64]) -> Vec<f64> {
    let (outputs, inputs) = (b.len(), w.len() / b.len());
    let one =
        |x: &[f64], j: usize| b[j] + (0..inputs).map(|k| x[k] * w[k * outputs + j]).sum::<f64>();
    x.chunks(inputs).flat_map(|x| (0..outputs).map(move |j| one(x, j))).collect()
}

fn norm(x: &[f64], w: &[f64], b: &[f64], centred: bool) -> Vec<f64> {
    let n = w.len() as f64;
    let row = |x: &[f64]| -> Vec<f64> {
        let mean = if centred { x.iter().sum::<f64>() / n } else { 0.0 };
        let spread = (x.iter().map(|x| (x - mean).powi(2)).sum::<f64>() / n + 1e-5).sqrt();
        x.iter().zip(w).zip(b).map(|((x, w), b)| (x - mean) / spread * w + b).collect()
    };
    x.chunks(w.len()).flat_map(row).collect()
}

fn gelu_64(x: &[f64]) -> Vec<f64> {
    let inner = |x: f64| (2.0 / std::f64::consts::PI).sqrt() * (x + 0.044715 * x.powi(3));
    x.iter().map(|&x| 0.5 * x * (1.0 + inner(x).tanh())).collect()
}

fn swiglu(x: &[f64], hidden: usize) -> Vec<f64> {
    let row = |x: &[f64]| -> Vec<f64> {
        (0..hidden).map(|i| x[i] / (1.0 + (-x[i]).exp()) * x[hidden + i]).collect()
    };
    x.chunks(2 * hidden).flat_map(row).collect()
}

fn rotated(x: &[f64], shape: &Attention) -> Vec<f64> {
    let mut y = x.to_vec();
    let width = (shape.heads + 2 * shape.kv_heads) * shape.head_dim;
    for (position, row) in y.chunks_mut(width).enumerate() {
        for pair in
            row[..(shape.heads + shape.kv_heads) * shape.head_dim].chunks_mut(shape.head_dim)
        {
            let (kind, half) = (&shape.kind, shape.kind.rotary_width as usize / 2);
            for i in 0..half {
                let factor = kind.period_factors_e12.get(i).map_or(1.0, |&e12| e12 as f64 / 1e12);
                let frequency = (kind.rotary_base as f64).powf(-(i as f64) / half as f64) / factor;
                let (sin, cos) = (position as f64 * frequency).sin_cos();
                let [a, b] =
                    [pair[i], pair[i + half]].map(|x| x * kind.magnitude_e12 as f64 / 1e12);
                (pair[i], pair[i + half]) = (a * cos - b * sin, a * sin + b * cos);
            }
        }
    }
    y
}

fn attention(x: &[f64], shape: &Attention) -> Vec<f64> {
    let (heads, groups, size) = (shape.heads, shape.kv_heads, shape.head_dim);
    let rows: Vec<&[f64]> = x.chunks((heads + 2 * groups) * size).collect();
    let mut y = Vec::new();
    for t in 0..rows.len() {
        for head in 0..heads {
            let group = head * groups / heads;
            let part = |row: usize, part: usize| &rows[row][part * size..(part + 1) * size];
            let score = |key: usize| -> f64 {
                part(t, head).iter().zip(part(key, heads + group)).map(|(q, k)| q * k).sum::<f64>()
                    / (shape.score_width as f64).sqrt()
            };
            let is_seen = |key| shape.kind.window == 0 || t - key < shape.kind.window as usize;
            let weights: Vec<f64> =
                (0..=t).map(|key| if is_seen(key) { score(key).exp() } else { 0.0 }).collect();
            let total: f64 = weights.iter().sum();
            y.extend((0..size).map(|i| {
                (0..=t).map(|key| weights[key] * part(key, heads + groups + group)[i]).sum::<f64>()
                    / total
            }));
        }
    }
    y
}

fn loss(logits: &[f64], target: usize) -> f64 {
    logits.iter().map(|x| x.exp()).sum::<f64>().ln() - logits[target]
}

#[test]
fn linear_layers() {
    let (inputs, outputs, rows) = (11, 5, 6);
    let x = noise(1, rows * inputs);
    let g = noise(2, rows * outputs);
    let weights = vec![noise(3, inputs * outputs), noise(4, outputs)];
    let [w, b] = [to_f64(&weights[0]), to_f64(&weights[1])];
    let turn = |w: &[f64]| -> Vec<f64> {
        (0..w.len()).map(|i| w[i % outputs * inputs + i / outputs]).collect()
    };
    for by_input in [true, false] {
        let layer = Linear {
            precision: Default::default(),
            weight: 0,
            bias: Some(1),
            outputs,
            is_input_major: by_input,
            adapter: None,
        };
        let order = |w: &[f64]| if by_input { w.to_vec() } else { turn(w) };
        let mut gradients = vec![vec![0.0; inputs * outputs], vec![0.0; outputs]];
        let dx = layer.backward(&weights, &mut gradients, &x, &g);
        compare("linear, input", &x, &g, &dx, |x| linear(x, &order(&w), &b));
        compare("linear, weights", &weights[0], &g, &gradients[0], |w| {
            linear(&to_f64(&x), &order(w), &b)
        });
        compare("linear, bias", &weights[1], &g, &gradients[1], |b| {
            linear(&to_f64(&x), &order(&w), b)
        });
    }
}

#[test]
fn adapters() {
    let (inputs, outputs, rank, rows) = (7, 5, 3, 4);
    let (x, g) = (noise(1, rows * inputs), noise(2, rows * outputs));
    let weights =
        vec![noise(3, inputs * outputs), noise(4, rank * inputs), noise(5, outputs * rank)];
    let adapter = Some(Adapter { a: 1, b: 2, rank, scale: 1.5 });
    let layer = Linear {
        precision: Default::default(),
        weight: 0,
        bias: None,
        outputs,
        is_input_major: true,
        adapter,
    };
    let [w, a, b] = [0, 1, 2].map(|i| to_f64(&weights[i]));
    let merged = |x: &[f64], a: &[f64], b: &[f64]| {
        let change = |i: usize| {
            (0..rank).map(|r| b[i % outputs * rank + r] * a[r * inputs + i / outputs]).sum::<f64>()
        };
        linear(
            x,
            &(0..w.len()).map(|i| w[i] + 1.5 * change(i)).collect::<Vec<_>>(),
            &vec![0.0; outputs],
        )
    };
    let y = to_f64(&layer.forward(&weights, &x));
    assert!(y.iter().zip(merged(&to_f64(&x), &a, &b)).all(|(got, want)| (got - want).abs() < 1e-5));
    let mut gradients: Tensors = weights.iter().map(|w| vec![0.0; w.len()]).collect();
    let dx = layer.backward(&weights, &mut gradients, &x, &g);
    compare("adapter, input", &x, &g, &dx, |x| merged(x, &a, &b));
    compare("adapter, A", &weights[1], &g, &gradients[1], |a| merged(&to_f64(&x), a, &b));
    compare("adapter, B", &weights[2], &g, &gradients[2], |b| merged(&to_f64(&x), &a, b));
}

#[test]
fn norms() {
    let (width, rows) = (37, 4);
    let (x, g) = (noise(1, rows * width), noise(2, rows * width));
    let weights = vec![noise(3, width), noise(4, width)];
    let [w, b] = [to_f64(&weights[0]), to_f64(&weights[1])];
    for (name, centred) in [("layer norm", true), ("RMS norm", false)] {
        let layer =
            Norm { weight: 0, bias: Some(1), centred, epsilon: 1e-5, has_offset: false, heads: 1 };
        let mut gradients = vec![vec![0.0; width]; 2];
        let (_, saved) = layer.forward(&weights, &x);
        let dx = layer.backward(&weights, &mut gradients, &saved, &g);
        compare(&format!("{name}, input"), &x, &g, &dx, |x| norm(x, &w, &b, centred));
        compare(&format!("{name}, weights"), &weights[0], &g, &gradients[0], |w| {
            norm(&to_f64(&x), w, &b, centred)
        });
        compare(&format!("{name}, bias"), &weights[1], &g, &gradients[1], |b| {
            norm(&to_f64(&x), &w, b, centred)
        });
    }
}

#[test]
fn norms_of_heads_with_an_offset() {
    let (width, heads, rows) = (6, 3, 4);
    let (x, g) = (noise(1, rows * heads * width), noise(2, rows * heads * width));
    let (weights, mut gradients) = (vec![noise(3, width)], vec![vec![0.0; width]]);
    let layer =
        Norm { weight: 0, bias: None, centred: false, epsilon: 1e-5, has_offset: true, heads };
    let normed = |x: &[f64], w: &[f64]| {
        norm(x, &w.iter().map(|w| 1.0 + w).collect::<Vec<_>>(), &[0.0; 6], false)
    };
    let dx = layer.backward(&weights, &mut gradients, &layer.forward(&weights, &x).1, &g);
    compare("head norm, input", &x, &g, &dx, |x| normed(x, &to_f64(&weights[0])));
    compare("head norm, weights", &weights[0], &g, &gradients[0], |w| normed(&to_f64(&x), w));
}

#[test]
fn activations() {
    let x: Vec<f32> = noise(1, 60).iter().map(|x| x * 5.0).collect();
    let g = noise(2, 60);
    compare("GELU", &x, &g, &Activation::Gelu.backward(&x, &g, 20), gelu_64);
    compare("SwiGLU", &x, &g[..30], &Activation::SwiGlu.backward(&x, &g[..30], 10), |x| {
        swiglu(x, 10)
    });
    compare("GeGLU", &x, &g[..30], &Activation::GeGlu.backward(&x, &g[..30], 10), |x| {
        let rows = x.chunks(20).map(|row| gelu_64(&row[..10]).into_iter().zip(&row[10..]));
        rows.flatten().map(|(gate, up)| gate * up).collect()
    });
}

#[test]
fn grouped_query_attention_with_rope() {
    check_attention(6, AttentionKind::full(6, 100));
}

#[test]
fn sliding_window_attention_with_scaled_partial_rope() {
    check_attention(11, scaled_kind());
}

fn check_attention(score_width: usize, kind: AttentionKind) {
    let shape = Attention { heads: 4, kv_heads: 2, head_dim: 6, score_width, kind };
    let qkv: Vec<f32> = noise(1, 7 * 8 * 6).iter().map(|x| x * 3.0).collect();
    let g = noise(2, 7 * 4 * 6);
    let (out, weights) = shape.forward(&qkv);
    compare("attention", &qkv, &g, &shape.backward(&qkv, &out, &weights, &g), |x| {
        attention(x, &shape)
    });
    let g = noise(3, qkv.len());
    let mut turned = g.clone();
    shape.apply_rope(&mut turned, true);
    compare("rotary positions", &qkv, &g, &turned, |x| rotated(x, &shape));
}

/// Checks a model without layers: token and position embeddings, a norm, the tied output layer and
/// the masked loss.
#[test]
fn embeddings_head_and_loss() {
    let (width, vocabulary, length) = (8, 9, 5);
    let config = Config {
        precision: Default::default(),
        family: Family::Gpt2,
        layers: 0,
        width,
        heads: 1,
        kv_heads: 1,
        hidden: 0,
        vocabulary,
        positions: length,
        epsilon: 1e-5,
        rotary_base: 0,
        features: Default::default(),
        tied: true,
        head_dim: width,
        lora: (0, 0.0),
    };
    let names = ["wte.weight", "wpe.weight", "ln_f.weight", "ln_f.bias"].map(String::from);
    let weights = vec![
        noise(1, vocabulary * width),
        noise(2, length * width),
        noise(3, width),
        noise(4, width),
    ];
    let batch = [
        Sequence {
            inputs: vec![3, 1, 3, 3, 0],
            targets: vec![Some(1), None, Some(3), Some(0), Some(8)],
        },
        Sequence { inputs: vec![2, 3], targets: vec![Some(3), Some(3)] },
    ];
    let (mean, gradients) =
        Model::new(config, &names, &weights).unwrap().gradients(&weights, &batch);
    let all = |w: [&[f64]; 4]| {
        let mut losses = Vec::new();
        for sequence in &batch {
            for (position, (token, target)) in
                sequence.inputs.iter().zip(&sequence.targets).enumerate()
            {
                let x: Vec<f64> = (0..width)
                    .map(|i| w[0][token * width + i] + w[1][position * width + i])
                    .collect();
                let x = norm(&x, w[2], w[3], true);
                let logits: Vec<f64> = w[0]
                    .chunks(width)
                    .map(|row| row.iter().zip(&x).map(|(w, x)| w * x).sum())
                    .collect();
                losses.extend(target.map(|target| loss(&logits, target)));
            }
        }
        vec![losses.iter().sum::<f64>() / losses.len() as f64]
    };
    let wides: Vec<Vec<f64>> = weights.iter().map(|w| to_f64(w)).collect();
    assert!((mean - all([&wides[0], &wides[1], &wides[2], &wides[3]])[0]).abs() < 1e-6);
    compare("embedding, tied", &weights[0], &[1.0], &gradients[0], |w| {
        all([w, &wides[1], &wides[2], &wides[3]])
    });
    compare("learned positions", &weights[1], &[1.0], &gradients[1], |w| {
        all([&wides[0], w, &wides[2], &wides[3]])
    });
}

#[test]
fn clipping_shortens_only_long_gradients() {
    let gradients = vec![vec![3.0; 4], vec![4.0; 4]];
    assert_eq!(clip_factor(&gradients, 20.0), 1.0);
    assert!((clip_factor(&gradients, 1.0) - 0.1).abs() < 1e-6);
}

/// Attention computes all pairs of positions and gives masked keys the weight +0. Summing only the
/// unmasked pairs, in blocks counted from the sequence's first position, gives the same bits.
#[test]
fn masked_keys_change_no_bits() {
    let (length, size) = (600, 4);
    let shape = Attention {
        heads: 1,
        kv_heads: 1,
        head_dim: size,
        score_width: size,
        kind: AttentionKind::full(0, 0),
    };
    let qkv: Vec<f32> = noise(1, length * 3 * size).iter().map(|x| x * 9.0).collect();
    let g = noise(2, length * size);
    let (out, weights) = shape.forward(&qkv);
    let back = shape.backward(&qkv, &out, &weights, &g);
    let value = |key: usize, i: usize| qkv[(key * 3 + 2) * size + i];
    let sum = |from: usize, to: usize, term: &dyn Fn(usize) -> (f32, f32)| {
        (0..to).step_by(BLOCK).fold(0.0, |total, start| {
            let block = start.max(from)..to.min(start + BLOCK);
            total + block.map(term).fold(0.0, |sum: f32, (a, b)| a.mul_add(b, sum))
        })
    };
    for position in 0..length {
        for i in 0..size {
            let want =
                sum(0, position + 1, &|key| (weights[0][position * length + key], value(key, i)));
            assert_eq!(out[position * size + i].to_bits(), want.to_bits(), "result {position}");
            let want = sum(position, length, &|row| {
                (weights[0][row * length + position], g[row * size + i])
            });
            assert_eq!(
                back[(position * 3 + 2) * size + i].to_bits(),
                want.to_bits(),
                "gradient of value {position}"
            );
        }
    }
}

#[test]
fn optimiser_follows_its_formula_and_reports_divergence() {
    let settings =
        Settings { rate: 0.1, beta_1: 0.9, beta_2: 0.999, epsilon: 1e-8, decay: 0.01, clip: None };
    let mut weights = vec![vec![1.0, -2.0, 3.0]];
    let mut optimiser = AdamW::new(settings, &weights);
    assert!(optimiser.step(&mut weights, &vec![vec![0.5, -0.25, 0.0]]));
    // The first step moves each weight by the learning rate regardless of the gradient's size, and
    // weight decay is added to that.
    for (got, want) in weights[0].iter().zip([1.0 - 0.101, -2.0 + 0.102, 3.0 - 0.003]) {
        assert!((got - want).abs() < 1e-6, "{got}, not {want}");
    }
    assert!(!optimiser.step(&mut weights, &vec![vec![0.0, f32::NAN, 0.0]]));
}

#[test]
fn functions_are_accurate() {
    let worst = |f: fn(f32) -> f32, want: fn(f64) -> f64, from: f32, to: f32| {
        let error = |x: f32| {
            let got = f(x);
            let unit = f64::from(f32::from_bits(got.to_bits() + 1) - got);
            (f64::from(got) - want(f64::from(x))).abs() / unit
        };
        (0..=1_000_000).map(|i| error(from + (to - from) * (i as f32 / 1e6))).fold(0.0, f64::max)
    };
    let errors = [
        worst(exp, f64::exp, -40.0, 0.0),
        worst(sigmoid, |x| 1.0 / (1.0 + (-x).exp()), -40.0, 40.0),
        worst(log, f64::ln, 1.5, 60_000.0),
    ];
    assert!(errors.iter().all(|error| *error < 2.5));
}

/// Checks digests of the functions at multiples of 1/64 from −2,600/64 on, which any other
/// implementation must reproduce.
#[test]
fn functions_meet_their_known_answers() {
    let digest = |f: fn(f32) -> f32, from: i32, to: i32| {
        digest(&(from..=to).map(|i| f(i as f32 / 64.0)).collect::<Vec<_>>())
    };
    let answers = [
        (digest(exp, -2600, 0), "210b01b7fcc192335e5f6b126019fa2c6e403a82d251ae1e25a39b8c62a75df5"),
        (
            digest(sigmoid, -2600, 2600),
            "fa4d7d503d940df2ed2dddeb01683ad82747bfa0252f5ed7c69c9461246b963e",
        ),
        (
            digest(|x| gelu(x).0, -2600, 2600),
            "a5d83b09881b824d578218a9b948b64370264459720996cf323a7e3fd231f4e1",
        ),
        (
            digest(|x| gelu(x).1, -2600, 2600),
            "debb9ad71571e5eaf2e6db949defa1105b065dd42fb2f0f6764d533300c0177d",
        ),
        (digest(log, 1, 2600), "1911e7ce610cff34e97b63c9e45825daf603fd071bad4f1641b1d0dc11b124b7"),
    ];
    for (got, want) in answers {
        assert_eq!(got, want);
    }
}
