//! Remote models for tests, which compute with the processor of a rented machine.

use crate::{
    batch_store::BatchStore,
    offline::{ModelFrontend, text_constraints},
    remote::{RemoteEvent, RemoteModel},
    settings::{ServedModel, ServerSettings},
    tests::fixture::{
        CONTEXT, DECODER, ENCODER, PATIENCE, TOKENIZER_FILES, TestServer, VOCABULARY,
        decoder_weights, encoder_parts, encoder_weights, settings,
    },
};
use actix_web::rt::{System, time::timeout};
use matrixai_answers::{ModelFiles, ModelShape, PinnedModel, Processor};
use matrixai_kernels::gpu::exact::ComputeDevice;
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool},
};
use matrixai_model::{WeightFile, gguf};
use matrixai_proto::v1;
use matrixai_protocol::language::{BaseModel, ModelFile};
use matrixai_texts::tokenizer::ModelTextFiles;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, mpsc};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// The seed of the sequences that the machine passes to the test instead of answering them.
pub(super) const HELD_SEED: u64 = 99;
pub(super) const BATCH_SEQUENCES_MAX: usize = 3;

/// A sequence that stays in flight until the test ends it or the server cancels it.
pub(super) struct HeldSequence(pub(super) UnboundedSender<RemoteEvent>);

pub(super) struct RentedServer {
    pub(super) server: TestServer,
    pub(super) store: BatchStore,
    held: mpsc::Receiver<HeldSequence>,
}

struct TestMachine {
    processor: Mutex<Processor>,
    /// The nonce of each completed sequence.
    receipts: Mutex<Vec<String>>,
    held: mpsc::Sender<HeldSequence>,
}

impl RentedServer {
    /// Starts a server whose models have the same weights as those of [`TestServer::start`].
    pub(super) fn start() -> Self {
        let (sender, held) = mpsc::channel();
        let decoder = remote_decoder(&sender);
        let (config, texts) = encoder_parts();
        let (context, shape) = (config.sequence_max as usize, ModelShape::Encoder(config));
        let encoder = remote(ENCODER, (shape, encoder_weights()), (&texts, context), &sender);
        let settings = ServerSettings { batch_sequences_max: BATCH_SEQUENCES_MAX, ..settings(1) };
        let store = settings.batch_store.clone();
        Self { server: TestServer::with(vec![decoder, encoder], settings), store, held }
    }

    pub(super) fn next_held(&self) -> HeldSequence {
        self.held.recv_timeout(PATIENCE).unwrap()
    }

    pub(super) fn has_further_held(&self) -> bool {
        self.held.try_recv().is_ok()
    }
}

impl HeldSequence {
    /// Ends the sequence with an empty answer.
    pub(super) fn answer(self) {
        let end = v1::Answer { end: v1::AnswerEnd::Stop.into(), ..Default::default() };
        self.0.send(RemoteEvent::Part(end)).unwrap();
        self.0.send(RemoteEvent::Done(0)).unwrap();
    }

    pub(super) fn await_cancellation(self) {
        System::new().block_on(async { timeout(PATIENCE, self.0.closed()).await }).unwrap();
    }
}

impl RemoteModel for TestMachine {
    fn submit(
        &self,
        nonce: &str,
        _: u64,
        request: v1::InferenceRequest,
    ) -> UnboundedReceiver<RemoteEvent> {
        let (events, receiver) = unbounded_channel();
        if request.seed == HELD_SEED {
            // A test that has ended no longer takes sequences.
            self.held.send(HeldSequence(events)).ok();
            return receiver;
        }
        let mut processor = self.processor.lock().unwrap();
        processor.apply(v1::SequenceInput { start: Some(request), ..Default::default() });
        while !processor.is_idle() {
            for progress in processor.step(&mut Unthrottled).unwrap() {
                events.send(RemoteEvent::Part(progress.part)).unwrap();
                if let Some(end) = progress.end {
                    self.receipts.lock().unwrap().push(nonce.to_owned());
                    events.send(RemoteEvent::Done(end.unwrap().cached_tokens)).unwrap();
                }
            }
        }
        receiver
    }

    fn receipt(&self, nonce: &str, _: u64) -> Option<Value> {
        let count = self.receipts.lock().unwrap().iter().filter(|of| *of == nonce).count();
        (count > 0).then(|| json!({ "sequences": count }))
    }
}

pub(super) fn remote_decoder(held: &mpsc::Sender<HeldSequence>) -> ServedModel {
    let weights = decoder_weights();
    let shape = ModelShape::Decoder(gguf::decoder(&weights).unwrap());
    remote(DECODER, (shape, weights), (&TOKENIZER_FILES, CONTEXT), held)
}

pub(super) fn remote(
    name: &str,
    (shape, weights): (ModelShape, WeightFile),
    (texts, context): (&ModelTextFiles, usize),
    held: &mpsc::Sender<HeldSequence>,
) -> ServedModel {
    let frontend = ModelFrontend::new(&shape, texts, context, Default::default()).unwrap();
    let text = matches!(shape, ModelShape::Decoder(_))
        .then(|| text_constraints(&serde_json::to_vec(texts).unwrap(), VOCABULARY).unwrap().into());
    let model = PinnedModel {
        training: None,
        shape,
        weights: BaseModel { hub: None, files: Vec::new() },
        merged_adapter: None,
        adapter: None,
        texts: ModelFile { name: "texts".to_owned(), sha256: [0; 32], bytes: 0 },
        context,
        pieces: Vec::new(),
        key: [0; 32],
    };
    let files = ModelFiles { weights: vec![weights], merged_adapter: None, adapter: None, text };
    let resources = (&ComputeDevice::Cpu, ThreadPool::new(InstructionSet::fastest(), 1), 256 << 20);
    let processor = Processor::load(&model, files, model.all_layers(), resources, 8).unwrap();
    let machine =
        TestMachine { processor: processor.into(), receipts: Mutex::default(), held: held.clone() };
    let (name, model) = (name.to_owned(), Arc::new(machine));
    ServedModel::Remote { name, frontend, model, fingerprint: [1; 32] }
}
