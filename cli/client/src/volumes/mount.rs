//! The option that mounts a volume.

use matrixai_protocol::storage;
use std::str::FromStr;

/// A volume that a job mounts, written as `NAME:/path`, or as `NAME:/path:ro` if the job only reads it.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
#[serde(try_from = "String")]
pub struct VolumeMount {
    /// The volume's name.
    pub name: String,
    /// The absolute path in the container.
    pub path: String,
    /// Whether the job may change the volume.
    pub writable: bool,
}

impl FromStr for VolumeMount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, path, writable) = match text.split(':').collect::<Vec<_>>()[..] {
            [name, path] | [name, path, "rw"] => (name, path.trim_end_matches('/'), true),
            [name, path, "ro"] => (name, path.trim_end_matches('/'), false),
            _ => return Err("expected NAME:/path or NAME:/path:ro".to_owned()),
        };
        if !storage::is_volume_name(name) {
            return Err(format!(
                "{name:?} is not the name of a volume; a local directory is sent with --input"
            ));
        }
        if !storage::is_mount_point(path) {
            return Err(
                "the path must be absolute, such as /data, and lie outside /proc, /sys and /dev"
                    .to_owned(),
            );
        }
        Ok(Self { name: name.to_owned(), path: path.to_owned(), writable })
    }
}

impl TryFrom<String> for VolumeMount {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_has_a_name_an_absolute_path_and_a_mode() {
        let read = |text: &str| text.parse::<VolumeMount>().ok().map(|of| (of.path, of.writable));
        assert_eq!(
            [read("a:/data/"), read("a:/x/y:ro")],
            [Some(("/data".to_owned(), true)), Some(("/x/y".to_owned(), false))]
        );
        for text in
            ["a", "a:data", "./a:/data", "a:/", "a:/proc/x", "a:/x/../y", "a:/x:z", "a:/.matrixai"]
        {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
