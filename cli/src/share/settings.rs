//! The settings file of a shared computer's worker, which starts with restrictive defaults and
//! preserves the owner's later edits.

use super::host::{DEFAULT_SETTINGS, InstallPaths};
use crate::{
    args::ShareArgs,
    serve::{config_error, damaged_settings},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use matrixai_client::{Error, Result, text};
use std::path::Path;
use toml::{Table, Value};

pub(super) const NO_CERTIFICATE: &str =
    "the cluster's CA is not a valid certificate: copy the whole command";
pub(super) const NO_OWNER: &str =
    "--owner-account is missing: copy the whole command from the page Share a device";
const NO_JOIN: &str = "this computer is not shared yet, so --join and --owner-account are needed: \
                       copy the command from the page Share a device";
const FILE_HEADER: &str = "# Settings of this computer's worker; `matrixai worker settings` \
                           explains all that there are. Run `matrixai share` again for them to \
                           hold:\n# it keeps the values that you write here, but no comments.\n\n";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Fills in missing arguments from the settings that an earlier run saved, and returns them with
/// the CA certificate.
pub(super) fn fill_from_saved(
    paths: &InstallPaths,
    mut args: ShareArgs,
    ca: Option<&Path>,
) -> Result<(ShareArgs, Option<String>)> {
    let saved = saved(&paths.settings)?.unwrap_or_default();
    let text =
        |value: Option<&Value>| value?.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    let mut ca = ca.map(Path::to_owned);
    if args.join.is_empty() {
        let listed = match saved.get("join") {
            Some(Value::Array(addresses)) => addresses.iter().filter_map(Value::as_str).collect(),
            other => {
                other.and_then(Value::as_str).unwrap_or_default().split(',').collect::<Vec<_>>()
            }
        };
        args.join = listed
            .into_iter()
            .map(str::trim)
            .filter(|it| !it.is_empty())
            .map(str::to_owned)
            .collect();
        ca = ca.or_else(|| text(saved.get("tls").and_then(|tls| tls.get("ca"))).map(Into::into));
    }
    if args.join.is_empty() {
        return Err(Error::usage(NO_JOIN));
    }
    if args.owner_account.is_none() {
        args.owner_account = text(saved.get("owner_account"));
        args.invitation = args.invitation.or_else(|| text(saved.get("invitation")));
    }
    let ca = ca_pem(args.ca_base64.as_deref(), ca.as_deref())?;
    Ok((args, ca))
}

fn saved(file: &Path) -> Result<Option<Table>> {
    if let Some(error) = damaged_settings(file) {
        return Err(error);
    }
    let text = file.exists().then(|| text::read(file, FILE_BYTES_MAX)).transpose()?;
    text.map(|text| parsed(&text, file)).transpose()
}

fn parsed(text: &str, file: &Path) -> Result<Table> {
    text.parse().map_err(|error| Error::usage(format!("{}: {error}", file.display())))
}

/// Returns the CA certificate as PEM; `None` for plaintext connections.
fn ca_pem(base64: Option<&str>, file: Option<&Path>) -> Result<Option<String>> {
    let Some(base64) = base64 else {
        return file.map(|file| text::read(file, FILE_BYTES_MAX)).transpose();
    };
    let der = STANDARD.decode(base64.trim()).map_err(|_| Error::usage(NO_CERTIFICATE))?;
    Ok(Some(matrixai_transport::certificate_pem(&der)))
}

/// Returns the new contents of the settings file; `None` if nothing changes.
///
/// # Errors
/// Fails if a worker would reject the resulting settings.
pub(super) fn text(
    paths: &InstallPaths,
    args: &ShareArgs,
    cluster: &[u8; 32],
    enrolled: bool,
    has_ca: bool,
) -> Result<Option<String>> {
    let file = &paths.settings;
    let earlier = saved(file)?;
    let before = earlier.clone().map_or_else(|| parsed(DEFAULT_SETTINGS, file), Ok)?;
    let path = |path: &Path| path.display().to_string();
    let ca = if has_ca { path(&paths.ca) } else { String::new() };
    let mut texts = vec![
        ("data", path(&paths.data)),
        ("join", args.join.join(",")),
        ("cluster", hex::encode(cluster)),
    ];
    texts.extend(args.region.clone().map(|region| ("region", region)));
    // Each visit to the page creates a new invitation, which must not restart a machine that is
    // already enrolled.
    if !enrolled {
        texts.extend(args.owner_account.clone().map(|owner| ("owner_account", owner)));
        texts.push(("invitation", args.invitation.clone().unwrap_or_default()));
    }
    let mut settings = before.clone();
    settings
        .extend(texts.iter().map(|(key, text)| ((*key).to_owned(), Value::from(text.as_str()))));
    settings
        .insert("tls".to_owned(), Table::from_iter([("ca".to_owned(), ca.as_str().into())]).into());
    if let Some(limit) = args.cpu_limit {
        settings.insert("cpu_limit".to_owned(), limit.into());
        let available = std::thread::available_parallelism().map_or(1, usize::from);
        settings.insert("cores".to_owned(), (limit.ceil() as i64).min(available as i64).into());
        texts.push(("cpu_limit", limit.to_string()));
    }
    if let Some(hours) = &args.rest_hours {
        if let Value::Table(rest) = settings.entry("rest").or_insert_with(|| Table::new().into()) {
            rest.insert("hours".to_owned(), hours.as_str().into());
        }
        texts.push(("rest.hours", hours.clone()));
    }
    texts.push(("tls.ca", ca));
    matrixai_worker::Config::load(earlier.is_some().then_some(file), &texts)
        .map_err(|error| config_error(&error))?;
    Ok((settings != before).then(|| format!("{FILE_HEADER}{settings}")))
}
