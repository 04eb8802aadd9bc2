//! A mock trace collector on loopback that accepts OTLP over gRPC, using TLS with its own
//! certificate authority.

use super::DEADLINE;
use matrixai_transport::authority::Authority;
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    common::v1::{KeyValue, any_value::Value},
    trace::v1::Span,
};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, Sender, channel},
    time::Instant,
};
use tokio::{net::TcpListener, runtime::Runtime};
use tonic::{
    Request, Response, Status,
    transport::{Identity, Server, ServerTlsConfig, server::TcpIncoming},
};

/// A trace span, and the name of the service that sent it.
pub type Collected = (String, Span);

#[derive(Debug)]
pub struct Collector {
    pub endpoint: String,
    pub ca: PathBuf,
    /// The trace spans that the mock collector has received so far.
    pub spans: Vec<Collected>,
    incoming: Receiver<Collected>,
    _runtime: Runtime,
}

struct Service(Sender<Collected>);

#[tonic::async_trait]
impl TraceService for Service {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for batch in request.into_inner().resource_spans {
            let service = string_attribute(&batch.resource.unwrap().attributes, "service.name");
            for span in batch.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                // Sending fails if the test has already finished, which is harmless.
                let _ = self.0.send((service.clone(), span));
            }
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    pub fn start(directory: &Path) -> Self {
        let (authority, root) = Authority::create(1).unwrap();
        let own = authority.issue(&[0; 32], &["127.0.0.1".to_owned()], 1).unwrap();
        let ca = directory.join("collector-ca.pem");
        fs::write(&ca, &root.certificate).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let endpoint = format!("https://{}", listener.local_addr().unwrap());
        let (sender, incoming) = channel();
        let tls = ServerTlsConfig::new().identity(Identity::from_pem(&own.certificate, &own.key));
        let server = Server::builder().tls_config(tls).unwrap();
        runtime.spawn(server.serve_with_incoming(
            TraceServiceServer::new(Service(sender)),
            TcpIncoming::from(listener),
        ));
        Self { endpoint, ca, spans: Vec::new(), incoming, _runtime: runtime }
    }

    /// Waits for a span of this name from this service in a job's trace.
    pub fn span(&mut self, job: &[u8], service: &str, name: &str) -> Span {
        let started = Instant::now();
        loop {
            let wanted = |(from, span): &&Collected| {
                from == service && span.name == name && span.trace_id == job[..16]
            };
            if let Some((_, span)) = self.spans.iter().find(wanted) {
                return span.clone();
            }
            let next = self.incoming.recv_timeout(DEADLINE.saturating_sub(started.elapsed()));
            self.spans.push(next.unwrap_or_else(|_| panic!("{service} sent no span {name}")));
            self.spans.extend(self.incoming.try_iter());
        }
    }
}

/// Returns the value of a string attribute, or an empty string if the attribute is missing.
pub fn string_attribute(attributes: &[KeyValue], key: &str) -> String {
    match attributes.iter().find(|pair| pair.key == key).and_then(|pair| pair.value.clone()?.value)
    {
        Some(Value::StringValue(text)) => text,
        _ => String::new(),
    }
}
