//! Decoding steps that are replayed as CUDA graphs give the results of direct launches.

use crate::support::{assert_agreement, driver, mock_gpu};
use matrixai_devices::{ComputeDevice, trials::Trial};
use matrixai_inference::{EngineEvent, GenerationRequest};
use matrixai_kernels::{
    Unthrottled,
    gpu::exact::{BatchSequence, DeviceArray, DeviceBatch, GpuStream},
};
use matrixai_protocol::Hash;
use std::thread;

/// Decodes while requests with and without an adapter join and leave the batch, and one sequence
/// grows into a further page and chain of keys. Returns the hashes of the requests' logits.
fn generate(device: &ComputeDevice) -> Vec<Hash> {
    let mut trial = Trial { has_adapter: true, lengths: vec![251, 3], ..Trial::gemma() };
    trial.decoder.positions = 300;
    trial.decoder.features.attention_kinds[0].window = 70;
    let (mut engine, mut hashes) = (trial.engine(device, 12).unwrap(), Vec::new());
    for step in 0.. {
        if [4, 10, 11].contains(&step) {
            let (prompt, tokens_max, hashes_logits) = (vec![step, 5], step, true);
            let request =
                GenerationRequest { prompt, tokens_max, hashes_logits, ..Default::default() };
            engine.submit(request).unwrap();
        }
        if engine.is_idle() {
            break;
        }
        for event in engine.step(&mut Unthrottled).unwrap() {
            if let EngineEvent::Finished { logits_hash, .. } = event {
                hashes.push(logits_hash);
            }
        }
    }
    assert_eq!(hashes.len(), 5);
    hashes
}

/// Announces a decoding step, whose launches the stream defers.
fn begin_step(on: &GpuStream, batch: &mut DeviceBatch) {
    on.load_batch([BatchSequence { tokens: &[0], position: 0, pages: &[0] }], batch);
}

fn first_value(on: &GpuStream, array: &DeviceArray) -> f32 {
    let mut value = [0.0];
    on.download([array.slice(0..1, 1).to(&mut value)]).unwrap();
    value[0]
}

#[test]
fn agreement_while_the_batch_the_context_and_the_adapters_change() {
    assert_agreement("graphs", generate);
}

#[test]
fn agreement_while_arrays_are_replaced_under_deferred_launches() {
    assert_agreement("released arrays", |device| {
        let Some(gpu) = device.gpu() else { return (0..8_u8).map(|n| 4.0 * f32::from(n)).sum() };
        let (on, other, mut batch) = (gpu.stream(), gpu.stream(), DeviceBatch::default());
        let (sum, mut kept) = (on.zeros(1), Vec::new());
        for step in 0..8_u8 {
            let mut term = on.array(&[f32::from(step)]);
            begin_step(&on, &mut batch);
            (0..4).for_each(|_| on.add(term.matrix(1), sum.matrix(1)));
            match step {
                3 => thread::scope(|scope| drop(scope.spawn(move || drop(term)))),
                4 => on.fit(&mut term, 1_000),
                5 => other.fit(&mut term, 1_000),
                // The graph that these steps replay must take the new array's address.
                _ => kept.push(term),
            }
            on.synchronise().unwrap();
            kept.clear();
        }
        first_value(&on, &sum)
    });
}

#[test]
fn copies_and_fills_keep_their_place_among_deferred_launches() {
    let Some(driver) = driver() else { return };
    let (on, mut batch) = (mock_gpu(&driver).stream(), DeviceBatch::default());
    let (sum, mut term) = (on.zeros(1), on.array(&[1.0]));
    begin_step(&on, &mut batch);
    on.add(term.matrix(1), sum.matrix(1));
    on.upload(&[10.0], &mut term);
    on.add(term.matrix(1), sum.matrix(1));
    on.fill(&term, 100.0_f32.to_bits());
    on.add(term.matrix(1), sum.matrix(1));
    assert_eq!(first_value(&on, &sum).to_bits(), 111.0_f32.to_bits());
}

#[test]
fn only_recent_sequences_of_decoding_steps_are_replayed() {
    let Some(driver) = driver() else { return };
    let (on, mut batch) = (mock_gpu(&driver).stream(), DeviceBatch::default());
    let x = on.zeros(1);
    let mut launches = |is_decoding: bool, kernels: u64| {
        let before = driver.traffic().unwrap().launches;
        if is_decoding {
            begin_step(&on, &mut batch);
        }
        (0..kernels).for_each(|_| on.add(x.matrix(1), x.matrix(1)));
        on.synchronise().unwrap();
        driver.traffic().unwrap().launches - before
    };
    assert_eq!([true, true, false, true].map(|is_decoding| launches(is_decoding, 5)), [5, 1, 5, 1]);
    assert_eq!([launches(true, 600), launches(true, 600)], [600, 2]);
    for kernels in 10..30 {
        assert_eq!([launches(true, kernels), launches(true, 5)], [kernels, 1]);
    }
    assert_eq!(launches(true, 10), 10, "the least recently used sequence has been evicted");
}

#[test]
fn a_driver_that_refuses_graphs_gets_direct_launches() {
    let Some(driver) = driver() else { return };
    let (gpu, mut batch) = (mock_gpu(&driver), DeviceBatch::default());
    for call in
        ["Create", "AddKernelNode", "InstantiateWithFlags", "ExecKernelNodeSetParams", "Launch"]
    {
        driver.inject(&format!("refuse cuGraph{call}")).unwrap();
        let on = gpu.stream();
        let (sum, terms, mut before) = (on.zeros(1), on.array(&[1.0, 2.0, 3.0, 4.0]), 0);
        for step in 0..4 {
            before = driver.traffic().unwrap().launches;
            begin_step(&on, &mut batch);
            (0..3).for_each(|_| on.add(terms.slice(step..step + 1, 1), sum.matrix(1)));
            on.synchronise().unwrap();
        }
        assert_eq!(driver.traffic().unwrap().launches - before, 3, "{call}");
        assert_eq!(first_value(&on, &sum).to_bits(), 30.0_f32.to_bits(), "{call}");
    }
}
