//! GGUF, the model format of llama.cpp, in its versions 2 and 3.
//!
//! A file consists of typed metadata, a table of tensors and the tensors' aligned bytes. The reader
//! borrows strings and arrays from the file and checks every count against a limit before using it.
//! [`crate::weights::tensors`] lists the tensors, and [`decoder`] derives the architecture.

mod architecture;
mod decoder;
mod layers;
mod metadata;
mod parts;
mod random;
mod random_settings;
mod rotary;
mod table;
mod value;
mod weights;
mod writer;

pub use decoder::{decoder, decoder_of_parts};
pub use metadata::{GgufMetadata, is_gguf};
pub use parts::{model_name, part_names};
pub use random::{BYTE_TOKENIZER_TOKENS, periodic_model, random_model, random_weights};
pub use table::setting_ranges;
pub(crate) use table::{GgufContents, first_tensor};
pub use writer::GgufWriter;
