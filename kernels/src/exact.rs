//! The bit-reproducible operators for training and inference (protocol.md §2.9, §2.11). Their
//! results depend neither on the CPU nor on the number of threads, because SIMD lanes and threads
//! work on separate outputs and never split or reorder a sum.
//!
//! Every operator is written once, for SIMD vectors of 16 floats (`lanes`). The drilling kernels'
//! tiles are not reused here: those continue a single accumulator over packed operands with a fixed
//! stride, whereas these operators add up blocks and read activations in place.

mod activation;
mod attention;
mod delta;
mod floats;
mod gates;
mod helper_threads;
mod int8;
mod lanes;
mod matrix;
mod packed;
mod paged;
mod product;
mod projection;
mod rounding;
mod rows;
mod sampling;
mod softmax;
mod stored;
mod thread_pool;
mod tile;

pub use activation::Activation;
pub use attention::{AttentionHead, HeadGradients};
pub use delta::{DeltaColumns, DeltaHead};
pub use floats::Floats;
pub use gates::logistic;
pub use lanes::InstructionSet;
pub use matrix::{Matrix, MatrixMut};
pub use packed::BLOCK;
pub use paged::{PAGE_TOKENS, PageLayout, PagedAttention};
pub use product::{Factor, Product, ProductScratch};
pub use projection::ProjectionScratch;
pub use rounding::{GradientScale, Rounding};
pub use rows::{AdamStep, PIECE};
pub use sampling::{BINS_PER_GAP, GAP_MAX, WEIGHT_ONE};
pub(crate) use stored::format::GROUP;
pub use stored::{format::WeightFormat, matrix::StoredMatrix, reference::int8_dot};
pub use thread_pool::{PoolScope, ThreadContext, ThreadPool};
