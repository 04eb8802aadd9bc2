//! `login --sso`, which gets a short-lived delegated key through the cluster's portal.
//!
//! A context keeps one key pair for each team, and a later sign-on renews it, so that encrypted jobs
//! stay readable. Only the public key leaves this computer.

use crate::{args::LoginArgs, confirm, contexts::ContextStore, keys, output};
use futures::{StreamExt as _, stream::FuturesUnordered};
use matrixai_client::{Client, Error, Result, Signer, access};
use matrixai_platform::browser;
use matrixai_portal::{
    PortalClient,
    api::{
        CODE_PARAMETER, GrantRequest, Granted, LOOPBACK_PATH, SIGN_ON_MS_MAX, SignOnProof,
        SignedOnPerson, TeamChoice,
    },
};
use std::{
    io::{self, BufRead as _, Read as _},
    net::Ipv4Addr,
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};

const REQUEST_BYTES_MAX: u64 = 64 << 10;
const CODE_BYTES_MAX: u64 = 256;
/// The number of times that a person may type the code of one sign-on.
const CODE_ATTEMPTS_MAX: u32 = 5;
pub(super) const DELETION_WARNING: &str = "Encrypted volumes that a deleted key has created are lost, and only the team's own key can read its encrypted jobs. `matrixai account backup FILE` saves the current key.";
const RETURN_PAGE: &str = "<!doctype html><html lang=\"en\"><title>MatrixAI</title><p>You can close this page. Your terminal shows the result of the sign-on.</p></html>";

/// The result of a sign-on.
pub(super) struct SignedOn {
    pub(super) granted: Granted,
    /// The person's name at the provider.
    pub(super) name: String,
    pub(super) other_teams: Vec<String>,
}

/// Signs on, and makes the granted key the context's key.
pub(super) async fn sign_on(
    args: &LoginArgs,
    client: &Client,
    (store, context): (&ContextStore, &str),
) -> Result<SignedOn> {
    let portal = PortalClient::of(client).await?;
    let from_browser = if args.no_browser || !browser::is_available() {
        None
    } else {
        in_browser(&portal).await?
    };
    let (identity, proof) = match from_browser {
        Some(proof) => (portal.identity(&proof).await?, proof),
        None => by_hand(&portal).await?,
    };
    if identity.cluster_id != hex::encode(client.cluster_id()) {
        return Err(Error::refused("the portal belongs to another cluster").named("other_cluster"));
    }
    for refused in &identity.refused_teams {
        match &args.team {
            Some(wanted) if *wanted == refused.team => return Err(refused.to_error()),
            Some(_) => {}
            None => output::note(&output::one_line(&format!(
                "The team {:?} has refused the sign-on. {}",
                refused.team, refused.message
            ))),
        }
    }
    let team = choose(&identity.teams, args.team.as_deref(), (store, context))?;
    let account = account_id(team)
        .ok_or_else(|| Error::refused("the portal has named an invalid account"))?;
    let request = |signer: &Signer| {
        let consent = access::consent(&client.cluster_id(), &account, signer, 0);
        GrantRequest {
            proof: proof.clone(),
            team: team.team.clone(),
            key: hex::encode(consent.key),
            possession: hex::encode(consent.possession),
        }
    };
    // A key is saved before it is granted, so that no interruption leaves a granted key without its file.
    let file = store.team_key_path(context, &account);
    store.create_directory(context)?;
    let granted = match portal.grant(&request(&keys::read_or_create(&file)?)).await {
        Err(error) if error.name() == "key_in_use" => {
            confirm::announce(
                &format!(
                    "This computer's sign-on key was revoked or belongs to another person, so this sign-on deletes it. {DELETION_WARNING}"
                ),
                false,
            )?;
            store.delete_sign_on_key(context, &file)?;
            portal.grant(&request(&keys::create(&file)?)).await?
        }
        granted => granted?,
    };
    if store.last_signed_on(context).is_some_and(|last| last != granted.member) {
        let mut others = store.sign_on_keys(context);
        others.retain(|other| *other != file);
        if !others.is_empty() {
            confirm::announce(
                &format!(
                    "Another person has signed on to other teams here before, so this sign-on deletes those keys. {DELETION_WARNING}"
                ),
                false,
            )?;
        }
        others.iter().try_for_each(|other| store.delete_sign_on_key(context, other))?;
    }
    store.record_sign_on(context, &granted.member)?;
    if let Some(former) = store.select_key(context, &file)? {
        output::note(&format!("The context's former key is kept in {}.", former.display()));
    }
    let other_teams = identity
        .teams
        .iter()
        .map(|of| of.team.clone())
        .filter(|name| *name != granted.team)
        .collect();
    Ok(SignedOn { granted, name: identity.name, other_teams })
}

