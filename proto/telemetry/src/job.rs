//! One distributed trace per job, without context propagation. Every process derives the trace ID
//! from the first 16 bytes of the job ID and the root span ID from its last 8 bytes. Neither the
//! log nor the protocol carries tracing data, and a trace survives leader changes and restarts.

use opentelemetry::{
    Context, KeyValue, Value,
    trace::{
        Span as _, SpanBuilder, SpanContext, SpanId, Status, TraceContextExt as _, TraceFlags,
        TraceId, TraceState,
    },
};
use opentelemetry_sdk::trace::{IdGenerator, RandomIdGenerator, SdkTracer, Span};
use std::{
    cell::Cell,
    sync::OnceLock,
    time::{Duration, SystemTime},
};

static TRACER: OnceLock<SdkTracer> = OnceLock::new();

thread_local! {
    /// The IDs for the root span that this thread is creating. The SDK accepts IDs only from its
    /// generator, so they are passed this way.
    static ROOT: Cell<Option<(TraceId, SpanId)>> = const { Cell::new(None) };
}

/// An ID generator that returns fixed IDs for a job's root span and random IDs otherwise.
#[derive(Debug)]
pub(crate) struct JobIdGenerator;

impl IdGenerator for JobIdGenerator {
    fn new_trace_id(&self) -> TraceId {
        ROOT.get().map_or_else(|| RandomIdGenerator::default().new_trace_id(), |(trace, _)| trace)
    }

    fn new_span_id(&self) -> SpanId {
        ROOT.get().map_or_else(|| RandomIdGenerator::default().new_span_id(), |(_, span)| span)
    }
}

/// Installs the tracer that exports job spans.
pub(crate) fn install_tracer(tracer: SdkTracer) {
    // A process has only one collector, so a second tracer is ignored.
    let _ = TRACER.set(tracer);
}

/// A tracing span for one step of a job. The constructors return `None` in a process that does not
/// export traces.
#[derive(Debug)]
pub struct JobSpan(Span);

impl JobSpan {
    /// Starts a tracing span for a step of a job that begins now.
    pub fn begin(job: [u8; 20], name: &'static str) -> Option<Self> {
        Self::begin_backdated(job, name, Duration::ZERO)
    }

    /// Starts a tracing span for a step of a job that began `ago` before now.
    pub fn begin_backdated(job: [u8; 20], name: &'static str, ago: Duration) -> Option<Self> {
        let tracer = TRACER.get()?;
        let (trace, root) = ids(job);
        let parent = SpanContext::new(trace, root, TraceFlags::SAMPLED, true, TraceState::NONE);
        Some(Self(
            builder(name, ago)
                .start_with_context(tracer, &Context::new().with_remote_span_context(parent)),
        ))
    }

    /// Creates the root span that covers the whole job. The root span is created once, when the job
    /// closes.
    pub fn root(job: [u8; 20], ago: Duration) -> Option<Self> {
        let tracer = TRACER.get()?;
        ROOT.set(Some(ids(job)));
        let span = builder("job", ago).start_with_context(tracer, &Context::new());
        ROOT.set(None);
        Some(Self(span).id("job", &job))
    }

    /// Adds a numeric attribute to the tracing span.
    #[must_use]
    pub fn number(self, key: &'static str, value: impl Into<u64>) -> Self {
        self.with(key, i64::try_from(value.into()).unwrap_or(i64::MAX))
    }

    /// Adds an attribute whose value is a static string to the tracing span.
    #[must_use]
    pub fn label(self, key: &'static str, value: &'static str) -> Self {
        self.with(key, value)
    }

    /// Adds an attribute whose value is an ID in hexadecimal to the tracing span.
    #[must_use]
    pub fn id(self, key: &'static str, id: &[u8; 20]) -> Self {
        self.with(key, id.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
    }

    /// Ends the span successfully.
    pub fn end(mut self) {
        self.0.end();
    }

    /// Ends the span with the given outcome, and marks it as an error if `failed` is true.
    pub fn end_as(mut self, outcome: &'static str, failed: bool) {
        if failed {
            self.0.set_status(Status::error(outcome));
        }
        self.label("outcome", outcome).end();
    }

    fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.0.set_attribute(KeyValue::new(key, value));
        self
    }
}

fn builder(name: &'static str, ago: Duration) -> SpanBuilder {
    let now = SystemTime::now();
    SpanBuilder::from_name(name).with_start_time(now.checked_sub(ago).unwrap_or(now))
}

fn ids(job: [u8; 20]) -> (TraceId, SpanId) {
    let (trace, root) = (std::array::from_fn(|at| job[at]), std::array::from_fn(|at| job[12 + at]));
    (TraceId::from_bytes(trace), SpanId::from_bytes(root))
}
