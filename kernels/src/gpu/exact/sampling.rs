//! Decides in which variant each product runs, and which products run in both and are compared.
//! This module touches no device: `comparison.rs` carries its decisions out.
//!
//! A *step* is the work that a stream queues between two waits, after which the host learns the
//! outcome of the step's comparisons. Three rules protect a provider's deposit:
//!
//! 1. No tuned result is used before a product of the same shape class has agreed with the baseline.
//! 2. Later products are sampled, so that comparisons take about 2 % of the time.
//! 3. When a kernel is rejected, every stream stops that was open when the kernel last ran
//!    unchecked. That includes streams which never ran it, because models pass results to each
//!    other through the host, and a KV cache or a weight keeps a wrong value indefinitely.

use std::collections::BTreeMap;

use super::variants::{
    ChoiceReason, PerKernel, TunedKernel, TunedProduct, Variant, VariantChoice, WeightLayout,
};

/// Products with at least this many rows are sampled one at a time. Smaller ones belong to decoding
/// steps, where a single comparison would cost the step its CUDA graph, so whole steps are sampled.
const LARGE_ROWS: usize = 256;
/// The bounds of the number of products or steps between two samples.
const INTERVAL_MIN: usize = 512;
const INTERVAL_MAX: usize = 8_192;
/// A comparison takes as long as `speedup` tuned products. One sample in this many times `speedup`
/// therefore costs 2 %.
const INTERVAL_PER_SPEEDUP: f64 = 50.0;
/// A sampled step takes about six launches for each product. With this many steps between samples
/// for each of those products, sampling adds less than one launch to the average step.
const STEPS_PER_PRODUCT: usize = 8;
/// A product is compared again if it has more tiles of this many rows than any of its class before.
const TILE_ROWS: usize = 32;

/// The way in which a stream chooses variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VariantMode {
    /// The device's choices, under the rules of this module.
    Checked,
    /// The device's choices without comparisons, for a caller that checks the results itself.
    Unchecked,
    /// One variant without comparisons, except that a faulty tuned kernel is never used.
    Forced(Variant),
    /// One variant regardless of any choice. Such a stream's results never enter any work.
    SelfTest(Variant),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Run(Variant),
    /// Both variants run, and the baseline's result is kept.
    Compare,
}

/// A rejected kernel whose results may have entered the work of the streams numbered below `streams`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rejection {
    pub(super) choice: VariantChoice,
    pub(super) streams: u64,
}

/// The products that differ only in their rows, within a factor of two.
type ShapeClass = (TunedKernel, u8, WeightLayout, [usize; 3]);

/// The state that all streams of a device share.
#[derive(Debug)]
pub(super) struct DeviceVariants {
    choices: PerKernel<VariantChoice>,
    /// The most tiles of rows with which a product of each class has agreed.
    compared: BTreeMap<ShapeClass, usize>,
    /// The number of streams so far, and that number when each kernel last ran unchecked.
    streams: u64,
    exposed_streams: PerKernel<u64>,
    /// The large products of each kernel, and the steps, that remain before the next sample.
    products_left: PerKernel<usize>,
    steps_left: usize,
    samples: u32,
}

/// The state of a stream's present step.
#[derive(Debug, Default)]
pub(super) struct StepVariants {
    /// The products whose comparison has been queued.
    pending: Vec<TunedProduct>,
    small_products: usize,
    is_sampled: bool,
}

impl StepVariants {
    pub(super) const fn has_comparisons(&self) -> bool {
        !self.pending.is_empty()
    }
}

impl DeviceVariants {
    pub(super) fn new(reason: &ChoiceReason) -> Self {
        let choice = |kernel| VariantChoice { kernel, reason: reason.clone(), times: None };
        Self {
            choices: TunedKernel::ALL.map(choice),
            compared: BTreeMap::new(),
            streams: 0,
            exposed_streams: Default::default(),
            products_left: TunedKernel::ALL.map(|_| INTERVAL_MIN),
            steps_left: INTERVAL_MIN,
            samples: 0,
        }
    }

    pub(super) const fn choices(&self) -> &PerKernel<VariantChoice> {
        &self.choices
    }

    /// Records an outcome of the self-test, which precedes all work.
    pub(super) fn choose(&mut self, choice: VariantChoice) {
        let index = choice.kernel as usize;
        self.choices[index] = choice;
    }

    /// Returns the number of a new stream. No rejection reaches that of a self-test.
    pub(super) const fn open_stream(&mut self, mode: VariantMode) -> u64 {
        if matches!(mode, VariantMode::SelfTest(_)) {
            return u64::MAX;
        }
        self.streams += 1;
        self.streams - 1
    }

    /// Whether a tuned kernel has computed any result that was not compared.
    pub(super) const fn has_run_unchecked(&self, kernel: TunedKernel) -> bool {
        self.exposed_streams[kernel as usize] > 0
    }

