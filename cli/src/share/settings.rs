//! The settings of a shared computer's worker: cautious ones at first, and later whatever its owner has made of them.

use super::places::Places;
use crate::{
    args::ShareArgs,
    error::{CliError, Result},
    serve::wrong_setting,
    text,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use std::path::Path;
use toml::{Table, Value};

pub(super) const NO_CERTIFICATE: &str = "the cluster's CA is no certificate: copy the whole command";
pub(super) const NO_OWNER: &str = "--owner-account is missing: copy the whole command from the page Share a device";
const NO_JOIN: &str = "this computer is not shared yet, so --join and --owner-account are needed: copy the command from the page Share a device";
const HEAD: &str = "# Settings of this computer's worker; `matrixai worker settings` explains all that there are. Run `matrixai share` again for them to hold:\n\
                    # it keeps the values that you write here, but no comments.\n\n";
/// Nothing runs on the system itself, not even what the owner's key signs: that key may live in a browser.
const CAUTIOUS: &str = "programs = 'none'\n[containers]\nwhose = 'renters'\ninternet = 'owner'\n";
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Of a line of PEM (RFC 7468).
const PEM_COLUMNS: usize = 64;

/// The arguments, with what an earlier run has saved in place of those that are missing, and the CA's certificate.
pub(super) fn completed(
    places: &Places,
    mut args: ShareArgs,
    ca: Option<&Path>,
) -> Result<(ShareArgs, Option<String>)> {
    let saved = saved(&places.settings)?.unwrap_or_default();
    let text = |value: Option<&Value>| value?.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    let mut ca = ca.map(Path::to_owned);
    if args.join.is_empty() {
        let listed = match saved.get("join") {
            Some(Value::Array(addresses)) => addresses.iter().filter_map(Value::as_str).collect(),
            other => other.and_then(Value::as_str).unwrap_or_default().split(',').collect::<Vec<_>>(),
        };
        args.join = listed.into_iter().map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect();
        ca = ca.or_else(|| text(saved.get("tls").and_then(|tls| tls.get("ca"))).map(Into::into));
    }
    if args.join.is_empty() {
        return Err(CliError::usage(NO_JOIN));
    }
    if args.owner_account.is_none() {
        args.owner_account = text(saved.get("owner_account"));
        args.invitation = args.invitation.or_else(|| text(saved.get("invitation")));
    }
    let ca = authority(args.ca_base64.as_deref(), ca.as_deref())?;
    Ok((args, ca))
}

fn saved(file: &Path) -> Result<Option<Table>> {
    let text = file.exists().then(|| text::read(file, FILE_BYTES_MAX)).transpose()?;
    text.map(|text| parsed(&text, file)).transpose()
}

fn parsed(text: &str, file: &Path) -> Result<Table> {
    text.parse().map_err(|error| CliError::usage(format!("{}: {error}", file.display())))
}

/// The CA's certificate as PEM; none for plaintext.
fn authority(base64: Option<&str>, file: Option<&Path>) -> Result<Option<String>> {
    let Some(base64) = base64 else { return file.map(|file| text::read(file, FILE_BYTES_MAX)).transpose() };
    let der = STANDARD.decode(base64.trim()).map_err(|_| CliError::usage(NO_CERTIFICATE))?;
    let lines: String = der.chunks(PEM_COLUMNS / 4 * 3).map(|line| STANDARD.encode(line) + "\n").collect();
    Ok(Some(format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")))
}

/// What the file is to say; none if it says that already.
///
/// # Errors
/// When a worker would refuse what the options say.
pub(super) fn text(
    places: &Places,
    args: &ShareArgs,
    cluster: &[u8; 32],
    enrolled: bool,
    has_ca: bool,
) -> Result<Option<String>> {
    let file = &places.settings;
    let earlier = saved(file)?;
    let before = earlier.clone().map_or_else(|| parsed(CAUTIOUS, file), Ok)?;
    let path = |path: &Path| path.display().to_string();
    let ca = if has_ca { path(&places.ca) } else { String::new() };
    let mut texts =
        vec![("data", path(&places.data)), ("join", args.join.join(",")), ("cluster", hex::encode(cluster))];
    texts.extend(args.region.clone().map(|region| ("region", region)));
    // Each visit of the page makes a new invitation, which is no reason to start a machine again that needs none.
    if !enrolled {
        texts.extend(args.owner_account.clone().map(|owner| ("owner_account", owner)));
        texts.push(("invitation", args.invitation.clone().unwrap_or_default()));
    }
    let mut settings = before.clone();
    settings.extend(texts.iter().map(|(key, text)| ((*key).to_owned(), Value::from(text.as_str()))));
    settings.insert("tls".to_owned(), Table::from_iter([("ca".to_owned(), ca.as_str().into())]).into());
    if let Some(limit) = args.cpu_limit {
        settings.insert("cpu_limit".to_owned(), limit.into());
        let there = std::thread::available_parallelism().map_or(1, usize::from);
        settings.insert("cores".to_owned(), (limit.ceil() as i64).min(there as i64).into());
        texts.push(("cpu_limit", limit.to_string()));
    }
    if let Some(hours) = &args.rest_hours {
        if let Value::Table(rest) = settings.entry("rest").or_insert_with(|| Table::new().into()) {
            rest.insert("hours".to_owned(), hours.as_str().into());
        }
        texts.push(("rest.hours", hours.clone()));
    }
    texts.push(("tls.ca", ca));
    matrixai_worker::Config::load(earlier.is_some().then_some(file), &texts).map_err(|error| wrong_setting(&error))?;
    Ok((settings != before).then(|| format!("{HEAD}{settings}")))
}
