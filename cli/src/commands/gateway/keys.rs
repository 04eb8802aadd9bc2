//! `gateway key` and `gateway usage`.

use crate::{
    args::{GatewayKeyCommand, KeyArgs},
    output::{self, Format},
};
use matrixai_client::{Result, transfer};
use matrixai_gateway::{
    GatewayDirectory, GatewaySettings, KeyEntry, ReportTable, keys_table, now_ms, usage_table,
};
use matrixai_protocol::sha256;
use serde_json::json;

pub(super) fn run(
    directory: &GatewayDirectory,
    subcommand: &GatewayKeyCommand,
    format: Format,
) -> Result<()> {
    if !matches!(subcommand, GatewayKeyCommand::Add(_)) {
        directory.existing_settings()?;
    }
    let random = sha256(&[&transfer::random()?, &transfer::random()?]);
    let show_secret = |name: &str, secret: String| {
        output::show(format, &json!({ "name": name, "api_key": secret }), || secret.clone());
        output::hint("The key is shown only now, because the gateway stores only its hash.");
    };
    let show_done = |name: &str, action: &str| {
        output::show(format, &json!({ "result": "done", "name": name }), || {
            format!("The key {name} was {action}.")
        });
    };
    match subcommand {
        GatewayKeyCommand::Add(args) => {
            let secret = directory.change(|settings| {
                let mut key = KeyEntry::new(&args.name, now_ms());
                let secret = key.set_secret(&random);
                settings.keys.push(key);
                apply(settings, args).map(|()| secret)
            })?;
            show_secret(&args.name, secret);
            warn_about_budget(directory, args)?;
        }
        GatewayKeyCommand::List => {
            let (settings, days) = (directory.existing_settings()?, directory.recent_usage(1)?);
            show(&keys_table(settings.keys.iter(), &days[0]), "The gateway has no keys.", format);
        }
        GatewayKeyCommand::Set(args) => {
            let is_changed = directory.change(|settings| {
                let earlier = settings.clone();
                apply(settings, args).map(|()| *settings != earlier)
            })?;
            show_done(&args.name, if is_changed { "changed" } else { "left as it is" });
            warn_about_budget(directory, args)?;
        }
        GatewayKeyCommand::Rotate { name } => {
            show_secret(
                name,
                directory.change(|settings| Ok(settings.key(name)?.set_secret(&random)))?,
            );
        }
        GatewayKeyCommand::Revoke { name } => {
            directory.change(|settings| settings.key(name).map(KeyEntry::revoke))?;
            show_done(name, "revoked");
        }
    }
    Ok(())
}

/// Changes the settings of a key that the options name.
fn apply(settings: &mut GatewaySettings, args: &KeyArgs) -> Result<()> {
    settings.check_models_exist(&args.models)?;
    let KeyEntry { limits, models, is_admin, .. } = settings.key(&args.name)?;
    for (limit, given) in [
        (&mut limits.requests_per_minute, args.requests_per_minute),
        (&mut limits.tokens_per_minute, args.tokens_per_minute),
        (&mut limits.tokens_per_day, args.tokens_per_day),
    ] {
        *limit = given.map_or(*limit, |given| given.0);
    }
    limits.daily_budget = args.daily_budget.map_or(limits.daily_budget, |given| given.0);
    if args.all_models || !args.models.is_empty() {
        models.clone_from(&args.models);
    }
    *is_admin = args.admin.unwrap_or(*is_admin);
    Ok(())
}

/// Names the models whose cost the key's budget does not limit, if the options concern that budget.
fn warn_about_budget(directory: &GatewayDirectory, args: &KeyArgs) -> Result<()> {
    if args.daily_budget.is_some() || args.all_models || !args.models.is_empty() {
        let mut settings = directory.existing_settings()?;
        let key = settings.key(&args.name)?.clone();
        settings.budget_warnings(&key).iter().for_each(|text| output::note(text));
    }
    Ok(())
}

pub(super) fn usage(
    directory: &GatewayDirectory,
    name: Option<&str>,
    days: u64,
    format: Format,
) -> Result<()> {
    let mut settings = directory.existing_settings()?;
    name.map(|name| settings.key(name)).transpose()?;
    show(
        &usage_table(&directory.recent_usage(days)?, name),
        "There were no requests in that time.",
        format,
    );
    Ok(())
}

fn show(table: &ReportTable, if_empty: &str, format: Format) {
    let text = || {
        if table.rows.is_empty() {
            if_empty.to_owned()
        } else {
            output::table(table.header, &table.rows)
        }
    };
    output::show(format, &json!(table.values), text);
}
