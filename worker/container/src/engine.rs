//! Runs containers with Docker or Podman instead of crun, through the Engine API on their socket.
//! The engine provides the rootfs and the isolation. Each image is loaded once, but each task gets
//! a new container, because the worker cannot see from outside what a task changed in one.

mod shim;
mod socket;

pub(crate) use shim::run_shim;

use crate::error_context;
use matrixai_images::Digest;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use socket::Socket;
use std::{
    fs,
    io::{self, Read},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};
use tar::{Builder, Header};

/// The name of the Unix socket, in the init process's directory, that replaces its standard input
/// under an engine.
pub const CHANNEL: &str = "channel";
/// The maximum number of images that one account keeps in the engine. The least recently used ones
/// are removed.
const IMAGES_MAX: usize = 8;

/// A reachable Docker or Podman engine.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Engine {
    socket: PathBuf,
    podman: bool,
    /// Whether root in the engine's containers maps to an unprivileged host user.
    pub unprivileged: bool,
}

/// The settings that an engine needs for a container in addition to its blueprint.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EngineJob {
    /// The engine that runs the container.
    pub engine: Engine,
    /// The image name returned by [`Engine::ensure_image`].
    pub image: String,
    /// A subdirectory of the working directory that the worker reads while the task runs. Empty if
    /// there is none.
    pub shared: String,
    /// The host directories of the mounted volumes. Each has a parent that only the worker uses.
    pub volumes: Vec<PathBuf>,
    /// The memory limit in bytes, or 0 for no limit.
    pub memory_bytes: u64,
    /// The CPU limit in cores.
    pub cores: u32,
    /// The maximum number of processes and threads.
    pub processes: u32,
}

/// A record, stored in an account's directory, that an engine holds one of the account's images.
#[derive(Debug, Serialize, Deserialize)]
struct ImageRecord {
    socket: PathBuf,
    image: String,
}

impl Engine {
    /// Connects to the engine that listens on `socket`.
    ///
    /// # Errors
    /// Fails if no engine answers, or if the engine runs as a user whose files this process could
    /// not remove.
    pub fn connect(socket: &Path) -> io::Result<Self> {
        let socket = std::path::absolute(socket)?;
        let owner = fs::metadata(&socket).map_err(error_context(socket.display()))?.uid();
        if !geteuid().is_root() && owner != geteuid().as_raw() {
            return Err(io::Error::other(
                "the worker must run as root or as the user who owns the engine's socket, so that \
                 it can remove the files that containers leave",
            ));
        }
        let query =
            |path: &str| Socket::new(&socket).get(path).map(|answer| answer.unwrap_or_default());
        let (version, security) =
            (query("/version")?, query("/info")?["SecurityOptions"].to_string());
        let unprivileged =
            ["name=rootless", "name=userns"].iter().any(|option| security.contains(option));
        Ok(Self {
            podman: version["Components"].to_string().contains("Podman"),
            unprivileged,
            socket,
        })
    }

    /// Returns the name of an image made of `layers` (each a diff ID and a blob size), loading it
    /// from the readers that `blob` opens if the engine lacks it. `records` is a per-account
    /// directory that [`Engine::release`] reads. `name` may contain only lowercase letters, digits
    /// and a colon before its tag. This call blocks.
    ///
    /// # Errors
    /// Returns the errors of `blob` and of the engine.
    pub fn ensure_image(
        &self,
        (records, name): (&Path, &str),
        layers: &[(Digest, u64)],
        mut blob: impl FnMut(usize) -> io::Result<Box<dyn Read + Send>> + Send,
    ) -> io::Result<String> {
        let (socket, image) = (Socket::new(&self.socket), format!("localhost/matrixai-{name}"));
        fs::create_dir_all(records)?;
        fs::write(
            records.join(name),
            serde_json::to_vec(&ImageRecord { socket: self.socket.clone(), image: image.clone() })?,
        )?;
        Self::release(records, IMAGES_MAX)?;
        let image_exists =
            || socket.get(&format!("/images/{image}/json")).map(|found| found.is_some());
        if image_exists()? {
            return Ok(image);
        }
        let diff_ids: Vec<String> =
            layers.iter().map(|(diff_id, _)| format!("sha256:{}", hex::encode(diff_id))).collect();
        let config = json!({ "architecture": crate::architecture(), "os": "linux", "config": {}, "rootfs": { "type": "layers", "diff_ids": diff_ids } });
        let files: Vec<String> = (0..layers.len()).map(|number| format!("{number}.tar")).collect();
        let manifest = json!([{ "Config": "config.json", "RepoTags": [image], "Layers": files }]);
        let message = socket.send_archive("POST", "/images/load?quiet=1", |archive| {
            [("manifest.json", manifest), ("config.json", config)]
                .iter()
                .try_for_each(|(name, value)| append_json(archive, name, value))?;
            let mut each = files.iter().zip(layers).enumerate();
            each.try_for_each(|(number, (file, (_, bytes)))| {
                archive.append_data(&mut header(*bytes), file, blob(number)?.take(*bytes))
            })
        })?;
        // Docker answers 200 before the load has finished, so check that the image exists.
        if image_exists()? {
            Ok(image)
        } else {
            Err(io::Error::other(format!(
                "the container engine rejected the image: {}",
                message.trim()
            )))
        }
    }

    /// Removes an account's images from their engines, except for the `keep_count` most recently
    /// used. This call blocks.
    ///
    /// # Errors
    /// Fails if an engine cannot remove an image. The image's record is then retained.
    pub fn release(records: &Path, keep_count: usize) -> io::Result<()> {
        let all = fs::read_dir(records).into_iter().flatten().flatten();
        let mut used: Vec<_> = all
            .filter_map(|record| Some((record.metadata().ok()?.modified().ok()?, record.path())))
            .collect();
        used.sort_unstable();
        for (_, record) in used.iter().rev().skip(keep_count) {
            if let Ok(ImageRecord { socket, image }) = serde_json::from_slice(&fs::read(record)?)
                && socket.exists()
            {
                Socket::new(&socket).delete(&format!("/images/{image}"))?;
            }
            fs::remove_file(record)?;
        }
        Ok(())
    }
}

fn header(bytes: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_size(bytes);
    header.set_mode(0o644);
    header
}

fn append_json(archive: &mut Builder<io::PipeWriter>, name: &str, value: &Value) -> io::Result<()> {
    // The hash of an image's configuration is the image's id, so the keys have a fixed order.
    let mut value = value.clone();
    value.sort_all_objects();
    let text = value.to_string();
    archive.append_data(&mut header(text.len() as u64), name, text.as_bytes())
}