    /// Whether the first rule requires a comparison before this product may use its tuned kernel.
    pub(super) fn is_new(&self, product: &TunedProduct) -> bool {
        self.choices[product.kernel as usize].variant() == Variant::Tuned
            && self.compared.get(&class(product)).is_none_or(|most| *most < tiles(product))
    }

    pub(super) fn decide(
        &mut self,
        mode: VariantMode,
        step: &mut StepVariants,
        product: TunedProduct,
    ) -> Decision {
        let choice = &self.choices[product.kernel as usize];
        let decision = match mode {
            VariantMode::SelfTest(variant) => return Decision::Run(variant),
            VariantMode::Forced(variant) if choice.is_usable() => Decision::Run(variant),
            VariantMode::Checked if choice.variant() == Variant::Tuned => {
                self.check(step, &product)
            }
            VariantMode::Unchecked => Decision::Run(choice.variant()),
            VariantMode::Forced(_) | VariantMode::Checked => Decision::Run(Variant::Baseline),
        };
        match decision {
            Decision::Compare => step.pending.push(product),
            Decision::Run(Variant::Tuned) => {
                self.exposed_streams[product.kernel as usize] = self.streams;
            }
            Decision::Run(Variant::Baseline) => {}
        }
        decision
    }

    /// Ends a step, given the kernels whose comparisons have found a difference.
    pub(super) fn end_step(
        &mut self,
        step: StepVariants,
        differs: PerKernel<bool>,
    ) -> Vec<Rejection> {
        if step.is_sampled {
            self.steps_left = self.steps_left.max(STEPS_PER_PRODUCT * step.small_products);
        }
        for product in step.pending.iter().filter(|of| !differs[of.kernel as usize]) {
            let most = self.compared.entry(class(product)).or_default();
            *most = tiles(product).max(*most);
        }
        let mut rejections = Vec::new();
        for kernel in TunedKernel::ALL.into_iter().filter(|kernel| differs[*kernel as usize]) {
            let suspects: Vec<_> = step.pending.iter().filter(|of| of.kernel == kernel).collect();
            let product = match suspects[..] {
                [only] => only.to_string(),
                _ => format!("one of {} products of a model", suspects.len()),
            };
            rejections.extend(self.reject(kernel, ChoiceReason::Differs(product)));
        }
        rejections
    }

    /// Gives up a faulty kernel, and any that shares its code. The first reason is kept.
    pub(super) fn reject(&mut self, kernel: TunedKernel, reason: ChoiceReason) -> Vec<Rejection> {
        let shared = kernel.sharing_code().map(|other| (other, ChoiceReason::SharesCode(kernel)));
        let mut rejections = Vec::new();
        for (kernel, reason) in [(kernel, reason)].into_iter().chain(shared) {
            let choice = &mut self.choices[kernel as usize];
            if choice.is_usable() {
                choice.reason = reason;
                let streams = self.exposed_streams[kernel as usize];
                rejections.push(Rejection { choice: choice.clone(), streams });
            }
        }
        rejections
    }

    /// Applies the first two rules to a product whose tuned kernel is in use.
    fn check(&mut self, step: &mut StepVariants, product: &TunedProduct) -> Decision {
        if self.is_new(product) {
            // The outcome of a comparison is unknown until the step ends.
            let covers =
                |of: &TunedProduct| class(of) == class(product) && tiles(of) >= tiles(product);
            let is_pending = step.pending.iter().any(covers);
            return if is_pending { Decision::Run(Variant::Baseline) } else { Decision::Compare };
        }
        let is_sampled = if product.shape[0] >= LARGE_ROWS {
            let interval = self.interval(product.kernel);
            count_down(
                &mut self.products_left[product.kernel as usize],
                interval,
                &mut self.samples,
            )
        } else {
            if step.small_products == 0 {
                let interval = self.interval(product.kernel);
                step.is_sampled = count_down(&mut self.steps_left, interval, &mut self.samples);
            }
            step.small_products += 1;
            step.is_sampled
        };
        if is_sampled { Decision::Compare } else { Decision::Run(Variant::Tuned) }
    }

    fn interval(&self, kernel: TunedKernel) -> usize {
        let speedup = self.choices[kernel as usize].speedup().unwrap_or(0.0);
        ((INTERVAL_PER_SPEEDUP * speedup) as usize).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }
}

/// Counts one product or step, and returns whether it is sampled.
const fn count_down(left: &mut usize, interval: usize, samples: &mut u32) -> bool {
    if *left > 0 {
        *left -= 1;
        return false;
    }
    // A fixed interval could be a multiple of a model's products, and always meet the same one.
    *samples = samples.wrapping_add(1);
    *left = interval + (samples.wrapping_mul(0x9e37_79b9) >> 26) as usize;
    true
}

const fn class(product: &TunedProduct) -> ShapeClass {
    let [rows, columns, terms] = product.shape;
    let shape = [rows.next_power_of_two(), columns, terms];
    (product.kernel, product.format as u8, product.layout, shape)
}

