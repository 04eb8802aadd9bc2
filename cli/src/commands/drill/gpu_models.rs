//! The part of a GPU's report that concerns language models: their agreement with the CPU, the
//! variants that the self-test has chosen, and the speeds of both variants.

use matrixai_devices::{
    DeviceError, ExactGpu, VariantChoice, pass_or_fall_back,
    speed::{
        MODEL_HOST_BYTES, ModelSpeed, ProductSpeed, SpeedScale, TokenRates, measure_model,
        measure_products,
    },
    trials::Trial,
};
use matrixai_kernels::exact::WeightFormat;
use serde_json::{Value, json};

/// The findings about one GPU.
#[derive(Debug, Default)]
pub(super) struct ModelReport {
    /// One row for each test. A fallback to the baseline is not a failure, as on a worker.
    pub(super) tests: Vec<Value>,
    choices: Vec<VariantChoice>,
    is_simulated: bool,
    products: Vec<ProductSpeed>,
    model: Option<ModelSpeed>,
    /// The reasons why measurements are missing.
    skipped: Vec<String>,
}

impl ModelReport {
    /// Tests the kernels of language models, compares whole trainings and generations with the
    /// CPU's, and measures speeds.
    pub(super) fn examine(ordinal: u32, is_simulated: bool, allows_tuned: bool) -> Self {
        let mut report = Self { is_simulated, ..Self::default() };
        let open = if allows_tuned { ExactGpu::open } else { ExactGpu::open_baseline };
        let opened = open(ordinal, 1.0);
        let tuned = opened.iter().filter(|_| allows_tuned).flat_map(ExactGpu::tuned_kernels);
        let name = format!("known answers of {} kernels", ExactGpu::kernels().chain(tuned).count());
        let Some(gpu) = report.record(&name, opened) else { return report };
        let mut long =
            Trial { name: "long sequences".to_owned(), lengths: vec![263, 65], ..Trial::llama() };
        long.decoder.positions = 300;
        let stored = [WeightFormat::Bf16, WeightFormat::Q8_0].map(Trial::stored);
        for trial in Trial::self_test().into_iter().chain(stored).chain([long]) {
            report.record(&trial.name, pass_or_fall_back(&trial, &gpu));
        }
        if gpu.failure().is_none() {
            report.measure(&gpu);
        }
        // The comparisons on the measured shapes may have changed the choices.
        report.choices = gpu.variants().into();
        report
    }

    fn measure(&mut self, gpu: &ExactGpu) {
        let scale = if self.is_simulated { SpeedScale::Simulated } else { SpeedScale::Full };
        let products = measure_products(gpu, scale);
        self.products = self.measured("the products of an 8B model", products).unwrap_or_default();
        // A value of zero means that the operating system does not report free memory.
        let free = matrixai_platform::memory::free_bytes();
        if !self.is_simulated && (1..MODEL_HOST_BYTES).contains(&free) {
            let needed = MODEL_HOST_BYTES >> 30;
            self.skipped.push(format!("a whole 8B model needs {needed} GiB of the host's memory"));
            return;
        }
        self.model = self.measured("a whole 8B model", measure_model(gpu, scale));
        if self.model.is_some_and(|model| !model.agrees) {
            let error = DeviceError::WrongAnswer("the logits of its tuned kernels".to_owned());
            self.record::<()>("both variants on a whole 8B model", Err(error));
        }
    }

    /// Returns a measurement. A small GPU or a fallback only skips it, and any other error is a failure.
    fn measured<T>(&mut self, name: &str, outcome: Result<T, DeviceError>) -> Option<T> {
        match outcome {
            Ok(value) => Some(value),
            Err(error @ (DeviceError::OutOfMemory | DeviceError::TunedKernel(_))) => {
                self.skipped.push(format!("{name}: {error}"));
                None
            }
            failed => self.record(name, failed),
        }
    }

    fn record<T>(&mut self, test: &str, outcome: Result<T, DeviceError>) -> Option<T> {
        let error = outcome.as_ref().err().map(ToString::to_string);
        self.tests.push(json!({ "test": test, "agrees": error.is_none(), "error": error }));
        outcome.ok()
    }

    pub(super) fn variants(&self) -> Value {
        let describe = |choice: &VariantChoice| {
            json!({
                "kernel": choice.kernel.name(), "variant": choice.variant().name(),
                "reason": choice.reason.to_string(), "fallback": choice.is_fallback(),
                "speedup": choice.speedup(),
            })
        };
        self.choices.iter().map(describe).collect()
    }

    pub(super) fn speeds(&self) -> Value {
        let products = self.products.iter().map(|speed| {
            let mut row = json!({
                "phase": speed.phase.name(), "format": format!("{:?}", speed.format),
                "tokens": speed.tokens, "weight_bytes": speed.weight_bytes,
                "multiply_adds": speed.multiply_adds, "baseline": null, "tuned": null,
            });
            for &(variant, time) in &speed.times {
                row[variant.name()] = json!({
                    "seconds": time.as_secs_f64(), "bytes_per_s": speed.bytes_per_s(time),
                    "bandwidth_share": speed.bandwidth_share(time),
                    "operations_per_s": speed.operations_per_s(time),
                });
            }
            row
        });
        let rates = |TokenRates { prefill, decoding }| json!({ "prefill_tokens_per_s": prefill, "decoding_tokens_per_s": decoding });
        let model = self.model.map(|ModelSpeed { baseline, chosen, agrees }| {
            json!({ "baseline": rates(baseline), "chosen": rates(chosen), "agrees": agrees })
        });
        json!({
            "simulated": self.is_simulated, "products": products.collect::<Vec<_>>(),
            "model": model, "skipped": self.skipped,
        })
    }

    /// Returns a paragraph about the GPU of this name, which is empty if it could not be opened.
    pub(super) fn summary(&self, name: &str) -> String {
        if self.choices.is_empty() {
            return String::new();
        }
        let shapes = match self.is_simulated {
            true => {
                "tiny shapes, simulated speeds of the products, and the interpreter's own speed for the whole model"
            }
            false => "speeds on the shapes of an 8B model",
        };
        let lines = (self.choices.iter().map(ToString::to_string))
            .chain(self.products.iter().map(ToString::to_string))
            .chain(self.model.iter().map(ToString::to_string))
            .chain(self.skipped.iter().map(|reason| format!("not measured: {reason}")));
        let lines: String = lines.map(|line| format!("  {line}\n")).collect();
        format!("Language models on {name}, with {shapes}:\n{lines}\n")
    }
}
