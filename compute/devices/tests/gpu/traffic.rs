//! A model's tensors stay on the device, as the mock driver's counters show.

use crate::support::{driver, mock_gpu};
use matrixai_devices::{ComputeDevice, trials::Trial};
use matrixai_kernels::{Unthrottled, exact::WeightFormat, gpu::MockDriver};
use matrixai_language::{steps::share::Share, tokens::Example, transformer::ExamplePlace};

/// Returns the bytes uploaded, the bytes downloaded, the allocations and the synchronisations of
/// some work, which must end with a synchronisation.
fn measure(driver: &MockDriver, work: impl FnOnce()) -> [u64; 4] {
    let before = driver.traffic().unwrap();
    work();
    let after = driver.traffic().unwrap();
    [
        after.uploaded_bytes - before.uploaded_bytes,
        after.downloaded_bytes - before.downloaded_bytes,
        after.allocations - before.allocations,
        after.synchronisations - before.synchronisations,
    ]
}

#[test]
fn a_step_moves_only_tokens_losses_and_the_gradient_that_is_sent() {
    let Some(driver) = driver() else { return };
    let device = ComputeDevice::Gpu(mock_gpu(&driver));
    for has_adapter in [false, true] {
        let trial = Trial { has_adapter, lengths: vec![3, 60], ..Trial::gemma() };
        let mut model = trial.trainer().on_device(&device).unwrap();
        let (gradient_bytes, tensors) =
            (4 * model.parameters() as u64, model.layout().len() as u64);
        // Even the first step allocates nothing, and neither does a longer one after it.
        for ids in trial.texts() {
            let (batch, tokens) =
                ([Example { ids: &ids, loss_mask: &vec![true; ids.len()] }], ids.len() as u64 - 1);
            // Each token has an id, a position, a target and that target's row. The sequence's
            // bounds take four words, and one word says whether the step has diverged.
            let (lists, losses) = (16 * tokens + 16, 4 * tokens);
            let step = measure(&driver, || {
                assert!(model.step(&batch, 0.01, &mut Unthrottled).unwrap().finite)
            });
            assert_eq!(step, [lists, losses + 4, 0, 2]);

            let mut share = Share::new(model.parameters());
            let kept = measure(&driver, || {
                share
                    .add_deferred(
                        &mut model,
                        (batch[0], ExamplePlace::new(0, &batch, 0)).into(),
                        &mut Unthrottled,
                    )
                    .unwrap()
            });
            assert_eq!(
                kept,
                [lists, losses + 4 * tensors, 0, 2],
                "the share's seal needs the digests"
            );
            assert_eq!(
                measure(&driver, || share.collect(&mut model).unwrap()),
                [0, gradient_bytes, 0, 1]
            );
            let apply = || {
                assert!(model.apply_total((share.sums_mut(), 1), 0.01, &mut Unthrottled).unwrap())
            };
            assert_eq!(measure(&driver, apply), [gradient_bytes, 4, 0, 1]);
        }
    }
}

#[test]
fn a_decoded_token_takes_one_synchronisation_and_no_allocation() {
    let Some(driver) = driver() else { return };
    let mut trial = Trial { has_adapter: true, lengths: vec![60, 5], ..Trial::gemma() };
    trial.decoder.positions = 200;
    let mut engine = trial.engine(&ComputeDevice::Gpu(mock_gpu(&driver)), 9).unwrap();
    let logit_bytes = 2 * 4 * u64::from(trial.decoder.vocabulary);
    // The first sequence grows into a second page.
    for token in 0..9 {
        let [uploaded, rest @ ..] =
            measure(&driver, || drop(engine.step(&mut Unthrottled).unwrap()));
        assert_eq!(rest, [logit_bytes, 0, 1], "token {token}");
        // Each sequence has an id, a position, a slot, four bounds and an aligned key block of 8 words.
        assert!(token == 0 || uploaded == 128, "{uploaded}");
    }
    assert!(engine.is_idle());
}

#[test]
fn a_decoded_token_takes_at_most_three_launches_and_rarely_updates_a_node() {
    const LAYERS: u64 = 4;
    let Some(driver) = driver() else { return };
    let device = ComputeDevice::Gpu(mock_gpu(&driver));
    let quantised = Trial { has_adapter: false, ..Trial::stored(WeightFormat::Q4_0) };
    for (mut trial, prompt) in
        [(quantised, 60), (Trial { has_adapter: true, ..Trial::llama() }, 251)]
    {
        (trial.decoder.layers, trial.decoder.positions) = (LAYERS as u32, 300);
        trial.lengths = vec![prompt];
        let mut engine = trial.engine(&device, 9).unwrap();
        let mut steps = Vec::new();
        while !engine.is_idle() {
            let before = driver.traffic().unwrap();
            engine.step(&mut Unthrottled).unwrap();
            let after = driver.traffic().unwrap();
            steps
                .push([after.launches - before.launches, after.node_updates - before.node_updates]);
        }
        // The first decoding step compares the variants of its products, so the second may be the
        // first with the final kernels. Both are launched directly.
        let (direct, replayed) = (steps[steps.len() - 8], &steps[steps.len() - 6..]);
        assert!(direct[0] > 12 * LAYERS, "{steps:?}");
        for ([launches, updates], position) in replayed.iter().zip(prompt + 2..) {
            // A new chain of 256 keys changes the five kernels of each layer that use the KV cache.
            let expected = if position == 256 { 5 * LAYERS } else { 0 };
            assert!(*launches <= 3 && *updates == expected, "{}: {steps:?}", trial.name);
        }
    }
}
