//! `serve`: offers language models with the OpenAI API. `serve_rented.rs` provides the models that
//! run on other machines.

use crate::{
    args::ServeArgs,
    language::{line, served::ServedModels},
    output::{self, Format},
};
use actix_web::{dev::Server, rt::System};
use indicatif::HumanBytes;
use matrixai_client::{Error, Result};
use matrixai_platform::{
    dirs,
    fs::create_private_dir_all,
    signals::{Hangup, StopSignals},
};
use matrixai_server::{BatchStore, ServerError, ServerSettings};
use matrixai_transport::is_loopback;
use serde_json::json;
use std::{
    fs,
    future::pending,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _},
    path::PathBuf,
};

const API_KEY_BYTES_MAX: usize = 1024;

/// Serves models on this machine until the process receives SIGINT or SIGTERM.
pub(crate) fn run(args: &ServeArgs, format: Format) -> Result<()> {
    let listener = listen(args)?;
    serve(
        listener,
        ServedModels::load(&args.served.options(), args.embedding_model.as_deref())?,
        (args, format),
        pending(),
    )
}

/// Claims the server's address. This comes first, because loading a model may begin with a long
/// download.
pub(super) fn listen(args: &ServeArgs) -> Result<TcpListener> {
    bind(&args.listen, &listen_addresses(&args.listen, args.api_key.as_deref())?)
}

pub(super) fn bind(listen: &str, addresses: &[SocketAddr]) -> Result<TcpListener> {
    TcpListener::bind(addresses).map_err(|error| {
        Error::local(&format!("listen at {listen}"), error)
            .with_hint("; choose another address with --listen")
    })
}

/// Prints the server's address, and answers requests until a signal arrives or `failure` completes.
pub(super) fn serve(
    listener: TcpListener,
    ServedModels { models, names, context, kv_cache_bytes }: ServedModels,
    (args, format): (&ServeArgs, Format),
    failure: impl Future<Output = Error>,
) -> Result<()> {
    let address = listener.local_addr().map_err(|error| Error::local("listen", error))?;
    let batch_store = BatchStore::default();
    let replicas = if args.served.here { 1 } else { usize::from(args.replicas) };
    let settings = ServerSettings {
        api_key: args.api_key.clone(),
        queue_max: args.queue.into(),
        allowed_hosts: args.allowed_hosts.clone(),
        allowed_origins: args.allowed_origins.clone(),
        // Batches leave one sequence free, so that an interactive request can start at once.
        batch_sequences_max: (usize::from(args.served.batch) * replicas - 1).max(1),
        batch_store: batch_store.clone(),
    };

    let base_url = base_url(address);
    let value = json!({
        "base_url": base_url,
        "address": address.to_string(),
        "models": names,
        "context": context,
        "kv_cache_bytes": kv_cache_bytes,
    });
    let mut page = vec![line("Base URL", &base_url), line("Models", &names.join(", "))];
    let kv_cache =
        kv_cache_bytes.map(|bytes| format!(", with a KV cache of up to {}", HumanBytes(bytes)));
    let kv_cache = kv_cache.unwrap_or_default();
    page.extend(context.map(|context| line("Context", &format!("{context} tokens{kv_cache}"))));
    page.push(line("API key", if args.api_key.is_some() { "required" } else { "not required" }));
    // Agents assume a far longer context for a model that they do not know.
    page.extend(context.map(|context| {
        let text = format!(
            "need model_context_window = {context} (Codex CLI) or \
             CLAUDE_CODE_MAX_CONTEXT_TOKENS={context} (Claude Code); see docs/reference/agent-apis.md"
        );
        line("Agents", &text)
    }));

    let start = || {
        matrixai_server::serve(listener, models, settings).inspect(|_| {
            output::show(format, &value, || page.join("\n"));
            if !is_loopback(address.ip()) {
                output::note(&format!(
                    "Other machines can connect to {address}. The connections are not encrypted, so \
                     use a reverse proxy with TLS on a network that you do not trust."
                ));
            }
        })
    };
    let served = run_server(start, failure, false);
    for (name, content) in batch_store.close() {
        output::note(&match save_batch_results(&name, content.as_ref()) {
            Ok(path) => {
                format!("Batch results that were not downloaded are in {}.", path.display())
            }
            Err(error) => format!("The batch results in {name} could not be saved: {error}."),
        });
    }
    served
}

