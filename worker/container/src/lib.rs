//! Containers without a daemon: unpacked layers, a root made of them, and crun around it (`docs/decisions/0038-containers.md`).
//!
//! Whoever wants one writes a [`Blueprint`] and starts a *keeper* for it (`keeper.rs`): the embedding program again, with [`VERB`]. The keeper
//! has mounts and process numbers of its own, so whatever it sets up goes with it, however it ends. With Docker or Podman
//! instead (`engine.rs`) the keeper speaks to their socket. Absent: jobs, coordinators, async.

mod blueprint;
mod cdi;
mod cgroup;
mod engine;
mod helper;
mod idmap;
mod ids;
mod keeper;
mod lookup;
mod mount_points;
mod network;
mod quota;
mod remedy;
mod remove;
mod root;
mod runtime;
mod sample;
mod seccomp;
mod shelf;
mod specification;
mod tools;

pub use blueprint::{Bind, Blueprint, ContainerUser, DiskQuota, Networking, OWN};
pub use cdi::{CdiDevices, Edits};
pub use engine::{CHANNEL, Engine, EngineJob};
pub use helper::{keeper, run};
pub use ids::{HostIds, IdMap, VERB};
pub use keeper::is_image_at_fault;
pub use lookup::Stack;
pub use quota::{DISK_FULL, OVER_QUOTA, bytes_of};
pub use remedy::{remedy_for_containers, remedy_for_internet};
pub use remove::remove;
pub use runtime::{Runtime, architecture};
pub use sample::sample_layer;
pub use shelf::{LayerShelf, Shelved};

use std::{fmt::Display, io};

/// Says what was being done when something failed.
fn doing<E: Into<io::Error>>(what: impl Display) -> impl FnOnce(E) -> io::Error {
    move |error| {
        let error: io::Error = error.into();
        io::Error::new(error.kind(), format!("{what}: {error}"))
    }
}
