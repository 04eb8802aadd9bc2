//! `login`, which stores a cluster, its CA certificate and the user's key as the current context,
//! and opens an account for a new key or signs on to a team.

mod address;
mod sso;

use crate::{
    args::LoginArgs,
    confirm,
    contexts::{self, ContextRecord, ContextStore, FILE_BYTES_MAX},
    keys,
    output::{self, Format},
    terminal,
};
use address::GRPC_ADDRESS_HINT;
pub(crate) use address::LoginAddress;
use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use matrixai_client::{Client, Error, ErrorKind, Result, Signer, format::short_id, rpc, text};
use matrixai_portal::api::Granted;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{Hash, calendar::format_utc, sha256};
use matrixai_transport::{
    HostPort, ServerKind, certificate_pem, presented_certificates, probe_server,
};
use serde_json::{Value, json};
use std::path::Path;

/// The refusal for a new account in a cluster that demands a minimum balance.
const UNFUNDED: &str = "account_unfunded";
/// The refusal for a new account while there are too many accounts without money.
const UNFUNDED_BUDGET: &str = "unfunded_budget";
/// The refusal for a new account that the administrators of a closed network have not admitted.
const CLOSED: &str = "network_closed";
const FINGERPRINT_HINT: &str = "; a cluster with TLS needs `matrixai login ADDRESS#FINGERPRINT`";

/// Logs in. `own_key` is a key file that the user already has, which is copied into the context.
pub(crate) async fn run(
    args: &LoginArgs,
    (own_key, tls_ca): (Option<&Path>, Option<&Path>),
    format: Format,
) -> Result<()> {
    if args.sign_out {
        return sign_out(args.name.clone(), format);
    }
    let own_signer = own_key.filter(|_| !args.sso).map(keys::read).transpose()?;
    let store = ContextStore::of_user()?;
    let (name, mut cluster, authority) = match &args.address {
        Some(address) => new_context(&store, address, args.name.clone(), tls_ca).await?,
        None => stored_context(&store, args.name.clone())?,
    };
    let dialer = rpc::dialer(authority.as_ref().map(|file| store.authority_path(file)).as_deref())?;
    let client = terminal::connect(&cluster, dialer).await.map_err(|error| match authority {
        Some(_) => error,
        None => error.with_hint(FINGERPRINT_HINT),
    })?;
    let cluster_id = hex::encode(client.cluster_id());
    if store.find(&name)?.is_some_and(|earlier| earlier.cluster_id != cluster_id) {
        return Err(Error::usage(format!("the context {name} belongs to another cluster"))
            .with_hint(format!(
                ": choose another --name, or run `matrixai context remove {name}`"
            )));
    }
    // The other coordinators are stored too, so that the context outlives the one that was named.
    for node in client.status().await?.nodes {
        if !cluster.contains(&node.grpc) && client.channel(&node.grpc).is_ok() {
            cluster.push(node.grpc);
        }
    }

    let key = store.key_path(&name);
    let (mut value, text) = if args.sso {
        let signed_on = sso::sign_on(args, &client, (&store, &name)).await?;
        if let Some(file) = own_key {
            output::note(&format!(
                "Commands still prefer the key in {} to the context's key.",
                file.display()
            ));
        }
        describe_sign_on(&signed_on)
    } else {
        let signer = match own_key.zip(own_signer) {
            Some((file, signer)) => copy_key(&store, &name, file).map(|()| signer)?,
            None => keys::read_or_create(&key)?,
        };
        let (account, is_open, advice) =
            open_account(&client.with_reader(&signer), &signer).await?;
        let account = hex::encode(account);
        (
            json!({ "account": account, "open": is_open }),
            format!("account  {account}\nkey      {}\n{advice}", key.display()),
        )
    };
    let trust = store.find(&name).ok().flatten().map(|former| former.trust).unwrap_or_default();
    store.save(&name, &ContextRecord { cluster: cluster.clone(), cluster_id, authority, trust })?;
    store.set_current(&name)?;

    (value["context"], value["cluster"], value["file"]) = (json!(name), json!(cluster), json!(key));
    output::show(format, &value, || format!("context  {name}\n{text}"));
    Ok(())
}

