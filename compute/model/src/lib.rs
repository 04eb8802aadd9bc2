//! The parts of a model that training and inference share: the tensors of an architecture, the
//! weight files that hold them, and the table of rotary position embeddings.

pub mod encoder;
mod error;
mod expert_names;
pub mod experts;
pub mod families;
mod file;
pub mod gguf;
pub mod layer_kinds;
pub mod pieces;
pub mod plan;
pub mod rope;
pub mod samples;
pub mod weights;

pub use error::ModelLoadError;
pub use file::WeightFile;
