//! The machine's GPUs: which of them drill, which are given to tasks, which computes language
//! models, and its withdrawal if it fails. A machine whose models run on a GPU is measured as that
//! GPU (`docs/decisions/0051-gpus.md`).

use crate::{
    artifacts::blocking,
    config::{Config, Programs, WorkerDevice},
    hardware::{self, VisibleGpus},
};
use matrixai_devices::{
    ComputeDevice, DeviceChoice, ExactGpu, SelectionError, TunedKernel, Variant, VariantChoice,
    measure_int8_speedup, visible_gpus,
};
use matrixai_kernels::gpu::{ComputeMode, GpuDescription, Gpus};
use matrixai_protocol::language::Int8Speedup;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// The interval at which the worker repeats the known-answer tests, even if the GPU is idle.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Devices {
    pub(crate) drilling: Arc<Gpus>,
    models: ComputeDevice,
    /// All GPUs that the driver shows to the worker.
    pub(crate) visible: Vec<GpuDescription>,
    /// The visible GPUs that the setting `device` allows the worker to compute on.
    pub(crate) own: Vec<GpuDescription>,
    /// The GPUs that tasks may use, numbered as `nvidia-smi` does.
    pub(crate) task_gpus: Vec<u32>,
    /// The CPU's speed in int8, which also applies once the GPU of language models has been withdrawn.
    cpu_int8_speedup: Option<Int8Speedup>,
    /// The GPU's speed, with the variant of the products in int8 that was measured.
    gpu_int8_speedup: Option<(Int8Speedup, Variant)>,
}

impl Devices {
    /// Opens the GPUs that the settings choose, and runs their self-tests. A GPU that fails is not
    /// used, even if it was asked for. Then measures the speed in int8.
    pub(crate) fn open(config: &Config) -> Result<Self, SelectionError> {
        let mut devices = Self::open_gpus(config)?;
        devices.cpu_int8_speedup = measure_int8_speedup(&ComputeDevice::Cpu);
        devices.gpu_int8_speedup = devices
            .gpu()
            .and_then(|gpu| Some((measure_int8_speedup(&devices.models)?, int8_variant(gpu))));
        let (device, percent) = (devices.for_models(), devices.int8_speed_percent());
        tracing::info!(%device, percent, "measured the speed of products in int8 relative to f32");
        Ok(devices)
    }

    fn open_gpus(config: &Config) -> Result<Self, SelectionError> {
        if !config.gpus {
            return Ok(Self { task_gpus: allowed_for_tasks(config, &[]), ..Self::default() });
        }
        let choice = config.device.choice();
        let visible = match visible_gpus() {
            Ok(visible) => visible,
            Err(error) if matches!(choice, DeviceChoice::Cuda(_)) => return Err(error),
            Err(error) => {
                tracing::error!(%error, "neither the worker nor its tasks will use any GPU");
                return Ok(Self::default());
            }
        };
        let (models, rejected) = match choice.select(config.gpu_limit) {
            Ok(selection) => (selection.device, selection.rejected),
            Err(error) if error.faulty_gpu().is_some() => (ComputeDevice::Cpu, vec![error]),
            Err(error) => return Err(error),
        };
        for error in &rejected {
            tracing::error!(%error, "a GPU will not be used");
        }
        let mut own = visible.clone();
        if let DeviceChoice::Cuda(ordinal) = choice {
            own.retain(|gpu| gpu.ordinal == ordinal);
        }
        let task_gpus = allowed_for_tasks(config, &visible);
        let mut devices = Self { models, visible, own, task_gpus, ..Self::default() };
        devices.drilling = Arc::new(devices.open_for_drilling(config, &rejected));
        devices.withhold_unavailable_gpus(config);
        Ok(devices)
    }

    /// Opens the worker's own GPUs, except for exclusive ones that are left to tasks.
    fn open_for_drilling(&self, config: &Config, rejected: &[SelectionError]) -> Gpus {
        let indices = hardware::gpu_indices(&self.visible);
        let is_left_to_tasks = |gpu: &GpuDescription| {
            let index = indices.get(gpu.ordinal as usize).copied().flatten();
            gpu.compute_mode == ComputeMode::Exclusive
                && runs_tasks(config)
                && index.is_some_and(|index| self.task_gpus.contains(&index))
                && !self.has_models_on(gpu)
        };
        let is_rejected = |gpu: &GpuDescription| {
            rejected.iter().any(|error| error.faulty_gpu() == Some(gpu.ordinal))
        };
        let mut drilling =
            Gpus::open(self.own.iter().filter(|gpu| !is_left_to_tasks(gpu) && !is_rejected(gpu)));
        for error in drilling.failures() {
            tracing::error!(%error, "a GPU will not be used");
        }
        if let Some(gpu) = self.models.gpu() {
            tracing::info!(device = %self.models, name = gpu.name(), "language models run on a GPU");
            gpu.variants().iter().for_each(log_variant);
            drilling = drilling.with_models_on(gpu.ordinal());
        }
        drilling.limited(config.gpu_limit)
    }