/// Starts a server, and runs it until a signal arrives or `failure` completes. If it `drains`, its running
/// requests then get a few seconds to finish.
pub(super) fn run_server(
    start: impl FnOnce() -> std::result::Result<Server, ServerError>,
    failure: impl Future<Output = Error>,
    drains: bool,
) -> Result<()> {
    System::new().block_on(async {
        let failed = |error: io::Error| Error::local("serve the models", error);
        // The signals are caught before the address is printed, so that a script may send them as
        // soon as it has read that line.
        let mut signals = StopSignals::listen(Hangup::Leave).map_err(failed)?;
        let server = start().map_err(|error| Error::local("start the server", error))?;
        output::hint("Ctrl-C stops the server.");
        let (handle, mut running) = (server.handle(), actix_web::rt::spawn(server));
        let verdict = tokio::select! {
            ended = &mut running => return ended.map_err(io::Error::other).flatten().map_err(failed),
            _ = signals.recv() => Ok(()),
            error = failure => Err(error),
        };
        // After a failure, the requests that it has failed still get their error responses.
        handle.stop(drains || verdict.is_err()).await;
        verdict
    })
}

/// Writes a batch's result file to a private directory. The results may have cost money, and the
/// server stops without warning when its budget is spent.
fn save_batch_results(name: &str, content: &[u8]) -> io::Result<PathBuf> {
    let state = dirs::state().ok_or_else(|| io::Error::other("the user has no home directory"))?;
    let directory = state.join("matrixai").join("batches");
    create_private_dir_all(&directory)?;
    let path = directory.join(name);
    fs::write(&path, content).map(|()| path)
}

pub(super) fn resolve(listen: &str) -> Result<Vec<SocketAddr>> {
    listen.to_socket_addrs().map(Vec::from_iter).map_err(|error| {
        Error::usage(format!(
            "--listen is {listen:?}, and must be a host and a port such as 127.0.0.1:7650: {error}"
        ))
    })
}

/// Resolves `--listen`, and fails if other machines could use the server without a key.
fn listen_addresses(listen: &str, api_key: Option<&str>) -> Result<Vec<SocketAddr>> {
    let is_valid = |key: &str| {
        (1..=API_KEY_BYTES_MAX).contains(&key.len()) && key.bytes().all(|b| b.is_ascii_graphic())
    };
    if api_key.is_some_and(|key| !is_valid(key)) {
        return Err(Error::usage(format!(
            "the API key (--api-key or MATRIXAI_API_KEY) must have 1 to {API_KEY_BYTES_MAX} \
             printable ASCII characters, without spaces"
        )));
    }
    let addresses = resolve(listen)?;
    if api_key.is_none() && !addresses.iter().all(|address| is_loopback(address.ip())) {
        return Err(Error::usage(format!(
            "other machines can connect to {listen}, so the server needs an API key: set \
             MATRIXAI_API_KEY or give --api-key"
        )));
    }
    Ok(addresses)
}

/// Returns the URL at which a client on this machine reaches the API.
pub(super) fn base_url(mut address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    format!("http://{address}/v1")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_need_no_key() {
        for listen in ["127.0.0.1:0", "127.8.0.1:80", "[::1]:0", "[::ffff:127.0.0.1]:0"] {
            assert!(listen_addresses(listen, None).is_ok(), "{listen}");
        }
        for listen in ["0.0.0.0:0", "[::]:0", "192.0.2.1:80"] {
            let error = listen_addresses(listen, None).unwrap_err();
            assert!(error.message().contains("needs an API key"), "{listen}");
            assert!(listen_addresses(listen, Some("")).is_err(), "{listen}");
            assert!(listen_addresses(listen, Some("secret")).is_ok(), "{listen}");
        }
    }

    #[test]
    fn an_invalid_key_is_not_repeated_in_the_error() {
        let error = listen_addresses("127.0.0.1:0", Some("open sesame")).unwrap_err();
        assert!(!error.message_with_hint().contains("sesame"));
    }

    #[test]
    fn the_base_url_names_an_address_that_clients_can_connect_to() {
        let urls = ["0.0.0.0:1", "[::]:2", "192.0.2.1:3"].map(|at| base_url(at.parse().unwrap()));
        assert_eq!(urls, ["http://127.0.0.1:1/v1", "http://[::1]:2/v1", "http://192.0.2.1:3/v1"]);
    }
}
