//! Performs a request of `exec@matrixai` with the credentials of one of the task's users.

use super::failure::Failure;
use crate::{accounts::Accounts, error_text::describe};
use rustix::{
    process::{Gid, Uid, getuid},
    thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid},
};
use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _, thread};

/// The user on whose behalf a request is performed.
#[derive(Debug)]
pub(super) enum Identity {
    /// The server's own user.
    Own,
    Other {
        name: String,
        home: String,
        user: Uid,
        group: Gid,
        groups: Vec<Gid>,
    },
}

impl Identity {
    /// Looks up a name or a numeric id, of which only a name must be in `/etc/passwd`. An empty name
    /// means the server's own user.
    pub(super) fn find(wanted: &OsStr) -> Result<Self, Failure> {
        if wanted.is_empty() {
            return Ok(Self::Own);
        }
        let (accounts, name) = (Accounts::read(), wanted.to_string_lossy().into_owned());
        let id = accounts.user_named(wanted.as_bytes()).map(|user| user.id);
        let id = id.or_else(|| name.parse().ok()).or_else(|| (name == "root").then_some(0));
        // The kernel takes the largest id to mean that the id should not change.
        let Some(id) = id.filter(|id| *id != u32::MAX) else {
            return Err(Failure::UnsupportedUser(format!("/etc/passwd has no user {name}")));
        };
        if id == getuid().as_raw() {
            return Ok(Self::Own);
        }
        if !getuid().is_root() {
            return Err(Failure::UnsupportedUser(format!(
                "only root can act as the user {name}: use an image whose USER is root"
            )));
        }
        let listed = accounts.user(id);
        let name = listed.map_or(name, |user| user.name.clone());
        let valid = |id: u32| (id != u32::MAX).then(|| Gid::from_raw(id));
        let group = listed.and_then(|user| valid(user.group?)).unwrap_or_else(|| Gid::from_raw(id));
        let groups = accounts.groups_of(&name).filter_map(valid).chain([group]).collect();
        let home = listed.map_or("/", |user| user.home.as_str()).to_owned();
        Ok(Self::Other { name, home, user: Uid::from_raw(id), group, groups })
    }

    /// Returns the environment variables that differ from those of the server's own user.
    pub(super) fn variables(&self) -> Vec<(&str, &str)> {
        match self {
            Self::Own => Vec::new(),
            Self::Other { name, home, .. } => {
                vec![("HOME", home.as_str()), ("USER", name.as_str()), ("LOGNAME", name.as_str())]
            }
        }
    }

    /// Calls `work` as this user. Linux keeps credentials for each thread, and passes them on to the
    /// processes that the thread starts, so the server's main thread keeps its own.
    pub(super) fn run<T: Send>(
        &self,
        work: impl FnOnce() -> Result<T, Failure> + Send,
    ) -> Result<T, Failure> {
        let Self::Other { name, user, group, groups, .. } = self else { return work() };
        let switched = || {
            set_thread_groups(groups)
                .and_then(|()| set_thread_res_gid(*group, *group, *group))
                .and_then(|()| set_thread_res_uid(*user, *user, *user))
                .map_err(|error| {
                    let cause = describe(&error.into());
                    Failure::UnsupportedUser(format!(
                        "the machine does not let this container act as the user {name}: {cause}"
                    ))
                })?;
            work()
        };
        thread::scope(|scope| {
            let thread = thread::Builder::new().spawn_scoped(scope, switched);
            let thread = thread.map_err(|error| Failure::Os(error, name.into()))?;
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}
