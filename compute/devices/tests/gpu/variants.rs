//! A device uses the tuned kernels that are correct and fast, and gives up the others without
//! releasing any of their wrong results.

use crate::support::{driver, mock_gpu, with_sound_gpu};
use matrixai_devices::{
    ChoiceReason, ComputeDevice, DeviceError, ExactGpu, TunedKernel, Variant, pass_or_fall_back,
    qualify,
    speed::{Phase, SpeedScale, measure_model, measure_products},
    trials::Trial,
};
use matrixai_kernels::{
    exact::WeightFormat,
    gpu::exact::{DeviceWeights, GpuStream, ProductKind, SyntheticOperands},
};
use std::{
    pin::pin,
    task::{Context, Poll, Waker},
};

/// No launch of the self-test has this many blocks.
const LARGE_FAULT: &str = "large exact_tensor 10";
const ON_TENSOR_CORES: [TunedKernel; 2] = [TunedKernel::TensorCores, TunedKernel::Int8];

fn fallbacks(gpu: &ExactGpu) -> Vec<TunedKernel> {
    gpu.variants()
        .iter()
        .filter(|choice| choice.is_fallback())
        .map(|choice| choice.kernel)
        .collect()
}

fn reason(gpu: &ExactGpu, kernel: TunedKernel) -> ChoiceReason {
    gpu.variants()[kernel as usize].reason.clone()
}

/// Returns a trial in int8 in which a product of a few tokens has ten narrow tiles.
fn wide_trial() -> Trial {
    let mut trial = Trial::stored(WeightFormat::Q8_0).in_int8();
    trial.decoder.inner = 320;
    trial
}

/// A stream with one matrix, which it multiplies without any rehearsal.
struct Multiplier {
    on: GpuStream,
    weights: DeviceWeights,
    operands: SyntheticOperands,
    rows: usize,
}

impl Multiplier {
    fn new(on: GpuStream, [rows, outputs]: [usize; 2]) -> Self {
        let weights = on.synthetic_weights(WeightFormat::Q8_0, [outputs, 32]);
        Self { operands: on.synthetic_operands(rows, [outputs, 32]), on, weights, rows }
    }

    /// Queues some products, and waits for them.
    fn step(&mut self, products: usize) -> Result<(), DeviceError> {
        for _ in 0..products {
            let operands = (&mut self.operands, self.rows);
            self.on.multiply_synthetic(
                ProductKind::Projection,
                &[(self.weights.view(), None)],
                operands,
            );
        }
        self.on.synchronise()
    }
}

#[test]
fn a_sound_device_uses_every_tuned_kernel_unless_it_is_slower() {
    let Some(driver) = driver() else { return };
    for choice in mock_gpu(&driver).variants() {
        assert!(
            choice.reason == ChoiceReason::Faster && choice.speedup() > Some(1.0),
            "{choice:?}"
        );
    }
    driver.inject("slow exact_vector_q").unwrap();
    let gpu = mock_gpu(&driver);
    let variants = gpu.variants().map(|choice| choice.variant());
    assert_eq!(variants, [Variant::Tuned, Variant::Baseline, Variant::Tuned, Variant::Tuned]);
    assert_eq!(reason(&gpu, TunedKernel::QuantisedVector), ChoiceReason::Slower);
    assert_eq!(fallbacks(&gpu), []);
    for (gpu, runs_tuned) in [(gpu.clone(), false), (gpu.forcing(Variant::Tuned), true)] {
        let mut decoder = Multiplier::new(gpu.stream(), [1, 32]);
        (0..2).for_each(|_| decoder.step(1).unwrap());
        assert_eq!(gpu.has_run_unchecked(TunedKernel::QuantisedVector), runs_tuned);
    }
}

