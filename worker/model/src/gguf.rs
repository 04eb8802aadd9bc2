//! GGUF, the single-file model format of llama.cpp, in its versions 2 and 3.
//!
//! A file consists of typed metadata, a table of tensors and the tensors' aligned bytes. The reader
//! borrows strings and arrays from the file and checks every count against a limit before using it.
//! [`crate::weights::tensors`] lists the tensors, and [`decoder`] derives the architecture.

mod architecture;
mod decoder;
mod metadata;
mod random;
mod rotary;
mod table;
mod value;
mod writer;

pub use decoder::decoder;
pub use metadata::{GgufMetadata, is_gguf};
pub use random::{BYTE_TOKENIZER_TOKENS, random_model};
pub(crate) use table::GgufContents;
pub use table::setting_ranges;
pub use writer::GgufWriter;
