//! The test with which a device chooses the variant of each product, and its short repetition.
//!
//! A wrong answer of a tuned kernel only selects the baseline. Any other wrong answer is a failure of
//! the device.

use std::sync::Arc;

use super::known_answers::KnownAnswers;
use super::loaded::{DeviceError, LoadedDevice};
use super::product_answers::ProductAnswers;
use super::sampling::VariantMode;
use super::stream::GpuStream;
use super::variants::{
    ChoiceReason, PerKernel, ProductKind, TunedKernel, Variant, VariantChoice, VariantTimes,
};
use crate::exact::WeightFormat;

const BASELINE: PerKernel<Variant> = [Variant::Baseline; TunedKernel::ALL.len()];

#[derive(Debug)]
pub(super) struct SelfTest {
    operators: KnownAnswers,
    products: ProductAnswers,
    device: Arc<LoadedDevice>,
}

impl SelfTest {
    /// Runs the known answers in both variants, and records the device's choices.
    pub(super) fn run(device: &Arc<LoadedDevice>) -> Result<Self, DeviceError> {
        let baseline = GpuStream::new(device, VariantMode::SelfTest(Variant::Baseline));
        let mut test = Self {
            operators: KnownAnswers::new(baseline),
            products: ProductAnswers::new(device),
            device: Arc::clone(device),
        };
        test.operators.check()?;
        test.check_baseline()?;
        if !device.variants().choices().iter().any(VariantChoice::is_usable) {
            return Ok(test);
        }
        let wrong = test.products.check(BASELINE.map(|_| Variant::Tuned))?;
        for (kernel, wrong) in TunedKernel::ALL.into_iter().zip(wrong) {
            let (reason, times) = match wrong {
                Some(product) => (ChoiceReason::WrongAnswer(product), None),
                None => match time_variants(device, kernel) {
                    Ok(times) if times.tuned < times.baseline => {
                        (ChoiceReason::Faster, Some(times))
                    }
                    Ok(times) => (ChoiceReason::Slower, Some(times)),
                    Err(DeviceError::OutOfMemory) => (ChoiceReason::Untimed, None),
                    Err(error) => return Err(error),
                },
            };
            device.variants().choose(VariantChoice { kernel, reason, times });
        }
        Ok(test)
    }

    /// Repeats the known answers of the kernels in use. Those of the other operators include the
    /// baseline's products, on whose results every comparison relies.
    pub(super) fn repeat(&mut self) -> Result<(), DeviceError> {
        self.operators.check()?;
        let variants = self.device.variants().choices().each_ref().map(VariantChoice::variant);
        let wrong = self.products.check(variants)?;
        if wrong.iter().all(Option::is_none) {
            return Ok(());
        }
        // A tuned kernel is to blame only if the device is otherwise sound.
        self.check_baseline()?;
        for (kernel, wrong) in TunedKernel::ALL.into_iter().zip(wrong) {
            let Some(product) = wrong else { continue };
            if variants[kernel as usize] == Variant::Baseline {
                return Err(DeviceError::WrongAnswer(product));
            }
            let reason = ChoiceReason::WrongAnswer(product);
            self.device.update_variants(|variants| variants.reject(kernel, reason));
        }
        Ok(())
    }

    fn check_baseline(&mut self) -> Result<(), DeviceError> {
        let wrong = self.products.check(BASELINE)?.into_iter().flatten().next();
        wrong.map_or(Ok(()), |product| Err(DeviceError::WrongAnswer(product)))
    }
}

/// Times both variants on a product whose size grows with the device, so that it occupies every
/// multiprocessor and takes at most a few milliseconds.
fn time_variants(
    device: &Arc<LoadedDevice>,
    kernel: TunedKernel,
) -> Result<VariantTimes, DeviceError> {
    let multiprocessors = device.device.multiprocessors as usize;
    let shape = [128 * multiprocessors.min(64), 256 * multiprocessors.div_ceil(4).min(16)];
    let many = (32 * multiprocessors).min(256);
    let (kind, format, rows) = match kernel {
        TunedKernel::FloatVector => (ProductKind::Projection, WeightFormat::Bf16, 1),
        TunedKernel::QuantisedVector => (ProductKind::Projection, WeightFormat::Q4K, 1),
        TunedKernel::TensorCores => (ProductKind::Projection, WeightFormat::Q4K, many),
        TunedKernel::Int8 => (ProductKind::Int8 { is_transposed: true }, WeightFormat::Bf16, many),
    };
    let mut on = GpuStream::new(device, VariantMode::SelfTest(Variant::Baseline));
    let (weights, mut operands) =
        (on.synthetic_weights(format, shape), on.synthetic_operands(rows, shape));
    let [baseline, tuned] = [Variant::Baseline, Variant::Tuned].map(|variant| {
        on.mode = VariantMode::SelfTest(variant);
        let mut queue =
            || on.multiply_synthetic(kind, &[(weights.view(), None)], (&mut operands, rows));
        // The rehearsal allocates the scratch memory, which the first run would otherwise wait for.
        on.set_rehearsing(true);
        queue();
        on.set_rehearsing(false);
        on.time(multiprocessors.min(3), false, queue)
    });
    Ok(VariantTimes { baseline: baseline?, tuned: tuned? })
}
