//! A decoder, or a range of its layers, on the device that the caller has chosen.

use crate::{
    backend::{AdapterId, SequenceChunk},
    cache_layout::KvShape,
    cpu::CpuBackend,
    cuda::CudaBackend,
    error::InferenceError,
    forward::Network,
    logits::scored_rows_max,
    rehearsal::{LargestLoad, reserve},
    request::GenerationRequest,
    scheduler::EngineLimits,
};
use matrixai_kernels::{
    Stopped,
    exact::PoolScope,
    gpu::exact::{ComputeDevice, DeviceError},
};
use matrixai_model::{ModelLoadError, WeightFile};
use matrixai_protocol::language::{Decoder, Lora, Precision};
use std::ops::Range;

/// A decoder's weights and adapters, with its KV cache and the buffers of its forward pass.
///
/// A model may hold only a range of the layers. Passing the hidden states from each range to the
/// next gives the bits of the whole model, whichever devices they are on.
#[derive(Debug)]
pub struct Model {
    decoder: Decoder,
    layers: Range<usize>,
    adapters: usize,
    network: DeviceNetwork,
}

#[derive(Debug)]
enum DeviceNetwork {
    Cpu(Box<Network<CpuBackend>>),
    Cuda(Box<Network<CudaBackend>>),
}

/// Evaluates an expression with a network, whose type depends on its device.
macro_rules! with_network {
    ($of:expr, |$network:ident| $work:expr) => {
        match $of {
            DeviceNetwork::Cpu($network) => $work,
            DeviceNetwork::Cuda($network) => $work,
        }
    };
}

impl Model {
    /// Loads a whole decoder for the CPU. Only norms and biases are read and copied, and the
    /// matrices stay in their files.
    ///
    /// # Errors
    /// Fails if the decoder is invalid, or the files do not hold exactly its tensors.
    pub fn load(decoder: &Decoder, files: &[WeightFile]) -> Result<Self, ModelLoadError> {
        Self::load_layers(&ComputeDevice::Cpu, decoder, files, 0..decoder.layers as usize)
    }

    /// Loads a range of a decoder's layers onto a device. The embedding belongs to the first layer,
    /// and the output head to the last.
    ///
    /// # Errors
    /// Fails in the same cases as [`Model::load`], if the range is empty or exceeds the layers, and
    /// if the device fails or has too little memory. A GPU also refuses [`ModelLoadError::MixedExperts`].
    pub fn load_layers(
        device: &ComputeDevice,
        decoder: &Decoder,
        files: &[WeightFile],
        layers: Range<usize>,
    ) -> Result<Self, ModelLoadError> {
        decoder.validate().map_err(|error| ModelLoadError::Spec(error.to_string()))?;
        let (count, range) = (decoder.layers as usize, layers.clone());
        if layers.is_empty() || layers.end > count {
            let reason = format!("{layers:?} is not a range of its {count} layers");
            return Err(ModelLoadError::Spec(reason));
        }
        let network = match device.gpu() {
            None => DeviceNetwork::Cpu(
                Network::load(CpuBackend::default(), decoder, files, range)?.into(),
            ),
            Some(gpu) => DeviceNetwork::Cuda(
                Network::load(CudaBackend::new(gpu), decoder, files, range)?.into(),
            ),
        };
        Ok(Self { decoder: decoder.clone(), layers, adapters: 0, network })
    }

    /// Makes the model compute in a training's precision, so that its logits have the bits of that
    /// training's forward pass. This must precede any forward pass. In f32, which is the default,
    /// the bits are those of training only if the weights are not quantised.
    #[must_use]
    pub fn with_precision(mut self, precision: Precision) -> Self {
        with_network!(&mut self.network, |network| network.set_precision(precision));
        self
    }

    /// Adds a LoRA adapter from a file in PEFT's format. Requests choose an adapter by its id, and
    /// one batch may mix several of them.
    ///
    /// # Errors
    /// Fails if `lora` does not suit the decoder, or the file does not hold exactly its tensors.
    /// The model is then unchanged.
    pub fn add_adapter(
        &mut self,
        lora: &Lora,
        file: &WeightFile,
    ) -> Result<AdapterId, ModelLoadError> {
        let Self { decoder, layers, network, .. } = self;
        with_network!(network, |network| network.add_adapter((decoder, layers), lora, file))?;
        self.adapters += 1;
        Ok(AdapterId(self.adapters - 1))
    }

    /// Removes all adapters, whose ids then become invalid.
    pub fn remove_adapters(&mut self) {
        with_network!(&mut self.network, |network| network.remove_adapters());
        self.adapters = 0;
    }

    /// Replaces the KV cache with an empty one of this many pages, for a caller that runs
    /// [`Model::forward`] without an engine. A GPU reports a lack of memory in [`Model::confirm`].
    pub fn reserve_pages(&mut self, pages: usize) {
        with_network!(&mut self.network, |network| network.reserve_pages(pages));
    }