/// Returns the requested team. The default is the one that the context uses now, or else the first.
fn choose<'a>(
    teams: &'a [TeamChoice],
    wanted: Option<&str>,
    (store, context): (&ContextStore, &str),
) -> Result<&'a TeamChoice> {
    let is_current = |team: &&TeamChoice| {
        account_id(team)
            .is_some_and(|id| store.is_selected(context, &store.team_key_path(context, &id)))
    };
    let found = match wanted {
        Some(wanted) => teams.iter().find(|of| of.team == wanted),
        None => teams.iter().find(is_current).or(teams.first()),
    };
    found.ok_or_else(|| {
        let names = Vec::from_iter(teams.iter().map(|of| of.team.as_str())).join(", ");
        Error::refused(format!("you are not in the team {:?}", wanted.unwrap_or_default()))
            .with_hint(format!(": your teams are {names}"))
            .named("no_team")
    })
}

fn account_id(team: &TeamChoice) -> Option<[u8; 20]> {
    hex::decode(&team.account).ok()?.try_into().ok()
}

/// Lets the browser return the code to a port on this computer. Returns `None` if no browser can be started.
async fn in_browser(portal: &PortalClient) -> Result<Option<SignOnProof>> {
    let failed = |error| Error::local("wait for the browser", error);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(failed)?;
    let started = portal
        .start(Some(format!("http://{}{LOOPBACK_PATH}", listener.local_addr().map_err(failed)?)))
        .await?;
    if !browser::open_url(&started.url) {
        return Ok(None);
    }
    output::note(&format!(
        "Sign on in your browser. If it does not open, go to this address, or use --no-browser:\n  {}",
        started.url
    ));
    let wait = async {
        // Browsers open spare connections on which they send nothing, so all are read concurrently.
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => connections.push(receive_code(accepted.map_err(failed)?.0)),
                Some(received) = connections.next() => {
                    if let Ok(Some(code)) = received {
                        return Ok::<_, Error>(code);
                    }
                }
            }
        }
    };
    let late = |_| {
        Error::refused("the sign-on was not finished within 10 minutes").named("unknown_sign_on")
    };
    let code =
        tokio::time::timeout(Duration::from_millis(SIGN_ON_MS_MAX), wait).await.map_err(late)??;
    Ok(Some(SignOnProof { id: started.id, code }))
}

/// Answers one HTTP request, and returns the code in it, if there is one.
async fn receive_code(mut stream: TcpStream) -> io::Result<Option<String>> {
    let mut lines = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    let code = request
        .strip_prefix(&format!("GET {LOOPBACK_PATH}?{CODE_PARAMETER}="))
        .and_then(|rest| rest.split(' ').next());
    let (status, body) =
        if code.is_some() { ("200 OK", RETURN_PAGE) } else { ("404 Not Found", "") };
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/html\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    // The sign-on is valid even if the browser has already been closed.
    let _ = stream.write_all(response.as_bytes()).await;
    Ok(code.map(str::to_owned))
}

/// Lets the user open the link on any device, and type the code that the portal shows there.
async fn by_hand(portal: &PortalClient) -> Result<(SignedOnPerson, SignOnProof)> {
    let started = portal.start(None).await?;
    output::note(&format!(
        "Open this address in a browser on any device, and sign on:\n  {}",
        started.url
    ));
    let mut failure = Error::usage("no code was entered")
        .with_hint(": an unattended program needs a key from `matrixai access add`");
    let mut prompt = "Enter the code that the browser then shows: ";
    for _ in 0..CODE_ATTEMPTS_MAX {
        output::prompt(prompt);
        let mut code = String::new();
        io::stdin()
            .lock()
            .take(CODE_BYTES_MAX)
            .read_line(&mut code)
            .map_err(|error| Error::local("read the code", error))?;
        if code.trim().is_empty() {
            break;
        }
        let proof = SignOnProof { id: started.id.clone(), code: code.trim().to_owned() };
        match portal.identity(&proof).await {
            Err(error) if error.name() == "unknown_sign_on" => failure = error,
            identity => return Ok((identity?, proof)),
        }
        prompt = "This code is wrong or has expired. Enter it again, or press Enter to give up: ";
    }
    Err(failure)
}
