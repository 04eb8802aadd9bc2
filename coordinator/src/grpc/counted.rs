//! Counts gRPC calls by method and status code. A call that fails immediately has its code in the
//! headers; any other has it in the trailers.

use http_body::{Frame, SizeHint};
use prometheus::IntCounterVec;
use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};
use tonic::{
    Code, Status,
    body::Body,
    codegen::{
        Bytes,
        http::{HeaderMap, Response, Uri},
    },
};

/// The method label for calls that no service recognises. Callers choose those paths, so using them
/// as labels would create unbounded series.
const OTHER: &str = "other";

/// Wraps a response so that the call is counted when it ends. `path` is `None` if no service
/// handled the call.
pub(super) fn counted(
    calls: IntCounterVec,
    path: Option<Uri>,
    response: Response<Body>,
) -> Response<Body> {
    let code = code_in(response.headers());
    let call = Call { calls, path: path.filter(|_| code != Some(Code::Unimplemented)), code };
    if code.is_some() {
        response
    } else {
        response.map(|body| Body::new(CountedBody { body, call }))
    }
}

/// A call in progress, which increments the counter when it is dropped.
struct Call {
    calls: IntCounterVec,
    path: Option<Uri>,
    code: Option<Code>,
}

impl Drop for Call {
    fn drop(&mut self) {
        let method = self.path.as_ref().map_or(OTHER, |uri| uri.path().trim_start_matches('/'));
        // A call without a status code was cancelled by the caller.
        let code = format!("{:?}", self.code.unwrap_or(Code::Cancelled));
        self.calls.with_label_values(&[method, &code]).inc();
    }
}

struct CountedBody {
    body: Body,
    call: Call,
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let code = match &frame {
            Some(Ok(frame)) => frame.trailers_ref().and_then(code_in),
            Some(Err(status)) => Some(status.code()),
            None => None,
        };
        self.call.code = self.call.code.or(code);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

fn code_in(headers: &HeaderMap) -> Option<Code> {
    headers.get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use prometheus::{Opts, core::Collector as _};

    #[test]
    fn made_up_paths_make_no_series() {
        let calls = IntCounterVec::new(Opts::new("calls", "Calls"), &["method", "code"]).unwrap();
        let call = |path: &str, response| {
            drop(counted(calls.clone(), Some(path.parse().unwrap()), response))
        };
        for number in 0..10 {
            call(&format!("/a.Jobs/{number}"), Status::unimplemented("").into_http());
        }
        call("/a.Jobs/Get?any=thing", Status::not_found("").into_http());
        call("/a.Jobs/Watch", Response::new(Body::empty()));
        assert_eq!(calls.collect()[0].get_metric().len(), 3);
        let labels =
            [["other", "Unimplemented"], ["a.Jobs/Get", "NotFound"], ["a.Jobs/Watch", "Cancelled"]];
        assert_eq!(labels.map(|labels| calls.with_label_values(&labels).get()), [10, 1, 1]);
    }
}
