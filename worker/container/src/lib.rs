//! A daemonless container sandbox: unpacked layers, an overlay rootfs built from them, and crun as
//! the OCI runtime (`docs/decisions/0038-containers.md`).
//!
//! The caller writes a [`Blueprint`] and starts a *shim* for it (`shim.rs`), which is the embedding
//! program re-executed with [`HELPER_SUBCOMMAND`]. The shim has its own mount and PID namespaces,
//! so the kernel removes everything it sets up when it exits for any reason. With Docker or Podman
//! (`engine.rs`), the shim talks to the engine's socket instead. This crate knows nothing of jobs
//! or coordinators and has no async code.

mod blueprint;
mod cdi;
mod cgroup;
mod engine;
mod helper;
mod idmap;
mod ids;
mod layer_cache;
mod lookup;
mod mount_points;
mod network;
mod private_network;
mod quota;
mod remedy;
mod remove;
mod rootfs;
mod runtime;
mod sample;
mod seccomp;
mod shim;
mod specification;
mod tools;

pub use blueprint::{Bind, Blueprint, ContainerUser, DiskQuota, Networking, RESERVED_DIR};
pub use cdi::{CdiDevices, ContainerEdits};
pub use engine::{CHANNEL, Engine, EngineJob};
pub use helper::{run, shim_command};
pub use ids::{HELPER_SUBCOMMAND, HostIds, IdMap, unshare};
pub use layer_cache::{CachedLayer, LayerCache};
pub use lookup::LayerStack;
pub use private_network::{
    INTERFACE, PACKET_BYTES_MAX, PrivateNetwork, address_of, has_tun_devices, listen_for_devices,
    receive_device, task_at,
};
pub use quota::{DISK_FULL, OVER_QUOTA, disk_usage};
pub use remedy::{remedy_for_containers, remedy_for_internet};
pub use remove::remove;
pub use runtime::{Runtime, architecture};
pub use sample::sample_layer;
pub use shim::is_image_at_fault;

use std::{fmt::Display, io};

/// Returns a function that prefixes an error with the operation that failed.
fn error_context<E: Into<io::Error>>(operation: impl Display) -> impl FnOnce(E) -> io::Error {
    move |error| {
        let error: io::Error = error.into();
        io::Error::new(error.kind(), format!("{operation}: {error}"))
    }
}