#[test]
fn the_comparisons_of_a_sound_device_find_nothing_and_change_no_result() {
    with_sound_gpu("comparisons", |gpu| {
        for trial in [wide_trial(), Trial::stored(WeightFormat::Bf16)] {
            trial.compare(gpu).unwrap();
        }
        let is_tuned = |kernel| gpu.variants()[kernel as usize].variant() == Variant::Tuned;
        assert!(ON_TENSOR_CORES.into_iter().all(|of| gpu.has_run_unchecked(of) == is_tuned(of)));
    });
}

#[test]
fn one_flipped_bit_or_a_skipped_launch_of_any_tuned_kernel_only_causes_a_fallback() {
    let Some(driver) = driver() else { return };
    // The kernels of these families are independent, so a round tries one of each at the same time.
    let mut families: [Vec<_>; 3] = Default::default();
    for kernel in mock_gpu(&driver).tuned_kernels() {
        let group = match kernel.strip_prefix("exact_vector_") {
            None if kernel.starts_with("exact_tensor") => TunedKernel::TensorCores,
            None | Some("int8") => TunedKernel::Int8,
            Some(format) if format.starts_with(['f', 'b']) => TunedKernel::FloatVector,
            Some(_) => TunedKernel::QuantisedVector,
        };
        families[(group as usize).min(2)].push((kernel, group));
    }
    assert!(families.iter().all(|family| family.len() >= 6), "{families:?}");
    for round in 0..families.iter().map(Vec::len).max().unwrap() {
        let faulty: Vec<_> = families.iter().filter_map(|family| family.get(round)).collect();
        let inject = |kind: &str| {
            let lines: String = faulty
                .iter()
                .map(|(name, _)| {
                    format!(
                        "{kind}{name}
"
                    )
                })
                .collect();
            driver.inject(&lines).unwrap();
        };
        let assert_fallbacks = |gpu: &ExactGpu| {
            let mut affected = Vec::new();
            for &&(name, group) in &faulty {
                assert!(matches!(reason(gpu, group), ChoiceReason::WrongAnswer(_)), "{name}");
                affected.extend(if ON_TENSOR_CORES.contains(&group) {
                    ON_TENSOR_CORES
                } else {
                    [group; 2]
                });
            }
            assert!(fallbacks(gpu).iter().all(|group| affected.contains(group)), "{faulty:?}");
        };
        // One fault is there from the start. The other begins later, when a skipped launch could
        // hide behind the results of the self-test.
        inject("flip ");
        assert_fallbacks(&mock_gpu(&driver));
        driver.inject("").unwrap();
        let gpu = mock_gpu(&driver);
        inject("");
        assert_eq!(gpu.confirm(), Ok(()), "{faulty:?}");
        assert_fallbacks(&gpu);
    }
}

#[test]
fn tuned_kernels_that_the_driver_rejects_or_that_crash_leave_the_baseline() {
    let Some(driver) = driver() else { return };
    mock_gpu(&driver);
    driver.inject("ptx exact_requantise").unwrap();
    let gpu = qualify(0, 1.0, true).unwrap();
    assert!(gpu.variants().iter().all(|of| matches!(of.reason, ChoiceReason::NotLoaded(_))));
    drop(gpu);

    driver.inject("lost exact_tensor_wide_offset").unwrap();
    let error = qualify(0, 1.0, true).unwrap_err().to_string();
    assert!(error.contains("set MATRIXAI_GPU_KERNELS=baseline"), "{error}");
    // The initialisation resets the mock's devices, as the start of a process does.
    matrixai_kernels::gpu::list_gpus(Some(&driver.library())).unwrap();
    let gpu = ExactGpu::open_baseline(0, 1.0).unwrap();
    assert!(gpu.variants().iter().all(|choice| choice.reason == ChoiceReason::Forced));
}

#[test]
fn a_fault_that_only_a_trial_meets_causes_a_fallback() {
    let Some(driver) = driver() else { return };
    driver.inject(LARGE_FAULT).unwrap();
    let gpu = mock_gpu(&driver);
    assert_eq!(fallbacks(&gpu), []);
    assert_eq!(pass_or_fall_back(&wide_trial(), &gpu), Ok(()));
    assert!(ON_TENSOR_CORES.iter().all(|kernel| fallbacks(&gpu).contains(kernel)));
}

