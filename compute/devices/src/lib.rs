//! Chooses the device on which language models compute. A GPU is used only after it has reproduced
//! the known answers of every kernel, and the CPU's results for whole trainings and generations.
#![forbid(unsafe_code)]

mod choice;
pub mod trials;

pub use choice::{
    DeviceChoice, MOCK_DRIVER_ENV, Selection, SelectionError, mock_driver, qualify, visible_gpus,
};
pub use matrixai_kernels::gpu::exact::{ComputeDevice, DeviceError, ExactGpu};
