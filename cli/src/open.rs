//! `open`: the web pages on this computer, for its user alone, signed with his key file. No certificate has to be accepted, and no
//! server trusted.

mod evaluation;
mod gate;
mod gateway;
mod steward;

use crate::{
    error::{CliError, Result},
    output,
    verbs::Desk,
};
use actix_web::{
    App, HttpServer,
    middleware::{NormalizePath, from_fn},
    rt::System,
    web::Data,
};
use gate::Gate;
use gateway::Remote;
use matrixai_pages::{Site, security_middleware};
use serde_json::json;
use std::{
    fs, io,
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};
use steward::{Scratch, Steward};
use tokio::{
    runtime::Runtime,
    signal::unix::{SignalKind, signal},
};

/// Programs that show an address in the user's browser: of desktops, of WSL, of macOS.
const OPENERS: [&str; 3] = ["xdg-open", "wslview", "open"];

/// Serves until the user ends it. `ca`: the file of `--tls-ca`.
pub(crate) fn run(runtime: Runtime, desk: Desk, ca: Option<PathBuf>, (port, browser): (u16, bool)) -> Result<()> {
    let scratch = Scratch::new()?;
    let steward = Steward::new(&desk, ca, scratch.0.clone())?;
    let remote = Remote::new(runtime.block_on(desk.client())?, runtime.handle().clone());
    let failed = |error| CliError::local(&format!("listen at 127.0.0.1:{port}"), error);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(failed)?;
    let gate = Data::new(Gate::new(listener.local_addr().map_err(failed)?.port())?);
    let site = Data::new(Site::new(Box::new(remote), Some(Box::new(steward))));
    let served = System::new().block_on(async {
        let (pages, guard) = (site.clone(), gate.clone());
        let server = HttpServer::new(move || {
            App::new()
                .wrap(NormalizePath::trim())
                .wrap(from_fn(gate::admitted))
                .wrap(from_fn(security_middleware))
                .app_data(guard.clone())
                .configure(|service| matrixai_pages::routes(service, pages.clone()))
        });
        let server = server.workers(1).disable_signals().listen(listener)?.run();
        let (mut interrupt, mut terminate, mut hangup) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
        let address = gate.address();
        output::show(desk.format, &json!({ "address": address }), || {
            format!("Your pages are at\n  {address}\nWhoever has this address can spend your money. Ctrl-C ends them; rents and jobs go on.")
        });
        if browser {
            show(&address, &scratch.0.join("open.html"))?;
        }
        let handle = server.handle();
        let ended = async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                _ = hangup.recv() => {}
            }
            handle.stop(false).await;
        };
        tokio::join!(server, ended).0
    });
    served.map_err(|error| CliError::local("serve the pages", error))
}

/// Opens a file that leads to the address: on a command line, other users of this computer would see its token.
fn show(address: &str, file: &Path) -> io::Result<()> {
    fs::write(
        file,
        format!(
            "<!doctype html><title>MatrixAI</title><meta http-equiv=\"refresh\" content=\"0;url={address}&amp;anew\">"
        ),
    )?;
    let start = |opener| {
        Command::new(opener).arg(file).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()
    };
    match OPENERS.into_iter().find_map(start) {
        Some(mut opener) => drop(std::thread::spawn(move || opener.wait())),
        None => output::note("No browser was found: paste the address into one."),
    }
    Ok(())
}
