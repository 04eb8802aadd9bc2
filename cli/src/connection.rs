//! Chooses the cluster, the CA certificate and the key with which a client subcommand connects.
//!
//! Options and variables come first, then a running `up`, and the current context comes last, so
//! that a demo never spends the money of a stored account. docs/use/cli.md has the full rules.

use crate::{
    args::Defaulted,
    contexts::{ContextRecord, ContextStore},
    local_cluster,
};
use matrixai_client::{Error, Result};
use std::{net::TcpStream, path::PathBuf};

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) cluster: Vec<String>,
    pub(crate) tls_ca: Option<PathBuf>,
    pub(crate) key: PathBuf,
    /// The name of the context that supplied the cluster.
    pub(crate) context: Option<String>,
}

impl Connection {
    /// Replaces the options that have their default values with those of a running `up` or a
    /// context.
    ///
    /// # Errors
    /// Fails if the chosen context is damaged or does not exist.
    pub(crate) fn resolve(self, defaulted: Defaulted) -> Result<Self> {
        let (store, address) = (ContextStore::of_user().ok(), self.cluster.join(","));
        if !defaulted.cluster {
            if defaulted.uses_current_context {
                self.check_cluster(store.as_ref(), &address)?;
            }
            // `--cluster NAME` selects a context with its key, whatever the directory holds.
            return self.with_context(store.as_ref(), Some(address), defaulted.key);
        }
        if defaulted.needs_cluster
            && let Some(up) = local_cluster::find(&address)
        {
            let key = if defaulted.key { up.key } else { self.key };
            return Ok(Self { cluster: up.cluster, key, ..self });
        }
        let current = store.as_ref().and_then(ContextStore::current);
        let has_own_key = !defaulted.key || self.key.exists();
        // A key or CA of the user's own choice belongs to a coordinator on this machine, if any.
        let is_local =
            || (has_own_key || self.tls_ca.is_some()) && TcpStream::connect(&address).is_ok();
        let current = current.filter(|_| defaulted.uses_current_context && !is_local());
        self.with_context(store.as_ref(), current, !has_own_key)
    }

    /// Refuses a mistyped context, and a login line whose fingerprint would be ignored.
    fn check_cluster(&self, store: Option<&ContextStore>, value: &str) -> Result<()> {
        if value.contains('#') && self.tls_ca.is_none() {
            return Err(Error::usage("--cluster takes addresses or a context, but no fingerprint")
                .with_hint(": give this line to `matrixai login` first"));
        }
        store.map_or(Ok(()), |store| store.find_unless_address(value).map(drop))
    }

    /// Applies a context, if it exists.
    fn with_context(
        self,
        store: Option<&ContextStore>,
        name: Option<String>,
        takes_key: bool,
    ) -> Result<Self> {
        let Some((store, name)) = store.zip(name) else { return Ok(self) };
        let Some(ContextRecord { cluster, authority, .. }) = store.find(&name)? else {
            return Ok(self);
        };
        Ok(Self {
            cluster,
            tls_ca: self.tls_ca.or_else(|| Some(store.authority_path(&authority?))),
            key: if takes_key { store.key_path(&name) } else { self.key },
            context: Some(name),
        })
    }
}
