//! Chooses the device on which language models compute. A GPU is used only after it has reproduced
//! the known answers of every kernel, and the CPU's results for whole trainings and generations. The
//! CPU has known answers of its own.
#![forbid(unsafe_code)]

mod choice;
mod known_answers;
mod precision;
pub mod speed;
pub mod trials;

pub use choice::{
    DeviceChoice, MOCK_DRIVER_ENV, Selection, SelectionError, allows_tuned_kernels, mock_driver,
    pass_or_fall_back, qualify, visible_gpus,
};
pub use known_answers::{KnownAnswer, WrongAnswers, check_known_answers};
pub use matrixai_kernels::gpu::exact::{
    ChoiceReason, ComputeDevice, DeviceError, ExactGpu, GPU_KERNELS_ENV, PerKernel, TunedKernel,
    Variant, VariantChoice,
};
pub use precision::measure_int8_speedup;
