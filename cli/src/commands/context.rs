//! The `context` subcommands, which manage what `login` has stored.

use crate::{
    args::ContextCommand,
    contexts::ContextStore,
    output::{self, Format},
};
use matrixai_client::Result;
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
            "file": store.key_path(&name),
        }));
        rows.push(vec![
            name,
            if is_current { "yes" } else { "" }.to_owned(),
            record.cluster.join(","),
        ]);
    }
    output::show(format, &values.into(), || {
        if rows.is_empty() {
            return "There are no contexts. `matrixai login ADDRESS#FINGERPRINT` adds one."
                .to_owned();
        }
        output::table(&["context", "current", "coordinators"], &rows)
    });
    Ok(())
}
