//! Measures a GPU's speed in both variants of its products, on the shapes of an 8B Llama.

mod model;
mod products;
mod scale;

pub use model::{MODEL_HOST_BYTES, ModelSpeed, TokenRates, measure_model};
pub use products::{Phase, ProductSpeed, measure_products};
pub use scale::SpeedScale;
