//! GPUs as the Container Device Interface describes them: files that say which devices, libraries, variables and hooks a container needs for
//! each. crun does not read them, so they are merged into its configuration here.

use crate::tools::{output, program};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

/// The kind that goes first where a machine has several.
const NVIDIA: &str = "nvidia.com/gpu";
/// The device that stands for all GPUs together. Under WSL2 it is the only one.
const ALL: &str = "all";

/// The GPUs of one kind.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CdiDevices {
    kind: String,
    devices: Vec<Device>,
    /// What any of them needs.
    container_edits: Edits,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    #[serde(default)]
    container_edits: Edits,
}

/// What a container needs for some devices.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Edits {
    /// `NAME=VALUE`.
    pub env: Vec<String>,
    /// The devices as `KIND=NAME`, for an engine, which reads the files itself.
    pub(crate) names: Vec<String>,
    device_nodes: Vec<Node>,
    mounts: Vec<Mount>,
    hooks: Vec<Hook>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    path: String,
    host_path: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mount {
    host_path: String,
    container_path: String,
    #[serde(rename = "type")]
    kind: Option<String>,
    options: Option<Vec<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Hook {
    hook_name: String,
    path: String,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: Vec<String>,
}

impl CdiDevices {
    /// The GPUs that the files in these folders describe; later ones count. Files that cannot be read are logged and passed over.
    pub fn read(folders: &[PathBuf]) -> Option<Self> {
        let mut files: Vec<PathBuf> = Vec::new();
        for folder in folders {
            let mut here: Vec<PathBuf> =
                fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
            here.sort_unstable();
            files.extend(
                here.into_iter().filter(|file| file.extension().is_some_and(|end| end == "json" || end == "yaml")),
            );
        }
        let read = |file: &Path| {
            let read = fs::read_to_string(file).and_then(|text| Self::parse(&text));
            read.inspect_err(|error| tracing::warn!(%error, file = %file.display(), "this is no CDI file")).ok()
        };
        let gpus = files.iter().filter_map(|file| read(file)).filter(|found| found.kind.ends_with("/gpu"));
        gpus.max_by_key(|found| found.kind == NVIDIA)
    }

    /// What NVIDIA's container toolkit says of this machine now.
    ///
    /// # Errors
    /// When it is not installed, or fails.
    pub fn generate() -> io::Result<Self> {
        let missing = || {
            io::Error::other(
                "no CDI file describes its GPUs, and there is no nvidia-ctk to make one: install NVIDIA's container toolkit",
            )
        };
        Self::parse(&output(Command::new(program("nvidia-ctk").ok_or_else(missing)?).args(["cdi", "generate"]))?)
    }

    fn parse(text: &str) -> io::Result<Self> {
        // YAML has no tabs where JSON may.
        serde_json::from_str(text).or_else(|_| serde_yaml_ng::from_str(text)).map_err(io::Error::other)
    }

    /// How many are named by numbers from 0 on.
    pub fn count(&self) -> u32 {
        (0..u32::MAX).find(|number| self.device(&number.to_string()).is_none()).unwrap_or(0)
    }

    /// Returns the container edits for these GPUs, each named by its number and, if that is known, its UUID: numbers change when cards do. `count` is the number of GPUs in
    /// the machine. Where the files describe them only together, a container gets all of them or none.
    ///
    /// # Errors
    /// When one is not described.
    pub fn edits(&self, gpus: &[(u32, Option<String>)], count: usize) -> io::Result<Edits> {
        let find = |(number, uuid): &(u32, Option<String>)| {
            let device =
                uuid.as_deref().and_then(|uuid| self.device(uuid)).or_else(|| self.device(&number.to_string()));
            device.ok_or_else(|| io::Error::other(format!("no CDI file describes GPU {number} of {}", self.kind)))
        };
        let devices = match &self.devices[..] {
            [only] if only.name == ALL && gpus.len() >= count => vec![only],
            [only] if only.name == ALL => {
                let why = format!(
                    "CDI describes this machine's {count} GPUs only together, so a container must take all of them"
                );
                return Err(io::Error::other(why));
            }
            _ => gpus.iter().map(find).collect::<io::Result<_>>()?,
        };
        let mut all = self.container_edits.clone();
        for Device { name, container_edits: own } in devices {
            all.names.push(format!("{}={name}", self.kind));
            all.env.extend_from_slice(&own.env);
            all.device_nodes.extend_from_slice(&own.device_nodes);
            all.mounts.extend_from_slice(&own.mounts);
            all.hooks.extend_from_slice(&own.hooks);
        }
        Ok(all)
    }

    fn device(&self, name: &str) -> Option<&Device> {
        self.devices.iter().find(|device| device.name == name)
    }
}

impl Edits {
    /// The device nodes and variables alone, for a container without an image. It has the host's libraries already, in read-only folders where
    /// mount points cannot be created and where NVIDIA's hooks fail to write.
    #[must_use]
    pub fn for_host_system(self) -> Self {
        Self { mounts: Vec::new(), hooks: Vec::new(), ..self }
    }

    /// The runtime's mounts. A device node that is made in a user namespace cannot be opened, so the host's is bound.
    pub(crate) fn mounts(&self) -> impl Iterator<Item = Value> {
        let nodes = self.device_nodes.iter().map(|node| {
            let source = node.host_path.as_ref().unwrap_or(&node.path);
            json!({ "destination": node.path, "source": source, "type": "bind", "options": ["bind", "nosuid", "noexec"] })
        });
        nodes.chain(self.mounts.iter().map(|mount| {
            let options = mount.options.as_ref().map_or_else(|| json!(["bind", "ro"]), |options| json!(options));
            json!({ "destination": mount.container_path, "source": mount.host_path, "type": mount.kind.as_deref().unwrap_or("bind"), "options": options })
        }))
    }

    /// The runtime's hooks, by when they run.
    pub(crate) fn hooks(&self) -> Value {
        let mut hooks: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        for hook in &self.hooks {
            let args = if hook.args.is_empty() { std::slice::from_ref(&hook.path) } else { &hook.args };
            hooks.entry(&hook.hook_name).or_default().push(json!({ "path": hook.path, "args": args, "env": hook.env }));
        }
        json!(hooks)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Made up, in the form that NVIDIA's tool writes.
    const MOCK: &str = "---
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
- name: \"0\"
  containerEdits:
    deviceNodes:
    - path: /dev/nvidia0
- name: GPU-b
  containerEdits:
    deviceNodes:
    - path: /dev/nvidia7
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  hooks:
  - {hookName: createContainer, path: /usr/bin/hook, args: [hook, update-ldcache]}
  mounts:
  - {hostPath: /usr/lib/libcuda.so.1, containerPath: /usr/lib/libcuda.so.1, options: [ro, bind]}
";

    #[test]
    fn a_gpu_is_found_by_its_uuid_before_its_number() {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("a.yaml", MOCK),
            ("b.json", "{\t\"kind\": \"amd.com/gpu\"}"),
            ("c.json", "{"),
            ("d.yaml", "kind: x.com/net"),
        ] {
            fs::write(folder.path().join(name), text).unwrap();
        }
        let found = CdiDevices::read(&[folder.path().to_owned(), "/nowhere".into()]).unwrap();
        assert_eq!((found.kind.as_str(), found.count()), (NVIDIA, 1));
        let seen = |uuid: &str| -> Vec<Value> {
            found
                .edits(&[(0, Some(uuid.to_owned()))], 1)
                .unwrap()
                .mounts()
                .map(|mount| mount["source"].clone())
                .collect()
        };
        assert_eq!(seen("GPU-b"), ["/dev/nvidia7", "/usr/lib/libcuda.so.1"]);
        assert_eq!(seen("GPU-unknown")[0], "/dev/nvidia0");
        assert_eq!(found.edits(&[], 1).unwrap().hooks()["createContainer"][0]["args"][1], "update-ldcache");
        assert!(found.edits(&[(1, None)], 2).unwrap_err().to_string().contains("GPU 1"));
        let bare = found.edits(&[(0, None)], 1).unwrap().for_host_system();
        assert_eq!((bare.mounts().count(), bare.hooks(), bare.env.len()), (1, json!({}), 1));
    }

    #[test]
    fn the_only_device_of_wsl2_is_for_a_task_with_every_gpu() {
        let text = "{kind: nvidia.com/gpu, devices: [{name: all, containerEdits: {deviceNodes: [{path: /dev/dxg}]}}]}";
        let found = CdiDevices::parse(text).unwrap();
        for gpus in [&[(0, None)][..], &[(0, None), (1, None)]] {
            let edits = found.edits(gpus, gpus.len()).unwrap();
            assert_eq!(edits.mounts().map(|mount| mount["source"].clone()).collect::<Vec<_>>(), ["/dev/dxg"]);
            assert_eq!(edits.names, ["nvidia.com/gpu=all"]);
        }
        assert!(found.edits(&[(0, None)], 2).unwrap_err().to_string().contains("must take all"));
    }
}