const fn tiles(product: &TunedProduct) -> usize {
    product.shape[0].div_ceil(TILE_ROWS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exact::WeightFormat;
    use crate::gpu::exact::variants::VariantTimes;
    use std::time::Duration;

    const TUNED: Decision = Decision::Run(Variant::Tuned);
    const BASELINE: Decision = Decision::Run(Variant::Baseline);
    const TENSOR_CORES_DIFFER: PerKernel<bool> = [false, false, true, false];

    fn product(rows: usize) -> TunedProduct {
        let kernel = if rows > 2 { TunedKernel::TensorCores } else { TunedKernel::QuantisedVector };
        let (format, layout) = (WeightFormat::Q4K, WeightLayout::OutputMajor);
        TunedProduct { kernel, format, shape: [rows, 4_096, 4_096], layout }
    }

    /// Returns a device with one stream, whose tuned kernels are this many times as fast.
    fn device(speedup: u32) -> DeviceVariants {
        let (mut device, tuned) =
            (DeviceVariants::new(&ChoiceReason::Untimed), Duration::from_secs(1));
        let times = Some(VariantTimes { baseline: tuned * speedup, tuned });
        for kernel in TunedKernel::ALL {
            device.choose(VariantChoice { kernel, reason: ChoiceReason::Faster, times });
        }
        device.open_stream(VariantMode::Checked);
        device
    }

    fn run_step(
        device: &mut DeviceVariants,
        products: &[TunedProduct],
        differs: PerKernel<bool>,
    ) -> (Vec<Decision>, Vec<Rejection>) {
        let mut step = StepVariants::default();
        let decide = |of: &TunedProduct| device.decide(VariantMode::Checked, &mut step, *of);
        let decisions = products.iter().map(decide).collect();
        (decisions, device.end_step(step, differs))
    }

    fn decisions(device: &mut DeviceVariants, products: &[TunedProduct]) -> Vec<Decision> {
        run_step(device, products, [false; 4]).0
    }

    #[test]
    fn a_tuned_result_is_used_only_after_its_class_has_agreed() {
        let device = &mut device(10);
        assert_eq!(decisions(device, &[product(70); 2]), [Decision::Compare, BASELINE]);
        assert_eq!(decisions(device, &[product(70), product(96), product(65)]), [TUNED; 3]);
        let others = [
            product(97),
            product(64),
            TunedProduct { format: WeightFormat::Q6K, ..product(70) },
            TunedProduct { layout: WeightLayout::Experts(32), ..product(70) },
            TunedProduct { shape: [70, 4_096, 8_192], ..product(70) },
        ];
        assert_eq!(decisions(device, &others), [Decision::Compare; 5]);
    }

    #[test]
    fn a_difference_stops_only_the_streams_that_were_open_during_an_unchecked_product() {
        let streams = |(_, rejections): (_, Vec<Rejection>)| -> Vec<_> {
            rejections.iter().map(|of| (of.choice.kernel, of.streams)).collect()
        };
        let fresh = &mut device(10);
        let rejected = streams(run_step(fresh, &[product(70); 3], TENSOR_CORES_DIFFER));
        assert_eq!(rejected, [(TunedKernel::TensorCores, 0), (TunedKernel::Int8, 0)]);
        assert_eq!(decisions(fresh, &[product(70), product(1)]), [BASELINE, Decision::Compare]);

        let used = &mut device(10);
        decisions(used, &[product(70)]);
        assert_eq!(used.open_stream(VariantMode::Checked), 1);
        assert_eq!(decisions(used, &[product(70)]), [TUNED]);
        assert_eq!(used.open_stream(VariantMode::Checked), 2);
        let rejected = streams(run_step(used, &[product(500)], TENSOR_CORES_DIFFER));
        assert_eq!(rejected, [(TunedKernel::TensorCores, 2), (TunedKernel::Int8, 0)]);
    }

    #[test]
    fn large_products_are_sampled_evenly_and_at_a_bounded_cost() {
        for speedup in [2, 10, 40] {
            // An interval of 512 would always meet the same product of these steps.
            let (device, step) = (&mut device(speedup), [product(512); 9]);
            decisions(device, &step);
            let mut samples = [0; 9];
            for _ in 0..20_000 {
                for (count, decision) in samples.iter_mut().zip(decisions(device, &step)) {
                    *count += u32::from(decision == Decision::Compare);
                }
            }
            let cost = f64::from(samples.iter().sum::<u32>() * speedup) / 180_000.0;
            assert!(cost < 0.021 && !samples.contains(&0), "{speedup}: {samples:?}");
        }
    }

    #[test]
    fn decoding_steps_are_sampled_whole_and_add_less_than_one_launch_each() {
        // An 8B model has about 225 products and 610 launches in a step.
        let (device, step, steps) = (&mut device(10), [product(1); 225], 10_000);
        decisions(device, &step);
        let mut sampled = 0;
        for _ in 0..steps {
            let decisions = decisions(device, &step);
            assert!(decisions.iter().all(|one| *one == decisions[0]));
            sampled += usize::from(decisions[0] == Decision::Compare);
        }
        assert!(sampled >= 5 && sampled * (610 + 3 * 225) < steps, "{sampled}");
    }
}
