//! One trace for each job, across processes that pass no context to each other: everybody knows the job's id, and its first 16 bytes are
//! the trace's id, its last 8 that of the root span. So neither the log nor the protocol carries anything for traces, and a trace
//! survives changes of leader and restarts.

use opentelemetry::{
    Context, KeyValue, Value,
    trace::{
        Span as _, SpanBuilder, SpanContext, SpanId, Status, TraceContextExt as _, TraceFlags, TraceId, TraceState,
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
    /// The ids of the root that this thread is making: the SDK takes ids from its generator alone.
    static ROOT: Cell<Option<(TraceId, SpanId)>> = const { Cell::new(None) };
}

/// Random ids, but for the roots of jobs.
#[derive(Debug)]
pub(crate) struct Ids;

impl IdGenerator for Ids {
    fn new_trace_id(&self) -> TraceId {
        ROOT.get().map_or_else(|| RandomIdGenerator::default().new_trace_id(), |(trace, _)| trace)
    }

    fn new_span_id(&self) -> SpanId {
        ROOT.get().map_or_else(|| RandomIdGenerator::default().new_span_id(), |(_, span)| span)
    }
}

/// From now on there are spans of jobs.
pub(crate) fn export_by(tracer: SdkTracer) {
    // A process has one collector.
    let _ = TRACER.set(tracer);
}

/// Something that is done for a job. There is none in a process that exports no traces.
#[derive(Debug)]
pub struct JobSpan(Span);

impl JobSpan {
    /// A step that begins now.
    pub fn begin(job: [u8; 20], name: &'static str) -> Option<Self> {
        Self::begun(job, name, Duration::ZERO)
    }

    /// A step that began so long ago.
    pub fn begun(job: [u8; 20], name: &'static str, ago: Duration) -> Option<Self> {
        let tracer = TRACER.get()?;
        let (trace, root) = ids(job);
        let parent = SpanContext::new(trace, root, TraceFlags::SAMPLED, true, TraceState::NONE);
        Some(Self(builder(name, ago).start_with_context(tracer, &Context::new().with_remote_span_context(parent))))
    }

    /// The whole job, which all steps are under; made once, when it closes.
    pub fn root(job: [u8; 20], ago: Duration) -> Option<Self> {
        let tracer = TRACER.get()?;
        ROOT.set(Some(ids(job)));
        let span = builder("job", ago).start_with_context(tracer, &Context::new());
        ROOT.set(None);
        Some(Self(span).id("job", &job))
    }

    /// With a figure.
    #[must_use]
    pub fn number(self, key: &'static str, value: impl Into<u64>) -> Self {
        self.with(key, i64::try_from(value.into()).unwrap_or(i64::MAX))
    }

    /// With one of the program's own words.
    #[must_use]
    pub fn word(self, key: &'static str, value: &'static str) -> Self {
        self.with(key, value)
    }

    /// With an id, in hex.
    #[must_use]
    pub fn id(self, key: &'static str, id: &[u8; 20]) -> Self {
        self.with(key, id.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
    }

    /// It went well.
    pub fn end(mut self) {
        self.0.end();
    }

    /// It ended so, and was an error if it `failed`.
    pub fn end_as(mut self, outcome: &'static str, failed: bool) {
        if failed {
            self.0.set_status(Status::error(outcome));
        }
        self.word("outcome", outcome).end();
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