/// Deletes the sign-on keys of the context of this name, or of the current one. The cluster is not contacted.
fn sign_out(name: Option<String>, format: Format) -> Result<()> {
    let store = ContextStore::of_user()?;
    let name = name.or_else(|| store.current()).ok_or_else(|| {
        Error::usage("there is no current context to sign out of")
            .with_hint(": name one with --name")
    })?;
    contexts::check_name(&name)?;
    let deleted = store.sign_on_keys(&name);
    if deleted.is_empty() {
        store.require(&name)?;
    } else {
        confirm::announce(
            &format!(
                "This deletes the sign-on keys of the context {name}. {}",
                sso::DELETION_WARNING
            ),
            false,
        )?;
    }
    deleted.iter().try_for_each(|file| store.delete_sign_on_key(&name, file))?;
    let kept = Some(store.key_path(&name)).filter(|file| file.exists());
    output::show(format, &json!({ "context": name, "deleted": deleted, "kept": kept }), || {
        let text = if deleted.is_empty() {
            format!("The context {name} has no sign-on key.")
        } else {
            format!(
                "The sign-on keys of the context {name} were deleted. Sign out of your identity provider in the browser too."
            )
        };
        match &kept {
            Some(file) => format!(
                "{text}\nThe key in {} was kept, because a sign-on did not write it.",
                file.display()
            ),
            None => text,
        }
    });
    Ok(())
}

/// A context's name, its coordinators' addresses, and the name of its CA's file.
type Destination = (String, Vec<String>, Option<String>);

/// Finds and stores the CA certificate of the cluster that a login line names.
async fn new_context(
    store: &ContextStore,
    address: &str,
    name: Option<String>,
    tls_ca: Option<&Path>,
) -> Result<Destination> {
    let LoginAddress { coordinators, fingerprint } = LoginAddress::parse(address)?;
    let name = name.unwrap_or_else(|| default_name(&coordinators[0]));
    contexts::check_name(&name)?;
    let pem = match (fingerprint, tls_ca) {
        (Some(fingerprint), _) => Some(fetch_authority(&coordinators, &fingerprint).await?),
        (None, file) => {
            let pem = file.map(|file| text::read(file, FILE_BYTES_MAX)).transpose()?;
            check_servers(&coordinators, pem.is_some()).await?;
            pem
        }
    };
    let authority = pem.map(|pem| store.save_authority(&pem)).transpose()?;
    Ok((name, coordinators.iter().map(HostPort::to_string).collect(), authority))
}

/// Returns the context of this name, or the current one.
fn stored_context(store: &ContextStore, name: Option<String>) -> Result<Destination> {
    let name = name.or_else(|| store.current()).unwrap_or_default();
    let record = store.find(&name)?.ok_or_else(|| {
        Error::usage("there is no stored context to sign on to")
            .with_hint(": the first sign-on needs `matrixai login --sso ADDRESS#FINGERPRINT`")
    })?;
    Ok((name, record.cluster, record.authority))
}

fn describe_sign_on(
    sso::SignedOn { granted, name, other_teams }: &sso::SignedOn,
) -> (Value, String) {
    let Granted { team, account, member, role, expires_ms } = granted;
    let value = json!({
        "account": account, "open": true, "person": name, "team": team, "member": member, "role": role,
        "expires_ms": expires_ms, "other_teams": other_teams,
    });
    let mut text = format!(
        "person   {}\nteam     {team} (account {})\nmember   {member}\nrole     {role}\nexpires  {} UTC",
        output::one_line(name),
        short_id(&hex::decode(account).unwrap_or_default()),
        format_utc(*expires_ms)
    );
    if !other_teams.is_empty() {
        text += &format!("\n--team selects one of your other teams: {}.", other_teams.join(", "));
    }
    (value, text)
}

/// Returns the host, with the colons of an IPv6 address replaced.
fn default_name(address: &HostPort) -> String {
    address.host.replace(':', "-").trim_start_matches(['-', '.', '_']).to_owned()
}

/// Fails at once if the addresses are those of the pages, or need a CA that the user has not given.
/// A connection would report either as a protocol error, after half a minute of retries.
async fn check_servers(coordinators: &[HostPort], has_authority: bool) -> Result<()> {
    let dialer = &rpc::dialer(None)?;
    let kinds = join_all(coordinators.iter().map(|address| probe_server(dialer, address))).await;
    if kinds.iter().all(|kind| *kind == ServerKind::Web) {
        let text = format!("{} serves web pages, and is not a gRPC address", coordinators[0]);
        return Err(Error::new(ErrorKind::Unreachable, text).with_hint(GRPC_ADDRESS_HINT));
    }
    match coordinators.iter().zip(kinds).find(|(_, kind)| *kind == ServerKind::Tls) {
        Some((address, _)) if !has_authority => {
            // A remote address without TLS is a usage error everywhere else.
            let kind =
                if address.is_loopback() { ErrorKind::Unreachable } else { ErrorKind::Usage };
            Err(Error::new(kind, format!("{address} uses TLS")).with_hint(FINGERPRINT_HINT))
        }
        _ => Ok(()),
    }
}