#[test]
fn a_fault_at_large_shapes_is_found_at_loading_and_loses_nothing() {
    let Some(driver) = driver() else { return };
    driver.inject(LARGE_FAULT).unwrap();
    let trial = wide_trial();
    for run in [Trial::train, Trial::generate] {
        let (gpu, expected) = (mock_gpu(&driver), run(&trial, &ComputeDevice::Cpu).unwrap());
        assert_eq!(fallbacks(&gpu), []);
        assert_eq!(run(&trial, &ComputeDevice::Gpu(gpu.clone())), Ok(expected));
        assert_eq!(fallbacks(&gpu), ON_TENSOR_CORES);
    }
    // The loading alone finds the fault, before any step.
    let [for_training, for_inference] = [(); 2].map(|()| mock_gpu(&driver));
    trial.trainer().on_device(&ComputeDevice::Gpu(for_training.clone())).unwrap();
    trial.engine(&ComputeDevice::Gpu(for_inference.clone()), 1).unwrap();
    for gpu in [for_training, for_inference] {
        let ChoiceReason::Differs(product) = reason(&gpu, TunedKernel::TensorCores) else {
            panic!()
        };
        assert!(product.contains("Q8_0 weights"), "{product}");
    }
}

#[test]
fn a_difference_at_the_first_use_of_a_shape_keeps_the_result_of_the_baseline() {
    let Some(driver) = driver() else { return };
    driver.inject(LARGE_FAULT).unwrap();
    let gpu = mock_gpu(&driver);
    let results = |gpu: &ExactGpu| {
        let (on, mut results) = (gpu.stream(), vec![0.0_f32; 2 * 5 * 320]);
        let weights = on.synthetic_weights(WeightFormat::Q8_0, [320, 32]);
        let (x, out) = (on.array(&[0.5_f32; 5 * 32]), on.zeros(results.len()));
        let groups = &mut Default::default();
        // The second product is queued before the outcome of the first one's comparison is known.
        for rows in [0..5, 5..10] {
            on.project(
                x.matrix(32),
                [(weights.view(), None)],
                groups,
                out.matrix(320).row_range(rows),
            );
        }
        on.download([out.whole(&mut results)]).unwrap();
        results
    };
    let expected = results(&gpu.forcing(Variant::Baseline));
    assert!(results(&gpu.forcing(Variant::Tuned)) != expected);
    let before = driver.traffic().unwrap();
    assert!(results(&gpu.forcing(Variant::Baseline)) == expected);
    let between = driver.traffic().unwrap();
    assert!(results(&gpu) == expected);
    let after = driver.traffic().unwrap();
    assert_eq!(fallbacks(&gpu), ON_TENSOR_CORES);
    assert_eq!(
        after.synchronisations - between.synchronisations,
        between.synchronisations - before.synchronisations,
        "a comparison needs no wait of its own"
    );
}

#[test]
fn a_sample_that_differs_stops_all_earlier_streams_and_leaves_the_device_in_use() {
    let Some(driver) = driver() else { return };
    // Decoding steps are sampled whole, and large products one at a time, even within one step.
    for (kernel, fault, rows, products) in [
        (TunedKernel::QuantisedVector, "flip exact_vector_q8_0", 1, 1),
        (TunedKernel::TensorCores, "flip exact_tensor_wide_signed", 256, 64),
    ] {
        driver.inject("").unwrap();
        let gpu = mock_gpu(&driver);
        let (idle, mut working) = (gpu.stream(), Multiplier::new(gpu.stream(), [rows, 8]));
        working.step(1).unwrap();
        let known = gpu.variants();
        let (mut changed, context) =
            (pin!(gpu.variants_changed(&known)), &mut Context::from_waker(Waker::noop()));
        assert!(changed.as_mut().poll(context).is_pending());

        driver.inject(fault).unwrap();
        let failure = (0..=512 / products).find_map(|_| working.step(products).err()).expect(fault);
        assert!(
            matches!(&failure, DeviceError::TunedKernel(of) if of.kernel == kernel),
            "{failure}"
        );
        assert!(matches!(reason(&gpu, kernel), ChoiceReason::Differs(_)));
        assert_eq!(changed.poll(context), Poll::Ready(gpu.variants()));
        for stopped in [&working.on, &working.on.fork(), &idle] {
            assert_eq!(gpu.confirm_work(stopped).as_ref(), Err(&failure));
        }
        let mut later = Multiplier::new(gpu.stream(), [rows, 8]);
        assert_eq!(later.step(2).and_then(|()| gpu.confirm_work(&later.on)), Ok(()));
    }
}