    /// Copies a page of the KV cache, so that two sequences can continue the tokens in it differently.
    ///
    /// # Panics
    /// Panics if the pages are the same or do not exist.
    pub fn copy_page(&mut self, from: usize, to: usize) {
        with_network!(&mut self.network, |network| network.copy_page(from, to));
    }

    #[must_use]
    pub const fn decoder(&self) -> &Decoder {
        &self.decoder
    }

    pub(crate) const fn is_on_gpu(&self) -> bool {
        matches!(self.network, DeviceNetwork::Cuda(_))
    }

    /// Returns the range of layers that is loaded.
    #[must_use]
    pub fn layers(&self) -> Range<usize> {
        self.layers.clone()
    }

    /// Returns the size of a page of the KV cache, which holds `PAGE_TOKENS` tokens of the loaded
    /// layers.
    #[must_use]
    pub fn page_bytes(&self) -> u64 {
        self.kv_shape().page_bytes()
    }

    /// Returns the number of pages in a recurrent state of the loaded layers, which is 0 if they have none.
    #[must_use]
    pub fn state_pages(&self) -> usize {
        self.kv_shape().state_pages
    }

    fn kv_shape(&self) -> KvShape {
        with_network!(&self.network, |network| network.kv_shape())
    }

    /// Checks that the model's GPU has not failed, and repeats its known-answer tests. No result of
    /// a GPU may be signed until this has succeeded. On the CPU it does nothing.
    ///
    /// # Errors
    /// Returns the device's failure. The model is then unusable.
    pub fn confirm(&self) -> Result<(), DeviceError> {
        with_network!(&self.network, |network| network.confirm())
    }

    /// Returns the failure that has made the model's GPU stop.
    #[must_use]
    pub fn device_failure(&self) -> Option<&DeviceError> {
        with_network!(&self.network, |network| network.failure())
    }

    /// Lowers the context to what the model and its KV cache hold, and returns the number of pages.
    /// A GPU allocates all memory for these limits now, and may lower the cache's size.
    pub(crate) fn prepare(&mut self, limits: &mut EngineLimits) -> Result<usize, InferenceError> {
        let pages = limits.fit(self.kv_shape(), self.decoder.positions)?;
        let (adapters, scored) = (self.adapters, scored_rows_max(self.decoder.vocabulary as usize));
        let load = LargestLoad { limits: *limits, adapters, scored };
        let reserved = with_network!(&mut self.network, |network| reserve(network, &load, pages))?;
        if reserved < pages {
            limits.kv_cache_bytes = reserved as u64 * self.page_bytes();
        }
        Ok(reserved)
    }

    /// Runs the loaded layers on a batch, and appends its tokens to the KV cache. `input` is `None`
    /// if the range starts with the first layer, and otherwise holds the hidden states of the
    /// preceding range for the same batch. On a GPU, an engine or [`Model::reserve_pages`] must have
    /// allocated the pages.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the pass or the device fails. After a cancellation,
    /// earlier tokens in the cache are intact, so the same tokens can be run again.
    ///
    /// # Panics
    /// Panics if the batch is empty, if `input` does not suit the range and the batch, or if a
    /// chunk has a token, position, page or adapter that does not exist.
    pub fn forward(
        &mut self,
        scope: &mut PoolScope<'_>,
        batch: &[SequenceChunk<'_>],
        input: Option<&[f32]>,
    ) -> Result<(), Stopped> {
        with_network!(&mut self.network, |network| network.forward(scope, batch, input))
    }

    /// Returns the residual stream and any channels after the last forward pass, and the last sublayer's output
    /// before it was added to that stream, which cannot be derived from the hidden states. Both have
    /// one row per token, except that the decoder's last layer keeps only each chunk's `outputs`.
    ///
    /// # Errors
    /// Returns `Stopped` if the device has failed.
    pub fn hidden_states(&mut self) -> Result<[&[f32]; 2], Stopped> {
        with_network!(&mut self.network, |network| network.hidden_states())
    }

    /// Returns one row of logits for each of the given rows of [`Model::hidden_states`]. The caller
    /// bounds the memory for logits by asking for a few rows at a time.
    ///
    /// # Errors
    /// Returns `Stopped` if the throttle cancels the computation or the device fails.
    ///
    /// # Panics
    /// Panics if the decoder's last layer is not loaded, or if a row does not exist.
    pub fn logits(&mut self, scope: &mut PoolScope<'_>, rows: &[usize]) -> Result<&[f32], Stopped> {
        with_network!(&mut self.network, |network| network.logits(scope, rows))
    }

    pub(crate) fn check_request(
        &self,
        request: &GenerationRequest,
        context: usize,
    ) -> Result<(), InferenceError> {
        if request.adapter.is_some_and(|adapter| adapter.0 >= self.adapters) {
            return Err(InferenceError::UnknownAdapter);
        }
        request.check(context, self.decoder.vocabulary)
    }
}
