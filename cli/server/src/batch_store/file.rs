//! A stored file: the input of a batch, or its results.

use crate::batch_store::quota::ChargedBytes;
use bytes::Bytes;
use serde_json::{Value, json};

pub(super) const INPUT_PURPOSE: &str = "batch";
pub(super) const OUTPUT_PURPOSE: &str = "batch_output";

pub(super) struct StoredFile {
    pub(super) name: String,
    pub(super) purpose: &'static str,
    pub(super) content: Bytes,
    /// Whether a client has requested the contents.
    pub(super) is_requested: bool,
    pub(super) created_at: i64,
}

impl StoredFile {
    pub(super) fn new(
        name: String,
        purpose: &'static str,
        mut content: ChargedBytes,
        created_at: i64,
    ) -> Self {
        content.shrink_to_fit();
        Self { name, purpose, content: Bytes::from_owner(content), is_requested: false, created_at }
    }

    /// Returns the `file` object of the OpenAI API.
    pub(super) fn describe(&self, id: &str) -> Value {
        json!({
            "id": id,
            "object": "file",
            "bytes": self.content.len(),
            "created_at": self.created_at,
            "expires_at": null,
            "filename": self.name,
            "purpose": self.purpose,
            "status": "processed",
            "status_details": null,
        })
    }
}
