//! The models and settings with which a server starts.

use crate::{batch_store::BatchStore, offline::ModelFrontend, remote::RemoteModel};
use matrixai_inference::{AdapterId, Encoder, InferenceEngine};
use matrixai_kernels::exact::ThreadPool;
use matrixai_protocol::Hash;
use matrixai_texts::{encoder::EncoderTokenizer, tokenizer::ModelTokenizer};
use std::{fmt, io, sync::Arc};

/// Computes the hash of a model's files. The server calls it once, on a background thread.
pub type Fingerprint = Box<dyn FnOnce() -> io::Result<Hash> + Send>;

/// A loaded model, with the name under which clients request it.
// A server has only a few of these values, and moves each of them once.
#[allow(clippy::large_enum_variant)]
pub enum ServedModel {
    /// A model that generates text.
    Decoder {
        name: String,
        engine: InferenceEngine,
        tokenizer: ModelTokenizer,
        /// The adapter that answers requests for `name`.
        default_adapter: Option<AdapterId>,
        adapters: Vec<ServedAdapter>,
        /// The hash of the files that answer requests for `name`.
        fingerprint: Fingerprint,
    },
    /// A model that computes embeddings.
    Encoder {
        name: String,
        encoder: Encoder,
        thread_pool: ThreadPool,
        tokenizer: EncoderTokenizer,
        fingerprint: Fingerprint,
    },
    /// A model of either kind that runs on other machines.
    Remote {
        name: String,
        frontend: ModelFrontend,
        model: Arc<dyn RemoteModel>,
        /// The hash of the model's files.
        fingerprint: Hash,
    },
}

/// A further name of a decoder, under which it answers with another adapter.
#[derive(Debug)]
pub struct ServedAdapter {
    pub name: String,
    /// The adapter, or `None` for the base model.
    pub id: Option<AdapterId>,
    /// The hash of the adapter's weights and settings, which becomes part of its fingerprint.
    pub hash: Hash,
}

/// The rules by which a server admits requests.
#[derive(Clone)]
pub struct ServerSettings {
    /// The bearer token that clients must send. It is mandatory unless the server listens on a
    /// loopback address.
    pub api_key: Option<String>,
    /// The maximum number of requests that are running or waiting, over all models.
    pub queue_max: usize,
    /// Further host names that clients may send in the `Host` header, with any port.
    pub allowed_hosts: Vec<String>,
    /// Further values of the `Origin` header, whose pages may use the server. `*` allows all of them.
    pub allowed_origins: Vec<String>,
    /// The maximum number of sequences that batches have running or waiting, over all models.
    pub batch_sequences_max: usize,
    /// The storage for files and batches.
    pub batch_store: BatchStore,
}

impl fmt::Debug for ServedModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Decoder { name, .. } | Self::Encoder { name, .. } | Self::Remote { name, .. }) =
            self;
        f.debug_struct("ServedModel").field("name", name).finish_non_exhaustive()
    }
}

/// The key is omitted, so that it cannot reach a log.
impl fmt::Debug for ServerSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerSettings")
            .field("queue_max", &self.queue_max)
            .field("allowed_hosts", &self.allowed_hosts)
            .field("allowed_origins", &self.allowed_origins)
            .field("batch_sequences_max", &self.batch_sequences_max)
            .finish_non_exhaustive()
    }
}
