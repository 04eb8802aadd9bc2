//! GPU support through the Container Device Interface (CDI). CDI files list the device nodes,
//! libraries, environment variables and hooks that a container needs for each GPU. crun does not
//! read them, so this module merges them into its configuration.

use crate::tools::{find_program, run_for_output};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

/// The preferred CDI device kind if a machine has several.
const NVIDIA: &str = "nvidia.com/gpu";
/// The device that stands for all GPUs together. Under WSL2 it is the only one.
const ALL: &str = "all";

/// A CDI specification of the GPUs of one kind.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CdiDevices {
    kind: String,
    devices: Vec<Device>,
    /// The container edits that every device needs.
    container_edits: ContainerEdits,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    #[serde(default)]
    container_edits: ContainerEdits,
}

/// The CDI container edits that expose a set of devices to a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContainerEdits {
    /// Environment variables as `NAME=VALUE`.
    pub env: Vec<String>,
    /// The device names as `KIND=NAME`, for Docker or Podman, which read the CDI files themselves.
    pub(crate) names: Vec<String>,
    device_nodes: Vec<DeviceNode>,
    mounts: Vec<Mount>,
    hooks: Vec<Hook>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceNode {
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
    /// Reads the GPU specification from the CDI files in these directories. Later files take
    /// precedence. Unreadable files are logged and skipped.
    pub fn read(dirs: &[PathBuf]) -> Option<Self> {
        let mut files: Vec<PathBuf> = Vec::new();
        for dir in dirs {
            let mut here: Vec<PathBuf> = fs::read_dir(dir)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path())
                .collect();
            here.sort_unstable();
            files.extend(
                here.into_iter().filter(|file| {
                    file.extension().is_some_and(|end| end == "json" || end == "yaml")
                }),
            );
        }
        let read = |file: &Path| {
            let read = fs::read_to_string(file).and_then(|text| Self::parse(&text));
            read.inspect_err(|error| {
                tracing::warn!(%error, file = %file.display(), "skipping an unreadable or \
                    invalid CDI file")
            })
            .ok()
        };
        let gpus =
            files.iter().filter_map(|file| read(file)).filter(|found| found.kind.ends_with("/gpu"));
        gpus.max_by_key(|found| found.kind == NVIDIA)
    }

    /// Generates a CDI specification for this machine with the NVIDIA Container Toolkit.
    ///
    /// # Errors
    /// Fails if `nvidia-ctk` is not installed or fails.
    pub fn generate() -> io::Result<Self> {
        let missing = || {
            io::Error::other(
                "no CDI file describes this machine's GPUs, and there is no nvidia-ctk to \
                 generate one: install NVIDIA's container toolkit",
            )
        };
        Self::parse(&run_for_output(
            Command::new(find_program("nvidia-ctk").ok_or_else(missing)?).args(["cdi", "generate"]),
        )?)
    }

    fn parse(text: &str) -> io::Result<Self> {
        // Try JSON first, because JSON allows tabs where YAML does not.
        serde_json::from_str(text)
            .or_else(|_| serde_yaml_ng::from_str(text))
            .map_err(io::Error::other)
    }

    /// Returns the number of devices that are named by consecutive indices from 0.
    pub fn count(&self) -> u32 {
        (0..u32::MAX).find(|number| self.device(&number.to_string()).is_none()).unwrap_or(0)
    }

    /// Returns the container edits for these GPUs. Each is identified by its index and, if known,
    /// its UUID, because indices change when the hardware does. `count` is the number of GPUs in
    /// the machine. If the CDI files describe only an `all` device, a container must request every
    /// GPU.
    ///
    /// # Errors
    /// Fails if no CDI file describes one of the GPUs.
    pub fn edits(
        &self,
        gpus: &[(u32, Option<String>)],
        count: usize,
    ) -> io::Result<ContainerEdits> {
        let find = |(number, uuid): &(u32, Option<String>)| {
            let device = uuid
                .as_deref()
                .and_then(|uuid| self.device(uuid))
                .or_else(|| self.device(&number.to_string()));
            device.ok_or_else(|| {
                io::Error::other(format!("no CDI file describes GPU {number} of {}", self.kind))
            })
        };
        let devices = match &self.devices[..] {
            [only] if only.name == ALL && gpus.len() >= count => vec![only],
            [only] if only.name == ALL => {
                let reason = format!(
                    "CDI describes this machine's {count} GPUs only together, so a container must \
                     take all of them"
                );
                return Err(io::Error::other(reason));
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

impl ContainerEdits {
    /// Keeps only the device nodes and environment variables, for a container without an image.
    /// Such a container already has the host's libraries, in read-only directories where mount
    /// points cannot be created and NVIDIA's hooks fail to write.
    #[must_use]
    pub fn for_host_system(self) -> Self {
        Self { mounts: Vec::new(), hooks: Vec::new(), ..self }
    }

    /// Returns the OCI mounts. Device nodes are bind-mounted from the host, because a node created
    /// in a user namespace cannot be opened.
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

    /// Returns the OCI hooks, grouped by lifecycle stage.
    pub(crate) fn hooks(&self) -> Value {
        let mut hooks: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
        for hook in &self.hooks {
            let args =
                if hook.args.is_empty() { std::slice::from_ref(&hook.path) } else { &hook.args };
            hooks
                .entry(&hook.hook_name)
                .or_default()
                .push(json!({ "path": hook.path, "args": args, "env": hook.env }));
        }
        json!(hooks)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// A synthetic CDI file in the format that `nvidia-ctk` writes.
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
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("a.yaml", MOCK),
            ("b.json", "{\t\"kind\": \"amd.com/gpu\"}"),
            ("c.json", "{"),
            ("d.yaml", "kind: x.com/net"),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let found = CdiDevices::read(&[dir.path().to_owned(), "/nowhere".into()]).unwrap();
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
        assert_eq!(
            found.edits(&[], 1).unwrap().hooks()["createContainer"][0]["args"][1],
            "update-ldcache"
        );
        assert!(found.edits(&[(1, None)], 2).unwrap_err().to_string().contains("GPU 1"));
        let bare = found.edits(&[(0, None)], 1).unwrap().for_host_system();
        assert_eq!((bare.mounts().count(), bare.hooks(), bare.env.len()), (1, json!({}), 1));
    }

    #[test]
    fn the_only_device_of_wsl2_is_for_a_task_with_every_gpu() {
        let text = "{kind: nvidia.com/gpu, devices: [{name: all, containerEdits: {deviceNodes: \
                    [{path: /dev/dxg}]}}]}";
        let found = CdiDevices::parse(text).unwrap();
        for gpus in [&[(0, None)][..], &[(0, None), (1, None)]] {
            let edits = found.edits(gpus, gpus.len()).unwrap();
            assert_eq!(
                edits.mounts().map(|mount| mount["source"].clone()).collect::<Vec<_>>(),
                ["/dev/dxg"]
            );
            assert_eq!(edits.names, ["nvidia.com/gpu=all"]);
        }
        assert!(found.edits(&[(0, None)], 2).unwrap_err().to_string().contains("must take all"));
    }
}