/// Returns the certificate (PEM) with this fingerprint from the first coordinator that presents it.
/// All later connections are verified against that certificate as usual.
pub(crate) async fn fetch_authority(
    coordinators: &[HostPort],
    fingerprint: &Hash,
) -> Result<String> {
    let dialer = &rpc::dialer(None)?;
    let mut attempts: FuturesUnordered<_> = (coordinators.iter())
        .map(|address| async move { (address, presented_certificates(dialer, address).await) })
        .collect();
    let (mut mismatch, mut failures, mut has_timed_out) = (None, Vec::new(), false);
    while let Some((address, presented)) = attempts.next().await {
        match presented {
            Ok(chain) => match chain.iter().find(|der| sha256(&[der.as_slice()]) == *fingerprint) {
                Some(der) => return Ok(certificate_pem(der)),
                None => mismatch = Some(address),
            },
            Err(error) => {
                has_timed_out |= error.kind() == std::io::ErrorKind::TimedOut;
                failures.push(format!("{address}: {error}"));
            }
        }
    }
    // The probes are not worth a second wait for servers that did not answer at all.
    if mismatch.is_none() && !has_timed_out {
        check_servers(coordinators, true).await?;
    }
    Err(match mismatch {
        Some(address) => Error::refused(format!(
            "{address} has no certificate with this fingerprint"
        ))
        .with_hint(
            ": the line is outdated, the address is not a coordinator's gRPC address, or someone \
             intercepts the connection. A coordinator of an earlier version needs --tls-ca FILE \
             instead of the fingerprint",
        )
        .named("wrong_fingerprint"),
        None => Error::new(
            ErrorKind::Unreachable,
            format!("no coordinator answered with TLS ({})", failures.join("; ")),
        ),
    })
}

/// Copies a key file as it is, so that an encrypted key stays encrypted.
fn copy_key(store: &ContextStore, name: &str, file: &Path) -> Result<()> {
    let former = store.save_key(name, &text::read(file, FILE_BYTES_MAX)?)?;
    output::note(&format!("The context uses a copy of the key in {}.", file.display()));
    if let Some(former) = former {
        output::note(&format!("Its former key is kept in {}.", former.display()));
    }
    Ok(())
}

/// Opens the key's account unless it has one, or belongs to a team. Returns the account's id, whether it is
/// open, and advice for the user.
async fn open_account(client: &Client, signer: &Signer) -> Result<(Vec<u8>, bool, String)> {
    const OPEN: &str = "Whoever has the key can spend the account's money. `matrixai account backup FILE` saves a copy.";
    let (id, key) = (client.own_account(signer).await?, signer.public_key());
    match client.account(&key).await {
        Ok(v1::Account { member: Some(member), key_status, .. }) if key_status == "valid" => {
            return Ok((
                id,
                true,
                format!("The key acts for this account as its member {:?}.", member.name),
            ));
        }
        Ok(account) if account.key == key => return Ok((id, true, OPEN.to_owned())),
        _ => {}
    }
    let advice = match client.submit_one(signer, Kind::CreateAccount(v1::CreateAccount::default())).await {
        Ok(id) => return Ok((id, true, OPEN.to_owned())),
        Err(error) if [UNFUNDED, UNFUNDED_BUDGET].contains(&error.name()) && client.backing().await?.is_some() => {
            "This network opens an account only after a payment to it. `matrixai account pay-in` shows its address.".to_owned()
        }
        Err(error) if error.name() == UNFUNDED => "This cluster opens an account only after a payment to it. Then run `matrixai account new`.".to_owned(),
        Err(error) if error.name() == CLOSED => {
            let has_portal = !client.status().await?.portal.is_empty();
            let alternative = if has_portal { " If your organisation has single sign-on, run `matrixai login --sso` instead." } else { "" };
            format!("This network is closed. Ask an administrator to run `matrixai admin admit {}`, and then run `matrixai account new`.{alternative}", hex::encode(key))
        }
        Err(error) => return Err(error),
    };
    Ok((id, false, advice))
}