#[test]
fn a_model_is_not_confirmed_if_its_own_confirmation_finds_a_faulty_tuned_kernel() {
    let Some(driver) = driver() else { return };
    let (trial, gpu) = (Trial::stored(WeightFormat::Q8_0), mock_gpu(&driver));
    let device = ComputeDevice::Gpu(gpu.clone());
    let mut engine = trial.engine(&device, 2).unwrap();
    driver.inject("flip exact_tensor_narrow_signed").unwrap();
    engine.step(&mut matrixai_kernels::Unthrottled).unwrap();
    assert!(matches!(engine.model().confirm(), Err(DeviceError::TunedKernel(_))));
    assert_eq!(trial.generate(&device), trial.generate(&ComputeDevice::Cpu));
    assert_eq!(fallbacks(&gpu), ON_TENSOR_CORES);
}

#[test]
fn comparisons_leave_a_model_its_memory_and_survive_a_lack_of_it() {
    let Some(driver) = driver() else { return };
    let (trial, gpu) = (Trial::stored(WeightFormat::Q8_0), mock_gpu(&driver));
    let used = |gpu: ExactGpu| {
        let (on, device) = (gpu.stream(), ComputeDevice::Gpu(gpu));
        let (free, _engine) = (on.free_bytes(), trial.engine(&device, 1).unwrap());
        free - on.free_bytes()
    };
    assert_eq!(used(gpu.clone()), used(gpu.forcing(Variant::Baseline)) + 16);

    // The stream's own operands fit, whereas a second copy for the comparison at loading does not.
    let mut model = Multiplier::new(gpu.stream(), [64, 256]);
    let total = gpu.memory_bytes();
    driver.inject(&format!("memory {}", total - model.on.free_bytes() + 8_192)).unwrap();
    model.on.set_rehearsing(true);
    model.step(1).unwrap();
    model.on.set_rehearsing(false);
    let downloaded = driver.traffic().unwrap().downloaded_bytes;
    model.step(1).unwrap();
    let outcome = driver.traffic().unwrap().downloaded_bytes - downloaded;
    assert_eq!(outcome, 16, "the first use is compared instead");
}

#[test]
fn speeds_are_measured_in_both_variants() {
    let Some(driver) = driver() else { return };
    let gpu = mock_gpu(&driver);
    let speeds = measure_products(&gpu, SpeedScale::Simulated).unwrap();
    assert_eq!(speeds.iter().filter(|speed| speed.phase == Phase::Decoding).count(), 5);
    for speed in speeds {
        match speed.times[..] {
            [(Variant::Baseline, time)] => {
                assert!(speed.phase == Phase::TrainingF32 && !time.is_zero())
            }
            [(Variant::Baseline, baseline), (Variant::Tuned, tuned)] => {
                assert!(!tuned.is_zero() && tuned < baseline, "{speed}");
            }
            _ => panic!("{speed:?}"),
        }
    }
    let model = measure_model(&gpu, SpeedScale::Simulated).unwrap();
    assert!(model.agrees && model.chosen.decoding.is_finite() && model.chosen.prefill > 0.0);
}
