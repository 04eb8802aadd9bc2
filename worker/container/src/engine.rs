//! Docker or Podman instead of crun, through the Engine API on their socket. The engine makes root and isolation; it is given each image once,
//! and a container for each task, since nobody can see from outside what a task has changed in one.

mod keeper;
mod socket;

pub(crate) use keeper::keep;

use crate::doing;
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

/// The socket in the folder of a container's first process on which that gets what would be its standard input.
pub const CHANNEL: &str = "channel";
/// Images that one account has in the engine: those that it used last.
const IMAGES_MAX: usize = 8;

/// An engine that answers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Engine {
    socket: PathBuf,
    podman: bool,
    /// Whether root in its containers is somebody else on the host.
    pub unprivileged: bool,
}

/// What an engine has to know of a container beside its blueprint.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EngineJob {
    /// Who runs it.
    pub engine: Engine,
    /// As [`Engine::provide`] has named it.
    pub image: String,
    /// A folder within the working folder that the worker reads while the task runs; empty for none.
    pub shared: String,
    /// Bytes; 0 for all.
    pub memory_bytes: u64,
    /// Cores, and processes with their threads.
    pub cores: u32,
    /// See `cores`.
    pub processes: u32,
}

/// What a note in an account's folder says: that an engine has an image of his.
#[derive(Debug, Serialize, Deserialize)]
struct Loan {
    socket: PathBuf,
    image: String,
}

impl Engine {
    /// # Errors
    /// When nobody answers there, or somebody whose files this process could not remove.
    pub fn connect(socket: &Path) -> io::Result<Self> {
        let socket = std::path::absolute(socket)?;
        let owner = fs::metadata(&socket).map_err(doing(socket.display()))?.uid();
        if !geteuid().is_root() && owner != geteuid().as_raw() {
            return Err(io::Error::other(
                "the worker must be root, or the user whose engine that is: it removes what containers leave",
            ));
        }
        let ask = |path: &str| Socket::new(&socket).get(path).map(|answer| answer.unwrap_or_default());
        let (version, security) = (ask("/version")?, ask("/info")?["SecurityOptions"].to_string());
        let unprivileged = ["name=rootless", "name=userns"].iter().any(|option| security.contains(option));
        Ok(Self { podman: version["Components"].to_string().contains("Podman"), unprivileged, socket })
    }

    /// The name of an image of these layers, each with the bytes of its blob. If the engine lacks it, it gets what `blob` opens. `notes` is a
    /// folder of the account's, for [`Engine::release`]; `name` has only lowercase letters, digits and a colon before its tag. Blocks.
    ///
    /// # Errors
    /// Those of `blob`, and what the engine says.
    pub fn provide(
        &self,
        (notes, name): (&Path, &str),
        layers: &[(Digest, u64)],
        mut blob: impl FnMut(usize) -> io::Result<Box<dyn Read + Send>> + Send,
    ) -> io::Result<String> {
        let (socket, image) = (Socket::new(&self.socket), format!("localhost/matrixai-{name}"));
        fs::create_dir_all(notes)?;
        fs::write(notes.join(name), serde_json::to_vec(&Loan { socket: self.socket.clone(), image: image.clone() })?)?;
        Self::release(notes, IMAGES_MAX)?;
        let is_there = || socket.get(&format!("/images/{image}/json")).map(|found| found.is_some());
        if is_there()? {
            return Ok(image);
        }
        let diff_ids: Vec<String> =
            layers.iter().map(|(diff_id, _)| format!("sha256:{}", hex::encode(diff_id))).collect();
        let config = json!({ "architecture": crate::architecture(), "os": "linux", "config": {}, "rootfs": { "type": "layers", "diff_ids": diff_ids } });
        let files: Vec<String> = (0..layers.len()).map(|number| format!("{number}.tar")).collect();
        let manifest = json!([{ "Config": "config.json", "RepoTags": [image], "Layers": files }]);
        let said = socket.send_archive("POST", "/images/load?quiet=1", |archive| {
            [("manifest.json", manifest), ("config.json", config)]
                .iter()
                .try_for_each(|(name, value)| append_json(archive, name, value))?;
            let mut each = files.iter().zip(layers).enumerate();
            each.try_for_each(|(number, (file, (_, bytes)))| {
                archive.append_data(&mut header(*bytes), file, blob(number)?.take(*bytes))
            })
        })?;
        // Docker has answered 200 before it knows.
        if is_there()? {
            Ok(image)
        } else {
            Err(io::Error::other(format!("the engine does not take it: {}", said.trim())))
        }
    }

    /// Takes an account's images out of their engines, but for so many that were used last. Blocks.
    ///
    /// # Errors
    /// When an engine keeps one; its note stays then.
    pub fn release(notes: &Path, kept: usize) -> io::Result<()> {
        let all = fs::read_dir(notes).into_iter().flatten().flatten();
        let mut used: Vec<_> =
            all.filter_map(|note| Some((note.metadata().ok()?.modified().ok()?, note.path()))).collect();
        used.sort_unstable();
        for (_, note) in used.iter().rev().skip(kept) {
            if let Ok(Loan { socket, image }) = serde_json::from_slice(&fs::read(note)?)
                && socket.exists()
            {
                Socket::new(&socket).delete(&format!("/images/{image}"))?;
            }
            fs::remove_file(note)?;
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
    let text = value.to_string();
    archive.append_data(&mut header(text.len() as u64), name, text.as_bytes())
}
