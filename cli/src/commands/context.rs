//! The `context` subcommands, which manage what `login` has stored.

use crate::contexts::ContextRecord;
use crate::{
    args::ContextCommand,
    contexts::ContextStore,
    output::{self, Format},
};
use matrixai_client::Result;
use matrixai_client::{
    Error,
    encryption::{TrustedOwner, trust_or_default},
};
use serde_json::json;

pub(crate) fn run(subcommand: &ContextCommand, format: Format) -> Result<()> {
    let store = ContextStore::of_user()?;
    match subcommand {
        ContextCommand::List => return list(&store, format),
        ContextCommand::Use { name } => {
            store.set_current(name)?;
            output::show(format, &json!({ "context": name }), || {
                format!("The current context is {name}.")
            });
        }
        ContextCommand::Trust { owners } => {
            let name = store.current().unwrap_or_default();
            let record = store.find(&name)?.ok_or_else(|| {
                Error::usage("there is no current context").with_hint(": `matrixai login` adds one")
            })?;
            let trust = trust_or_default(owners, &[], false);
            trust.iter().try_for_each(|owner| owner.parse::<TrustedOwner>().map(drop))?;
            store.save(&name, &ContextRecord { trust: trust.clone(), ..record })?;
            output::show(format, &json!({ "context": name, "trust": trust }), || {
                match trust.is_empty() {
                    true => format!("The context {name} encrypts only the jobs that have --trust."),
                    false => {
                        format!("The context {name} encrypts new jobs for {}.", trust.join(", "))
                    }
                }
            });
        }
        ContextCommand::Remove { name } => {
            store.remove(name)?;
            let key = store.key_path(name);
            output::show(format, &json!({ "context": name, "file": key }), || {
                format!("The context {name} was removed. Its key remains in {}.", key.display())
            });
        }
    }
    Ok(())
}

fn list(store: &ContextStore, format: Format) -> Result<()> {
    let (current, mut values, mut rows) = (store.current(), Vec::new(), Vec::new());
    for name in store.names() {
        let Some(record) = store.find(&name)? else { continue };
        let is_current = current.as_ref() == Some(&name);
        values.push(json!({
            "context": name,
            "current": is_current,
            "cluster": record.cluster,
            "tls_ca": record.authority.map(|file| store.authority_path(&file)),
            "file": store.key_path(&name), "trust": record.trust,
        }));
        rows.push(vec![
            name,
            if is_current { "yes" } else { "" }.to_owned(),
            record.cluster.join(","),
            record.trust.join(","),
        ]);
    }
    output::show(format, &values.into(), || {
        if rows.is_empty() {
            return "There are no contexts. `matrixai login ADDRESS#FINGERPRINT` adds one."
                .to_owned();
        }
        output::table(&["context", "current", "coordinators", "encrypts for"], &rows)
    });
    Ok(())
}
