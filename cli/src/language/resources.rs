//! The device, the memory and the threads with which a model runs on this machine.

use super::memory;
use crate::output;
use matrixai_client::{Error, Result, training::language::Pretrained};
use matrixai_devices::{ComputeDevice, DeviceChoice, DeviceError};
use matrixai_kernels::exact::{InstructionSet, ThreadPool};
use matrixai_protocol::language::{ExpertStorage, MixtureForm};
use std::{fs, path::Path};

/// The maximum number of tokens in one forward pass. Activation memory grows with this number.
pub(super) const BATCH_TOKENS: usize = 256;

/// Returns the user's choice of a device, or the CPU if GPUs do not support what the verb says for this model.
/// A user who has asked for a GPU is then told why it is not used.
pub(crate) fn device_for(
    (verb, is_supported): (&str, bool),
    choice: Option<DeviceChoice>,
) -> Option<DeviceChoice> {
    if is_supported {
        return choice;
    }
    if let Some(DeviceChoice::Cuda(ordinal)) = choice {
        output::note(&format!(
            "computing on the CPU instead of cuda:{ordinal}, because GPUs cannot {verb} this \
             model's architecture"
        ));
    }
    Some(DeviceChoice::Cpu)
}

/// Loads a model onto the chosen device. With `auto`, a GPU that is faulty or too small is passed
/// over for the CPU, with a note that says why.
pub(crate) fn on_device<T>(
    choice: Option<DeviceChoice>,
    mut load: impl FnMut(&ComputeDevice) -> Result<T>,
) -> Result<T> {
    let choice = choice.unwrap_or_default();
    let selection = choice.select(1.0).map_err(|error| {
        Error::refused(error.to_string())
            .named("no_device")
            .with_hint("; to use no GPU, add --device cpu")
    })?;
    selection
        .rejected
        .iter()
        .for_each(|error| output::note(&format!("{error}, so it is not used")));
    let device = &selection.device;
    let Some(gpu) = device.gpu() else {
        if !selection.rejected.is_empty() {
            output::note("computing on the CPU");
        }
        return load(device);
    };
    match load(device) {
        Ok(loaded) => {
            output::note(&format!("computing on {device} ({})", gpu.name()));
            for fallback in gpu.variants().iter().filter(|choice| choice.is_fallback()) {
                output::note(&fallback.to_string());
            }
            Ok(loaded)
        }
        Err(error) if choice == DeviceChoice::Auto => load(&ComputeDevice::Cpu).inspect(|_| {
            output::note(&format!("computing on the CPU instead of {device}: {}", error.message()));
        }),
        Err(error) => Err(error),
    }
}

/// Returns the error of a GPU that has failed while it computed.
pub(crate) fn device_error(error: &DeviceError) -> Error {
    Error::local("compute", error)
        .named("device_failed")
        .with_hint("; to use no GPU, add --device cpu")
}

/// Returns a thread pool, by default with one thread per CPU core.
pub(crate) fn thread_pool(threads: Option<u16>) -> ThreadPool {
    let threads = threads
        .map_or_else(|| std::thread::available_parallelism().map_or(1, usize::from), usize::from);
    ThreadPool::new(InstructionSet::fastest(), threads)
}

/// Fails unless the model's weights fit into free memory, and returns their size in bytes.
///
/// The weight files are mapped, so a larger model would not be killed. But every token reads all
/// weights, which would then come from the disk each time.
pub(super) fn check_weights_fit(saved: &Pretrained) -> Result<u64> {
    let name = saved.name();
    let bytes = local_weight_bytes(Path::new(&name)).unwrap_or_else(|| {
        // The size of a model on the Hub is estimated from the smallest format that its files can
        // have. Q4_0 takes 18 bytes for 32 weights, and BF16 takes 64. MXFP4 is about as small as Q4_0.
        let mixture = saved.decoder().features.extensions.mixture;
        let is_mxfp4 =
            matches!(mixture, MixtureForm::Clamped { storage: ExpertStorage::Mxfp4, .. });
        let block_bytes = if is_mxfp4 || name.ends_with(".gguf") { 18 } else { 64 };
        saved.decoder().parameters() / 32 * block_bytes
    });
    memory::check_memory(bytes, "use a smaller model, or a quantised GGUF file")?;
    Ok(bytes)
}

/// Returns the size of a GGUF file, or of the safetensors files in a model's directory.
fn local_weight_bytes(path: &Path) -> Option<u64> {
    let found = fs::metadata(path).ok()?;
    if found.is_file() {
        let parts = matrixai_model::gguf::part_names(path.file_name()?.to_str()?);
        return parts
            .iter()
            .map(|part| Some(fs::metadata(path.with_file_name(part)).ok()?.len()))
            .sum();
    }
    let sizes = fs::read_dir(path).ok()?.flatten().filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let is_weights = name.starts_with("model") && name.ends_with(".safetensors");
        fs::metadata(entry.path()).ok().filter(|_| is_weights).map(|found| found.len())
    });
    Some(sizes.sum())
}
