//! A gRPC server that hands the encoded messages of every call to one function, which can answer them itself
//! or forward them to a real coordinator.
#![allow(clippy::unwrap_used)]

use futures::{
    StreamExt as _, TryStreamExt as _,
    future::{BoxFuture, Ready, ready},
    stream::{self, BoxStream},
};
use prost::bytes::{Buf as _, BufMut as _};
use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::{net::TcpListener, runtime::Runtime};
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::{Service, http},
    server::StreamingService,
    transport::{Channel, Server, server::TcpIncoming},
};

pub type Requests = Request<BoxStream<'static, Vec<u8>>>;
pub type Replies = BoxStream<'static, Result<Vec<u8>, Status>>;

/// Serves calls at a loopback address, and returns the address that was bound. The function gets each call's
/// path, such as `/matrixai.v1.Ledger/Submit`.
pub fn serve(
    runtime: &Runtime,
    address: &str,
    answer: impl Fn(&str, Requests) -> Replies + Send + Sync + 'static,
) -> String {
    let listener = runtime.block_on(TcpListener::bind(address)).unwrap();
    let bound = listener.local_addr().unwrap().to_string();
    let service = Interposer { answer: Arc::new(answer), path: String::new() };
    runtime.spawn(
        Server::builder()
            .serve_with_incoming(service, TcpIncoming::from(listener).with_nodelay(Some(true))),
    );
    bound
}

/// Forwards a call to a coordinator.
pub fn forward(channel: Channel, path: &str, requests: Requests) -> Replies {
    let path = path.parse().unwrap();
    let call = async move {
        let mut client = tonic::client::Grpc::new(channel);
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok::<_, Status>(client.streaming(requests, path, Verbatim).await?.into_inner())
    };
    stream::once(call).try_flatten().boxed()
}

type Answer = dyn Fn(&str, Requests) -> Replies + Send + Sync;

#[derive(Clone)]
struct Interposer {
    answer: Arc<Answer>,
    path: String,
}

impl Service<http::Request<Body>> for Interposer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let call = Call(Self { path: request.uri().path().to_owned(), ..self.clone() });
        Box::pin(
            async move { Ok(tonic::server::Grpc::new(Verbatim).streaming(call, request).await) },
        )
    }
}

struct Call(Interposer);

impl StreamingService<Vec<u8>> for Call {
    type Response = Vec<u8>;
    type ResponseStream = Replies;
    type Future = Ready<Result<Response<Replies>, Status>>;

    fn call(&mut self, request: Request<Streaming<Vec<u8>>>) -> Self::Future {
        let requests =
            request.map(|messages| messages.filter_map(|message| ready(message.ok())).boxed());
        ready(Ok(Response::new((self.0.answer)(&self.0.path, requests))))
    }
}

/// The codec that leaves messages encoded.
struct Verbatim;

impl Codec for Verbatim {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Verbatim {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining()).into()))
    }
}
