//! Tests the decoder features: whole training steps against the reference, and the reference's
//! gradients against finite differences.

use super::{
    support::*,
    training::{check, clipped, config, reference_model, sequence, usual},
};
use crate::transformer::reference::model::Model;
use matrixai_protocol::language::{AttentionKind, Decoder, DecoderFeatures, Projection::*};

#[test]
fn gemma_from_scratch() {
    check(&spec(gemma(), 0, &[]), &[33, 1, 16, 7], "f60c564833947a4119b480fcf903cfc6");
}

#[test]
fn adapters_on_gemma_with_clipping() {
    check(
        &clipped(spec(gemma(), 1, &gemma().projections())),
        &[21, 9],
        "4001df0340e7f653102f2633fbef6935",
    );
}

#[test]
fn fused_projections_with_scaled_partial_rope() {
    check(&spec(phi(), 1, &[]), &[33, 16], "68455a4ee1e6d6f637b96c10f715d5a3");
}

#[test]
fn adapters_on_fused_projections() {
    check(&spec(phi(), 1, &[Query, Up]), &[21, 9], "7580ae8c7d2b618d85343274008e2938");
}

#[test]
fn head_norms_and_a_window_across_blocks_and_micro_batches() {
    let features = DecoderFeatures {
        head_norms: true,
        attention_kinds: vec![AttentionKind { window: 70, ..AttentionKind::full(6, 100) }],
        layer_kinds: vec![0],
        ..DecoderFeatures::default()
    };
    let decoder = Decoder { layers: 1, heads: 2, key_heads: 1, features, ..llama() };
    check(&spec(decoder, 1, &[]), &[350, 90, 131], "1b35a5989936d68b78224b007c8621da");
}

/// Moves each tensor along its gradient, so that the loss must rise by the gradient's length.
#[test]
fn every_tensor_of_a_model_has_the_gradient_of_finite_differences() {
    const STEP: f32 = 0.003;
    for decoder in [gemma(), phi()] {
        let (spec, texts) = (spec(decoder.clone(), 1, &[]), Texts::new(&decoder, &[12]));
        let (names, weights, _) = reference_model(&spec, &usual(&spec));
        let model = Model::new(config(&decoder), &names, &weights).unwrap();
        let batch = [sequence(&texts.batch()[0])];
        for (index, gradient) in model.gradients(&weights, &batch).1.iter().enumerate() {
            let length = gradient.iter().map(|g| g * g).sum::<f32>().sqrt();
            let [above, below] = [STEP, -STEP].map(|step| {
                let mut moved = weights.clone();
                moved[index].iter_mut().zip(gradient).for_each(|(w, g)| *w += step * g / length);
                model.gradients(&moved, &batch).0
            });
            let slope = (above - below) as f32 / (2.0 * STEP);
            assert!((slope / length - 1.0).abs() < 0.01, "{}: {slope}, not {length}", names[index]);
        }
    }
}