    /// Offers tasks no GPU that they could not open because of its compute mode.
    fn withhold_unavailable_gpus(&mut self, config: &Config) {
        for (gpu, index) in self.visible.iter().zip(hardware::gpu_indices(&self.visible)) {
            let reason = match gpu.compute_mode {
                ComputeMode::Prohibited => "its compute mode is PROHIBITED",
                ComputeMode::Exclusive if self.has_models_on(gpu) => {
                    "language models run on it and its compute mode is EXCLUSIVE_PROCESS; start \
                     the worker with `--device cpu`, or run `nvidia-smi -c DEFAULT`"
                }
                ComputeMode::Exclusive | ComputeMode::Shared => continue,
            };
            let Some(index) = index.filter(|index| self.task_gpus.contains(index)) else {
                continue;
            };
            self.task_gpus.retain(|other| *other != index);
            if runs_tasks(config) {
                tracing::warn!("tasks cannot use GPU {index}, because {reason}");
            }
        }
    }

    fn has_models_on(&self, gpu: &GpuDescription) -> bool {
        self.models.gpu().is_some_and(|models| models.ordinal() == gpu.ordinal)
    }

    /// Returns the GPU of language models, unless there is none or it has been withdrawn.
    pub(crate) fn gpu(&self) -> Option<&ExactGpu> {
        self.models.gpu().filter(|gpu| gpu.failure().is_none())
    }

    /// Returns the device on which a model is loaded now.
    pub(crate) fn for_models(&self) -> ComputeDevice {
        self.gpu().cloned().map_or(ComputeDevice::Cpu, ComputeDevice::Gpu)
    }

    /// Returns the speed in int8 of the device on which a model is loaded now, as a percentage of its
    /// speed in f32, or 0 if it is unknown. Plans then assume the speed of a GPU's baseline kernels.
    pub(crate) fn int8_speed_percent(&self) -> u32 {
        let speedup = self.gpu().map_or(self.cpu_int8_speedup, |gpu| {
            let (speedup, measured) = self.gpu_int8_speedup?;
            (measured == int8_variant(gpu)).then_some(speedup)
        });
        speedup.map_or(0, Int8Speedup::percent)
    }

    /// Returns the size in bytes of the free memory that the ledger may measure.
    pub(crate) fn free_bytes(&self) -> u64 {
        // The driver needs some memory for the kernels' stacks and its page tables.
        let of_gpu = self.gpu().map(|gpu| gpu.stream().free_bytes() / 32 * 31);
        hardware::free_bytes().min(of_gpu.unwrap_or(u64::MAX))
    }

    /// Checks the GPU of language models regularly. The receiver changes when that GPU falls back
    /// to a baseline kernel or has been withdrawn, after which the worker declares its features again.
    pub(crate) fn monitor(self: &Arc<Self>) -> watch::Receiver<()> {
        let ((sender, receiver), devices) = (watch::channel(()), Arc::clone(self));
        tokio::spawn(async move {
            tokio::select! {
                () = sender.closed() => return,
                () = devices.report_fallbacks(&sender) => {}
                () = devices.until_withdrawn() => sender.send_replace(()),
            }
            sender.closed().await;
        });
        receiver
    }

    /// Logs and announces each tuned kernel that the GPU gives up. This never returns.
    async fn report_fallbacks(&self, changes: &watch::Sender<()>) {
        let Some(gpu) = self.models.gpu() else { return std::future::pending().await };
        let mut known = gpu.variants();
        loop {
            let now = gpu.variants_changed(&known).await;
            now.iter().filter(|choice| !known.contains(choice)).for_each(log_variant);
            known = now;
            changes.send_replace(());
        }
    }

    async fn until_withdrawn(&self) {
        let Some(gpu) = self.models.gpu() else { return std::future::pending().await };
        let error = loop {
            if let Ok(error) = timeout(CHECK_INTERVAL, gpu.withdrawn()).await {
                break error;
            }
            let gpu = gpu.clone();
            // A failed test withdraws the device.
            blocking(move || gpu.confirm()).await.ok();
        };
        tracing::error!(device = %self.models, %error, "the GPU is withdrawn until the worker \
            restarts; language models now run on the CPU");
        self.drilling.withdraw(gpu.ordinal());
    }
}

fn int8_variant(gpu: &ExactGpu) -> Variant {
    let choice = gpu.variants().into_iter().find(|choice| choice.kernel == TunedKernel::Int8);
    choice.map_or(Variant::Baseline, |choice| choice.variant())
}

fn log_variant(choice: &VariantChoice) {
    let (kernel, reason) = (choice.kernel.name(), &choice.reason);
    if choice.is_fallback() {
        tracing::warn!(kernel, %reason, "the GPU falls back to a slower baseline kernel until the \
            worker restarts; please report this with `matrixai drill selftest --gpu`");
    } else {
        let (variant, speedup) = (choice.variant().name(), choice.speedup());
        tracing::info!(kernel, variant, speedup, %reason, "the GPU has chosen a kernel");
    }
}

/// Returns the GPUs that the settings allow tasks to use, numbered as `nvidia-smi` does.
fn allowed_for_tasks(config: &Config, visible: &[GpuDescription]) -> Vec<u32> {
    let mut allowed = config.task_gpus.indices(&VisibleGpus::find(visible));
    if let WorkerDevice::OneOfAll(ordinal) = config.device {
        let own = hardware::gpu_indices(visible).get(ordinal as usize).copied().flatten();
        allowed.retain(|index| Some(*index) == own);
    }
    allowed
}

/// Whether the machine runs anybody's programs or containers, which alone can use task GPUs.
fn runs_tasks(config: &Config) -> bool {
    config.programs.max(config.containers.whose.unwrap_or(Programs::None)) != Programs::None
}
