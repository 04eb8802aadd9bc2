//! Gives a worker its coordinators, its CA and its owner from a context or from the line of
//! `login`. The CA is copied into the data directory, so that later starts need neither.

use crate::{
    commands::login::{LoginAddress, fetch_authority},
    contexts::{self, ContextRecord, ContextStore, FILE_BYTES_MAX},
    terminal,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_client::{Error, Result, rpc, text};
use matrixai_protocol::{Hash, sha256};
use matrixai_transport::HostPort;
use matrixai_worker::{Config, StoredIdentity, config::AUTHORITY_FILE};
use std::path::{Path, PathBuf};

/// The global options that a worker uses, as far as the user has given them.
#[derive(Debug)]
pub(crate) struct GlobalOptions {
    pub(crate) cluster: Option<String>,
    pub(crate) key: Option<PathBuf>,
    pub(crate) tls_ca: Option<PathBuf>,
}

/// Completes the settings, and returns a note that names the context if one is used.
///
/// `join` takes precedence. Without it, the context of `--cluster` or the current one applies,
/// unless the data directory belongs to another cluster.
pub(super) fn apply(
    config: &mut Config,
    known: &StoredIdentity,
    options: &GlobalOptions,
) -> Result<Option<String>> {
    let (join, store) = (config.join.join(","), ContextStore::of_user().ok());
    let context = if join.contains('#') {
        let fingerprint = use_login_line(config, known, &join)?;
        store.as_ref().and_then(|store| context_with_authority(store, options, &fingerprint))
    } else if let Some(store) = &store
        && let Some((name, record)) = choose_context(store, &join, known, options)?
    {
        use_context(config, known, store, record)?;
        Some(name)
    } else {
        None
    };
    let Some((store, name)) = store.zip(context) else { return Ok(None) };
    if has_owner(config, known) {
        return Ok((!join.contains('#')).then(|| format!("This worker uses the context {name}.")));
    }
    config.owner_key = options.key.clone().unwrap_or_else(|| store.key_path(&name));
    Ok(Some(format!(
        "This worker uses the context {name}, and the account of {} will own its machine.",
        config.owner_key.display()
    )))
}

/// Whether the machine has an owner, or the settings or an earlier start have named one.
pub(super) fn has_owner(config: &Config, known: &StoredIdentity) -> bool {
    known.enrolled
        || !config.owner_key.as_os_str().is_empty()
        || !config.owner_account.is_empty()
        || matrixai_worker::is_invited(&config.data)
}

fn choose_context(
    store: &ContextStore,
    join: &str,
    known: &StoredIdentity,
    options: &GlobalOptions,
) -> Result<Option<(String, ContextRecord)>> {
    let fits = |record: &ContextRecord| {
        known.cluster.is_none_or(|cluster| hex::encode(cluster) == record.cluster_id)
    };
    if !join.is_empty() {
        let Some(record) = store.find_unless_address(join)? else { return Ok(None) };
        return if fits(&record) {
            Ok(Some((join.to_owned(), record)))
        } else {
            Err(other_cluster(&format!("the context {join}")))
        };
    }
    let Some(name) = options.cluster.clone().or_else(|| store.current()) else { return Ok(None) };
    let record = match store.find_unless_address(&name) {
        // A worker that knows its coordinators must start whatever the user's contexts are.
        Err(_) if !known.coordinators.is_empty() => None,
        found => found?,
    };
    Ok(record.filter(fits).map(|record| (name, record)))
}

fn use_context(
    config: &mut Config,
    known: &StoredIdentity,
    store: &ContextStore,
    record: ContextRecord,
) -> Result<()> {
    // The addresses that a worker has learned are usually newer than those of the login.
    if !config.join.is_empty() || known.coordinators.is_empty() {
        config.join = record.cluster;
    }
    if config.cluster.is_empty() {
        config.cluster = record.cluster_id;
    }
    let Some(file) = record.authority.filter(|_| config.tls.ca.as_os_str().is_empty()) else {
        return Ok(());
    };
    let pem = text::read(&store.authority_path(&file), FILE_BYTES_MAX)?;
    config.tls.ca = config.data.join(AUTHORITY_FILE);
    if text::read(&config.tls.ca, FILE_BYTES_MAX).is_ok_and(|stored| stored == pem) {
        return Ok(());
    }
    contexts::replace(&config.tls.ca, &pem)
}

/// Applies `ADDRESS#FINGERPRINT`, and returns the fingerprint. The CA is downloaded only if the
/// data directory lacks it, so that a worker can restart while no coordinator answers.
fn use_login_line(config: &mut Config, known: &StoredIdentity, line: &str) -> Result<Hash> {
    let LoginAddress { coordinators, fingerprint } = LoginAddress::parse(line)?;
    let fingerprint =
        fingerprint.ok_or_else(|| Error::usage("--join: the fingerprint is missing"))?;
    config.join = coordinators.iter().map(HostPort::to_string).collect();
    config.tls.ca = config.data.join(AUTHORITY_FILE);
    if has_fingerprint(&config.tls.ca, &fingerprint) {
        return Ok(fingerprint);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Error::local("start the runtime", error))?;
    let pem = runtime.block_on(fetch_authority(&coordinators, &fingerprint))?;
    // The line of another cluster must not replace the CA that this worker depends on.
    if let Some(cluster) = known.cluster {
        let candidate = config.tls.ca.with_extension("new");
        contexts::replace(&candidate, &pem)?;
        let dialer = rpc::dialer(Some(&candidate));
        // A leftover file is harmless, because nothing else reads it.
        std::fs::remove_file(&candidate).ok();
        if runtime.block_on(terminal::connect(&config.join, dialer?))?.cluster_id() != cluster {
            return Err(other_cluster(&config.join.join(",")));
        }
    }
    contexts::replace(&config.tls.ca, &pem).map(|()| fingerprint)
}

/// Returns the context of `--cluster`, or else the current one, if it trusts this CA.
fn context_with_authority(
    store: &ContextStore,
    options: &GlobalOptions,
    fingerprint: &Hash,
) -> Option<String> {
    let name = options.cluster.clone().or_else(|| store.current())?;
    let file = store.find(&name).ok()??.authority?;
    has_fingerprint(&store.authority_path(&file), fingerprint).then_some(name)
}

/// Whether a PEM file holds a certificate with this fingerprint.
fn has_fingerprint(file: &Path, fingerprint: &Hash) -> bool {
    let pem = text::read(file, FILE_BYTES_MAX).unwrap_or_default();
    pem.split("-----").any(|block| {
        let der = STANDARD.decode(block.split_whitespace().collect::<String>());
        der.is_ok_and(|der| sha256(&[&der]) == *fingerprint)
    })
}

fn other_cluster(named: &str) -> Error {
    Error::usage(format!("--join: {named} belongs to another cluster than this data directory"))
        .with_hint(": give the worker a new directory with --data")
}
