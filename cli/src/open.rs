//! The `open` subcommand: serves the web pages on localhost for the current user only, signing with
//! the user's key file. The user needs neither to accept a certificate nor to trust a server.

mod arrays;
mod auth;
mod background;
mod evaluation;
mod gateway;
mod generation;
mod inference;
mod key_holder;
mod training;

use crate::{commands::CliContext, output};
use actix_web::{
    App, HttpServer,
    middleware::{NormalizePath, from_fn},
    rt::System,
    web::Data,
};
use auth::AccessGuard;
use gateway::ClientGateway;
use key_holder::{LocalKeyHolder, ScratchDir};
use matrixai_client::{Error, Result};
use matrixai_pages::{Site, security_middleware};
use matrixai_platform::{
    browser,
    signals::{Hangup, StopSignals},
};
use serde_json::json;
use std::{
    fs, io,
    net::{Ipv4Addr, TcpListener},
    path::Path,
};
use tokio::runtime::Runtime;

/// Serves the pages until the process is interrupted.
pub(crate) fn run(
    runtime: Runtime,
    context: CliContext,

    (port, browser): (u16, bool),
) -> Result<()> {
    let scratch = ScratchDir::new()?;
    let key_holder = LocalKeyHolder::new(&context, scratch.0.clone())?;
    let remote = ClientGateway::new(runtime.block_on(context.client())?, runtime.handle().clone());
    let failed = |error| Error::local(&format!("listen at 127.0.0.1:{port}"), error);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(failed)?;
    let gate = Data::new(AccessGuard::new(listener.local_addr().map_err(failed)?.port())?);
    let site = Data::new(Site::new(Box::new(remote), Some(Box::new(key_holder))));
    let served = System::new().block_on(async {
        let (pages, guard) = (site.clone(), gate.clone());
        let server = HttpServer::new(move || {
            App::new()
                .wrap(NormalizePath::trim())
                .wrap(from_fn(auth::require_token))
                .wrap(from_fn(security_middleware))
                .app_data(guard.clone())
                .configure(|service| matrixai_pages::routes(service, pages.clone()))
        });
        let server = server.workers(1).disable_signals().listen(listener)?.run();
        let mut signals = StopSignals::listen(Hangup::Catch)?;
        let address = gate.address();
        output::show(context.format, &json!({ "address": address }), || {
            format!(
                "Your pages are at\n  {address}\nAnyone who has this address can spend your \
                 money. Ctrl-C stops the server; rentals and jobs continue."
            )
        });
        if browser {
            open_browser(&address, &scratch.0.join("open.html"))?;
        }
        let handle = server.handle();
        let ended = async {
            signals.recv().await;
            handle.stop(false).await;
        };
        tokio::join!(server, ended).0
    });
    served.map_err(|error| Error::local("serve the pages", error))
}

/// Opens the browser on a file that redirects to the address, because other users could see its
/// token on a command line.
fn open_browser(address: &str, file: &Path) -> io::Result<()> {
    fs::write(
        file,
        format!(
            "<!doctype html><title>MatrixAI</title><meta http-equiv=\"refresh\" \
             content=\"0;url={address}&amp;anew\">"
        ),
    )?;
    if !browser::open_file(file) {
        output::note("No browser was found: paste the address into one.");
    }
    Ok(())
}
